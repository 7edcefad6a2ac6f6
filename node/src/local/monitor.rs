//! Detects problems on this host and reports them to the cluster.
//!
//! Each inspection runs at its own interval and replaces only its own findings, so a hung one does not hide the others'
//! results. The report reaches `status`, the events and the metrics through the log.

mod broken_links;
mod clock_skew;
mod cluster;
mod components;
mod dashboard;
mod disk;
mod guard;
mod libraries;
mod links;
mod programs;
mod public_ports;
mod restarts;
mod secrets;
mod services;
mod start;
mod timing;
mod traces;
mod voter_links;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use muster_core::command::Command;
use muster_core::id::{NodeId, NodeName, Revision};
use muster_core::problem::{HostReport, MAX_PROBLEMS, Problem, kind};
use muster_core::state::State;
use tokio::sync::{oneshot, watch};
use tokio_util::sync::CancellationToken;

use muster_auth::rejections::Rejections;
use muster_base::submit::Submit;
use muster_cluster::peers::Peers;
use muster_cluster::proposer::Proposer;
use muster_cluster::raft::RaftHandle;
use muster_host::agent::AgentHandle;

/// The interval of cheap inspections, and the usual interval between two reports.
const TICK: Duration = Duration::from_secs(1);
/// File system calls that take longer than this count as hung.
const HUNG_AFTER: Duration = Duration::from_secs(5);

/// The dependencies of the monitor.
pub struct Monitor {
    /// This node.
    pub me: NodeId,
    /// Its name.
    pub name: NodeName,
    /// The directory of the Raft log.
    pub raft_dir: PathBuf,
    /// The results of exporting traces.
    pub traces: watch::Receiver<muster_api::trace_status::TraceStatus>,
    /// The applied state.
    pub state: watch::Receiver<Arc<State>>,
    /// Submits reports.
    pub proposer: Proposer,
    /// Raft.
    pub raft: RaftHandle,
    /// The other agents.
    pub peers: Peers,
    /// This host's instances and guard.
    pub agent: AgentHandle,
    /// Refused connections.
    pub rejections: Rejections,
    /// The problems of the dashboard.
    pub dashboard: watch::Receiver<Vec<Problem>>,
    /// The problems of the load balancer, DNS, autoscaling and files.
    pub components: muster_base::problems::Problems,
    /// The state of the ingress.
    pub ingress: watch::Receiver<muster_api::ingress_status::IngressStatus>,
    /// The current report. The API shows it even if it cannot be committed.
    pub report: watch::Sender<Arc<HostReport>>,
}

/// The inspections, in the order in which their findings fill a report.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Inspection {
    Disk,
    Clock,
    Cluster,
    Watchdog,
    UnknownInstances,
    Restarts,
    Services,
    Mounts,
    Paths,
    Failover,
    Timing,
    Traces,
    Links,
    Dashboard,
    Components,
    PublicPorts,
    Suspension,
    Demotion,
    Secrets,
    Libraries,
}

type Findings = watch::Sender<BTreeMap<Inspection, Vec<Problem>>>;

/// The fields of a [`HostReport`] that describe this host's links.
#[derive(Clone, Debug, Default)]
struct LinkReport {
    down_links: Option<BTreeSet<SocketAddr>>,
    slow_voters: BTreeSet<NodeId>,
}

fn record(findings: &Findings, inspection: Inspection, problems: Vec<Problem>) {
    findings.send_if_modified(|all| all.insert(inspection, problems.clone()) != Some(problems));
}

impl Monitor {
    /// Runs until `stop`.
    pub async fn run(self, stop: CancellationToken) {
        let findings = Findings::default();
        let links = watch::Sender::new(LinkReport::default());
        let all = async {
            tokio::join!(
                self.watch_disk(&findings),
                self.watch_clock(&findings),
                self.watch_cluster(&findings),
                self.watch_failover_targets(&findings),
                self.watch_restarts(&findings),
                self.watch_services(&findings),
                self.watch_secrets(&findings),
                self.watch_libraries(&findings),
                self.watch_paths(&findings),
                self.probe_starts(),
                self.watch_timing(&findings),
                self.watch_traces(&findings),
                self.watch_guard(&findings, &links),
                self.watch_dashboard(&findings),
                self.watch_components(&findings),
                self.watch_public_ports(&findings),
                self.assemble(&findings, &links),
                self.submit(),
            )
        };
        stop.run_until_cancelled(all).await;
    }

