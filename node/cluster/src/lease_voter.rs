//! The voter side of all leases: responds to heartbeats on its own thread, and holds the single lock of LEASES.md R2.
//!
//! [`muster_core::lease::voter::VoterLease`] makes the decisions. This module reads datagrams and clocks. The replica
//! notifies it of applied entries, and the log store of entries that are about to be appended.

mod socket;

use std::collections::{BTreeSet, HashMap, VecDeque};
use std::net::UdpSocket;
use std::os::fd::AsFd;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use muster_core::command::SessionKey;
use muster_core::id::{MembershipId, NodeId, Reopens, Revision, SessionId};
use muster_core::lease::Answer;
use muster_core::lease::voter::{
    AgeReports, Applied, CloseRequest, FencedEffect, NoAnswer, Promise, Refusal, VoterIdentity, VoterLease,
};
use muster_core::state::State;
use muster_core::state::session::Session;
use muster_core::time::HostInstant;
use muster_guard::datagram::{self, Buffer, DATAGRAM_BYTES_MAX, FromGuard, Rejection};
use muster_guard::key::SessionKey as DatagramKey;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use tokio::sync::mpsc;

use self::socket::{Listening, Reply, Space};
use crate::raft::VoterGate;
use muster_base::clock;

/// The longest wait for datagrams between two calls of `tick`. It is well below R6's stall threshold of 50 ms.
const TICK: Duration = Duration::from_millis(20);
/// The number of closed sessions whose keys are kept, so that their guards can still receive `Closed`.
const KEPT_CLOSED_KEYS: usize = 1024;
/// The maximum number of datagrams read from one socket before the other sockets are served.
const BATCH: usize = 64;
/// With this many open sessions, waking up for each heartbeat costs more than answering it, so heartbeats are batched.
const CROWD: usize = 100;
/// The delay during which a batch accumulates. It extends no lease, because a lease counts from the heartbeat's send time.
const GATHER: Duration = Duration::from_millis(1);

/// The voter side of the leases, shared by the datagram thread, the replica, the log store and the controller.
#[derive(Clone)]
pub struct LeaseVoter {
    identity: VoterIdentity,
    inner: Arc<Mutex<Inner>>,
    counters: Arc<Counters>,
}

struct Inner {
    lease: VoterLease,
    keys: HashMap<SessionId, SessionKey>,
    closed: VecDeque<SessionId>,
    /// Membership entries that the log holds and the state machine has not applied (R2b).
    pending: BTreeSet<MembershipId>,
    applied: Revision,
    /// The session whose datagrams are dropped for a drill.
    drilled: Option<SessionId>,
    /// The closed sessions for whose `Fenced` a slot still waits (R21).
    awaited: BTreeSet<SessionId>,
    /// When a heartbeat of any session was last acknowledged.
    last_ack: Option<HostInstant>,
}

/// The datagram thread's counters since it started.
#[derive(Debug, Default)]
pub struct Counters {
    /// Datagrams that were answered.
    pub answered: AtomicU64,
    /// Rejected datagrams by reason, in the order of [`Rejection::ALL`].
    rejected: [AtomicU64; Rejection::ALL.len()],
    /// Datagrams that the kernel dropped because a receive buffer was full.
    pub overflowed: AtomicU64,
}

impl Counters {
    /// Returns the number of datagrams rejected for this reason.
    #[must_use]
    pub fn rejected(&self, rejection: Rejection) -> u64 {
        self.rejected[rejection as usize].load(Ordering::Relaxed)
    }

    fn reject(&self, rejection: Rejection) {
        self.rejected[rejection as usize].fetch_add(1, Ordering::Relaxed);
    }
}

