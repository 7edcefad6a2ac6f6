//! The voter process, `muster run-voter`: acknowledges heartbeats whether or not its agent runs (LEASES.md R28).
//!
//! The guard starts it. It drops its privileges before it reads the first datagram, opens no file after that, and writes to its
//! log only when it starts or exits.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use muster_core::id::SessionId;
use muster_guard::account::HostUser;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::stat::{Mode, umask};
use nix::unistd::{Uid, setgid, setgroups, setuid};

use super::acks::{self, AckThread};
use super::control::{Connection, Reply, Request, Setup};
use super::socket;
use super::voter::Voter;

const USER: &str = "nobody";
/// How long a new process waits for its agent.
const BEGIN_TIMEOUT: Duration = Duration::from_secs(30);
/// The time limit for one read or write. The agent has ordinary priority, and may be slow.
const AGENT_TIMEOUT: Duration = Duration::from_secs(2);
/// The interval at which a process without an agent checks that its socket still exists.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// The connection on which `Fenced` is forwarded.
type Subscriber = Arc<Mutex<Option<UnixStream>>>;

/// Runs until the agent stops the process. Must be called before any other thread is started.
///
/// # Errors
/// If the process cannot start, or no agent could find it any more.
pub fn run(path: &Path, log: impl Fn(&str)) -> io::Result<()> {
    // A process without its datagram thread would look healthy to the agent.
    let print = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        print(panic);
        std::process::abort();
    }));
    // The session keys are in memory.
    nix::sys::prctl::set_dumpable(false)?;
    let user = Uid::effective().is_root().then(|| HostUser::find(USER));
    muster_guard::priority::protect_voter_process();
    let prepare = || {
        if let Some(Err(errno)) = user.map(|user| drop_privileges(&user?)) {
            log(&format!("the voter process runs as root, because it cannot run as {USER}: {errno}"));
        }
        // A change of user clears this signal. Without a PID namespace, nothing else ends the process with its guard.
        Ok(nix::sys::prctl::set_pdeathsig(nix::sys::signal::Signal::SIGKILL)?)
    };
    serve(listen(path)?, prepare)
}

/// The control socket, and a handle to its file.
pub(super) struct Listener(UnixListener, File);

pub(super) fn listen(path: &Path) -> io::Result<Listener> {
    // The agent starts a process only while it holds the heartbeat port itself, so this file is stale.
    let _absent = fs::remove_file(path);
    let mask = umask(Mode::from_bits_truncate(0o077));
    let listener = UnixListener::bind(path);
    umask(mask);
    Ok(Listener(listener?, OpenOptions::new().read(true).custom_flags(nix::libc::O_PATH).open(path)?))
}

fn drop_privileges(user: &HostUser) -> nix::Result<()> {
    setgroups(&[])?;
    setgid(user.gid)?;
    setuid(user.uid)?;
    // The kernel has reset this to `fs.suid_dumpable`.
    nix::sys::prctl::set_dumpable(false)
}

/// Waits for [`Request::Begin`], calls `prepare` between binding the heartbeat sockets and reading them, and then serves agents.
pub(super) fn serve(listener: Listener, prepare: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
    if !wait(&listener.0, None, BEGIN_TIMEOUT).0 {
        return Err(io::Error::other("the agent did not connect"));
    }
    let mut agent = Connection::new(listener.0.accept()?.0)?;
    agent.set_timeout(BEGIN_TIMEOUT)?;
    let Request::Begin { start, setup } = agent.receive()? else {
        return Err(io::Error::other("the agent that started this process has exited"));
    };
    agent.set_timeout(AGENT_TIMEOUT)?;
    let voter = Voter::new(*start);
    let subscriber = Subscriber::default();
    let begun = setup.addresses.iter().copied().map(socket::bind).collect::<io::Result<Vec<_>>>().and_then(
        |sockets| {
            prepare()?;
            let subscriber = Arc::clone(&subscriber);
            acks::serve(voter.clone(), sockets, move |session| forward(&subscriber, session))
        },
    );
    let reply = begun.as_ref().map_or_else(|error| Reply::Failed(error.to_string()), |_| Reply::Done);
    // An agent that has missed the reply attaches again.
    let agent = agent.send(&reply).is_ok().then_some(agent);
    Server { listener, voter, setup, subscriber, thread: Some(begun?), agent }.run()
}

