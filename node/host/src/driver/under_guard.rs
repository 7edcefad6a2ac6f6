//! The code shared by all drivers. Tasks run under this host's guard, which starts, stops, kills and checks them; a driver only
//! provides the task spec for the guard.

pub mod reason;
pub mod secret_revisions;

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use muster_core::calendar::UtcTime;
use muster_core::spec;
use muster_core::state::State;
use muster_guard::protocol::{self as guard, EnvText, ExitHow, LogLines, LogSpec, Refusal, Reply, Request};
use nix::errno::Errno;
use tokio::sync::watch;

use super::calls::ORDER_TIME;
use super::files::{self, TaskFiles};
use super::{
    Cause, Driver, DriverError, SecretSource, SecretValues, StartOrder, StartProblem, TaskId, backup, claim,
    container, exec, mount, ocf, replica, unit, vip,
};
use crate::connections::listening;
use crate::guard_link::{GuardError, GuardLink};
use crate::task_logs::{LOG_BYTES_MAX, LOG_FILES_KEPT, attempts, log_dir};
use muster_runners::container::order::ClusterDns;

/// A start may have to read a program from a slow disk.
pub(super) const START_TIME: Duration = Duration::from_secs(30);
/// Extra time to wait for the guard, on top of a check's own timeout.
const CHECK_SLACK: Duration = Duration::from_secs(2);
/// `info`, because the severity of a line is unknown.
const JOURNAL_PRIORITY: &str = "6";
const BASE_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// A voter that has not answered for this long has missed several heartbeats with any timing profile.
const SILENT_VOTER_MS: u64 = 1000;

/// The destinations of task output.
#[derive(Clone, Debug)]
pub struct Logs {
    /// The log files are stored below this directory.
    pub data_dir: PathBuf,
    /// Whether each line goes to the host's journal, too.
    pub journal: bool,
}

impl Logs {
    /// How the guard handles a task's output. The journal fields have the same names as the task's environment variables.
    fn lines_of(&self, id: &TaskId) -> LogLines {
        if !self.journal {
            return LogLines { times: true, journal: BTreeMap::new() };
        }

        let fields = [
            ("MUSTER_SERVICE", id.slot.service.to_string()),
            ("MUSTER_INSTANCE", id.slot.index.to_string()),
            ("MUSTER_TASK", id.task.to_string()),
            ("SYSLOG_IDENTIFIER", id.slot.to_string()),
            ("PRIORITY", JOURNAL_PRIORITY.to_owned()),
        ];
        let journal = fields.into_iter().map(|(name, value)| (name.to_owned(), value)).collect();
        LogLines { times: true, journal }
    }
}

/// Runs the tasks of all drivers.
#[derive(Clone)]
pub struct UnderGuard {
    guard: GuardLink,
    logs: Logs,
    secrets: Arc<dyn SecretSource>,
    /// This host's program, which some drivers run.
    muster: PathBuf,
    files: Option<Arc<TaskFiles>>,
    dns: Option<ClusterDns>,
    state: Option<watch::Receiver<Arc<State>>>,
}

impl UnderGuard {
    /// Creates a driver that runs tasks under this guard and gets their secrets from `secrets`.
    #[must_use]
    pub fn new(guard: GuardLink, logs: Logs, secrets: Arc<dyn SecretSource>, muster: PathBuf) -> Self {
        Self { guard, logs, secrets, muster, files: None, dns: None, state: None }
    }

    /// Lets containers resolve the names of services.
    pub(crate) fn with_dns(self, dns: Option<ClusterDns>) -> Self {
        Self { dns, ..self }
    }

    /// Enables the task settings that depend on the cluster's feature level.
    pub(crate) fn with_state(self, state: watch::Receiver<Arc<State>>) -> Self {
        Self { state: Some(state), ..self }
    }

    /// Enables tasks with files.
    pub(crate) fn with_files(self, files: Option<Arc<TaskFiles>>) -> Self {
        Self { files, ..self }
    }