impl LeaseVoter {
    /// Creates a voter that has applied no entries yet.
    #[must_use]
    pub fn new(identity: VoterIdentity) -> Self {
        let lease = VoterLease::new(clock::host_now(), identity, Applied::default());
        let inner = Inner {
            lease,
            keys: HashMap::new(),
            closed: VecDeque::new(),
            pending: BTreeSet::new(),
            applied: Revision::default(),
            drilled: None,
            awaited: BTreeSet::new(),
            last_ack: None,
        };
        Self { identity, inner: Arc::new(Mutex::new(inner)), counters: Arc::default() }
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the voter's identity, including its current boot.
    #[must_use]
    pub fn identity(&self) -> VoterIdentity {
        self.identity
    }

    /// Returns the datagram thread's counters.
    #[must_use]
    pub fn counters(&self) -> &Counters {
        &self.counters
    }

    // ---- called by the replica ----------------------------------------------------------------------------

    /// Runs `tell` under the lock. The replica calls this for each applied entry that affects leases.
    pub fn applied(&self, tell: impl FnOnce(&mut AppliedEntry<'_>)) {
        let mut inner = self.lock();
        tell(&mut AppliedEntry { inner: &mut inner });
    }

    /// Reloads the sessions and the voter list after a snapshot has replaced the state, and resets all ages (R6).
    pub fn snapshot_installed(&self, state: &State) {
        let mut inner = self.lock();
        inner.applied_to(state.revision);
        let me = inner.lease.identity().node;
        let applied = Applied {
            revision: state.revision,
            list: Arc::new(state.voter_list()),
            sessions: state.sessions.values().map(Session::tracked).collect(),
            own_boot: state.nodes.get(&me).and_then(|n| n.boot).unwrap_or_default(),
            pending: inner.pending.clone(),
        };
        inner.lease.snapshot_installed(clock::host_now(), applied);
        inner.keys = state.sessions.values().map(|s| (s.id, s.key)).collect();
        inner.closed.clear();
        inner.note_drill_and_holds(state);
    }

    // ---- called by the controller and by other voters -----------------------------------------------------

    /// The ages of all open sessions.
    #[must_use]
    pub fn ages(&self) -> AgeReports {
        self.lock().lease.ages(clock::host_now())
    }

    /// The time since this voter last acknowledged a heartbeat of any session; `None` if it has not since its start.
    #[must_use]
    pub fn since_last_ack(&self) -> Option<Duration> {
        self.lock().last_ack.map(|at| clock::host_now().longest_since(at))
    }

    /// Promises never to acknowledge the session again (R5).
    ///
    /// # Errors
    /// [`Refusal`] names the first condition that is not met.
    pub fn promise(&self, request: CloseRequest) -> Result<Promise, Refusal> {
        self.lock().lease.promise(clock::host_now(), request)
    }

    // ---- called by the datagram thread ---------------------------------------------------------------------

    /// Records that the voter is running, and updates its wall clock. A long gap between calls counts as a stall (R6).
    pub fn tick(&self) {
        let mut inner = self.lock();
        inner.lease.tick(clock::host_now());
        inner.lease.set_wall_clock(clock::wall_now());
    }

    /// Returns the response to a datagram, if any. An invalid datagram is counted by reason and gets no response. Sessions
    /// whose guard has sent `Fenced` are passed to `fenced`.
    #[must_use]
    pub fn answer(&self, datagram: &[u8], fenced: &mpsc::Sender<SessionId>) -> Option<(Buffer, usize)> {
        let (answer, key) = match self.judge(datagram, fenced) {
            Ok(answered) => answered?,
            Err(rejection) => {
                self.counters.reject(rejection);
                return None;
            }
        };
        let mut buffer = [0u8; DATAGRAM_BYTES_MAX];
        let length = datagram::encode_answer(&answer, &key, &mut buffer);
        Some((buffer, length))
    }

    /// Validates a datagram, cheapest checks first. The MAC is computed only for known sessions and outside the lock, so a
    /// flood of datagrams that name a known session blocks no other thread.
    fn judge(
        &self,
        datagram: &[u8],
        fenced: &mpsc::Sender<SessionId>,
    ) -> Result<Option<(Answer, DatagramKey)>, Rejection> {
        let header = datagram::Header::read(datagram)?;
        if !header.kind.goes_to_voters() {
            return Err(Rejection::Direction);
        }
        if (header.cluster, header.incarnation) != (self.identity.cluster, self.identity.incarnation) {
            return Err(Rejection::Cluster);
        }
        let (key, is_awaited) = {
            let inner = self.lock();
            if inner.drilled == Some(header.session) {
                return Ok(None);
            }
            let key = inner.keys.get(&header.session).ok_or(Rejection::Session)?;
            (DatagramKey(key.0), inner.awaited.contains(&header.session))
        };
        let answer = match datagram::open_from_guard(datagram, &key)? {
            FromGuard::Heartbeat(heartbeat) => {
                let mut inner = self.lock();
                let now = clock::host_now();
                match inner.lease.validate_heartbeat(now, &heartbeat) {
                    Ok(answer) => {
                        if matches!(answer, Answer::Ack(_)) {
                            inner.last_ack = Some(now);
                        }
                        Some(answer)
                    }
                    Err(NoAnswer::OtherCluster) => return Err(Rejection::Cluster),
                    Err(NoAnswer::OtherNode) => return Err(Rejection::Node),
                    Err(NoAnswer::Replayed) => return Err(Rejection::Replayed),
                    Err(NoAnswer::NotNow) => None,
                }
            }
            FromGuard::Fenced(proof) => match self.lock().lease.on_fenced(&proof) {
                FencedEffect::Answer(closed) if !is_awaited => Some(Answer::Closed(closed)),
                FencedEffect::Answer(_) | FencedEffect::Forward(_) => {
                    // A full queue may drop it, because the guard repeats `Fenced` every heartbeat period.
                    let _queued = fenced.try_send(header.session);
                    None
                }
                FencedEffect::Ignore => return Err(Rejection::Node),
            },
        };
        Ok(answer.map(|answer| (answer, key)))
    }

    /// Sets `release`, the request for a graceful stop, in the acks of these sessions, and clears it for all others.
    pub fn set_release(&self, sessions: &BTreeSet<SessionId>) {
        let mut inner = self.lock();
        let all: Vec<SessionId> = inner.keys.keys().copied().collect();
        for session in all {
            inner.lease.set_release(session, sessions.contains(&session));
        }
    }
}

/// R2b: the voter stops acknowledging before a membership entry is written to disk.
impl VoterGate for LeaseVoter {
    fn appended_membership(&self, index: u64) {
        self.lock().hold_back(index);
    }

    fn truncated(&self, last_unapplied_membership: Option<u64>) {
        let mut inner = self.lock();
        let from = last_unapplied_membership.map_or(0, |index| index + 1);
        inner.pending.retain(|id| id.0 < from);
        inner.lease.log_truncated(from);
        if let Some(index) = last_unapplied_membership {
            inner.hold_back(index);
        }
    }
}

impl Inner {
    fn is_crowded(&self) -> bool {
        self.keys.len() >= self.closed.len() + CROWD
    }

    fn note_drill_and_holds(&mut self, state: &State) {
        self.drilled = state.failovers.drilled.map(|(session, _)| session);
        self.awaited = state.fencing.holds.values().map(|hold| hold.session).collect();
    }

    fn hold_back(&mut self, index: u64) {
        if index > self.applied.0 {
            self.pending.insert(MembershipId(index));
            self.lease.membership_appended(MembershipId(index));
        }
    }

    fn applied_to(&mut self, revision: Revision) {
        self.applied = self.applied.max(revision);
        self.pending.retain(|id| id.0 > revision.0);
        self.lease.applied_to(revision);
    }
}

/// Passes the effects of one applied entry to the voter while its lock is held.
pub struct AppliedEntry<'a> {
    inner: &'a mut Inner,
}

impl AppliedEntry<'_> {
    /// Updates the voter list after the membership or an address has changed.
    pub fn list(&mut self, state: &State) {
        self.inner.lease.list_applied(clock::host_now(), Arc::new(state.voter_list()));
    }

