//! Reads this host's addresses and listening sockets, for the advice about ports that are open on a public address.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use muster_base::blocking;
use muster_core::problem::public_ports::{HostNetwork, is_public};
use nix::ifaddrs::{InterfaceAddress, getifaddrs};

use super::{Findings, Inspection, Monitor, record};

/// The interval between two inspections.
const INTERVAL: Duration = Duration::from_secs(10);

impl Monitor {
    pub(super) async fn watch_public_ports(&self, findings: &Findings) {
        loop {
            tokio::time::sleep(INTERVAL).await;
            // A simulation must not depend on the machine.
            let network =
                if self.agent.has_processes() { blocking::run(read).await.ok().flatten() } else { None };
            let problems = network.map(|network| network.problems(&self.state(), self.me));
            record(findings, Inspection::PublicPorts, problems.unwrap_or_default());
        }
    }
}

/// Returns `None` if the host has no public address.
fn read() -> Option<HostNetwork> {
    let public: BTreeSet<IpAddr> =
        getifaddrs().ok()?.filter_map(address_of).filter(|it| is_public(*it)).collect();
    (!public.is_empty()).then(|| HostNetwork { public, listeners: muster_host::connections::listeners() })
}

fn address_of(interface: InterfaceAddress) -> Option<IpAddr> {
    let address = interface.address?;
    let v4 = address.as_sockaddr_in().map(|v4| IpAddr::V4(v4.ip()));
    v4.or_else(|| address.as_sockaddr_in6().map(|v6| IpAddr::V6(v6.ip())))
}