    pub(super) fn guard(&self) -> &GuardLink {
        &self.guard
    }

    async fn start_task(&self, order: StartOrder) -> Result<(), DriverError> {
        let task = order.id.task.clone();
        let node = order.node.clone();
        let cannot = |cause| DriverError::Cannot(StartProblem { task: task.clone(), cause });

        self.record_secret_revision(&order).await;
        let secrets = self.secrets_of(&order).await?;
        let spec = match &self.files {
            _ if order.spec.files.is_empty() => self.task_spec(&order, &secrets).map_err(cannot)?,
            Some(files) => files.prepare_start(self, &order, &secrets).await?,
            None => return Err(cannot(Cause::File("this host has no run directory for files".to_owned()))),
        };
        let spec = backup::with_order(spec, &order, &secrets, &self.muster)?;
        let spec = exec::sandboxed(spec, &order.spec.driver, &self.muster).map_err(cannot)?;
        let mut spec = self.with_suspension(spec, &order);
        if spec.checks {
            spec.hidden = secrets.values().cloned().collect();
        }
        let start = guard::StartTask {
            slot: order.id.slot.clone(),
            task: task.clone(),
            generation: order.generation,
            session: order.session,
            binding: order.binding,
            stop_on_quorum_loss: order.stop_on_quorum_loss,
            spec,
        };
        drop(secrets);
        match self.guard.call(Request::StartTask(Box::new(start)), START_TIME).await {
            Ok(Reply::Started { notes, .. }) => {
                notes
                    .iter()
                    .for_each(|note| tracing::info!(instance = %order.id.slot, task = %order.id, "{note}"));
                Ok(())
            }
            Ok(_) => Err(DriverError::Unknown(GuardError::Unexpected)),
            Err(GuardError::TimedOut) => {
                self.guard.reconnect().await;
                Err(DriverError::Unknown(GuardError::TimedOut))
            }
            Err(error) => Err(refused(error, |refusal| cannot(cause_of(refusal, node.clone())))),
        }
    }

    /// R29: lets the guard suspend a task that is, or can become, bound to the lease. This comes last, so that the settings reach
    /// neither the task's own processes nor its validation commands.
    fn with_suspension(&self, task: guard::TaskSpec, order: &StartOrder) -> guard::TaskSpec {
        let Some(state) = self.state.as_ref().map(|state| Arc::clone(&state.borrow())) else { return task };
        let suspend_ms = u64::try_from(order.service.suspension_limit().as_millis()).unwrap_or(u64::MAX);
        if order.binding == guard::Binding::Free || suspend_ms == 0 {
            return task;
        }

        let mut task = guard::TaskSpec { suspend_ms, ..task };
        // The engine could complete a start after the freeze, so the guard must know when the container is running.
        task.notify |= matches!(order.spec.driver, spec::Driver::Container(_));
        task.withdraws = matches!(order.spec.driver, spec::Driver::Vip(_));
        if task.withdraws
            && let Some(cluster) = &state.cluster
        {
            let ttl_ms = cluster.timing.lease_ttl_ms.to_string();
            task.env.insert(muster_runners::vip::LEASE_VARIABLE.to_owned(), ttl_ms.into());
        }
        task
    }

    pub(crate) async fn secrets_of(&self, order: &StartOrder) -> Result<SecretValues, DriverError> {
        if order.spec.secrets().is_empty() && !backup::is_job(&order.spec) {
            return Ok(SecretValues::new());
        }
        self.secrets.fetch(order).await.map_err(DriverError::NoSecrets)
    }

    fn service_addresses(&self, order: &StartOrder) -> Vec<IpAddr> {
        let Some(state) = self.state.as_ref().map(|state| Arc::clone(&state.borrow())) else {
            return Vec::new();
        };
        state.node_named(order.node.as_str()).map(|node| node.service_addresses()).unwrap_or_default()
    }

