//! Starts, finds and stops the task `muster run-ingress`.

use std::path::PathBuf;
use std::time::Duration;

use muster_base::clock;
use muster_config::Config;
use muster_config::ingress::IngressSection;
use muster_core::id::{NodeId, TaskName};
use muster_core::state::State;
use muster_guard::account::HostUser;
use muster_host::agent::AgentHandle;
use muster_host::agent::daemons::Daemon;
use muster_host::guard_link::GuardError;
use muster_runners::ingress::protocol::{self, Report, Request};
use muster_runners::ingress::{SOCKET_VARIABLE, STOP_TIME_MS};
use tokio::time::Instant;

use super::direct::Target;
use crate::daemon::{Proxy, Starter};

/// The user that HAProxy's packages create. Unlike `nobody`, it runs no other program that could read the private keys.
const PACKAGE_USER: &str = "haproxy";
/// The shortest time between two starts.
const START_PAUSE: Duration = Duration::from_secs(1);
/// A process counts as hung after this long without a response, and this many attempts. The count protects a process whose
/// whole host was paused.
const HUNG_AFTER: (Duration, u32) = (Duration::from_secs(30), 5);
const PROXY: Proxy = Proxy {
    socket_variable: SOCKET_VARIABLE,
    socket_prefix: "muster-ingress-",
    hash_prefix: "ingress ",
    stop_grace_ms: 2 * STOP_TIME_MS,
};

struct Task {
    name: TaskName,
    socket: String,
    pid: i32,
}

pub(super) struct Runner {
    agent: AgentHandle,
    section: IngressSection,
    starter: Starter,
    has_package_user: bool,
    task: Option<Task>,
    /// Whether the guard's latest list had no task, and none has been started since.
    is_absent: bool,
    /// The start of the task's silence, and the attempts since then.
    silence: Option<(Instant, u32)>,
    next_start: Instant,
    start_error: Option<String>,
}

impl Runner {
    pub fn new(config: &Config, agent: AgentHandle) -> Self {
        Self {
            agent,
            section: config.ingress.clone(),
            starter: Starter::of_own_program(Daemon::Ingress, config),
            has_package_user: false,
            task: None,
            is_absent: false,
            silence: None,
            next_start: clock::monotonic(),
            start_error: None,
        }
    }

    pub fn log(&self) -> PathBuf {
        self.agent.daemon_log(Daemon::Ingress)
    }

    pub fn target(&self) -> Option<Target> {
        self.task.as_ref().map(|task| (task.socket.clone(), task.pid))
    }

    /// Sends a request. Returns `None` if no task runs, or it does not respond.
    pub async fn call(&mut self, request: &Request) -> Option<Report> {
        if self.task.is_none() || self.silence.is_some() {
            self.discover().await;
        }
        let task = self.task.as_ref()?;
        let asked = clock::monotonic();
        let report = protocol::call(&task.socket, task.pid, request).await;
        let report = report.inspect_err(|error| tracing::debug!(%error, "the ingress does not respond")).ok();
        let (since, attempts) = self.silence.unwrap_or((asked, 0));
        self.silence = report.is_none().then_some((since, attempts.saturating_add(1)));
        report
    }

    async fn discover(&mut self) {
        let Some(guard) = self.agent.guard_view().boot else { return };
        let Ok(tasks) = self.agent.daemon_tasks(Daemon::Ingress).await else { return };
        let found = tasks.alive.into_iter().next();
        self.task = found.map(|(name, pid)| Task { socket: PROXY.socket_name(guard, &name), name, pid });
        self.is_absent = self.task.is_none();
        if self.is_absent {
            self.silence = None;
        }
    }

    /// Starts a task if there is none, and stops one that hangs or has other settings. `report` is cleared if the task must not
    /// be configured. The error continues the phrase "the ingress on NODE".
    pub async fn ensure(
        &mut self,
        state: &State,
        me: NodeId,
        report: &mut Option<Report>,
    ) -> Result<(), String> {
        let user = self.user().await;
        let now = clock::monotonic();
        let IngressSection { listen, http_port, https_port, .. } = &self.section;
        let addresses: Vec<_> = listen.iter().map(ToString::to_string).collect();
        let label = format!(
            "{} {http_port} {https_port} {}",
            addresses.join(","),
            user.as_deref().unwrap_or_default()
        );

        if report.take_if(|report| report.label != label).is_some() {
            tracing::info!("restarting the ingress, because its addresses or its user have changed");
            self.stop_task(PROXY.stop_grace_ms).await;
        } else if self
            .silence
            .is_some_and(|(since, attempts)| now - since >= HUNG_AFTER.0 && attempts >= HUNG_AFTER.1)
        {
            tracing::warn!("killing the ingress, because it does not respond");
            self.stop_task(0).await;
        } else if self.is_absent && now >= self.next_start {
            let cluster = state.cluster.as_ref().map_or(0, |cluster| cluster.id.0);
            let id = blake3::hash(format!("{cluster} {me}").as_bytes()).to_hex()[..8].to_owned();
            self.next_start = now + START_PAUSE;
            self.is_absent = false;
            self.start_error = self.start(&id, &label, user).await.err().map(|error| error.to_string());
        }

        match &self.start_error {
            Some(error) if report.is_none() => {
                Err(format!("cannot be started: {error}; check the guard, and ingress.user in agent.toml"))
            }
            _ => Ok(()),
        }
    }

    /// Returns `None` for the default of all proxies. The package may be installed while the agent runs.
    async fn user(&mut self) -> Option<String> {
        if self.section.user.is_none() && !self.has_package_user && nix::unistd::geteuid().is_root() {
            let lookup = muster_base::blocking::run(|| HostUser::find(PACKAGE_USER).is_ok());
            self.has_package_user = lookup.await.unwrap_or(false);
        }
        self.section.user.clone().or_else(|| self.has_package_user.then(|| PACKAGE_USER.to_owned()))
    }

    async fn start(&self, id: &str, label: &str, user: Option<String>) -> Result<(), GuardError> {
        let guard = self.agent.guard_view().boot.ok_or(GuardError::Unreachable)?;
        // Each start has another name, and so another socket.
        let task =
            TaskName::new(&format!("process-{}", clock::wall_now().0)).map_err(|_| GuardError::Unexpected)?;
        let arguments = [format!("--id={id}"), format!("--label={label}")];
        let mut command = PROXY.command(&self.starter, guard, task, arguments, user);
        let mut result = self.agent.start_daemon(&command).await;
        if let Err(GuardError::Refused(refusal)) = &result
            && self.section.user.is_none()
            && command.user.take().is_some()
        {
            tracing::warn!("the ingress cannot run as {PACKAGE_USER}: {refusal}");
            result = self.agent.start_daemon(&command).await;
        }
        result.inspect(|()| tracing::info!(log = %self.log().display(), "started the ingress"))
    }

    /// Stops the task, if there is one. Returns whether it is gone.
    pub async fn stop(&mut self) -> bool {
        if !self.is_absent {
            self.discover().await;
            self.stop_task(PROXY.stop_grace_ms).await;
        }
        self.is_absent
    }

    async fn stop_task(&mut self, grace_ms: u64) {
        if let Some(task) = self.task.take()
            && let Err(error) = self.agent.stop_daemon(Daemon::Ingress, task.name, grace_ms).await
        {
            tracing::debug!(%error, "cannot stop the ingress");
        }
    }
}
