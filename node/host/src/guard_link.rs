//! The agent's connection to its guard: sends requests, matches responses to them, forwards events in order, and
//! reconnects after either side restarts.
//!
//! ```text
//!   call() ──▶ calls ──▶ ┌──────┐ ──▶ guard.sock
//!                        │ link │
//!   LinkEvent ◀─ events ─└──────┘ ◀── replies, events
//! ```

pub mod door;

use std::collections::HashMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use muster_core::backoff::Backoff;
use muster_guard::protocol::codec::{FrameDecoder, FrameError, encode_frame};
use muster_guard::protocol::{
    ClientRole, Event, GuardFrame, Hello, Outcome, PROTOCOL_HIGHEST, PROTOCOL_LOWEST, Refusal, Reply,
    Request, RequestFrame, Welcome,
};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

use self::door::{GuardConnector, GuardStream};
use muster_base::clock;

/// The capacity of the queue of unsent calls. Each slot has at most a few calls outstanding; further callers wait.
const CALLS_MAX: usize = 256;
/// The capacity of the queue of unprocessed events. When it is full, the link stops reading, which the guard detects.
const EVENTS_MAX: usize = 1024;
const READ_BYTES: usize = 16 * 1024;
const BACKOFF_MIN: Duration = Duration::from_millis(10);
const BACKOFF_MAX: Duration = Duration::from_millis(500);
/// How long a guard may take from its start to its first response before another one is started.
const GUARD_START_TIME: Duration = Duration::from_secs(2);
const HELLO_TIME: Duration = Duration::from_secs(5);

/// The events that the link emits, in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LinkEvent {
    /// Connected. The welcome has the guard's current state, and supersedes all earlier information.
    Up(Box<Welcome>),
    /// An event from the guard.
    Event(Event),
    /// The connection is lost. Outstanding calls have failed with [`GuardError::Unreachable`].
    Down,
}

/// Why a call to the guard failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum GuardError {
    /// The guard refused; nothing was changed.
    #[error(transparent)]
    Refused(Refusal),
    /// There is no connection, or it broke during the call. Whether the call was executed is unknown until the next
    /// [`LinkEvent::Up`].
    #[error("the guard can't be reached")]
    Unreachable,
    /// No response within the caller's timeout.
    #[error("the guard did not respond in time")]
    TimedOut,
    /// The guard sent a response of the wrong type.
    #[error("the guard's response does not match the request")]
    Unexpected,
}

enum Call {
    Ask { request: Box<Request>, answer: oneshot::Sender<Result<Reply, GuardError>> },
    Reconnect,
}

/// A handle to the link; cheap to clone.
#[derive(Clone)]
pub struct GuardLink {
    calls: mpsc::Sender<Call>,
    program: Arc<std::path::PathBuf>,
    run_dir: Option<Arc<std::path::Path>>,
}

impl GuardLink {
    /// Returns a handle, the receiver of events, and the link itself, which the caller must run.
    #[must_use]
    pub fn new(door: Arc<dyn GuardConnector>) -> (Self, mpsc::Receiver<LinkEvent>, Link) {
        let (calls, incoming) = mpsc::channel(CALLS_MAX);
        let (events, receiver) = mpsc::channel(EVENTS_MAX);
        let program = Arc::new(door.program().map(std::path::PathBuf::from).unwrap_or_default());
        let run_dir = door.run_dir().map(Arc::from);
        let link = Link { door, calls: incoming, events, spawned: None };
        (Self { calls, program, run_dir }, receiver, link)
    }

    /// The path of `muster` on this host.
    pub(crate) fn program(&self) -> &std::path::Path {
        &self.program
    }

    /// The directory that the agent and the guard share; `None` where there are no real processes.
    pub(crate) fn run_dir(&self) -> Option<&std::path::Path> {
        self.run_dir.as_deref()
    }

    /// Sends a request to the guard and waits at most `limit` for the response.
    ///
    /// # Errors
    /// [`GuardError`].
    pub async fn call(&self, request: Request, limit: Duration) -> Result<Reply, GuardError> {
        let (answer, answered) = oneshot::channel();
        let ask = async {
            let call = Call::Ask { request: Box::new(request), answer };
            self.calls.send(call).await.map_err(|_| GuardError::Unreachable)?;
            answered.await.unwrap_or(Err(GuardError::Unreachable))
        };
        tokio::time::timeout(limit, ask).await.unwrap_or(Err(GuardError::TimedOut))
    }

