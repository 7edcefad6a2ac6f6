//! Keeps this node's load balancer running, and sends it the endpoints of published and routed ports.

pub(super) mod direct;
mod launcher;
mod outliers;
mod processes;
pub(super) mod routes;
mod status;
mod table;

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use muster_api::balancer_status::BalancerStatus;
use muster_api::handles::Handles;
use muster_balancer::table::Version;
use muster_base::clock;
use muster_config::{Config, RoleName};
use muster_core::backoff::Backoff;
use muster_core::command::Role;
use muster_core::id::Revision;
use muster_core::problem::{Problem, kind};
use muster_core::state::State;
use muster_host::agent::daemons::Daemon;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use self::direct::Confirmation;
use self::launcher::Launcher;
use self::processes::{Goal, Processes, REPORT_INTERVAL};
use self::status::Inspector;
use self::table::Tables;
use super::freshness;

/// The shortest pause between two rounds. While something fails, the pause doubles up to [`REPORT_INTERVAL`].
const MIN_PAUSE: Duration = Duration::from_millis(5);
/// After building a table, the agent pauses this many times as long, which limits its share of a core.
const BUILD_PAUSE_FACTOR: u32 = 4;
/// The interval at which the agent checks whether a process has exited.
const EXIT_CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// A balancer that is missing or fails is reported after this time. A start or a hand-over takes less.
const PROBLEM_AFTER: Duration = Duration::from_secs(5);

/// `confirmation` receives the instances of the routed ports about once a second, while the state is current.
pub(crate) async fn run(
    config: Config,
    handles: Handles,
    confirmation: watch::Sender<Option<Confirmation>>,
    stop: CancellationToken,
) {
    if config.node.role == RoleName::Witness {
        return;
    }
    handles.balancer.send_modify(|status| status.revision = Some(Revision(0)));
    let launcher = Launcher::new(&config, handles.agent.clone());
    let (deadline, current_until) = watch::channel(None);
    let tracking = track_freshness(handles.clone(), deadline);
    let supervisor = Supervisor {
        current_until,
        confirmation,
        tables: Tables::new(&config, handles.me),
        processes: Processes { label: launcher.label(), ..Processes::default() },
        launcher,
        handles,
        inspector: Inspector::default(),
        set_aside: BTreeSet::new(),
        has_discovered: false,
        has_caught_up: false,
        failing_since: None,
    };
    tokio::select! {
        () = stop.cancelled() => {}
        () = supervisor.run() => {}
        () = tracking => {}
    }
}

/// Publishes until when this node's state counts as current, while the load balancer is needed.
async fn track_freshness(handles: Handles, deadline: watch::Sender<Option<Instant>>) {
    let mut status = handles.balancer.subscribe();
    while status.wait_for(|status| status.is_up.is_some()).await.is_ok() {
        let previous = *deadline.borrow();
        deadline.send_replace(freshness::current_until(&handles, previous).await);
        sleep(freshness::interval(&handles)).await;
    }
}

struct Supervisor {
    handles: Handles,
    current_until: watch::Receiver<Option<Instant>>,
    confirmation: watch::Sender<Option<Confirmation>>,
    tables: Tables,
    launcher: Launcher,
    processes: Processes,
    inspector: Inspector,
    /// The instances that the serving process avoids.
    set_aside: BTreeSet<SocketAddr>,
    /// Whether the guard has been asked for the processes of a previous agent.
    has_discovered: bool,
    /// Whether the local state has been current at some time since this agent started, and the guard is known.
    has_caught_up: bool,
    failing_since: Option<Instant>,
}

impl Supervisor {
    async fn run(mut self) {
        let mut states = self.handles.published.state.clone();
        let mut deadlines = self.current_until.clone();
        let is_current = |until: &Option<Instant>| *until > Some(clock::monotonic());
        let mut retry_pause = MIN_PAUSE;
        loop {
            if let Some(guard) = self.handles.agent.guard_view().boot {
                self.tables.set_guard(guard);
                self.has_caught_up |= freshness::has_caught_up(&self.handles);
            }
            // The deadline holds only for a state that is read after it.
            let checked = clock::wall_now();
            let current_until = *self.current_until.borrow();
            let was_current = is_current(&current_until);
            let state = Arc::clone(&states.borrow_and_update());
            let node = state.nodes.get(&self.handles.me);
            if node.is_some_and(|node| node.role == Role::Witness) {
                self.handles.balancer.send_replace(BalancerStatus::default());
                return;
            }
            let started = clock::monotonic();
            let goal = self.goal(&state, current_until);
            if was_current && self.has_caught_up && !self.tables.direct.is_empty() {
                let ports = direct::without(&self.tables.direct, &self.set_aside);
                self.confirmation.send_replace(Some(Confirmation { ports, at: checked }));
            }
            let pause = MIN_PAUSE.max((clock::monotonic() - started) * BUILD_PAUSE_FACTOR);
            let Some(is_settled) = self.round(&goal).await else { return };
            self.publish(&state, &goal, is_settled);
            sleep(pause).await;
            let limit = if is_settled { REPORT_INTERVAL } else { retry_pause };
            let backoff = Backoff::new(MIN_PAUSE, REPORT_INTERVAL);
            retry_pause = if is_settled { backoff.first } else { backoff.after(retry_pause) };
            let is_idle = is_settled && !goal.is_needed && self.processes.all.is_empty();
            tokio::select! {
                changed = states.changed() => if changed.is_err() { return },
                _ = timeout(limit, self.exit_of_a_process()), if !is_idle => {}
                // After a network outage, clients wait until the table is confirmed.
                true = async { deadlines.wait_for(is_current).await.is_ok() }, if !was_current => {}
            }
        }
    }

