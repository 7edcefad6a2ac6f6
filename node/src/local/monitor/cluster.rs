//! Probes of this agent's part in the cluster, and of the cluster's redundancy.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use muster_core::id::{NodeId, Revision, ServiceName};
use muster_core::problem::replication::Assessment;
use muster_core::problem::{Problem, kind};
use muster_core::scheduler::{self, Budget, ItemAction};
use muster_core::state::State;
use muster_core::time::Timestamp;

use super::{Findings, HUNG_AFTER, Inspection, Monitor, TICK, record};
use muster_auth::rejections::Cause;
use muster_base::blocking;
use muster_base::clock;

/// Hosts join one after another, so a single voter is reported only after this time.
const SINGLE_VOTER_AFTER: Duration = Duration::from_secs(10);
/// The loss of a host is simulated once the topology has been stable for this long, or after `SIMULATE_AT_LEAST`.
const STABLE_FOR: Duration = Duration::from_secs(5);
const SIMULATE_AT_LEAST: Duration = Duration::from_secs(300);
/// The CPU time of one simulation.
const SIMULATION_BUDGET: Duration = Duration::from_millis(500);
/// The maximum number of services that are reported as having no failover target.
const MAX_SERVICES_NAMED: usize = 8;

impl Monitor {
    pub(super) async fn watch_cluster(&self, findings: &Findings) {
        let mut applied = None;
        let mut advanced = clock::monotonic();
        let mut redundant = clock::monotonic();
        loop {
            let now = clock::monotonic();
            let state = self.state();
            let raft = self.raft.status();
            let mut problems: Vec<Problem> =
                self.rejections.persistent().into_iter().map(|peer| self.refused(peer)).collect();
            let index = |at: Option<muster_cluster::raft::Position>| at.map(|at| at.index);
            if std::mem::replace(&mut applied, index(raft.applied)) != applied
                || applied >= index(raft.committed)
            {
                advanced = now;
            }
            if now - advanced > HUNG_AFTER {
                let message = format!(
                    "{} does not apply committed log entries; check its disk, or restart its agent",
                    self.name
                );
                problems.insert(0, Problem::new(kind::LOG_STALLED, message));
            }
            if let Some(awaited) = self.raft.awaited_after_rollback() {
                problems.insert(0, self.rolled_back(&state, &awaited));
            }
            if state.nodes.len() < 2 || state.membership.voters() != [self.me].into() {
                redundant = now;
            }
            if now - redundant >= SINGLE_VOTER_AFTER {
                let message = format!(
                    "{} is the only voter: if it fails or reboots, exclusive services stop on all hosts; three hosts \
                     that may vote are needed, and one of them can be a witness",
                    self.name
                );
                problems.push(Problem::new(kind::SINGLE_VOTER, message));
            }
            record(findings, Inspection::Cluster, problems);
            tokio::time::sleep(TICK).await;
        }
    }

    fn rolled_back(&self, state: &State, awaited: &BTreeSet<u64>) -> Problem {
        let names: Vec<String> = awaited.iter().map(|id| state.name_of(NodeId(*id))).collect();
        let remedy = if names.is_empty() {
            "it votes again when a leader has sent it the lost entries".to_owned()
        } else {
            format!("it waits for {}, which may have the lost entries", names.join(" and "))
        };
        let message = format!(
            "the Raft log of {} was rolled back, because its disk was restored from an older copy or has lost writes; {remedy}",
            self.name
        );
        Problem::new(kind::LOG_ROLLED_BACK, message)
    }

    fn refused(&self, (peer, cause): (std::net::IpAddr, Cause)) -> Problem {
        let name = &self.name;
        match cause {
            Cause::OtherCluster => Problem::new(
                kind::FOREIGN_CALLER,
                format!(
                    "an agent or client of another cluster at {peer} keeps connecting to {name}; it may run its own copies \
                     of your services: stop Muster there, or join it to this cluster"
                ),
            ),
            Cause::OutOfDate => Problem::new(
                kind::CERTIFICATE_REFUSED,
                format!(
                    "{peer} keeps failing to connect to {name} because a certificate is expired or not yet valid; compare \
                     both clocks and run 'musterctl cert show'"
                ),
            ),
        }
    }