    pub(super) fn task_spec(
        &self,
        order: &StartOrder,
        secrets: &SecretValues,
    ) -> Result<guard::TaskSpec, Cause> {
        let work = match &order.spec.driver {
            spec::Driver::Exec(exec) => exec::work(exec, order, secrets)?,
            spec::Driver::Mount(held) => mount::work(held, order, &self.muster),
            spec::Driver::Ocf(ocf) => ocf::work(ocf, order, &self.muster),
            spec::Driver::Unit(unit) => unit::work(unit, order, &self.muster),
            spec::Driver::Container(container) => {
                let addresses = self.service_addresses(order);
                container::work(container, order, secrets, &self.muster, self.dns.as_ref(), &addresses)?
            }
            spec::Driver::Claim(claim) => claim::work(claim, order, secrets, &self.muster),
            spec::Driver::Vip(vip) => vip::work(vip, order, &self.muster, self.guard.run_dir()),
            spec::Driver::Postgres(postgres) => replica::postgres(postgres, order, secrets, &self.muster)?,
        };
        let work = match &order.spec.role {
            Some(role) => replica::with_role(work, role, order, &self.muster)?,
            None => work,
        };
        let name = attempts::file_name(&order.id.task, order.run.map(|_| order.generation));
        let file = log_dir(&self.logs.data_dir, &order.id.slot).join(name);
        let log =
            LogSpec { path: file.display().to_string(), max_bytes: LOG_BYTES_MAX, keep: LOG_FILES_KEPT };
        Ok(guard::TaskSpec {
            among_held: work.among_held || !order.spec.mounts.is_empty(),
            mounts: order.spec.needs.iter().filter_map(mount_point).collect(),
            stop_grace_ms: u64::try_from(order.stop_timeout.as_millis()).unwrap_or(u64::MAX),
            log: Some(log),
            log_lines: self.logs.lines_of(&order.id),
            watchdog: order.binding == guard::Binding::Exclusive
                && order.service.fence == Some(spec::Fence::Watchdog),
            notify: notifies(&order.spec),
            checks: matches!(order.spec.check(), Some(health) if matches!(health.check, spec::Check::Exec(_))),
            ..work
        })
    }

    async fn order(&self, request: Request) -> Result<(), DriverError> {
        let outcome = self.guard.order(request, ORDER_TIME).await;
        outcome.map_err(|e| refused(e, |r| DriverError::Unknown(GuardError::Refused(r))))
    }
}

