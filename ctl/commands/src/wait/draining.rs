//! Keeps the time that instances spend draining their connections out of a command's default time limit.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use muster_proto::v1 as pb;
use muster_view::state::{HasState, InstanceState};
use tokio::time::Instant;

/// The longest time for which an instance of the service waits for its connections.
pub fn limit(service: &pb::ServiceStatus) -> Duration {
    Duration::from_millis(service.ports.iter().filter_map(|port| port.drain_ms).max().unwrap_or_default())
}

/// The instances that a command has seen stopping.
#[derive(Default)]
pub struct Draining {
    /// By SERVICE/INDEX, so that an instance that is replaced again and again extends the wait only once.
    first_seen: BTreeMap<String, Instant>,
}

impl Draining {
    /// Whether an instance that `missing` names is stopping, and still within its drain time.
    pub fn is_awaited(&mut self, status: &pb::ClusterStatus, missing: &[String], now: Instant) -> bool {
        let named: BTreeSet<&str> = missing.iter().filter_map(|line| line.split([' ', ',']).next()).collect();
        let mut is_awaited = false;
        for service in status.services.iter().filter(|service| !service.ports.is_empty()) {
            let stopping =
                service.instances.iter().filter(|instance| instance.state() == InstanceState::Stopping);
            for instance in stopping.filter(|instance| named.contains(instance.id.as_str())) {
                let since = *self.first_seen.entry(instance.id.clone()).or_insert(now);
                is_awaited |= now < since + limit(service);
            }
        }
        is_awaited
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_awaited_instance_extends_the_wait_by_its_drain_time_once() {
        let instance =
            pb::InstanceStatus { id: "web/0".into(), state: "stopping".into(), ..Default::default() };
        let port = pb::NamedPort { drain_ms: Some(60_000), ..Default::default() };
        let service =
            pb::ServiceStatus { instances: vec![instance], ports: vec![port], ..Default::default() };
        let status = pb::ClusterStatus { services: vec![service], ..Default::default() };
        let (mut draining, start) = (Draining::default(), Instant::now());
        let mut is_awaited = |line: &str, seconds| {
            draining.is_awaited(&status, &[line.to_owned()], start + Duration::from_secs(seconds))
        };
        assert!(!is_awaited("db/0 on n1 to stop", 0));
        assert!(is_awaited("web/0 on n1 to stop", 10));
        assert!(is_awaited("web/0, which is stopping on n1", 69));
        assert!(!is_awaited("web/0 on n1 to stop", 70));
    }
}
