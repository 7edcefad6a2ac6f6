//! The parts of an engine's work that the services of a host need, and the effect of a failed part on them.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

use muster_core::id::{NodeId, ServiceName};
use muster_core::spec::driver::container::{Engine as Wanted, PidNamespace, Protocol};
use muster_core::spec::{ContainerSpec, TaskSpec};
use muster_core::state::State;
use muster_runners::container::probe::{Findings, Request, Step};
use muster_runners::container::{HOST_NAME, runtime};
use muster_runners::engine::Kind;

use crate::local::monitor::services::eligible;

/// The number of the host's ports that one probe tests. Each costs a packet, and a line in the log of a firewall that drops it.
const MAX_HOST_PORTS: usize = 32;
const NO_RUNTIME: &str = "Docker has no runtime named 'muster'; add it to /etc/docker/daemon.json";

/// The needs of one container.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Needs {
    service: ServiceName,
    engine: Wanted,
    steps: BTreeSet<Step>,
    /// The published ports that its spec names together with [`HOST_NAME`].
    host_ports: BTreeSet<u16>,
}

impl Needs {
    fn of(
        service: &ServiceName,
        task: &TaskSpec,
        container: &ContainerSpec,
        published: &BTreeSet<u16>,
    ) -> Self {
        // The probe does not test other networks, except that all publish their ports by the same means.
        let is_on_bridge = container.shares_network();
        let has_network = !matches!(container.network.as_deref(), Some("host" | "none"));
        let steps = [
            (Step::Start, container.options.pid_namespace != PidNamespace::Engine),
            (Step::Bridge, is_on_bridge),
            (Step::Publish, has_network && !container.ports.is_empty()),
            (
                Step::Connect,
                is_on_bridge && container.ports.iter().any(|port| port.protocol == Protocol::Tcp),
            ),
        ];

        let words = container.env.values().chain(&container.command).chain(&container.entrypoint);
        let formats = task.shorthand.formats.values().flat_map(|format| [&format.before, &format.after]);
        let texts =
            words.chain(formats).map(String::as_str).chain(task.files.iter().map(|file| &*file.content));
        // The name and the port are often in separate settings.
        let names_host = is_on_bridge && texts.clone().any(|text| text.contains(HOST_NAME));
        let host_ports = if names_host {
            let numbers = texts.flat_map(|text| text.split(|c: char| !c.is_ascii_digit()));
            numbers.filter_map(|number| number.parse().ok()).filter(|port| published.contains(port)).collect()
        } else {
            BTreeSet::new()
        };

        Self {
            service: service.clone(),
            engine: container.engine,
            steps: steps.into_iter().filter_map(|(step, is_needed)| is_needed.then_some(step)).collect(),
            host_ports,
        }
    }
}

/// The needs of the containers that may run on this host.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Demand {
    containers: Vec<Needs>,
    /// The address of [`HOST_NAME`].
    address: Option<Ipv4Addr>,
    /// The published ports of all services, if that name exists.
    published: BTreeSet<u16>,
}

impl Demand {
    pub fn of(state: &State, me: NodeId) -> Self {
        let addresses = state.nodes.get(&me).map(|node| node.service_addresses()).unwrap_or_default();
        let address = addresses.into_iter().find_map(|address| match address {
            IpAddr::V4(address) if !address.is_loopback() => Some(address),
            IpAddr::V4(_) | IpAddr::V6(_) => None,
        });
        let published = if address.is_some() {
            state.services.values().flat_map(|service| service.spec.published_ports()).collect()
        } else {
            BTreeSet::new()
        };

        let mut containers = Vec::new();
        for service in eligible(state, me).into_iter().filter_map(|spec| state.services.get(&spec.name)) {
            let spec = service.next_version().spec.with_example_ports();
            let needs =
                |task: &TaskSpec| Some(Needs::of(&spec.name, task, task.driver.as_container()?, &published));
            containers.extend(spec.tasks.iter().filter_map(needs).filter(|needs| !needs.steps.is_empty()));
        }
        Self { containers, address, published }
    }

    /// The settings of `engine` that the containers have.
    pub fn engines(&self) -> Vec<Wanted> {
        let all = [Wanted::Auto, Wanted::Podman, Wanted::Docker].into_iter();
        all.filter(|engine| self.containers.iter().any(|needs| needs.engine == *engine)).collect()
    }

    /// The part that concerns the containers with these settings.
    pub fn for_engines(&self, engines: &[Wanted]) -> Self {
        let containers = self.containers.iter().filter(|needs| engines.contains(&needs.engine));
        Self {
            containers: containers.cloned().collect(),
            address: self.address,
            published: self.published.clone(),
        }
    }