impl Driver for UnderGuard {
    fn start(&self, order: StartOrder) -> BoxFuture<'_, Result<(), DriverError>> {
        self.start_task(order).boxed()
    }

    fn stop(&self, id: TaskId, grace: Duration) -> BoxFuture<'_, Result<(), DriverError>> {
        let grace_ms = u64::try_from(grace.as_millis()).unwrap_or(u64::MAX);
        self.order(Request::StopTask { slot: id.slot, task: id.task, grace_ms }).boxed()
    }

    fn kill(&self, id: TaskId) -> BoxFuture<'_, Result<(), DriverError>> {
        self.stop(id, Duration::ZERO)
    }

    fn check(
        &self,
        id: TaskId,
        argv: Vec<String>,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<Option<ExitHow>, DriverError>> {
        let timeout_ms = u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX);
        let task = id.task.clone();
        let argv = files::expand_command(self.files.as_deref(), &id, argv);
        let request = Request::RunCheck { slot: id.slot, task: id.task, argv: argv.clone(), timeout_ms };
        async move {
            match self.guard.call(request, timeout + CHECK_SLACK).await {
                Ok(Reply::Checked { how, .. }) if container::is_inconclusive(&argv, how) => {
                    Err(DriverError::Unknown(GuardError::TimedOut))
                }
                Ok(Reply::Checked { how, .. }) => Ok(how),
                Ok(_) => Err(DriverError::Unknown(GuardError::Unexpected)),
                Err(e) => {
                    Err(refused(e, |r| DriverError::Cannot(StartProblem { task, cause: check_cause(r) })))
                }
            }
        }
        .boxed()
    }

    fn listeners(&self, id: TaskId) -> BoxFuture<'_, Vec<SocketAddr>> {
        const TIMEOUT_MS: u64 = 1000;
        let argv = vec![self.muster.display().to_string(), listening::SUBCOMMAND.to_owned()];
        let request = Request::RunCheck { slot: id.slot, task: id.task, argv, timeout_ms: TIMEOUT_MS };
        async move {
            match self.guard.call(request, Duration::from_millis(TIMEOUT_MS) + CHECK_SLACK).await {
                Ok(Reply::Checked { output, .. }) => {
                    output.lines().filter_map(|line| line.parse().ok()).collect()
                }
                Ok(_) | Err(_) => Vec::new(),
            }
        }
        .boxed()
    }

    fn health(&self, task: &spec::TaskSpec) -> Option<spec::HealthSpec> {
        let mut health = container::health(task, &self.muster)?;
        if let spec::Check::Exec(argv) = &mut health.check {
            *argv = exec::beside(std::mem::take(argv), &task.driver, &self.muster);
        }
        Some(health)
    }

    fn explain(&self, order: StartOrder, description: String) -> BoxFuture<'_, Option<String>> {
        async move {
            // Without the secrets, nothing of the log can be quoted safely.
            let secrets = self.secrets_of(&order).await.ok()?;
            reason::explain(&self.logs.data_dir, order.id, &description, &secrets).await
        }
        .boxed()
    }

    fn unrenewed_lease(&self) -> BoxFuture<'_, Option<Duration>> {
        async move {
            let Ok(Reply::Lease(lease)) = self.guard.call(Request::LeaseStatus, ORDER_TIME).await else {
                return None;
            };
            let voters = |is_selected: fn(&guard::LinkStatus) -> bool| {
                let links = lease.links.iter().filter(|link| is_selected(link));
                links.map(|link| link.voter).collect::<std::collections::BTreeSet<_>>().len()
            };
            let all = voters(|_| true);
            let answering = voters(|link| link.silent_ms < SILENT_VOTER_MS);
            (all > 0 && answering * 2 <= all).then(|| Duration::from_millis(lease.remaining_ms))
        }
        .boxed()
    }

    fn is_ready(&self, id: TaskId) -> BoxFuture<'_, Result<bool, DriverError>> {
        let request = Request::IsReady { slot: id.slot, task: id.task };
        async move {
            match self.guard.call(request, ORDER_TIME).await {
                Ok(Reply::Ready(is_ready)) => Ok(is_ready),
                Ok(_) => Err(DriverError::Unknown(GuardError::Unexpected)),
                Err(e) => Err(refused(e, |r| DriverError::Unknown(GuardError::Refused(r)))),
            }
        }
        .boxed()
    }
}

/// The mount point that a requirement refers to, if any.
fn mount_point(need: &spec::HostPath) -> Option<String> {
    match need {
        spec::HostPath::Mounted(path) => Some(path.clone()),
        spec::HostPath::Empty(_)
        | spec::HostPath::Exists(_)
        | spec::HostPath::Unit(_)
        | spec::HostPath::FreeUnit(_)
        | spec::HostPath::Image(_)
        | spec::HostPath::Prerequisites(_)
        | spec::HostPath::TimedOut(_)
        | spec::HostPath::Vip(_) => None,
    }
}

/// Whether the task reports its own readiness.
fn notifies(task: &spec::TaskSpec) -> bool {
    task.check().is_some_and(|health| health.check == spec::Check::Notify)
}

/// The task's declared clean-up command, without its environment.
#[must_use]
pub fn clean_up(driver: &spec::Driver) -> Option<guard::CleanUp> {
    driver.as_exec().and_then(exec::clean_up)
}

