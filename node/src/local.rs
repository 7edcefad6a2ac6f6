//! Services of this node: the monitor of the host, the load balancer, the ingress, DNS and replicated volumes.

mod balancer;
mod client_lists;
mod dns;
mod freshness;
mod ingress;
mod monitor;
mod pause;
mod volumes;

use muster_api::handles::Handles;
use muster_api::usage_history;
use muster_config::Config;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

pub use self::monitor::Monitor;

/// Starts the services, which run until `stop` is cancelled.
pub fn start(
    config: &Config,
    monitor: Monitor,
    handles: &Handles,
    tasks: &TaskTracker,
    stop: &CancellationToken,
) {
    tasks.spawn(monitor.run(stop.clone()));
    let (confirmation, confirmations) = tokio::sync::watch::channel(None);
    tasks.spawn(balancer::run(config.clone(), handles.clone(), confirmation, stop.clone()));
    let ingress = ingress::run(config.clone(), handles.clone(), confirmations);
    tasks.spawn(stop.clone().run_until_cancelled_owned(ingress));
    let pause = pause::run(config.node.run_dir.clone(), handles.published.structural_changes.clone());
    tasks.spawn(stop.clone().run_until_cancelled_owned(pause));
    tasks.spawn(stop.clone().run_until_cancelled_owned(client_lists::run(handles.clone())));
    tasks.spawn(stop.clone().run_until_cancelled_owned(usage_history::record_forever(handles.clone())));
    tasks.spawn(dns::run(config.clone(), handles.clone(), stop.clone()));
    tasks.spawn(stop.clone().run_until_cancelled_owned(volumes::run(config, handles)));
}