    /// Sends a request whose only successful response is `Ok`.
    ///
    /// # Errors
    /// [`GuardError`].
    pub async fn order(&self, request: Request, limit: Duration) -> Result<(), GuardError> {
        match self.call(request, limit).await? {
            Reply::Ok => Ok(()),
            Reply::Welcome(_)
            | Reply::Prepared(_)
            | Reply::Started { .. }
            | Reply::Attempt(_)
            | Reply::Tasks(_)
            | Reply::Checked { .. }
            | Reply::Ready(_)
            | Reply::Lease(_)
            | Reply::Watchdog(_) => Err(GuardError::Unexpected),
        }
    }

    /// Drops the connection and opens a new one, whose `Up` has the guard's actual state. For callers that cannot continue
    /// without knowing whether an unanswered call was executed.
    pub async fn reconnect(&self) {
        // A link that has stopped needs no new connection.
        self.calls.send(Call::Reconnect).await.ok();
    }
}

/// Why a connection ended.
#[derive(Debug, thiserror::Error)]
enum Broken {
    #[error("{0}")]
    Io(#[from] io::Error),
    #[error("{0}")]
    Frame(#[from] FrameError),
    #[error("{0}")]
    Refused(Refusal),
    #[error("its first response is not a welcome message")]
    NoWelcome,
    #[error("it did not respond in time")]
    Silent,
    #[error("a reconnect was requested")]
    Asked,
    #[error("the agent is stopping")]
    Stopping,
}

/// Owns the connection to the guard.
pub struct Link {
    door: Arc<dyn GuardConnector>,
    calls: mpsc::Receiver<Call>,
    events: mpsc::Sender<LinkEvent>,
    /// When a guard was last started here.
    spawned: Option<Instant>,
}

impl Link {
    /// Keeps reconnecting until the receiver of its events is dropped.
    pub async fn run(mut self) {
        let mut backoff = BACKOFF_MIN;
        let mut complained = false;
        while !self.events.is_closed() {
            match self.connect().await {
                Ok((connection, welcome)) => {
                    tracing::info!(guard = %welcome.program, boot = %welcome.guard_boot, "connected to the guard");
                    backoff = BACKOFF_MIN;
                    complained = false;
                    let why = self.serve(connection, welcome).await;
                    tracing::warn!("the connection to the guard was closed: {why}");
                    self.events.send(LinkEvent::Down).await.ok();
                }
                Err(why) => {
                    if !complained {
                        tracing::warn!("the guard does not respond: {why}");
                        complained = true;
                    }
                    self.ensure_guard(&why);
                }
            }
            self.refuse_calls_for(backoff).await;
            backoff = Backoff::new(BACKOFF_MIN, BACKOFF_MAX).after(backoff);
        }
    }

    async fn connect(&self) -> Result<(Connection, Welcome), Broken> {
        let stream = self.door.connect().await?;
        let mut connection = Connection { stream, decoder: FrameDecoder::new(), last_id: 0 };
        let hello = Hello {
            lowest: PROTOCOL_LOWEST,
            highest: PROTOCOL_HIGHEST,
            role: ClientRole::Agent,
            events: true,
            name: format!("muster {}", muster_guard::version::get()),
        };
        let greeting = async {
            connection.send(Request::Hello(hello)).await?;
            loop {
                match connection.receive().await? {
                    GuardFrame::Reply { outcome: Outcome::Done(Reply::Welcome(w)), .. } => return Ok(w),
                    GuardFrame::Reply { outcome: Outcome::Refused(why), .. } => {
                        return Err(Broken::Refused(why));
                    }
                    GuardFrame::Reply { outcome: Outcome::Done(_), .. } => return Err(Broken::NoWelcome),
                    // An event that precedes the welcome is already reflected in it.
                    GuardFrame::Event(_) => {}
                }
            }
        };
        let welcome = tokio::time::timeout(HELLO_TIME, greeting).await.map_err(|_| Broken::Silent)??;
        Ok((connection, welcome))
    }

    async fn serve(&mut self, mut connection: Connection, welcome: Welcome) -> Broken {
        // Dropping the map fails every outstanding call with `Unreachable`.
        let mut waiting: HashMap<u64, oneshot::Sender<Result<Reply, GuardError>>> = HashMap::new();
        if self.events.send(LinkEvent::Up(Box::new(welcome))).await.is_err() {
            return Broken::Stopping;
        }
        loop {
            tokio::select! {
                frame = connection.receive() => match frame {
                    Ok(GuardFrame::Reply { id, outcome }) => {
                        if let Some(answer) = waiting.remove(&id) {
                            // A caller that timed out has dropped its receiver.
                            answer.send(result_of(outcome)).ok();
                        }
                    }
                    Ok(GuardFrame::Event(event)) => {
                        if self.events.send(LinkEvent::Event(event)).await.is_err() {
                            return Broken::Stopping;
                        }
                    }
                    Err(why) => return why,
                },
                call = self.calls.recv() => match call {
                    Some(Call::Ask { request, answer }) => match connection.send(*request).await {
                        Ok(id) => {
                            waiting.retain(|_, waiter| !waiter.is_closed());
                            waiting.insert(id, answer);
                        }
                        Err(why) => return why,
                    },
                    Some(Call::Reconnect) => return Broken::Asked,
                    None => return Broken::Stopping,
                },
            }
        }
    }

    /// Waits for `pause`, and immediately fails all calls that arrive meanwhile.
    async fn refuse_calls_for(&mut self, pause: Duration) {
        let end = clock::monotonic() + pause;
        loop {
            match tokio::time::timeout_at(end, self.calls.recv()).await {
                Ok(Some(Call::Ask { answer, .. })) => {
                    answer.send(Err(GuardError::Unreachable)).ok();
                }
                Ok(Some(Call::Reconnect)) => {}
                Ok(None) => {
                    tokio::time::sleep_until(end).await;
                    return;
                }
                Err(_) => return,
            }
        }
    }

    fn ensure_guard(&mut self, why: &Broken) {
        let is_absent = matches!(why, Broken::Io(e)
            if matches!(e.kind(), io::ErrorKind::NotFound | io::ErrorKind::ConnectionRefused));
        let recently = self.spawned.is_some_and(|at| at.elapsed() < GUARD_START_TIME);
        if !is_absent || recently {
            return;
        }
        self.spawned = Some(clock::monotonic());
        match self.door.start_guard() {
            Ok(true) => tracing::info!("started a guard"),
            Ok(false) => {}
            Err(error) => tracing::error!("cannot start a guard from {error}"),
        }
    }
}

fn result_of(outcome: Outcome) -> Result<Reply, GuardError> {
    match outcome {
        Outcome::Done(reply) => Ok(reply),
        Outcome::Refused(why) => Err(GuardError::Refused(why)),
    }
}

struct Connection {
    stream: Box<dyn GuardStream>,
    decoder: FrameDecoder,
    last_id: u64,
}

impl Connection {
    async fn send(&mut self, request: Request) -> Result<u64, Broken> {
        self.last_id += 1;
        let frame = encode_frame(&RequestFrame { id: self.last_id, request })?;
        self.stream.write_all(&frame).await?;
        Ok(self.last_id)
    }

    /// Returns the next frame. It is safe to cancel, because the bytes that were read stay in the decoder.
    async fn receive(&mut self) -> Result<GuardFrame, Broken> {
        loop {
            if let Some(frame) = self.decoder.next()? {
                return Ok(frame);
            }
            let mut bytes = [0; READ_BYTES];
            match self.stream.read(&mut bytes).await? {
                0 => return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into()),
                count => self.decoder.push(&bytes[..count]),
            }
        }
    }
}

#[cfg(test)]
mod tests;

/// A link to a guard that is not running.
#[cfg(test)]
pub(crate) fn no_guard() -> GuardLink {
    let nowhere = std::path::PathBuf::from("/nonexistent");
    let door = door::LocalGuard {
        run_dir: nowhere.clone(),
        data_dir: nowhere.clone(),
        guard_exe: nowhere,
        autostart_guard: false,
    };
    GuardLink::new(std::sync::Arc::new(door)).0
}
