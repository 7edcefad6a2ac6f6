//! The balancer's side of the control socket. It has its own threads, so that decoding a large table delays no traffic.

use std::io;
use std::net::Shutdown;
use std::os::fd::OwnedFd;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixListener, UnixStream};
use std::sync::mpsc::{SyncSender, sync_channel};
use std::sync::{Arc, Weak};
use std::thread;
use std::time::Duration;

use mio::Waker;
use nix::sys::socket::{getsockopt, sockopt};

use super::{Reply, Request, channel};

/// The pause after an error of the listening socket, such as too many open files.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// A request on its way to the event loop.
pub(crate) struct Call {
    pub request: Request,
    pub sockets: Vec<OwnedFd>,
    pub reply: SyncSender<(Reply, Vec<OwnedFd>)>,
}

/// Passes requests to the event loop.
#[derive(Clone)]
pub(crate) struct Caller {
    pub calls: SyncSender<Call>,
    pub waker: Arc<Waker>,
}

impl Caller {
    /// Returns `None` if the event loop has ended.
    pub fn call(&self, request: Request, sockets: Vec<OwnedFd>) -> Option<(Reply, Vec<OwnedFd>)> {
        let (reply, replied) = sync_channel(1);
        self.calls.send(Call { request, sockets, reply }).ok()?;
        self.waker.wake().ok()?;
        replied.recv().ok()
    }
}

/// Binds the socket, and serves root and `agent_user` on it.
pub(crate) fn start(name: &str, agent_user: u32, caller: Caller) -> io::Result<()> {
    let listener = UnixListener::bind_addr(&SocketAddr::from_abstract_name(name)?)?;
    thread::Builder::new().name("control".into()).spawn(move || accept(&listener, agent_user, &caller))?;
    Ok(())
}

/// Serves the agent that connected last.
fn accept(listener: &UnixListener, agent_user: u32, caller: &Caller) {
    let mut current: Weak<UnixStream> = Weak::new();
    loop {
        let Ok((stream, _)) = listener.accept() else {
            thread::sleep(ACCEPT_PAUSE);
            continue;
        };
        if !getsockopt(&stream, sockopt::PeerCredentials)
            .is_ok_and(|peer| [0, agent_user].contains(&peer.uid()))
        {
            continue;
        }
        if let Some(previous) = current.upgrade() {
            previous.shutdown(Shutdown::Both).ok();
        }
        let stream = Arc::new(stream);
        let caller = caller.clone();
        current = Arc::downgrade(&stream);
        // Without a thread the connection is closed, and the agent connects again.
        thread::Builder::new().name("control".into()).spawn(move || serve(&stream, &caller)).ok();
    }
}

fn serve(stream: &UnixStream, caller: &Caller) -> Option<()> {
    loop {
        let (reply, sockets) = match channel::receive(stream) {
            Ok((request, sockets)) => caller.call(request, sockets)?,
            Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                (Reply::Refused(error.to_string()), Vec::new())
            }
            Err(_) => return None,
        };
        channel::send(stream, &reply, &sockets).ok()?;
    }
}
