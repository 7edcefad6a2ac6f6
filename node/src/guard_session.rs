//! Ends the session and the daemons of this host's guard while no agent controls it (LEASES.md R18, R28).

use std::io::{self, ErrorKind};
use std::path::PathBuf;
use std::time::Duration;

use muster_cluster::lease_voter;
use muster_config::Config;
use muster_core::id::SlotId;
use muster_guard::protocol::codec::{FrameDecoder, encode_frame};
use muster_guard::protocol::{
    Binding, ClientRole, GuardFrame, Hello, LeasePhase, LeaseStatus, LinkStatus, Outcome, PROTOCOL_HIGHEST,
    PROTOCOL_LOWEST, Reply, Request, RequestFrame, TaskReport, TaskState,
};
use muster_host::agent::daemons::Daemon;
use muster_host::guard_link::door::{GuardConnector, GuardStream, LocalGuard};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// The time limit for one response of the guard.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);
/// The interval at which the guard's progress is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
const READ_BYTES: usize = 4096;

/// Returns a client for this host's guard, which is not started if it is missing.
pub(crate) fn local_guard(config: &Config) -> LocalGuard {
    let run_dir = config.node.run_dir.clone();
    let data_dir = config.node.data_dir.clone();
    LocalGuard { run_dir, data_dir, guard_exe: PathBuf::new(), autostart_guard: false }
}

/// Returns whether a guard is running and has ever held a session.
pub(crate) async fn has_session(guard: &dyn GuardConnector) -> io::Result<bool> {
    let Some(mut connection) = Connection::open(guard, ClientRole::Observer).await? else { return Ok(false) };

    let reply = connection.call(Request::LeaseStatus).await?;
    Ok(matches!(reply, Reply::Lease(lease) if lease.session.is_some()))
}

/// Returns the guard's links to the voters; none if no guard is running.
pub(crate) async fn links(guard: &dyn GuardConnector) -> io::Result<Vec<LinkStatus>> {
    let Some(mut connection) = Connection::open(guard, ClientRole::Observer).await? else {
        return Ok(Vec::new());
    };
    Ok(connection.lease_status().await?.links)
}

/// Has the guard kill its exclusive tasks, and waits up to `limit` until they are cleaned up. Other tasks keep running.
/// Without a guard there are no tasks.
pub(crate) async fn end(guard: &dyn GuardConnector, limit: Duration) -> io::Result<()> {
    let Some(mut connection) = Connection::open(guard, ClientRole::Agent).await? else { return Ok(()) };

    match tokio::time::timeout(limit, connection.end_session()).await {
        Ok(result) => result,
        Err(_elapsed) => {
            Err(io::Error::other(format!("exclusive tasks were not cleaned up within {} s", limit.as_secs())))
        }
    }
}

