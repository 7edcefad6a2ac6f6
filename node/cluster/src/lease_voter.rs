//! The voter side of all leases, as the rest of the agent sees it.
//!
//! [`muster_core::lease::voter::VoterLease`] makes the decisions. It runs in the voter process, which outlives the agent
//! (LEASES.md R28, `program.rs`), or in a thread of the agent while there is no such process. [`LeaseVoter`] hides the difference
//! from the replica, the log store and the controller, and `moves.rs` changes it.

mod acks;
mod control;
mod moves;
pub mod presence;
pub mod program;
mod socket;
#[cfg(test)]
mod tests;
mod view;
mod voter;

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures::future::BoxFuture;
use muster_core::id::{BootId, MembershipId, Revision, SessionId};
use muster_core::lease::voter::{AgeReports, CloseRequest, Promise, Refusal, VoterIdentity};
use muster_core::state::State;
use muster_guard::datagram::Buffer;
use tokio::sync::{mpsc, watch};

pub use self::acks::AckThread;
pub use self::control::{Connection, Setup};
use self::control::{Reply, Request};
pub use self::socket::bind;
pub use self::view::AppliedEntry;
use self::view::View;
pub use self::voter::Counters;
use self::voter::{Legacy, Start, Status, Update, Voter};
use crate::raft::VoterGate;

/// The process in which the voter runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Place {
    /// In the agent, so that it stops with the agent.
    Agent,
    /// In the voter process.
    Process,
    /// A voter process may be running, but does not respond.
    Unknown,
}

/// The state of the voter that its agent must react to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Standing {
    /// The voter's boot (R8); 0 while it is not known.
    pub boot: BootId,
    pub place: Place,
    /// Whether the voter is older than this agent, and [`LeaseVoter::caught_up`] has not been called yet.
    pub is_inherited: bool,
}

/// The agent's handle to its voter; cheap to clone.
#[derive(Clone)]
pub struct LeaseVoter {
    /// Its boot is the first one; `standing` has the current one.
    identity: VoterIdentity,
    shared: Arc<Mutex<Shared>>,
    standing: watch::Sender<Standing>,
}

struct Shared {
    /// The agent's own view. While it replays its log, that of an inherited voter is newer.
    view: View,
    /// The membership entries that the log holds and the state machine has not applied (R2b).
    pending: BTreeSet<MembershipId>,
    /// The entries for which an earlier agent closed the gate. The log may lack them because it was rolled back.
    inherited: BTreeSet<MembershipId>,
    link: Link,
}

enum Link {
    Local(Voter),
    Remote { connection: Connection, setup: Setup },
    Broken,
}

impl LeaseVoter {
    /// Creates a voter in this process that has applied no entries yet.
    #[must_use]
    pub fn new(identity: VoterIdentity) -> Self {
        let mut shared = Shared {
            view: View::default(),
            pending: BTreeSet::new(),
            inherited: BTreeSet::new(),
            link: Link::Broken,
        };
        shared.link = Link::Local(Voter::new(shared.start(identity, Legacy::default())));
        let standing = Standing { boot: identity.boot, place: Place::Agent, is_inherited: false };
        Self { identity, shared: Arc::new(Mutex::new(shared)), standing: watch::Sender::new(standing) }
    }

    fn lock(&self) -> MutexGuard<'_, Shared> {
        self.shared.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the voter's identity, including its current boot.
    #[must_use]
    pub fn identity(&self) -> VoterIdentity {
        VoterIdentity { boot: self.standing.borrow().boot, ..self.identity }
    }

    /// Returns the voter's state, and notifies of its changes.
    #[must_use]
    pub fn standing(&self) -> watch::Receiver<Standing> {
        self.standing.subscribe()
    }

    /// Whether `state` names the voter's boot, and includes everything that happened before this agent started.
    #[must_use]
    pub fn is_up_in(&self, state: &State) -> bool {
        let Standing { boot, is_inherited, .. } = *self.standing.borrow();
        !is_inherited && state.nodes.get(&self.identity.node).is_some_and(|node| node.boot == Some(boot))
    }