    /// The probe for the containers of one engine; `None` if there are none.
    pub fn request(&self) -> Option<Request> {
        let last = *self.containers.iter().flat_map(|needs| &needs.steps).max()?;
        let is_on_bridge = self.containers.iter().any(|needs| needs.steps.contains(&Step::Bridge));
        let named: BTreeSet<u16> =
            self.containers.iter().flat_map(|needs| &needs.host_ports).copied().collect();
        let host_ports = if is_on_bridge {
            named.iter().chain(self.published.difference(&named)).copied().take(MAX_HOST_PORTS).collect()
        } else {
            BTreeSet::new()
        };

        Some(Request {
            engine: self.containers.first()?.engine.into(),
            last,
            address: self.address,
            host_ports,
        })
    }

    /// The cause and the remedy for each service that would not work.
    pub fn failures(&self, engine: Kind, findings: &Findings) -> BTreeMap<ServiceName, String> {
        let cause = |needs: &Needs| match &findings.failure {
            Some((step, error)) if needs.steps.contains(step) => Some(describe(engine, *step, error)),
            _ => needs
                .host_ports
                .intersection(&findings.blocked_ports)
                .next()
                .map(|port| blocked(engine, *port)),
        };
        self.containers.iter().filter_map(|needs| Some((needs.service.clone(), cause(needs)?))).collect()
    }
}

fn admit_bridge(engine: Kind, direction: &str) -> String {
    let bridge = match engine {
        Kind::Podman => "podman0",
        Kind::Docker => "docker0",
    };
    format!("admit the bridge in the firewall, for example with 'ufw allow {direction} on {bridge}'")
}

/// The cause and the remedy for a port of the host that containers do not reach.
pub(super) fn blocked(engine: Kind, port: u16) -> String {
    let remedy = admit_bridge(engine, "in");
    format!("the containers of {} cannot connect to {HOST_NAME}:{port}; {remedy}", engine.name())
}

/// The error comes last, because the end of a long message is cut off.
fn describe(engine: Kind, step: Step, error: &str) -> String {
    let name = engine.name();
    let restart = match engine {
        Kind::Podman => "run 'podman network reload --all'",
        Kind::Docker => "run 'systemctl restart docker'",
    };
    let restore = format!("if a reload of the firewall has removed the engine's rules, {restart}");
    match step {
        Step::Start if runtime::is_missing(error) => NO_RUNTIME.to_owned(),
        Step::Start => format!("{name} cannot start a container; repair or restart the engine ({error})"),
        Step::Bridge => {
            format!("{name} cannot start a container on its default network; {restart} ({error})")
        }
        Step::Publish => {
            format!("{name} cannot start a container with a published port; {restore} ({error})")
        }
        Step::Connect => format!(
            "the host cannot connect to the published port of a container of {name}; {restore}; otherwise, {} ({error})",
            admit_bridge(engine, "out")
        ),
    }
}

#[cfg(test)]
mod tests {
    use muster_core::id::TaskName;
    use muster_core::spec::Driver;

    use super::*;

    fn needs(name: &str, network: Option<&str>, ports: &[&str], command: &[&str]) -> Needs {
        let container = ContainerSpec {
            network: network.map(str::to_owned),
            ports: ports.iter().map(|port| port.parse().unwrap()).collect(),
            command: command.iter().map(|word| (*word).to_owned()).collect(),
            ..ContainerSpec::default()
        };
        let task = TaskSpec::new(TaskName::new("main").unwrap(), Driver::Container(container.clone().into()));
        Needs::of(&ServiceName::new(name).unwrap(), &task, &container, &[5432, 15432].into())
    }

    #[test]
    fn a_failure_concerns_only_the_services_that_need_its_path() {
        let client = ["--host", HOST_NAME, "--port=15432"];
        let containers = vec![
            needs("client", None, &[], &client),
            needs("host", Some("host"), &["80:80"], &client),
            needs("named", Some("other"), &["80:80"], &[]),
            needs("udp", None, &["53:53/udp"], &[]),
            needs("web", None, &["80:80"], &["--database=elsewhere:15432"]),
        ];
        let demand = Demand { containers, ..Demand::default() };
        for (step, port, expected) in [
            (Some(Step::Start), None, "client host named udp web"),
            (Some(Step::Bridge), None, "client udp web"),
            (Some(Step::Publish), None, "named udp web"),
            (Some(Step::Connect), None, "web"),
            (None, Some(15432), "client"),
            (None, Some(5432), ""),
        ] {
            let findings = Findings {
                failure: step.map(|step| (step, String::new())),
                blocked_ports: port.into_iter().collect(),
            };
            let failures = demand.failures(Kind::Docker, &findings);
            assert_eq!(Vec::from_iter(failures.keys().map(ServiceName::as_str)).join(" "), expected);
        }
    }
}