/// The environment of a task: a small base, the driver's variables, and Muster's own variables. Later ones override earlier ones.
pub(super) fn environment(
    order: &StartOrder,
    added: impl Iterator<Item = (String, EnvText)>,
) -> BTreeMap<String, EnvText> {
    // HOME, USER and LOGNAME come from the guard, which knows the host's users.
    let mut env: BTreeMap<String, EnvText> =
        [("PATH", BASE_PATH), ("LANG", "C.UTF-8")].map(|(k, v)| (k.to_owned(), v.into())).into();
    env.extend(added);
    let own = [
        ("MUSTER_SERVICE", order.id.slot.service.to_string()),
        ("MUSTER_INSTANCE", order.id.slot.index.to_string()),
        ("MUSTER_NODE", order.node.to_string()),
        ("MUSTER_GENERATION", order.token.to_string()),
        ("MUSTER_SESSION", order.session.to_string()),
    ];
    env.extend(own.map(|(k, v)| (k.to_owned(), v.into())));
    if let Some(run) = order.run {
        let scheduled = run.scheduled.map(|at| UtcTime(at.0).to_string().replace(".000Z", "Z"));
        let of_run = [("MUSTER_RUN", run.id.to_string()), ("MUSTER_RUN_ATTEMPT", run.attempt.to_string())];
        let of_run = of_run.into_iter().chain(scheduled.map(|at| ("MUSTER_RUN_SCHEDULED", at)));
        env.extend(of_run.map(|(k, v)| (k.to_owned(), v.into())));
    }
    env
}

/// Converts the guard's refusals that depend on its current state, and passes the rest to `other`.
pub(super) fn refused(error: GuardError, other: impl FnOnce(Refusal) -> DriverError) -> DriverError {
    match error {
        GuardError::Refused(refusal) => match refusal {
            Refusal::NoValidLease
            | Refusal::WrongSession { .. }
            | Refusal::SessionEnding { .. }
            | Refusal::KilledAtStart
            | Refusal::Stopping => DriverError::NoLease,
            Refusal::GenerationRevoked { revoked } => DriverError::Revoked(revoked),
            Refusal::Spent { generation } => DriverError::Revoked(generation),
            Refusal::SlotBusy { running } => DriverError::Busy(running),
            Refusal::NoSuchTask => DriverError::NotRunning,
            refusal => other(refusal),
        },
        error @ (GuardError::Unreachable | GuardError::TimedOut | GuardError::Unexpected) => {
            DriverError::Unknown(error)
        }
    }
}

/// A check runs as the task's user and in the task's environment, so only its own command can be at fault.
fn check_cause(refusal: Refusal) -> Cause {
    match refusal {
        Refusal::CommandNotFound { path } => Cause::NoSuchProgram(path),
        Refusal::CommandNotExecutable { path } => Cause::NotExecutable(path),
        refusal => Cause::Guard(refusal.to_string()),
    }
}

pub(crate) fn cause_of(refusal: Refusal, node: muster_core::id::NodeName) -> Cause {
    match refusal {
        Refusal::CommandNotFound { path } if path.contains('/') => Cause::NoSuchProgram(path),
        Refusal::CommandNotFound { path } => Cause::NotInPath(path),
        Refusal::CommandNotExecutable { path } => Cause::NotExecutable(path),
        Refusal::NoSuchUser { user } => Cause::NoSuchUser { user, node },
        Refusal::NoSuchGroup { group } => Cause::NoSuchGroup { group, node },
        Refusal::NoSuchDirectory { path } => Cause::NoSuchDirectory(path),
        Refusal::MayNotBecome { user } => Cause::MayNotBecome { user, node },
        Refusal::StartFailed { step, errno } => {
            Cause::System { step, error: Errno::from_raw(errno).desc().to_owned() }
        }
        refusal => Cause::Guard(refusal.to_string()),
    }
}

#[cfg(test)]
mod tests;