    /// Records an applied `VoterUp` (R8).
    pub fn voter_up(&mut self, voter: NodeId, boot: muster_core::id::BootId) {
        self.inner.lease.voter_up_applied(voter, boot);
    }

    /// Starts tracking a new session, which counts as just acked (R6).
    pub fn opened(&mut self, session: &Session) {
        self.inner.lease.session_opened(clock::host_now(), session.tracked());
        self.inner.keys.insert(session.id, session.key);
    }

    /// Records that a session is closed. Its key is kept for a while, so that its guard receives `Closed`.
    pub fn closed(&mut self, session: SessionId) {
        if !self.inner.lease.session_closed(session) {
            return;
        }
        self.inner.closed.push_back(session);
        if self.inner.closed.len() > KEPT_CLOSED_KEYS
            && let Some(oldest) = self.inner.closed.pop_front()
        {
            self.inner.keys.remove(&oldest);
        }
    }

    /// Reloads the lease terms of all sessions (R15).
    pub fn terms(&mut self, state: &State) {
        for (session, terms) in
            state.sessions.values().filter_map(|session| Some((session.id, session.terms?)))
        {
            self.inner.lease.terms_applied(clock::host_now(), session, terms);
        }
    }

    /// Reloads the drilled session and the held slots.
    pub fn drill_and_holds(&mut self, state: &State) {
        self.inner.note_drill_and_holds(state);
    }

