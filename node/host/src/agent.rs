//! The per-node part of the agent: maintains the guard's session, reconciles the instances placed on this node with the
//! replicated state, and reports their status to the cluster.
//!
//! The agent decides and the guard enforces, so tasks and the lease survive a crash, hang or upgrade of the agent.
//! After a restart the agent adopts the guard's tasks and continues from there.
//!
//! **Architecture invariant:** nothing here reads or writes Raft; this module is given a state to watch and an
//! interface for submitting commands.

mod backup_jobs;
pub mod backup_store;
mod calls;
mod claims;
mod container_probe;
pub mod daemons;
mod declared_paths;
mod deletions;
mod draining;
pub mod files;
mod guard_lock;
pub mod health;
mod images;
mod instance;
pub mod networks;
mod outages;
mod paths;
mod reconcile;
pub mod replaced_files;
mod replica;
mod report;
mod resumes;
mod running_order;
mod session;
mod unclean;
pub mod usage;
mod view;
pub mod volumes;
mod watchdog;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures::Stream;
use futures::future::BoxFuture;
use muster_core::id::{ClusterId, Incarnation, NodeId, NodeName, SessionId, SlotId};
use muster_core::spec::HostPath;
use muster_core::state::State;
pub use muster_guard::protocol::WatchdogConfig;
use muster_guard::protocol::{LeaseStatus, Reply, Request};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use self::health::HealthChecks;
pub use self::instance::LocalInstance;
use self::paths::HostPaths;
pub use self::paths::prerequisites::Unmet;
use self::reconcile::{HEALTH_REPORTS_MAX, Reconciler};
use self::report::Reporter;
use self::session::SessionKeeper;
pub use self::view::GuardView;
use self::watchdog::WatchdogKeeper;
pub use self::watchdog::WatchdogState;
use crate::driver::files::TaskFiles;
use crate::driver::under_guard::{Logs, UnderGuard};
use crate::driver::{Driver, LookError, SecretSource};
use crate::guard_link::door::GuardConnector;
use crate::guard_link::{GuardError, GuardLink};
use crate::task_logs::{self, LogLine, LogQuery, Past};
use muster_base::problems::Problems;
use muster_base::routing::Routers;
use muster_base::submit::Submit;
pub use muster_runners::container::order::ClusterDns;

const STATUS_TIME: Duration = Duration::from_secs(1);
/// Extra time to wait for the guard, on top of the tasks' grace period.
const LEAVE_SLACK: Duration = Duration::from_secs(10);

/// The agent's configuration and dependencies.
#[derive(Clone)]
pub struct Options {
    /// This node.
    pub node: NodeId,
    /// This node's name.
    pub node_name: NodeName,
    pub cluster: ClusterId,
    /// The cluster's incarnation.
    pub incarnation: Incarnation,
    /// Holds the logs of tasks.
    pub data_dir: PathBuf,
    /// Whether task output also goes to the host's journal.
    pub journal: bool,
    /// This agent's DNS server, for containers.
    pub dns: Option<ClusterDns>,
    /// The connector to this host's guard.
    pub guard: Arc<dyn GuardConnector>,
    /// Supplies the secrets of tasks.
    pub secrets: Arc<dyn SecretSource>,
    /// The load balancers and DNS servers, for connection draining.
    pub routers: Arc<dyn Routers>,
    /// Receives the problems of files and claims.
    pub problems: Problems,
}

/// The status of the agent and its guard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AgentStatus {
    /// The agent's view of its guard.
    pub guard: GuardView,
    /// The lease status that the guard has just reported; `None` if the guard did not respond.
    pub lease: Option<LeaseStatus>,
}

