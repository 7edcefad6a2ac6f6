//! Chooses the published ports of a project. A service keeps those that it has, and avoids those of all others.

use std::collections::BTreeSet;

use muster_core::data::PROJECT_LABEL;
use muster_core::id::ServiceName;
use muster_core::spec::shorthand::defaults::PUBLISH_OFFSET;
use muster_core::spec::{PortSpec, ServiceSpec};

use super::databases::PORT_NAME;

/// The chosen ports begin within this range, at a number that depends on the project. Files that are imported without a
/// cluster then rarely collide.
const FIRST_PORT: u16 = 11_000;
const FIRST_PORTS: u16 = 2_000;

pub struct Ports<'a> {
    existing: &'a [ServiceSpec],
    /// Those of other projects, and those that this one has been given.
    taken: BTreeSet<u16>,
    /// Those that this project has in the cluster.
    own: BTreeSet<u16>,
    first: u16,
}

impl<'a> Ports<'a> {
    pub fn new(project: &str, services: &BTreeSet<&ServiceName>, existing: &'a [ServiceSpec]) -> Self {
        let is_own = |spec: &&ServiceSpec| {
            spec.labels.get(PROJECT_LABEL).map_or(services.contains(&spec.name), |label| label == project)
        };
        let (own, others): (Vec<_>, Vec<_>) = existing.iter().partition(is_own);
        let [high, low, ..] = *blake3::hash(project.as_bytes()).as_bytes();
        Self {
            existing,
            taken: others.into_iter().flat_map(ServiceSpec::fixed_ports).collect(),
            own: own.into_iter().flat_map(ServiceSpec::fixed_ports).collect(),
            first: FIRST_PORT + u16::from_be_bytes([high, low]) % FIRST_PORTS,
        }
    }

    fn present(&self, service: &ServiceName, name: &str) -> Option<&'a PortSpec> {
        let spec = self.existing.iter().find(|spec| spec.name == *service)?;
        spec.named_ports.iter().find(|port| port.name == name)
    }

    fn is_unused(&self, port: u16) -> bool {
        !self.taken.contains(&port) && !self.own.contains(&port)
    }

    /// The published number of a named port: its present one, `wanted`, or any free one.
    pub fn publish(&mut self, service: &ServiceName, name: &str, wanted: Option<u16>) -> Result<u16, String> {
        let present = self.present(service, name).and_then(|port| port.publish);
        let preferred = present.into_iter().chain(wanted).find(|port| !self.taken.contains(port));
        let port = preferred.or_else(|| (self.first..=u16::MAX).find(|port| self.is_unused(*port)));
        let port = port.ok_or("no port is free")?;
        self.taken.insert(port);
        Ok(port)
    }

    /// The port of a database's server, and its published port.
    pub fn of_database(&mut self, service: &ServiceName, usual: u16) -> Result<(u16, u16), String> {
        let present = self.present(service, PORT_NAME).and_then(|port| Some((port.port, port.publish?)));
        // Another project may have taken the ports of a removed database.
        let present =
            present.filter(|(port, publish)| !self.taken.contains(port) && !self.taken.contains(publish));
        let mut pairs = (usual..=u16::MAX).map_while(|port| Some((port, port.checked_add(PUBLISH_OFFSET)?)));
        let free = || pairs.find(|(port, publish)| self.is_unused(*port) && self.is_unused(*publish));
        let (port, publish) = present.or_else(free).ok_or("no port is free")?;
        self.taken.extend([port, publish]);
        Ok((port, publish))
    }
}
