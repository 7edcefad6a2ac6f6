//! Starts the load balancer's processes, and finds those that the guard already runs.

use std::time::Duration;

use muster_balancer::program::{SOCKET_VARIABLE, STOP_TIME_MS};
use muster_base::clock;
use muster_config::Config;
use muster_core::backoff::Backoff;
use muster_core::id::TaskName;
use muster_guard::protocol::ExitHow;
use muster_host::agent::AgentHandle;
use muster_host::agent::daemons::Daemon;
use muster_host::guard_link::GuardError;
use tokio::time::Instant;

use super::processes::{Process, Processes};
use crate::daemon::{Proxy, Starter};

const PROXY: Proxy = Proxy {
    socket_variable: SOCKET_VARIABLE,
    socket_prefix: "muster-balancer-",
    hash_prefix: "",
    stop_grace_ms: 2 * STOP_TIME_MS as u64,
};
/// The most processes at one time, including retiring ones.
const MAX_PROCESSES: usize = 8;
/// Task names are used in rotation. The guard keeps a report for each name, and each name gives another socket name.
const TASK_NAMES: u64 = 64;
/// The pause after a start doubles from the first of these times to the second.
const START_PAUSE: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(10));
/// Starts and crashes are forgotten after this long without another one.
const MEMORY: Duration = Duration::from_secs(60);
/// This many crashes in a row are reported as a problem.
const CRASH_LOOP: u32 = 3;

/// Counts events that follow each other within [`MEMORY`].
#[derive(Default)]
struct Streak(Option<(u32, Instant)>);

impl Streak {
    fn length(&self, now: Instant) -> u32 {
        self.0.filter(|(_, last)| now - *last < MEMORY).map_or(0, |(length, _)| length)
    }

    fn extend(&mut self, now: Instant) {
        self.0 = Some((self.length(now).saturating_add(1), now));
    }
}

pub(super) struct Launcher {
    agent: AgentHandle,
    starter: Starter,
    user: Option<String>,
    next_name: u64,
    next_start: Instant,
    starts: Streak,
    crashes: Streak,
    /// Why the latest start failed.
    pub error: Option<String>,
}

impl Launcher {
    pub fn new(config: &Config, agent: AgentHandle) -> Self {
        Self {
            agent,
            starter: Starter::of_own_program(Daemon::Balancer, config),
            user: config.balancer.user.clone(),
            next_name: clock::wall_now().0,
            next_start: clock::monotonic(),
            starts: Streak::default(),
            crashes: Streak::default(),
            error: None,
        }
    }

    /// Identifies this agent's executable and the settings that a running process cannot change.
    pub fn label(&self) -> String {
        let user = self.user.as_ref().map(|user| format!(", user {user}")).unwrap_or_default();
        format!("{}{user}", crate::program::label())
    }

    pub fn is_crash_looping(&self, now: Instant) -> bool {
        self.crashes.length(now) >= CRASH_LOOP
    }

    /// Brings `processes` in line with the guard's tasks, and kills those that hang.
    pub async fn discover(&mut self, processes: &mut Processes) -> Result<(), GuardError> {
        let boot = self.agent.guard_view().boot.ok_or(GuardError::Unreachable)?;
        let tasks = self.agent.daemon_tasks(Daemon::Balancer).await?;
        let now = clock::monotonic();
        for (task, how) in &tasks.exited {
            if processes.all.contains_key(task) && *how != ExitHow::Code(0) {
                tracing::warn!(?how, log = %self.agent.daemon_log(Daemon::Balancer).display(), "the load balancer has exited");
                self.crashes.extend(now);
            }
        }
        processes.all.retain(|task, _| tasks.alive.contains_key(task));
        for (task, pid) in tasks.alive {
            let found = Process::new(PROXY.socket_name(boot, &task), pid, now);
            match processes.all.get_mut(&task) {
                Some(known) if known.is_hung(now) => {
                    tracing::warn!(pid, "killing a load balancer process that does not respond");
                    self.agent.stop_daemon(Daemon::Balancer, task, 0).await?;
                }
                Some(known) => known.relocate(found),
                None => drop(processes.all.insert(task, found)),
            }
        }
        Ok(())
    }

    /// Starts a process, unless the previous start was too recent.
    pub async fn start(&mut self, processes: &mut Processes) {
        let now = clock::monotonic();
        if now < self.next_start {
            return;
        }
        self.next_start = now + START_PAUSE.doubled(self.starts.length(now));
        self.starts.extend(now);
        self.error = self.try_start(processes).await.err().map(|error| error.to_string());
    }

    async fn try_start(&mut self, processes: &mut Processes) -> Result<(), GuardError> {
        let boot = self.agent.guard_view().boot.ok_or(GuardError::Unreachable)?;
        if processes.all.len() >= MAX_PROCESSES {
            let retiring = processes.all.iter().filter_map(|(task, process)| {
                Some((process.report.as_ref().filter(|report| report.is_retiring)?.connections, task))
            });
            if let Some((connections, task)) = retiring.min() {
                tracing::warn!(
                    connections,
                    "killing a retiring load balancer process to make room for a new one"
                );
                self.agent.stop_daemon(Daemon::Balancer, task.clone(), 0).await?;
            }
        }
        let task = self.free_name(processes).ok_or(GuardError::Unexpected)?;
        let socket = PROXY.socket_name(boot, &task);
        let arguments = [format!("--label={}", processes.label)];
        let command = PROXY.command(&self.starter, boot, task.clone(), arguments, self.user.clone());
        // Even a start without an answer may have happened. The next discovery finds its process ID, or removes it.
        processes.all.insert(task.clone(), Process::new(socket, 0, clock::monotonic()));
        let result = self.agent.start_daemon(&command).await;
        match &result {
            Ok(()) => {
                tracing::info!(log = %self.agent.daemon_log(Daemon::Balancer).display(), "started the load balancer")
            }
            Err(GuardError::Refused(_)) => drop(processes.all.remove(&task)),
            Err(_) => {}
        }
        result
    }

    fn free_name(&mut self, processes: &Processes) -> Option<TaskName> {
        (0..TASK_NAMES).find_map(|_| {
            self.next_name = (self.next_name + 1) % TASK_NAMES;
            let name = TaskName::new(&format!("process-{}", self.next_name)).ok();
            name.filter(|name| !processes.all.contains_key(name))
        })
    }
}