/// Starts the per-node part of the agent. It runs until [`AgentHandle::stop`], or until the sender of `state` is dropped.
pub fn start(options: Options, state: watch::Receiver<Arc<State>>, submit: Arc<dyn Submit>) -> AgentHandle {
    log_start(&options);

    let (guard, events, link) = GuardLink::new(Arc::clone(&options.guard));
    let files = files::Files::new(&options, &state, &submit, driver(&options, guard.clone(), &state));
    let driver: Arc<dyn Driver> = Arc::new(files.driver());
    let (health_sender, health_reports) = mpsc::channel(HEALTH_REPORTS_MAX);
    let (unknown_sender, unknown) = watch::channel(Vec::new());
    let (view_sender, view) = watch::channel(GuardView::default());
    let (local_sender, local) = watch::channel(Arc::default());
    let keeper = session_keeper(&options, &guard, &state, &view, &submit);
    let reporter = Reporter::default();
    let watchdog = watch::Sender::new(WatchdogState::Off);
    let (unclean_sender, unclean) = mpsc::channel(1);
    let paths = HostPaths::new(guard.clone(), &options);
    let (links, replica_reports, data_sizes) = replica::Links::new(&keeper, &options, &health_sender);
    let drainer = draining::Drainer::new(&options, guard.clone(), &state);

    let stop = CancellationToken::new();
    let parts = TaskTracker::new();
    let run = |part: BoxFuture<'static, ()>| drop(parts.spawn(stop.clone().run_until_cancelled_owned(part)));
    watch_runners(&options, &state, &local, &submit).into_iter().for_each(run);

    let reconciler = Reconciler {
        node: options.node,
        node_name: options.node_name,
        state,
        events,
        health_reports,
        guard: guard.clone(),
        driver: Arc::clone(&driver),
        paths: paths.clone(),
        health: HealthChecks::new(driver, health_sender),
        reporter: reporter.clone(),
        view: view_sender,
        local: local_sender,
        unknown: unknown_sender,
        instances: BTreeMap::new(),
        steps: JoinSet::new(),
        seen: None,
        awaits_raise: false,
        outages: outages::Outages::default(),
        unclean,
        links,
        replica_reports,
        drainer,
        data_dir: options.data_dir.clone(),
    };
    run(Box::pin(reconciler.run()));
    keep_host(keeper, &options.data_dir, &paths, &watchdog, unclean_sender).into_iter().for_each(run);
    run(Box::pin(reporter.run(submit)));
    run(Box::pin(link.run()));

    let handle = AgentHandle {
        cluster: options.cluster,
        guard,
        paths,
        view,
        local,
        unknown,
        watchdog,
        outdated: watch::Sender::default(),
        data_sizes,
        data_dir: options.data_dir,
        run_dir: options.guard.run_dir().map(PathBuf::from),
        files: files.store(),
        file_reports: files.reports(),
        stop: stop.clone(),
        parts: parts.clone(),
    };
    run(Box::pin(files.run(handle.clone())));
    parts.close();
    handle
}

/// The tasks that keep this host's session, and those that inspect the host with the same handles.
fn keep_host(
    keeper: SessionKeeper,
    data_dir: &Path,
    paths: &HostPaths,
    watchdog: &watch::Sender<WatchdogState>,
    unclean: mpsc::Sender<unclean::Unclean>,
) -> [BoxFuture<'static, ()>; 6] {
    [
        Box::pin(unclean::watch(keeper.state.clone(), keeper.guard.clone(), unclean)),
        Box::pin(task_logs::removed::tidy(data_dir.to_owned(), keeper.state.clone())),
        Box::pin(paths::watch(keeper.node, paths.clone(), keeper.state.clone(), Arc::clone(&keeper.submit))),
        Box::pin(resumes::ResumeReporter::new(&keeper).run()),
        Box::pin(WatchdogKeeper::new(&keeper, watchdog.clone()).run()),
        Box::pin(keeper.run()),
    ]
}

/// The tasks that follow the runners of claims and of backup jobs.
fn watch_runners(
    options: &Options,
    state: &watch::Receiver<Arc<State>>,
    local: &watch::Receiver<Arc<Vec<LocalInstance>>>,
    submit: &Arc<dyn Submit>,
) -> [BoxFuture<'static, ()>; 2] {
    [
        claims::watch(options, state.clone(), local.clone(), Arc::clone(submit)),
        backup_jobs::watch(options, state.clone(), local.clone(), Arc::clone(submit)),
    ]
}

fn log_start(options: &Options) {
    tracing::info!(
        node = %options.node_name, id = %options.node, cluster = %options.cluster,
        incarnation = %options.incarnation, "the agent is adopting this host's instances"
    );
}

fn session_keeper(
    options: &Options,
    guard: &GuardLink,
    state: &watch::Receiver<Arc<State>>,
    view: &watch::Receiver<GuardView>,
    submit: &Arc<dyn Submit>,
) -> SessionKeeper {
    let guard = guard.clone();
    let state = state.clone();
    let view = view.clone();
    let submit = Arc::clone(submit);
    let lock = guard_lock::GuardLock::in_directory(&options.data_dir);
    SessionKeeper { node: options.node, guard, lock, state, view, submit }
}

fn driver(options: &Options, guard: GuardLink, state: &watch::Receiver<Arc<State>>) -> UnderGuard {
    let muster = options.guard.program().map(PathBuf::from).unwrap_or_default();
    let logs = Logs { data_dir: options.data_dir.clone(), journal: options.journal };
    UnderGuard::new(guard, logs, Arc::clone(&options.secrets), muster)
        .with_dns(options.dns.clone())
        .with_state(state.clone())
}

/// A handle to the per-node part of the agent; cheap to clone.
#[derive(Clone)]
pub struct AgentHandle {
    cluster: ClusterId,
    guard: GuardLink,
    paths: HostPaths,
    view: watch::Receiver<GuardView>,
    local: watch::Receiver<Arc<Vec<LocalInstance>>>,
    unknown: watch::Receiver<Vec<SlotId>>,
    watchdog: watch::Sender<WatchdogState>,
    outdated: watch::Sender<Arc<Vec<replaced_files::Outdated>>>,
    data_sizes: replica::DataSizes,
    data_dir: PathBuf,
    run_dir: Option<PathBuf>,
    files: Option<Arc<TaskFiles>>,
    file_reports: files::Reports,
    stop: CancellationToken,
    parts: TaskTracker,
}