    fn state(&self) -> Arc<State> {
        Arc::clone(&self.state.borrow())
    }

    /// Builds the report from the findings, and logs each new problem.
    async fn assemble(&self, findings: &Findings, links: &watch::Sender<LinkReport>) {
        let mut changes = findings.subscribe();
        let mut ingress = self.ingress.clone();
        let mut probes = self.components.probes.subscribe();
        let mut new_instances = self.components.new_instances();
        loop {
            let problems =
                limited(&self.name, changes.borrow_and_update().values().flatten().cloned().collect());
            let LinkReport { down_links, slow_voters } = links.borrow().clone();
            let updates = new_instances.borrow_and_update().clone();
            let report = Arc::new(HostReport {
                guard_version: self.agent.guard_view().program,
                problems,
                down_links,
                slow_voters,
                ingress: ingress.borrow_and_update().revision,
                probes: self.components.probes.recent(),
                failing_instances: updates.failing,
                trials: updates.trials,
            });
            let before = self.report.send_replace(Arc::clone(&report));
            for problem in report.problems.difference(&before.problems) {
                tracing::warn!(kind = problem.kind, "{}", problem.message);
            }
            tokio::select! {
                _ = tokio::time::timeout(TICK, changes.changed()) => {}
                Ok(()) = ingress.changed() => {}
                Ok(()) = probes.changed() => {}
                Ok(()) = new_instances.changed() => {}
            }
        }
    }

    /// Keeps the report in the replicated state up to date.
    async fn submit(&self) {
        let mut acknowledged: Option<(Revision, Arc<HostReport>)> = None;
        let mut reports = self.report.subscribe();
        let mut examined = Arc::<HostReport>::default();
        loop {
            // `service apply` waits only briefly to learn that a published port cannot be opened, and waits for routes.
            // A failed probe can start a failover, and a failing instance must stop an update before its next step.
            let is_urgent = |problem: &Problem| {
                problem.kind == kind::INGRESS || (problem.kind == kind::BALANCER && problem.service.is_some())
            };
            let urgent = reports.wait_for(|report| {
                report.ingress != examined.ingress
                    || report.probes != examined.probes
                    || report.failing_instances != examined.failing_instances
                    || report.trials != examined.trials
                    || report.problems.difference(&examined.problems).any(is_urgent)
            });
            drop(tokio::time::timeout(TICK, urgent).await);
            let state = self.state();
            let report = Arc::clone(&self.report.borrow());
            examined = Arc::clone(&report);

            // The local state lags behind the acknowledgement if this host's log is stalled.
            let ahead =
                acknowledged.as_ref().filter(|(at, _)| *at > state.revision).map(|(_, report)| report);
            let known = ahead.or(state.nodes.get(&self.me).map(|node| &node.report));
            if known.is_none_or(|known| *known == report) {
                continue;
            }
            match self
                .proposer
                .submit(Command::ReportHost { node: self.me, report: Arc::clone(&report) })
                .await
            {
                Ok(reply) => acknowledged = Some((reply.revision, report)),
                Err(error) => tracing::debug!(%error, "the host's report was not stored"),
            }
        }
    }
}

/// Truncates the problems to the size of a report, and says so.
fn limited(name: &NodeName, mut problems: Vec<Problem>) -> BTreeSet<Problem> {
    // This advice is last, and must not cause the warning below.
    let is_optional =
        |it: &Problem| [kind::LIBRARY_REPLACED, kind::SECRET_OUTDATED].contains(&it.kind.as_str());
    while problems.len() > MAX_PROBLEMS && problems.last().is_some_and(is_optional) {
        problems.pop();
    }
    if problems.len() > MAX_PROBLEMS {
        problems.truncate(MAX_PROBLEMS - 1);
        let message =
            format!("{name} has more problems than a report holds; they appear as others are resolved");
        problems.push(Problem::new(kind::NOT_INSPECTED, message));
    }
    problems.into_iter().collect()
}

/// Runs file system calls on a thread that the agent does not wait for when it exits. Calls `on_hang` if they take too long.
async fn off_thread<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
    on_hang: impl FnOnce(),
) -> std::io::Result<T> {
    let (sender, mut result) = oneshot::channel();
    std::thread::Builder::new().name("monitor".into()).spawn(move || drop(sender.send(work())))?;
    let result = match tokio::time::timeout(HUNG_AFTER, &mut result).await {
        Ok(result) => result,
        Err(_) => {
            on_hang();
            result.await
        }
    };
    result.map_err(std::io::Error::other)
}