    /// One voter simulates the loss of each host. It is not the leader's job, so that an election causes no events.
    pub(super) async fn watch_failover_targets(&self, findings: &Findings) {
        let mut seen = Revision(0);
        let mut simulated = (Revision(0), clock::monotonic());
        loop {
            tokio::time::sleep(STABLE_FOR).await;
            let state = self.state();
            let has_agent =
                |id: &_| state.session_of(*id).is_some_and(|session| session.agent_gone.is_none());
            if state.membership.voters().into_iter().find(has_agent) != Some(self.me) {
                simulated.0 = Revision(0);
                record(findings, Inspection::Failover, Vec::new());
                continue;
            }
            // The next simulation waits for a stable topology, which a busy cluster may not reach for minutes.
            findings.send_if_modified(|all| {
                all.get_mut(&Inspection::Failover)
                    .is_some_and(|problems| forget_removed_services(problems, &state))
            });
            let is_stable = std::mem::replace(&mut seen, state.topology) == seen;
            if (is_stable && simulated.0 != seen) || clock::monotonic() - simulated.1 >= SIMULATE_AT_LEAST {
                simulated = (seen, clock::monotonic());
                let now = self.proposer.now(&state);
                if let Ok(problems) = blocking::run(move || without_failover_target(&state, now)).await {
                    record(findings, Inspection::Failover, problems);
                }
            }
        }
    }
}

/// Drops the problems of services that no longer exist. Returns whether there were any.
fn forget_removed_services(problems: &mut Vec<Problem>, state: &State) -> bool {
    let before = problems.len();
    problems.retain(|problem| problem.service.as_ref().is_none_or(|name| state.services.contains_key(name)));
    problems.len() < before
}

/// Whether the volumes of a service rule out a failover, which is a problem of its own.
fn has_volume_problem(state: &State, service: &ServiceName) -> bool {
    let Some(set) = state.volumes.sets.get(service) else { return false };
    if state.volume_hosts(service).is_empty() {
        return false;
    }

    set.single_copy().is_some() || state.needs_both_copies(service) || state.missing_redundancy(set).is_some()
}

/// Names a failed probe of the service on another node than `lost`, in parentheses.
fn failed_target(state: &State, service: &ServiceName, lost: &str) -> Option<String> {
    let spec = &state.services.get(service)?.spec;
    let lost = state.node_named(lost)?.id;
    state.nodes.values().filter(|node| node.id != lost).find_map(|node| {
        Some(format!(" ({} {})", node.name, scheduler::failed_probe(state, spec, Some(lost), node.id)?))
    })
}

fn without_failover_target(state: &State, now: Timestamp) -> Vec<Problem> {
    if state.live_sessions().count() < 2 {
        return Vec::new();
    }
    let deadline = clock::monotonic() + SIMULATION_BUDGET;
    let worst = scheduler::survive(state, 1, now, &Budget::new(&|| clock::monotonic() < deadline));
    // The quorum margin already reports a loss that stops everything.
    let unplaced =
        worst.items.iter().filter(|item| worst.keeps_quorum && item.action == ItemAction::Unplaced);
    // A node without a session has already failed.
    let is_up = |name: &str| state.node_named(name).is_some_and(|node| state.is_live(node.id));
    // A run is on its node only briefly, and each change of a problem is a log entry.
    let services: BTreeMap<_, _> = unplaced
        .filter(|item| state.job(&item.service).is_none())
        .filter(|item| !state.services.get(&item.service).is_some_and(|it| state.is_pinned_to_data(&it.spec)))
        .filter(|item| !has_volume_problem(state, &item.service))
        .filter_map(|item| Some((&item.service, item.node.as_ref().filter(|node| is_up(node.as_str()))?)))
        .collect();
    let problem = |(service, node): (&ServiceName, &String)| {
        let effect = match Assessment::of(state, service, now) {
            None if state.is_pinned(service) => {
                format!("service {service} would have too few ready instances")
            }
            None => format!("an instance of {service} could not be placed"),
            // These conditions are problems of their own.
            Some(assessment) if !assessment.can_fail_over() || assessment.set.is_paused => return None,
            Some(_) => format!("service {service} would accept no writes"),
        };
        let cause = failed_target(state, service, node).unwrap_or_default();
        let message =
            format!("{effect} if {node} failed{cause}; 'musterctl simulate --lose {node}' shows why");
        Some(Problem::new(kind::NO_FAILOVER_TARGET, message).of(service))
    };
    services.into_iter().filter_map(problem).take(MAX_SERVICES_NAMED).collect()
}
