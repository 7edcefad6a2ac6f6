//! The probe `start`: tests whether this host could start each service that may be placed on it.

mod demand;
mod engines;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use muster_base::probes::{INTERVAL, Recorder};
use muster_base::tcp_table::{Namespace, Socket};
use muster_base::{blocking, clock};
use muster_config::own::first_address_of_host;
use muster_core::backoff::Backoff;
use muster_core::id::{NodeId, ServiceName};
use muster_core::probe::{Outcome, Probe, kind};
use muster_core::problem::{self, Problem};
use muster_core::spec::prerequisite::Prerequisite;
use muster_core::state::State;
use muster_host::agent::Unmet;
use muster_runners::engine::Kind;
use tokio::sync::watch;

use super::services::eligible;
use super::{Monitor, TICK};
use demand::Demand;
use engines::EngineFailures;

/// After a round, the next one waits at least this many times as long, which limits its share of a core.
const PAUSE_FACTOR: u32 = 10;

/// The needs of one service on this host.
#[derive(PartialEq, Eq)]
struct Needs {
    prerequisites: BTreeSet<Prerequisite>,
    /// The declared ports that no instance on this host may be using.
    ports: BTreeSet<u16>,
}

type AllNeeds = BTreeMap<ServiceName, Needs>;

impl Monitor {
    pub(super) async fn probe_starts(&self) {
        let demand = watch::Sender::default();
        let unfit = <[watch::Sender<EngineFailures>; 2]>::default();
        let [podman, docker] = &unfit;
        tokio::join!(
            self.probe_engine(Kind::Podman, demand.subscribe(), podman),
            self.probe_engine(Kind::Docker, demand.subscribe(), docker),
            self.probe_services(&demand, &unfit),
        );
    }

    async fn probe_services(
        &self,
        demand: &watch::Sender<Demand>,
        of_engines: &[watch::Sender<EngineFailures>],
    ) {
        let mut unfit = EngineFailures::new();
        let mut seen = None;
        let mut needs = AllNeeds::new();
        let mut was_late = false;
        let mut previous = BTreeMap::new();
        let mut pause = TICK;
        let mut due = clock::monotonic();
        let mut recorder = Recorder::new(&self.components.probes);
        loop {
            let state = self.state();
            let begun = clock::monotonic();
            if seen.replace(state.topology) != Some(state.topology) {
                let current = needs_of(&state, self.me);
                if current != needs {
                    needs = current;
                    due = begun;
                }
                let current = Demand::of(&state, self.me);
                demand.send_if_modified(|known| std::mem::replace(known, current) != *known);
            }
            let current: EngineFailures =
                of_engines.iter().flat_map(|unfit| unfit.borrow().clone()).collect();
            if current != unfit {
                unfit = current;
                due = begun;
            }
            if begun >= due {
                let prerequisites = needs.values().flat_map(|needs| &needs.prerequisites).cloned().collect();
                let unmet = self.agent.unmet(&prerequisites).await;
                let is_late = matches!(unmet, Unmet::TimedOut);
                self.report_timeout(std::mem::replace(&mut was_late, is_late) && is_late);
                let failures = match unmet {
                    Unmet::Known(unmet) => self.start_failures(&state, &needs, &unmet, &unfit).await,
                    Unmet::TimedOut | Unmet::NoGuard => None,
                };
                // Without a result, the previous outcomes remain until they are too old.
                if let Some(failures) = &failures {
                    recorder.replace(confirmed(failures, &previous));
                }
                pause = match failures {
                    Some(failures) if failures != previous => {
                        previous = failures;
                        TICK
                    }
                    Some(failures) if failures.is_empty() => INTERVAL,
                    Some(_) | None => Backoff::new(TICK, INTERVAL).after(pause),
                };
                due = begun + pause;
            }
            tokio::time::sleep(((clock::monotonic() - begun) * PAUSE_FACTOR).clamp(TICK, INTERVAL)).await;
        }
    }

