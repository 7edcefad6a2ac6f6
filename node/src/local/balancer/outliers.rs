//! Passes on the load balancer's findings about single instances (INGRESS.md O5 to O7).

use std::collections::BTreeSet;
use std::net::SocketAddr;

use muster_balancer::policy::outliers::UNRESPONSIVE_TIME;
use muster_balancer::report::{Fault, InstanceReport, PortReport, Proof, Report};
use muster_base::problems::NewInstances;
use muster_core::id::ServiceName;
use muster_core::probe::MAX_PROBES;
use muster_core::problem::{FailingInstance, MAX_PROBLEMS, Problem, kind};
use muster_core::state::State;
use muster_core::state::trial::{TrialReport, TrialResult};

/// The most instances that are named in problems, so that they leave room in the host's report.
const MAX_NAMED_INSTANCES: usize = 4;

/// The findings in one report.
#[derive(Default)]
pub(super) struct Findings {
    /// The addresses that the direct path must not use.
    pub set_aside: BTreeSet<SocketAddr>,
    pub problems: Vec<Problem>,
    pub new_instances: NewInstances,
}

impl Findings {
    pub fn of(report: &Report, state: &State, me: &str) -> Self {
        let mut findings = Self::default();
        for port in report.routes.iter().chain(&report.ports) {
            for instance in &port.instances {
                findings.set_aside.extend(instance.is_set_aside.then_some(instance.address));
                findings.add(port, instance, state, me);
            }
        }

        // An instance with several routed ports has served only if none of them is in doubt.
        let trials = &mut findings.new_instances.trials;
        let in_doubt: BTreeSet<_> = trials
            .iter()
            .filter(|it| it.result != TrialResult::Served)
            .map(|it| (it.slot.clone(), it.generation))
            .collect();
        trials.retain(|it| {
            it.result != TrialResult::Served || !in_doubt.contains(&(it.slot.clone(), it.generation))
        });

        let unresponsive = report.routes.iter().filter(|port| port.is_unresponsive);
        let problems = unresponsive.filter_map(|port| unresponsive_route(port, state, me));
        findings.problems.extend(problems.take(MAX_NAMED_INSTANCES));
        findings
    }

    fn add(&mut self, port: &PortReport, instance: &InstanceReport, state: &State, me: &str) -> Option<()> {
        let name = ServiceName::new(&port.service).ok()?;
        let endpoint = state.endpoints(&name).find(|it| {
            // With automatic ports, the instances that one plan has placed on a node differ only in their ports.
            it.generation.0 == instance.generation
                && it.addresses.first() == Some(&instance.address.ip())
                && it.ports.iter().any(|own| own.number(it.assigned) == Some(instance.address.port()))
        })?;
        let slot = endpoint.slot;
        let generation = endpoint.generation;
        let node = &endpoint.node.name;
        let service = state.services.get(&name)?;
        let placement = state.slots.get(slot)?.placement(generation)?;
        let NewInstances { failing, trials } = &mut self.new_instances;

        // It stays in the report during a pause, because as a new entry it would undo `rollout resume`.
        let is_judged = service.is_paused() || state.decides_rollout(service, placement);
        if instance.fault == Some(Fault::Errors) && is_judged && failing.len() < MAX_PROBLEMS {
            failing.insert(FailingInstance { slot: slot.clone(), generation, suspect_errors: None });
        }
        if let Some(proof) = instance.proof
            && service.needs_evidence_of(placement)
            && trials.len() < MAX_PROBES
        {
            trials.insert(TrialReport { slot: slot.clone(), generation, result: result_of(proof) });
        }

        if !instance.is_set_aside {
            return None;
        }

        let logs = format!("see 'musterctl service logs {name}'");
        let cause = match instance.fault? {
            Fault::Errors => format!("it fails requests that other instances serve; {logs}"),
            Fault::Stalls => format!("it answers no request, while other instances do; {logs}"),
            // It may still be starting, and the update reports its failure.
            Fault::Unreachable if instance.proof.is_some() => return None,
            // A port without any reachable instance has a problem of its own.
            Fault::Unreachable if port.usable_backends == 0 => return None,
            Fault::Unreachable => {
                format!("it cannot connect to it; check the link and the firewall between {me} and {node}")
            }
        };
        let message = format!("the load balancer on {me} avoids {slot} on {node}, because {cause}");
        if self.problems.len() < MAX_NAMED_INSTANCES {
            self.problems.push(Problem::new(kind::INSTANCE_SET_ASIDE, message).of(&name));
        }
        Some(())
    }
}

fn unresponsive_route(port: &PortReport, state: &State, me: &str) -> Option<Problem> {
    let name = ServiceName::new(&port.service).ok()?;
    if !state.services.get(&name)?.wanted {
        return None;
    }

    let seconds = UNRESPONSIVE_TIME.as_secs();
    let message = format!("service {name} has answered no request of the ingress on {me} for {seconds} s");
    Some(Problem::new(kind::ROUTE_FAILING, message).of(&name))
}

fn result_of(proof: Proof) -> TrialResult {
    match proof {
        Proof::Pending => TrialResult::Pending,
        Proof::Served => TrialResult::Served,
        Proof::Failed(Fault::Errors) => TrialResult::Errors,
        Proof::Failed(Fault::Stalls) => TrialResult::Hangs,
        Proof::Failed(Fault::Unreachable) => TrialResult::Unreachable,
    }
}
