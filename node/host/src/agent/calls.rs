//! Handles operator calls to tasks that run on this host.

use std::time::Duration;

use muster_core::spec::Reload;
use muster_guard::protocol::{Call, ExitHow, Request, RunOutcome, TaskCall};

use nix::sys::signal::Signal;

use super::AgentHandle;
use crate::driver::TaskId;
use crate::driver::calls::{CallError, Delivered, ORDER_TIME};
use crate::driver::exec_session::ExecSession;
use crate::driver::exec_session::terminal::Terminal;
use crate::driver::files::expand_command;
use crate::guard_link::GuardError;
use muster_runners::reload_socket;
use muster_runners::signal::signal_number;
use muster_runners::socket_name::Socket;

/// How long a command that reloads a task may take.
const RELOAD_TIME: Duration = Duration::from_secs(30);

impl AgentHandle {
    /// Sends a signal to the main process of a task, or to all of its processes.
    ///
    /// # Errors
    /// [`CallError`].
    pub async fn signal(&self, id: TaskId, signal: i32, to_all: bool) -> Result<(), CallError> {
        let TaskId { slot, task } = id;
        let request = if to_all {
            Request::Call(TaskCall { slot, task, call: Call::SignalAll { signal } })
        } else {
            Request::Signal { slot, task, signal }
        };
        Ok(self.guard.order(request, ORDER_TIME).await?)
    }

    /// Makes a task reload its configuration.
    ///
    /// # Errors
    /// [`CallError`].
    pub async fn reload(&self, id: TaskId, how: Reload) -> Result<(), CallError> {
        let argv = match how {
            Reload::Signal(name) => {
                let signal = signal_number(&name).ok_or(GuardError::Unexpected)?;
                return self.signal(id, signal, false).await;
            }
            Reload::Command(argv) => expand_command(self.files.as_deref(), &id, argv),
        };
        let beside = self.exec(id, argv, None).await?;
        let Ok(ended) = tokio::time::timeout(RELOAD_TIME, beside.finish()).await else {
            let limit = RELOAD_TIME.as_secs();
            return Err(CallError::ReloadFailed(format!("the command did not exit within {limit} s")));
        };
        let (outcome, last_output) = ended?;
        let failed = match outcome {
            RunOutcome::Ended(ExitHow::Code(0)) => return Ok(()),
            RunOutcome::Ended(ExitHow::Code(status)) => format!("exited with status {status}"),
            RunOutcome::Ended(ExitHow::Signal(signal)) => format!("was killed by signal {signal}"),
            RunOutcome::Failed { reason, .. } => format!("can't be executed: {reason}"),
        };
        let last_output = last_output.map(|line| format!(": {line}")).unwrap_or_default();
        Err(CallError::ReloadFailed(format!("the command {failed}{last_output}")))
    }

    /// Reloads a `unit` or `ocf` task through its runner, and waits at most `limit` for the result. `node` is this host.
    ///
    /// # Errors
    /// [`CallError`].
    pub async fn reload_by_runner(
        &self,
        node: &str,
        id: TaskId,
        limit: Duration,
    ) -> Result<Delivered, CallError> {
        let instances = self.local_instances();
        let runner = instances.iter().filter(|instance| instance.slot == id.slot).find_map(|instance| {
            let (_, pid) = instance.pids.iter().find(|(task, _)| *task == id.task)?;
            Some((Socket::Reload.name(self.cluster, node, &id, instance.generation), *pid))
        });
        let (socket, pid) = runner.ok_or(CallError::NotRunning)?;
        let Some(client) = reload_socket::Client::connect(&socket, pid).await? else {
            return self.signal(id, Signal::SIGHUP as i32, false).await.map(|()| Delivered::Unconfirmed);
        };
        let late = |_| CallError::ReloadPending(limit);
        let reloaded = tokio::time::timeout(limit, client.reload()).await.map_err(late)?;
        reloaded.map(|()| Delivered::Done).map_err(CallError::ReloadFailed)
    }

    /// Runs a command in a task's namespaces, with the task's user and environment. Without a terminal, it uses pipes.
    ///
    /// # Errors
    /// [`CallError`].
    pub async fn exec(
        &self,
        id: TaskId,
        argv: Vec<String>,
        terminal: Option<Terminal>,
    ) -> Result<ExecSession, CallError> {
        let run_dir = self.run_dir.as_deref().ok_or(CallError::NotRunning)?;
        let instances = self.local_instances();
        let instance =
            instances.iter().find(|instance| instance.slot == id.slot).ok_or(CallError::NotRunning)?;
        // The guard does not know the user of a sandboxed task.
        let is_sandboxed = instance.sandboxed.contains(&id.task);
        let argv =
            if is_sandboxed { muster_runners::sandbox::beside(argv, self.guard.program()) } else { argv };
        ExecSession::start(&self.guard, run_dir, id, argv, terminal).await
    }

    /// Runs a command inside the container of a task.
    ///
    /// # Errors
    /// [`CallError`].
    pub async fn exec_in_container(
        &self,
        id: TaskId,
        argv: Vec<String>,
        terminal: Option<Terminal>,
    ) -> Result<ExecSession, CallError> {
        let run_dir = self.run_dir.as_deref().ok_or(CallError::NotRunning)?;
        ExecSession::start_in_container(&self.guard, run_dir, id, argv, terminal).await
    }
}