    async fn exit_of_a_process(&self) {
        while !self.processes.has_disconnected() {
            sleep(EXIT_CHECK_INTERVAL).await;
        }
    }

    fn goal(&mut self, state: &Arc<State>, current_until: Option<Instant>) -> Goal {
        let table = self.tables.of(state);
        let incarnation = state.cluster.as_ref().map_or(0, |cluster| cluster.incarnation.0);
        let is_needed = !table.is_empty();
        Goal { version: Version { incarnation, revision: state.revision.0 }, table, is_needed, current_until }
    }

    /// Takes one step towards the goal, and returns whether it is reached. `None`: the agent is stopping.
    async fn round(&mut self, goal: &Goal) -> Option<bool> {
        if !self.has_discovered || !self.processes.all_respond() {
            match self.launcher.discover(&mut self.processes).await {
                Ok(()) => self.has_discovered = true,
                Err(error) => tracing::debug!(%error, "cannot list the load balancer's processes"),
            }
        }
        self.processes.outdated = self.handles.agent.outdated_daemons(Daemon::Balancer).into_keys().collect();
        if !self.processes.all.is_empty() {
            let mut processes = std::mem::take(&mut self.processes);
            let goal = self.has_caught_up.then(|| goal.clone());
            let now = clock::monotonic();
            let converging = muster_base::blocking::run(move || {
                processes.converge(goal.as_ref(), now);
                processes
            });
            self.processes = converging.await.ok()?;
        }
        let lacks_own = self.processes.lacks_own(goal);
        // The new process gets its table in the next round, from a state that is read after its status was published.
        if lacks_own && self.has_discovered && self.has_caught_up {
            self.launcher.start(&mut self.processes).await;
        }
        Some(self.has_discovered && !lacks_own && self.processes.all_have(&goal.table))
    }

    fn publish(&mut self, state: &State, goal: &Goal, is_settled: bool) {
        let now = clock::monotonic();
        let processes = &self.processes;
        let serving = processes.serving();
        let name = &self.handles.name;
        let findings = serving.map(|report| outliers::Findings::of(report, state, name)).unwrap_or_default();
        self.set_aside = findings.set_aside;
        self.handles.problems.set_new_instances(findings.new_instances);
        self.handles.balancer.send_modify(|status| {
            status.response_times = serving.map(status::response_times).unwrap_or_default();
            status.revision = if self.has_discovered && processes.all.is_empty() {
                None
            } else if self.has_discovered && processes.all_have(&goal.table) {
                Some(Revision(goal.version.revision))
            } else {
                status.revision.or(Some(Revision(0)))
            };
            status.is_up = goal.is_needed.then_some(serving.is_some());
            status.retiring_processes = processes.reports().filter(|report| report.is_retiring).count();
            status.connection_limit = serving.map(|report| report.connection_limit);
            status.ports = status::ports(processes);
        });
        let mut problems =
            serving.map(|report| self.inspector.problems(name, report, now)).unwrap_or_default();
        problems.extend(status::conflict_problems(name, &self.tables.conflicts));
        problems.extend(findings.problems);
        self.failing_since = (goal.is_needed && !is_settled).then(|| self.failing_since.unwrap_or(now));
        let is_failing = self.failing_since.is_some_and(|since| now - since >= PROBLEM_AFTER);
        if is_failing || (goal.is_needed && self.launcher.is_crash_looping(now)) {
            let message = format!("the load balancer on {name} {}", self.failure(now));
            problems.insert(0, Problem::new(kind::BALANCER, message));
        }
        self.handles.problems.set("balancer", problems);
    }

    /// Describes why the goal is not reached.
    fn failure(&self, now: Instant) -> String {
        let log = self.handles.agent.daemon_log(Daemon::Balancer);
        if self.launcher.is_crash_looping(now) {
            format!("keeps exiting; see {} on that host", log.display())
        } else if let Some(error) = &self.launcher.error {
            format!("cannot be started: {error}; check the guard, and balancer.user in agent.toml")
        } else if let Some(error) = self.processes.all.values().find_map(|process| process.error.as_ref()) {
            format!("does not accept its table: {error}; see {} on that host", log.display())
        } else if !self.has_discovered {
            "cannot be inspected, because the guard does not respond; start the guard".to_owned()
        } else {
            "has no current table, because the agent has not caught up with the cluster; check the quorum"
                .to_owned()
        }
    }
}
