//! The thread that answers datagrams.

use std::net::UdpSocket;
use std::os::fd::AsFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use muster_core::id::SessionId;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

use super::socket::{Listening, Reply, Space};
use super::voter::Voter;

/// The longest wait for datagrams between two calls of `tick`. It is well below R6's stall threshold of 50 ms.
const TICK: Duration = Duration::from_millis(20);
/// The maximum number of datagrams read from one socket before the other sockets are served.
pub(super) const BATCH: usize = 64;
/// With this many open sessions, waking up for each heartbeat costs more than answering it, so heartbeats are batched.
const CROWD: usize = 100;
/// The delay during which a batch accumulates. It extends no lease, because a lease counts from the heartbeat's send time.
const GATHER: Duration = Duration::from_millis(1);

/// The handle of the datagram thread. Dropping it stops the thread.
pub struct AckThread {
    stop: Arc<AtomicBool>,
    thread: Option<std::thread::JoinHandle<()>>,
}

impl Drop for AckThread {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            // A panic in the thread would already have terminated the process.
            let _ended = thread.join();
        }
    }
}

/// Starts one thread that answers heartbeats on all `sockets`. Sessions whose guard has sent `Fenced` are passed to `fenced`.
///
/// # Errors
/// If a socket cannot be configured or the thread cannot be started.
pub(super) fn serve(
    voter: Voter,
    sockets: Vec<UdpSocket>,
    fenced: impl Fn(SessionId) + Send + 'static,
) -> std::io::Result<AckThread> {
    let mut sockets = sockets.into_iter().map(Listening::new).collect::<std::io::Result<Vec<_>>>()?;
    let stop = Arc::new(AtomicBool::new(false));
    let seen = Arc::clone(&stop);
    let thread = std::thread::Builder::new().name("acks".to_owned()).spawn(move || {
        raise_priority();
        let mut spaces = vec![[0; size_of::<Space>()]; BATCH];
        while !seen.load(Ordering::Relaxed) {
            wait_readable(&sockets);
            voter.tick();
            let most = sockets.iter_mut().map(|socket| drain(&voter, socket, &mut spaces, &fenced)).max();
            if most < Some(BATCH) && voter.open_sessions() >= CROWD {
                std::thread::sleep(GATHER);
            }
        }
    })?;
    Ok(AckThread { stop, thread: Some(thread) })
}

fn wait_readable(sockets: &[Listening]) {
    let mut fds: Vec<PollFd<'_>> =
        sockets.iter().map(|s| PollFd::new(s.socket.as_fd(), PollFlags::POLLIN)).collect();
    let timeout = PollTimeout::try_from(TICK).unwrap_or(PollTimeout::ZERO);
    // An interrupted or failed poll only shortens the wait, because the sockets are non-blocking.
    let _ready = poll(&mut fds, timeout);
}

/// Answers one batch of datagrams and returns its size.
pub(super) fn drain(
    voter: &Voter,
    listening: &mut Listening,
    spaces: &mut [Space],
    fenced: &dyn Fn(SessionId),
) -> usize {
    // An error means that no datagram is queued, or concerns an earlier datagram.
    let batch = listening.receive(spaces).unwrap_or_default();
    let count = batch.len();
    let dropped: u64 = batch.iter().map(|received| u64::from(received.dropped)).sum();
    let mut replies = Vec::with_capacity(count);
    for (to, datagram) in batch.into_iter().zip(spaces) {
        if let Some((bytes, length)) = voter.answer(&datagram[..to.length], fenced) {
            replies.push(Reply { to, bytes, length });
        }
    }
    // Failed sends are not retried: the protocol tolerates lost responses.
    let answered = listening.answer(&replies) as u64;
    voter.count(|counters| {
        counters.answered += answered;
        counters.overflowed += dropped;
    });
    count
}

/// Raises this thread to real-time priority where permitted. CPU contention harms leases more than packet loss does.
fn raise_priority() {
    let raised = muster_guard::priority::raise_this_thread();
    tracing::debug!(raised, "priority of the heartbeat thread");
}