/// Stops the voter process, which would otherwise keep renewing the leases of this host's cluster.
pub(crate) async fn stop_voter(guard: &dyn GuardConnector) -> io::Result<()> {
    let Some(path) = guard.run_dir().map(|run_dir| run_dir.join(crate::node::VOTER_SOCKET)) else {
        return Ok(());
    };
    let Some(process) = lease_voter::Connection::open(&path).transpose() else { return Ok(()) };

    let stopped = muster_base::blocking::run(move || process?.stop()).await;
    if matches!(stopped, Ok(Ok(()))) {
        return Ok(());
    }

    // The process may have exited meanwhile, which the wait shows.
    let _killed = stop_daemons(guard, &[Daemon::Voter.slot()], 0).await;
    let exit = async {
        while !matches!(lease_voter::Connection::open(&path), Ok(None)) {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    let late = |_| io::Error::other("the voter process does not stop; kill 'muster run-voter'");
    tokio::time::timeout(CALL_TIMEOUT, exit).await.map_err(late)
}

/// Stops the load balancer and the ingress, which no agent will update any more.
pub(crate) async fn stop_balancer(guard: &dyn GuardConnector) -> io::Result<()> {
    let grace_ms = 2 * u64::from(muster_balancer::program::STOP_TIME_MS);
    stop_daemons(guard, &[Daemon::Balancer.slot(), Daemon::Ingress.slot()], grace_ms).await
}

async fn stop_daemons(guard: &dyn GuardConnector, slots: &[SlotId], grace_ms: u64) -> io::Result<()> {
    let Some(mut connection) = Connection::open(guard, ClientRole::Agent).await? else { return Ok(()) };
    let Reply::Tasks(tasks) = connection.call(Request::ListTasks).await? else {
        return Err(unexpected_reply());
    };

    // A failure does not keep the remaining daemons from being stopped. The first one is returned.
    let mut result = Ok(());
    for TaskReport { slot, task, state, .. } in tasks {
        if slots.contains(&slot) && !matches!(state, TaskState::Exited { .. }) {
            let stopped = connection.call(Request::StopTask { slot, task, grace_ms }).await;
            result = result.and(stopped.map(drop));
        }
    }
    result
}

/// Fails if no guard is running and the last one left a virtual IP, a mount or another resource of its tasks behind.
pub(crate) async fn check_nothing_is_left(guard: &LocalGuard) -> io::Result<()> {
    let is_running = Connection::open(guard, ClientRole::Observer).await?.is_some();
    if !is_running && muster_guard::has_unclean_resources(&guard.run_dir)? {
        return Err(io::Error::other(
            "the guard exited before it had cleaned up its tasks; 'systemctl start muster-guard' completes the clean-up",
        ));
    }
    Ok(())
}

fn unexpected_reply() -> io::Error {
    io::Error::other("the guard's response does not match the request")
}

struct Connection {
    stream: Box<dyn GuardStream>,
    decoder: FrameDecoder,
    last_id: u64,
}

impl Connection {
    /// Returns `None` if no guard is running.
    async fn open(guard: &dyn GuardConnector, role: ClientRole) -> io::Result<Option<Self>> {
        let stream = match guard.connect().await {
            Ok(stream) => stream,
            Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::ConnectionRefused) => {
                return Ok(None);
            }
            Err(error) => return Err(error),
        };

        let mut connection = Self { stream, decoder: FrameDecoder::new(), last_id: 0 };
        let name = format!("muster recover {}", muster_guard::version::get());
        let hello = Hello { lowest: PROTOCOL_LOWEST, highest: PROTOCOL_HIGHEST, role, events: false, name };
        connection.call(Request::Hello(hello)).await?;
        Ok(Some(connection))
    }

    async fn lease_status(&mut self) -> io::Result<LeaseStatus> {
        match self.call(Request::LeaseStatus).await? {
            Reply::Lease(lease) => Ok(lease),
            _ => Err(unexpected_reply()),
        }
    }

    /// Closes the guard's session, and waits until no exclusive task remains.
    async fn end_session(&mut self) -> io::Result<()> {
        loop {
            let lease = self.lease_status().await?;
            match lease.session {
                Some(session) if lease.phase < LeasePhase::Killing => {
                    self.call(Request::CloseSession { session }).await?;
                }
                Some(_) if lease.phase == LeasePhase::Killing => tokio::time::sleep(POLL_INTERVAL).await,
                // The successor of a crashed guard has no session, but may still be cleaning up.
                None if self.has_exclusive_tasks().await? => tokio::time::sleep(POLL_INTERVAL).await,
                Some(_) | None => return Ok(()),
            }
        }
    }

    async fn has_exclusive_tasks(&mut self) -> io::Result<bool> {
        let remains = |task: &TaskReport| {
            (task.binding == Binding::Exclusive || task.primary)
                && !matches!(task.state, TaskState::Exited { .. })
        };

        let reply = self.call(Request::ListTasks).await?;
        Ok(matches!(reply, Reply::Tasks(tasks) if tasks.iter().any(remains)))
    }

    async fn call(&mut self, request: Request) -> io::Result<Reply> {
        self.last_id += 1;
        let frame = encode_frame(&RequestFrame { id: self.last_id, request }).map_err(io::Error::other)?;

        let exchange = async {
            self.stream.write_all(&frame).await?;
            self.reply().await
        };
        tokio::time::timeout(CALL_TIMEOUT, exchange)
            .await
            .map_err(|_| io::Error::other("the guard does not respond"))?
    }

    async fn reply(&mut self) -> io::Result<Reply> {
        let mut bytes = vec![0; READ_BYTES];
        loop {
            match self.decoder.next().map_err(io::Error::other)? {
                Some(GuardFrame::Reply { outcome: Outcome::Done(reply), .. }) => return Ok(reply),
                Some(GuardFrame::Reply { outcome: Outcome::Refused(refusal), .. }) => {
                    return Err(io::Error::other(refusal));
                }
                Some(GuardFrame::Event(_)) => {}
                None => match self.stream.read(&mut bytes).await? {
                    0 => return Err(ErrorKind::UnexpectedEof.into()),
                    count => self.decoder.push(&bytes[..count]),
                },
            }
        }
    }
}
