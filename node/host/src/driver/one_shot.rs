//! Runs a short-lived subcommand of `muster` as a task of the guard, for work that needs privileges which the agent lacks. The
//! program connects to a socket, reads one JSON request, responds and exits.

use std::io;
use std::path::Path;
use std::time::Duration;

use muster_base::clock;
use muster_core::id::{Generation, ServiceName, SessionId, SlotId, TaskName};
use muster_guard::protocol::{self as guard, Refusal, Request};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::StartOrder;
use super::calls::ORDER_TIME;
use super::exec_session::OneShotSocket;
use super::under_guard::START_TIME;
use crate::guard_link::{GuardError, GuardLink};

/// The interval at which a start is repeated while the previous program of the same name is exiting.
const BUSY_PAUSE: Duration = Duration::from_millis(20);
/// The delay after which the guard is told to discard the report of a program.
const FORGET_DELAY: Duration = Duration::from_secs(1);

/// One run of a subcommand.
pub(crate) struct OneShot<'a> {
    pub guard: &'a GuardLink,
    pub run_dir: &'a Path,
    pub subcommand: &'static str,
    /// The first part of the task's name.
    pub kind: &'static str,
    /// The object of the work. The guard runs one program of a kind for it at a time, even across restarts of the agent.
    pub subject: &'a str,
    /// The task whose instance the program joins, to see its mounts.
    pub among_mounts: Option<&'a StartOrder>,
    /// The time limit for the response.
    pub limit: Duration,
}

/// The reason why a program was not started.
#[derive(Debug, thiserror::Error)]
pub(crate) enum NotStarted {
    #[error("cannot listen in {directory}: {source}")]
    Socket { directory: String, source: io::Error },
    #[error(transparent)]
    Guard(#[from] GuardError),
}

/// The slot of these programs. No service has its index, so the reconciler ignores it.
fn own_slot() -> SlotId {
    SlotId { service: ServiceName::new("muster-files").expect("a valid name"), index: u64::MAX }
}

impl OneShot<'_> {
    /// Returns the program's response. The inner error means that it was started, but did not respond.
    pub async fn run<T: DeserializeOwned>(
        &self,
        request: &(impl Serialize + Sync),
    ) -> Result<io::Result<T>, NotStarted> {
        self.run_with(None, request).await
    }

    /// Like [`Self::run`], for a program that must see the host's processes. A task with a release signal has no namespaces.
    pub async fn run_in_host_namespaces<T: DeserializeOwned>(
        &self,
        request: &(impl Serialize + Sync),
    ) -> Result<io::Result<T>, NotStarted> {
        self.run_with(Some(nix::libc::SIGKILL), request).await
    }

    async fn run_with<T: DeserializeOwned>(
        &self,
        release_signal: Option<i32>,
        request: &(impl Serialize + Sync),
    ) -> Result<io::Result<T>, NotStarted> {
        let door = OneShotSocket::open(self.run_dir)
            .map_err(|source| NotStarted::Socket { directory: self.run_dir.display().to_string(), source })?;
        let name = format!("{}-{:.16}", self.kind, blake3::hash(self.subject.as_bytes()).to_hex().as_str());
        let slot = self.among_mounts.map_or_else(own_slot, |order| order.id.slot.clone());
        let task = TaskName::new(&name).expect("a valid name");
        let mut argv = vec![self.guard.program().display().to_string()];
        argv.extend(self.subcommand.split(' ').map(str::to_owned).chain([door.path.display().to_string()]));
        let among_held = self.among_mounts.is_some();
        let order = guard::StartTask {
            slot: slot.clone(),
            task: task.clone(),
            generation: self.among_mounts.map_or(Generation(1), |order| order.generation),
            session: SessionId(0),
            binding: guard::Binding::Free,
            stop_on_quorum_loss: false,
            spec: guard::TaskSpec { argv, among_held, release_signal, ..guard::TaskSpec::default() },
        };
        self.start(order).await?;
        let result = tokio::time::timeout(self.limit, exchange(door, request)).await;
        let result = result.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
        let guard = self.guard.clone();
        if result.is_err() {
            // It may have exited already.
            guard.order(Request::StopTask { slot, task, grace_ms: 0 }, ORDER_TIME).await.ok();
        }
        tokio::spawn(async move {
            tokio::time::sleep(FORGET_DELAY).await;
            // Refused while another program runs, after which it is repeated.
            guard.order(Request::ForgetSlot { slot: own_slot() }, ORDER_TIME).await.ok()
        });
        Ok(result)
    }

    async fn start(&self, order: guard::StartTask) -> Result<(), GuardError> {
        let deadline = clock::monotonic() + self.limit;
        loop {
            match self.guard.call(Request::StartTask(Box::new(order.clone())), START_TIME).await {
                Err(GuardError::Refused(Refusal::SlotBusy { running }))
                    if running == order.generation && clock::monotonic() < deadline =>
                {
                    tokio::time::sleep(BUSY_PAUSE).await;
                }
                result => return result.map(drop),
            }
        }
    }
}

async fn exchange<T: DeserializeOwned>(
    door: OneShotSocket,
    request: &(impl Serialize + Sync),
) -> io::Result<T> {
    let (mut program, _) = tokio::time::timeout(START_TIME, door.listener.accept()).await??;
    drop(door);
    program.write_all(&serde_json::to_vec(request)?).await?;
    program.shutdown().await?;
    let mut answer = Vec::new();
    program.read_to_end(&mut answer).await?;
    serde_json::from_slice(&answer)
        .map_err(|_| io::Error::new(io::ErrorKind::UnexpectedEof, "it exited without a result"))
}