/// A full buffer drops the message, which is harmless because the guard repeats `Fenced` every heartbeat period.
fn forward(subscriber: &Subscriber, session: SessionId) {
    if let Some(stream) = &mut *subscriber.lock().unwrap_or_else(PoisonError::into_inner) {
        let _dropped = stream.write(&session.0.to_be_bytes());
    }
}

/// Returns whether the listener and the connection are readable.
fn wait(listener: &UnixListener, agent: Option<&Connection>, timeout: Duration) -> (bool, bool) {
    let fds = [Some(listener.as_fd()), agent.map(|agent| agent.stream().as_fd())];
    let mut fds: Vec<_> = fds.into_iter().flatten().map(|fd| PollFd::new(fd, PollFlags::POLLIN)).collect();
    // An interrupted poll reports nothing.
    let _ready = poll(&mut fds, PollTimeout::try_from(timeout).unwrap_or(PollTimeout::MAX));
    let is_ready = |index: usize| fds.get(index).and_then(PollFd::any).unwrap_or(false);
    (is_ready(0), is_ready(1))
}

struct Server {
    listener: Listener,
    voter: Voter,
    setup: Setup,
    subscriber: Subscriber,
    /// `None` once the voter has stopped.
    thread: Option<AckThread>,
    agent: Option<Connection>,
}

impl Server {
    fn run(mut self) -> io::Result<()> {
        while self.thread.is_some() {
            let (has_client, has_request) = wait(&self.listener.0, self.agent.as_ref(), LOOK_EVERY);
            if has_request && let Some(mut agent) = self.agent.take() {
                self.agent = agent.fill().and_then(|()| self.handle_all(&mut agent)).is_ok().then_some(agent);
            }
            if has_client && self.thread.is_some() {
                // A client that fails is dropped, and changes nothing.
                let _dropped = self.accept();
            }
            // The next agent could neither attach nor bind the heartbeat port.
            if self.agent.is_none() && self.listener.1.metadata().is_ok_and(|file| file.nlink() == 0) {
                return Err(io::Error::other("its socket was deleted"));
            }
        }
        Ok(())
    }

    fn accept(&mut self) -> io::Result<()> {
        let mut client = Connection::new(self.listener.0.accept()?.0)?;
        client.set_timeout(AGENT_TIMEOUT)?;
        match client.receive()? {
            Request::Attach => {
                self.agent = None;
                client.send(&Reply::Attached { status: self.voter.status(), setup: self.setup.clone() })?;
                self.agent = Some(client);
            }
            Request::Subscribe => {
                *self.subscriber.lock().unwrap_or_else(PoisonError::into_inner) = Some(client.into_stream()?);
            }
            _ => {}
        }
        Ok(())
    }

    fn handle_all(&mut self, agent: &mut Connection) -> io::Result<()> {
        while self.thread.is_some()
            && let Some(request) = agent.buffered()?
        {
            let reply = match request {
                Request::Update(update) => {
                    self.voter.update(update);
                    continue;
                }
                Request::Status => Reply::Status(self.voter.status()),
                Request::Ages => Reply::Ages(self.voter.ages()),
                Request::Promise(request) => Reply::Promise(self.voter.promise(request)),
                Request::Stop => {
                    self.thread = None;
                    Reply::Stopped(self.voter.legacy())
                }
                Request::Begin { .. } | Request::Attach | Request::Subscribe => {
                    return Err(io::ErrorKind::InvalidInput.into());
                }
            };
            agent.send(&reply)?;
        }
        Ok(())
    }
}