    /// Returns the datagram counters; `None` if the voter does not respond.
    #[must_use]
    pub fn counters(&self) -> Option<Counters> {
        self.status(&mut self.lock()).map(|status| status.counters)
    }

    // ---- called by the replica ----------------------------------------------------------------------------

    /// Passes on the effects that `collect` collects for the entry at `revision`.
    pub fn applied(&self, revision: Revision, collect: impl FnOnce(&mut AppliedEntry<'_>)) {
        let mut shared = self.lock();
        let mut entry = AppliedEntry { me: self.identity.node, before: &shared.view, changes: Vec::new() };
        collect(&mut entry);
        let changes = entry.changes;
        changes.iter().for_each(|change| shared.view.apply(change));
        shared.view.revision = Some(revision);
        // Most entries concern no lease, and do not wake the voter.
        if shared.forget_applied() || !changes.is_empty() {
            self.update(&mut shared, Update::Entry(revision, changes));
        }
    }

    /// Reloads the sessions and the voter list after a snapshot has replaced the state, and resets all ages (R6).
    pub fn snapshot_installed(&self, state: &State) {
        let mut shared = self.lock();
        shared.view = View::of(state, self.identity.node);
        shared.forget_applied();
        let snapshot = Update::Snapshot(Box::new(shared.view.clone()));
        self.update(&mut shared, snapshot);
    }

    // ---- called by the controller and by other voters -----------------------------------------------------

    /// The ages of all open sessions. Empty if the voter does not respond.
    #[must_use]
    pub fn ages(&self) -> AgeReports {
        let mut shared = self.lock();
        if let Link::Local(voter) = &shared.link {
            return voter.ages();
        }
        match self.call(&mut shared, &Request::Ages) {
            Some(Reply::Ages(ages)) => ages,
            _ => AgeReports { voter: self.identity.node, boot: self.identity().boot, sessions: Vec::new() },
        }
    }

    /// The time since this voter last acknowledged a heartbeat of any session; `None` if it has not since its start.
    #[must_use]
    pub fn since_last_ack(&self) -> Option<Duration> {
        self.status(&mut self.lock())?.since_last_ack
    }

    /// Promises never to acknowledge the session again (R5).
    ///
    /// # Errors
    /// [`Refusal`] names the first condition that is not met.
    pub fn promise(&self, request: CloseRequest) -> Result<Promise, Refusal> {
        let mut shared = self.lock();
        if let Link::Local(voter) = &shared.link {
            return voter.promise(request);
        }
        match self.call(&mut shared, &Request::Promise(request)) {
            Some(Reply::Promise(result)) => result,
            _ => Err(Refusal::NotUp),
        }
    }

    /// Sets `release`, the request for a graceful stop, in the acks of these sessions, and clears it for all others.
    pub fn set_release(&self, sessions: &BTreeSet<SessionId>) {
        self.update(&mut self.lock(), Update::Release(sessions.clone()));
    }

    // ---- called by a caller that has its own socket --------------------------------------------------------

    /// Records that a voter in this process is running. A long gap between calls counts as a stall (R6).
    pub fn tick(&self) {
        self.local().inspect(Voter::tick);
    }

    /// Returns the response of a voter in this process to a datagram, if any. Sessions whose guard has sent `Fenced` are
    /// passed to `fenced`.
    #[must_use]
    pub fn answer(&self, datagram: &[u8], fenced: &mpsc::Sender<SessionId>) -> Option<(Buffer, usize)> {
        self.local()?.answer(datagram, &|session| queue(fenced, session))
    }

    fn local(&self) -> Option<Voter> {
        if let Link::Local(voter) = &self.lock().link { Some(voter.clone()) } else { None }
    }

    // ---- the link ------------------------------------------------------------------------------------------

    /// A voter that misses an update is only slow, which is safe. It gets the whole view when the link is restored.
    fn update(&self, shared: &mut Shared, update: Update) {
        match &mut shared.link {
            Link::Local(voter) => voter.update(update),
            Link::Remote { connection, .. } => {
                if let Err(error) = connection.send(&Request::Update(update)) {
                    self.break_link(shared, &error);
                }
            }
            Link::Broken => {}
        }
    }

    fn call(&self, shared: &mut Shared, request: &Request) -> Option<Reply> {
        let Link::Remote { connection, .. } = &mut shared.link else { return None };
        connection.call(request).inspect_err(|error| self.break_link(shared, error)).ok()
    }

    fn status(&self, shared: &mut Shared) -> Option<Status> {
        if let Link::Local(voter) = &shared.link {
            return Some(voter.status());
        }
        if let Reply::Status(status) = self.call(shared, &Request::Status)? { Some(status) } else { None }
    }

    /// Sends the gate, and breaks the link unless the voter confirms it.
    fn send_gate(&self, shared: &mut Shared) {
        let gate = Update::Gate(shared.gate());
        self.update(shared, gate);
        self.status(shared);
    }

    fn break_link(&self, shared: &mut Shared, error: &std::io::Error) {
        tracing::warn!(%error, "the voter process does not respond");
        self.set_link(shared, Link::Broken);
    }

    fn set_link(&self, shared: &mut Shared, link: Link) {
        let place = match link {
            Link::Local(_) => Place::Agent,
            Link::Remote { .. } => Place::Process,
            Link::Broken => Place::Unknown,
        };
        shared.link = link;
        self.standing.send_modify(|standing| standing.place = place);
    }
}

/// A full queue may drop the session, because the guard repeats `Fenced` every heartbeat period.
fn queue(fenced: &mpsc::Sender<SessionId>, session: SessionId) {
    let _queued = fenced.try_send(session);
}

/// R2b: the voter stops acknowledging before a membership entry is written to disk.
impl VoterGate for LeaseVoter {
    fn appended_membership(&self, index: u64) {
        let mut shared = self.lock();
        shared.hold_back(index);
        self.send_gate(&mut shared);
    }

