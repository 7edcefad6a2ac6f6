//! The `ocf` driver: a Muster process runs the resource agent's actions inside the task.

use std::path::Path;

use muster_core::spec::OcfSpec;
use muster_guard::protocol as guard;

use super::StartOrder;
use super::under_guard::environment;
use muster_runners::ocf::MONITOR_TIMEOUT;
use muster_runners::reload_socket;

/// The task spec for the guard; `muster` is this host's program. The resource agent receives parameters as environment variables.
pub(super) fn work(ocf: &OcfSpec, order: &StartOrder, muster: &Path) -> guard::TaskSpec {
    let interval = ocf.interval.map(|time| format!("--interval-ms={}", time.as_millis()));
    let stop = format!("--stop-ms={}", order.stop_timeout.as_millis());
    let argv = [muster.display().to_string(), "run-resource-agent".to_owned(), ocf.agent().to_owned()];
    let parameters = ocf.parameters.iter();
    let parameters = parameters.map(|(name, value)| (format!("OCF_RESKEY_{name}"), value.as_str().into()));
    let instance = format!("{}-{}-{}", order.id.slot.service, order.id.slot.index, order.id.task);
    let instance = ("OCF_RESOURCE_INSTANCE".to_owned(), instance.into());
    let timeout =
        ocf.monitor_timeout.map(|time| (MONITOR_TIMEOUT.to_owned(), time.as_millis().to_string().into()));
    guard::TaskSpec {
        argv: argv.into_iter().chain(interval).chain([stop]).collect(),
        env: environment(order, parameters.chain([instance, reload_socket::variable(order)]).chain(timeout)),
        // The runner asks the resource agent to stop the other processes.
        kill_mode: guard::KillMode::Main,
        ..guard::TaskSpec::default()
    }
}