    fn report_timeout(&self, is_repeated: bool) {
        let problem = || {
            let message = format!(
                "the start probe on {} keeps timing out, so it is unknown whether services could start there; check the host's \
                 load and file systems",
                self.name
            );
            Problem::new(problem::kind::NOT_INSPECTED, message)
        };
        self.components.set("start probe", is_repeated.then(problem).into_iter().collect());
    }

    /// The first cause for each service that could not start.
    async fn start_failures(
        &self,
        state: &State,
        needs: &AllNeeds,
        unmet: &BTreeSet<Prerequisite>,
        unfit: &EngineFailures,
    ) -> Option<BTreeMap<ServiceName, String>> {
        let ports: BTreeSet<u16> = needs.values().flat_map(|needs| &needs.ports).copied().collect();
        let others: Vec<IpAddr> = state
            .nodes
            .values()
            .filter(|node| node.id != self.me)
            .flat_map(|node| node.service_addresses())
            .collect();
        let taken = blocking::run(move || taken_ports(ports, &others)).await.ok()?;
        let failure = |(service, needs): (&ServiceName, &Needs)| {
            let prerequisite = needs.prerequisites.intersection(unmet).next().map(ToString::to_string);
            let port = needs.ports.intersection(&taken).next();
            let port = port.map(|port| format!("another program listens on port {port}; stop it"));
            Some((service.clone(), prerequisite.or(port).or_else(|| unfit.get(service).cloned())?))
        };
        Some(needs.iter().filter_map(failure).collect())
    }
}

/// The failures that two consecutive rounds have found.
fn confirmed(
    failures: &BTreeMap<ServiceName, String>,
    previous: &BTreeMap<ServiceName, String>,
) -> Vec<(Probe, Outcome)> {
    let repeated = failures.iter().filter(|(service, _)| previous.contains_key(*service));
    repeated
        .map(|(service, cause)| (Probe::of(kind::START, service), Outcome::failed(cause.clone())))
        .collect()
}

fn needs_of(state: &State, me: NodeId) -> AllNeeds {
    let here: BTreeSet<&ServiceName> = state.placements_on(me).map(|(slot, _)| &slot.service).collect();
    let services = here.iter().filter_map(|name| state.services.get(*name));
    let in_use: BTreeSet<u16> = services.flat_map(|service| &service.spec.ports).copied().collect();
    let mut all = AllNeeds::new();
    for service in eligible(state, me).into_iter().filter_map(|spec| state.services.get(&spec.name)) {
        // A failover runs the previous version while a rollout waits.
        let spec = service.next_version().spec;
        let is_free = |port: &u16| !here.contains(&spec.name) && !in_use.contains(port);
        let ports = spec.ports.iter().copied().filter(is_free).collect();
        all.insert(spec.name.clone(), Needs { prerequisites: spec.prerequisites(), ports });
    }
    all
}

/// Those of the ports on which a process listens at all addresses. A listener at one address need not be in the way.
fn taken_ports(mut ports: BTreeSet<u16>, other_nodes: &[IpAddr]) -> BTreeSet<u16> {
    if ports.is_empty() {
        return ports;
    }
    let listening = wildcard_ports(Namespace::Host.listeners());
    ports.retain(|port| listening.contains(port));
    // If another node shares this network namespace, the listener may be its instance.
    if !ports.is_empty() && first_address_of_host(other_nodes.iter().copied()).is_some() {
        ports.clear();
    }
    ports
}

fn wildcard_ports(listeners: impl Iterator<Item = Socket>) -> BTreeSet<u16> {
    listeners.filter(|socket| socket.address.is_unspecified()).map(|socket| socket.port).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_listener_at_all_addresses_takes_a_port() {
        let listener =
            |local| Socket::parse(&format!("0: {local} 00000000:0000 0A 0:0 0:0 0 0 0 1")).unwrap();
        let listeners =
            ["00000000:1F90", "0100007F:1F91", "00000000000000000000000000000000:1F92"].map(listener);
        assert_eq!(wildcard_ports(listeners.into_iter()), [8080, 8082].into());
    }
}