    /// The link leaves [`Place::Unknown`] only when the voter has the current gate.
    fn confirmed(&self) -> BoxFuture<'static, ()> {
        let voter = self.clone();
        let mut standing = self.standing();
        Box::pin(async move {
            // The sender is part of `voter`, so the wait cannot fail.
            let _known = standing.wait_for(|standing| standing.place != Place::Unknown).await.is_ok();
            drop(voter);
        })
    }

    fn truncated(&self, last_unapplied_membership: Option<u64>) {
        let mut shared = self.lock();
        let from = last_unapplied_membership.map_or(0, |index| index + 1);
        shared.pending.retain(|id| id.0 < from);
        last_unapplied_membership.into_iter().for_each(|index| shared.hold_back(index));
        self.send_gate(&mut shared);
    }
}

impl Shared {
    fn gate(&self) -> BTreeSet<MembershipId> {
        self.pending.union(&self.inherited).copied().collect()
    }

    fn start(&self, identity: VoterIdentity, legacy: Legacy) -> Start {
        Start { identity, view: self.view.clone(), pending: self.gate(), legacy }
    }

    fn hold_back(&mut self, index: u64) {
        if index > self.view.revision.unwrap_or_default().0 {
            self.pending.insert(MembershipId(index));
        }
    }

    /// Removes the applied entries from the gate, and returns whether there were any.
    fn forget_applied(&mut self) -> bool {
        let revision = self.view.revision.unwrap_or_default();
        let before = self.pending.len() + self.inherited.len();
        self.pending.retain(|id| id.0 > revision.0);
        self.inherited.retain(|id| id.0 > revision.0);
        self.pending.len() + self.inherited.len() < before
    }
}
