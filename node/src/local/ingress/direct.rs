//! Tells the ingress the instances to which it may send requests directly (INGRESS.md Q3, Q4, Q6).

use std::sync::Arc;
use std::time::Duration;

use muster_base::clock;
use muster_runners::ingress::protocol::{self, Request, Steering};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::config::{DIRECT_MAP, DIRECT_SUFFIX, VALIDITY_TABLE, backend_of};
use crate::local::balancer::direct::{Confirmation, DirectPorts};

/// The shortest time between two steerings with the same instances.
const REPEAT_INTERVAL: Duration = Duration::from_millis(500);
/// Changes within this time share one steering.
const PAUSE: Duration = Duration::from_millis(20);

/// The control socket and the process ID of a `muster run-ingress` that can be steered.
pub(super) type Target = (String, i32);

/// Runs while the agent does. It is separate from the configuration, which may wait for certificates.
pub(super) async fn run(
    mut confirmations: watch::Receiver<Option<Confirmation>>,
    target: watch::Receiver<Option<Target>>,
) {
    let mut sent: Option<(Arc<DirectPorts>, Instant)> = None;
    while confirmations.changed().await.is_ok() {
        let confirmation = confirmations.borrow_and_update().clone();
        let runner = target.borrow().clone();
        let Some((confirmation, (socket, pid))) = confirmation.zip(runner) else { continue };
        let now = clock::monotonic();
        if sent
            .as_ref()
            .is_some_and(|(ports, at)| Arc::ptr_eq(ports, &confirmation.ports) && now - *at < REPEAT_INTERVAL)
        {
            continue;
        }
        let request = Request::Steer(steering(&confirmation));
        if let Err(error) = protocol::call(&socket, pid, &request).await {
            tracing::debug!(%error, "cannot send the instances to the ingress");
        }
        sent = Some((confirmation.ports, now));
        sleep(PAUSE).await;
    }
    // A witness has no load balancer.
    std::future::pending::<()>().await;
}

fn steering(confirmation: &Confirmation) -> Steering {
    let mut entries = Vec::new();
    let mut commands = vec![format!("set table {VALIDITY_TABLE} key 1 data.gpc0 1")];
    for ((service, name), port) in confirmation.ports.iter() {
        let backend = backend_of(service, name);
        if !port.addresses.is_empty() {
            entries.push(format!("{backend} {}\n", port.addresses.len()));
        }
        for (index, address) in port.addresses.iter().enumerate() {
            entries.push(format!("{index}/{backend} {}/{}\n", address.ip(), address.port()));
        }
        if port.has_leaving {
            // This closes idle connections. It is one command, so that both parts are sent together.
            let set = format!("set server {backend}{DIRECT_SUFFIX}/instance state");
            commands.push(format!("{set} maint;{set} ready"));
        }
    }
    Steering {
        maps: [(DIRECT_MAP.to_owned(), entries.concat())].into(),
        commands,
        decided_ms: confirmation.at.0,
    }
}