impl AgentHandle {
    /// The agent's cached view of its guard. Sends no request.
    #[must_use]
    pub fn guard_view(&self) -> GuardView {
        self.view.borrow().clone()
    }

    /// The size of a local database's data directory, if its runner has measured it.
    #[must_use]
    pub fn data_bytes(&self, slot: &SlotId) -> Option<u64> {
        self.data_sizes.borrow().get(slot).copied()
    }

    /// Whether its tasks are processes of this machine, and not simulated.
    #[must_use]
    pub fn has_processes(&self) -> bool {
        self.run_dir.is_some()
    }

    /// The run directory; `None` if the tasks are simulated.
    #[must_use]
    pub fn run_dir(&self) -> Option<&Path> {
        self.run_dir.as_deref()
    }

    /// The status of the agent and its guard. Waits at most one second for the guard.
    pub async fn status(&self) -> AgentStatus {
        let lease = match self.guard.call(Request::LeaseStatus, STATUS_TIME).await {
            Ok(Reply::Lease(lease)) => Some(lease),
            _ => None,
        };
        AgentStatus { guard: self.guard_view(), lease }
    }

    /// The session under which exclusive instances may run on this host now.
    #[must_use]
    pub fn valid_session(&self) -> Option<SessionId> {
        self.view.borrow().valid_session()
    }

    /// The instances that are placed here, as this host sees them now.
    #[must_use]
    pub fn local_instances(&self) -> Arc<Vec<LocalInstance>> {
        Arc::clone(&self.local.borrow())
    }

    /// The instances that keep running here only because a disaster recovery holds the cluster.
    #[must_use]
    pub fn unknown_instances(&self) -> Vec<SlotId> {
        self.unknown.borrow().clone()
    }

    /// Asks the guard to arm and feed this hardware watchdog. Only the first call has an effect.
    pub fn use_watchdog(&self, config: WatchdogConfig) {
        if self.watchdog() == WatchdogState::Off {
            self.watchdog.send_replace(WatchdogState::Requested(config));
        }
    }

    /// The state of the configured watchdog.
    #[must_use]
    pub fn watchdog(&self) -> WatchdogState {
        self.watchdog.borrow().clone()
    }

    /// Returns those of the directories that are known to contain files. The guard checks, because the agent has no
    /// permission to read other users' directories.
    ///
    /// # Errors
    /// If the guard does not respond or is too old.
    pub async fn non_empty(
        &self,
        directories: impl Iterator<Item = String>,
    ) -> Result<BTreeSet<String>, LookError> {
        let found = self.paths.missing(&directories.map(HostPath::Empty).collect()).await?;
        Ok(found.iter().map(|directory| directory.path().to_owned()).collect())
    }

    /// Reads the logs of tasks that run or ran on this host.
    pub fn read_logs<P: FnOnce() -> Past + Send + 'static>(
        &self,
        query: LogQuery,
        past: P,
    ) -> impl Stream<Item = std::io::Result<LogLine>> + Send + use<P> {
        task_logs::read_logs(&self.data_dir, query, past)
    }

    /// Reads the requests of a service's routes that this host's ingress has logged.
    pub fn read_access_log(
        &self,
        query: LogQuery,
    ) -> impl Stream<Item = std::io::Result<LogLine>> + Send + use<> {
        task_logs::access::read(self.daemon_log(daemons::Daemon::Ingress), query)
    }

    /// Describes the output of a job's attempt that this host no longer has.
    pub async fn missing_logs(&self, query: LogQuery) -> Vec<String> {
        let data_dir = self.data_dir.clone();
        muster_base::blocking::run(move || task_logs::missing(&data_dir, &query)).await.unwrap_or_default()
    }

    /// Stops the per-node part of the agent. The guard, the lease and the tasks are not affected.
    pub async fn stop(&self) {
        self.stop.cancel();
        self.parts.wait().await;
    }

    /// The host leaves the cluster: the guard stops all tasks within `grace`, proves to the voters that nothing is left, and
    /// exits. The per-node part of the agent stops too. Drain the node first, or its instances fail over instead of moving.
    ///
    /// # Errors
    /// If the guard is unreachable or refuses the request.
    pub async fn leave(&self, grace: Duration) -> Result<(), GuardError> {
        let grace_ms = u64::try_from(grace.as_millis()).unwrap_or(u64::MAX);
        let was_connected = self.view.borrow().boot.is_some();
        let outcome = self.guard.order(Request::StopGuard { grace_ms }, grace + LEAVE_SLACK).await;
        self.stop().await;
        match outcome {
            // The guard closes its connection when it exits.
            Err(GuardError::Unreachable) if was_connected => Ok(()),
            outcome => outcome,
        }
    }
}

#[cfg(test)]
mod tests;
