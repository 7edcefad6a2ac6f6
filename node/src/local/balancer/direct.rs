//! The instances to which the ingress may send requests without the load balancer (INGRESS.md Q3, Q4, Q6).

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;

use muster_balancer::table::{Admission, Backend};
use muster_core::id::ServiceName;
use muster_core::state::endpoint::{Endpoint, Readiness};
use muster_core::time::Timestamp;

/// The routed ports, by service and name.
pub(crate) type DirectPorts = BTreeMap<(ServiceName, String), DirectPort>;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct DirectPort {
    /// The instances that the load balancer prefers.
    pub addresses: Vec<SocketAddr>,
    /// Whether an instance may be waiting for its connections to close.
    pub has_leaving: bool,
}

/// The ports of a state, and a time at which that state was current.
#[derive(Clone)]
pub(crate) struct Confirmation {
    pub ports: Arc<DirectPorts>,
    pub at: Timestamp,
}

/// Removes the instances that the load balancer has set aside. The result is the same allocation if there are none.
pub(super) fn without(ports: &Arc<DirectPorts>, set_aside: &BTreeSet<SocketAddr>) -> Arc<DirectPorts> {
    let mut ports = Arc::clone(ports);
    if !set_aside.is_empty() {
        let all = Arc::make_mut(&mut ports).values_mut();
        all.for_each(|port| port.addresses.retain(|address| !set_aside.contains(address)));
    }
    ports
}

impl DirectPort {
    pub(super) fn new(
        backends: &[Backend],
        endpoints: &[Endpoint<'_>],
        is_open: impl Fn(u64) -> bool,
    ) -> Self {
        let is_ready = |it: &&Backend| it.admission == Admission::Ready && it.session.is_some_and(&is_open);
        let ready: Vec<&Backend> = backends.iter().filter(is_ready).collect();
        let has_local = ready.iter().any(|it| !it.is_remote);
        // An instance of an earlier version of the service may still expect a PROXY protocol header.
        let preferred = ready.iter().filter(|it| it.is_remote != has_local && !it.proxy_protocol);
        Self {
            addresses: preferred.map(|it| it.address).collect(),
            has_leaving: endpoints.iter().any(|it| it.readiness == Readiness::Leaving),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_nearest_ready_instances_are_direct() {
        let backend = |port, admission, session, is_remote| Backend {
            address: SocketAddr::from(([192, 0, 2, 1], port)),
            generation: 1,
            session: Some(session),
            is_exclusive: false,
            proxy_protocol: false,
            is_unproven: false,
            admission,
            is_remote,
        };
        let all = [
            backend(1, Admission::Ready, 1, false),
            backend(2, Admission::Ready, 1, true),
            backend(3, Admission::Closed, 1, false),
            backend(4, Admission::Fallback, 1, false),
            backend(5, Admission::Ready, 2, false),
        ];
        let ports = |backends: &[Backend]| -> Vec<u16> {
            DirectPort::new(backends, &[], |session| session == 1)
                .addresses
                .iter()
                .map(SocketAddr::port)
                .collect()
        };
        assert_eq!([ports(&all), ports(&all[1..]), ports(&all[2..])], [vec![1], vec![2], vec![]]);
    }
}
