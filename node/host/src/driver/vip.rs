//! The `vip` driver: a Muster process holds the virtual IP for as long as it runs.

use std::path::Path;

use muster_base::pause_file;
use muster_core::spec::{ServiceSpec, VipSpec};
use muster_guard::protocol as guard;
use muster_runners::vip::client_list::{self, ClientList};
use muster_runners::vip::{FRONT_VARIABLE, LAST_REQUESTS};

use super::StartOrder;
use super::under_guard::environment;

/// Whether a service has only virtual IPs and no port, so that it serves through the ingress or the load balancer.
pub(crate) fn is_front(spec: &ServiceSpec) -> bool {
    spec.vips().count() == spec.tasks.len() && spec.named_ports.is_empty()
}

/// Whether the holder may delay its stop for the requests in progress.
fn may_await_last_requests(order: &StartOrder) -> bool {
    // Several addresses are removed in turn, so the wait for one would prolong the absence of the previous one.
    let is_only_address = is_front(&order.service) && order.service.tasks.len() == 1;
    // The holder must not be killed before it has reset the remaining connections.
    is_only_address && order.stop_timeout >= 2 * LAST_REQUESTS
}

/// The task spec for the guard; `muster` is this host's program.
pub(super) fn work(
    vip: &VipSpec,
    order: &StartOrder,
    muster: &Path,
    run_dir: Option<&Path>,
) -> guard::TaskSpec {
    let mut argv = vec![muster.display().to_string(), "hold-address".to_owned(), vip.address.to_string()];
    let options = [
        ("--interface", vip.interface.clone()),
        ("--prefix-length", vip.prefix_length.map(|length| length.to_string())),
        ("--gateway", vip.gateway.map(|gateway| gateway.to_string())),
    ];
    argv.extend(options.into_iter().filter_map(|(name, value)| Some([name.to_owned(), value?])).flatten());
    argv.extend((!vip.conflict_check).then(|| "--skip-conflict-check".to_owned()));
    argv.extend((!vip.announce).then(|| "--unannounced".to_owned()));
    let files = run_dir.into_iter().flat_map(|dir| {
        [
            (pause_file::VARIABLE, dir.join(pause_file::NAME)),
            (client_list::VARIABLE, ClientList::path(dir, vip.address)),
        ]
    });
    let variables = files.map(|(name, path)| (name.to_owned(), path.display().to_string().into()));
    let mut env = environment(order, variables);
    if may_await_last_requests(order) {
        env.insert(FRONT_VARIABLE.to_owned(), "1".to_owned().into());
    }
    guard::TaskSpec { argv, env, ..guard::TaskSpec::default() }
}