    /// Records an applied `Reopen` (R9).
    pub fn reopened(&mut self, session: SessionId, reopens: Reopens) {
        self.inner.lease.session_reopened(clock::host_now(), session, reopens);
    }

    /// Records that all entries up to `revision` are applied.
    pub fn up_to(&mut self, revision: Revision) {
        self.inner.applied_to(revision);
    }
}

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
pub fn serve(
    lease_voter: LeaseVoter,
    sockets: Vec<UdpSocket>,
    fenced: mpsc::Sender<SessionId>,
) -> std::io::Result<AckThread> {
    let mut sockets = sockets.into_iter().map(Listening::new).collect::<std::io::Result<Vec<_>>>()?;
    let stop = Arc::new(AtomicBool::new(false));
    let seen = Arc::clone(&stop);
    let thread = std::thread::Builder::new().name("acks".to_owned()).spawn(move || {
        raise_priority();
        let mut spaces = vec![[0; _]; BATCH];
        while !seen.load(Ordering::Relaxed) {
            wait_readable(&sockets);
            lease_voter.tick();
            let most =
                sockets.iter_mut().map(|socket| drain(&lease_voter, socket, &mut spaces, &fenced)).max();
            if most < Some(BATCH) && lease_voter.lock().is_crowded() {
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
fn drain(
    lease_voter: &LeaseVoter,
    listening: &mut Listening,
    spaces: &mut [Space],
    fenced: &mpsc::Sender<SessionId>,
) -> usize {
    // An error means that no datagram is queued, or concerns an earlier datagram.
    let batch = listening.receive(spaces).unwrap_or_default();
    let count = batch.len();
    let mut replies = Vec::with_capacity(count);
    for (to, datagram) in batch.into_iter().zip(spaces) {
        lease_voter.counters.overflowed.fetch_add(u64::from(to.dropped), Ordering::Relaxed);
        if let Some((bytes, length)) = lease_voter.answer(&datagram[..to.length], fenced) {
            replies.push(Reply { to, bytes, length });
        }
    }
    // Failed sends are not retried: the protocol tolerates lost responses.
    lease_voter.counters.answered.fetch_add(listening.answer(&replies) as u64, Ordering::Relaxed);
    count
}

/// Raises this thread to real-time priority where permitted. CPU contention harms leases more than packet loss does.
fn raise_priority() {
    let raised = muster_guard::priority::raise_this_thread();
    tracing::debug!(raised, "priority of the heartbeat thread");
}

#[cfg(test)]
mod tests;
