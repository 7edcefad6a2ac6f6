//! The voter side of all leases: R2, R5, R6, R9, R14 and R15 of LEASES.md.
//!
//! The caller keeps a single value behind one lock, and takes the lock for every heartbeat, promise, apply and log append (R2).
//! It must read the clocks after acquiring the lock; an earlier reading would be stale after the wait. The required calls are:
//!
//! - before an append with a membership entry goes to disk, and after a truncation: [`VoterLease::set_pending`]; at
//!   start-up, from the log's contents: [`Applied::pending`];
//! - while applying, in log order: `list_applied`, `voter_up_applied`, `session_opened`, `session_reopened`,
//!   `terms_applied`, `session_closed`, and after a batch [`VoterLease::applied_to`];
//! - for a snapshot, instead of all of them: [`VoterLease::snapshot_installed`];
//! - at least every 50 ms: [`VoterLease::tick`], or the voter treats the gap as a stall of its own (R6).

mod promise;
mod session;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};

pub use self::promise::{AgeReport, AgeReports, AgentHeard, CloseRequest, GuardReport, Promise, Refusal};
use self::session::{AgentSeen, Tracked};
use super::message::{
    Ack, Answer, Closed, Fenced, Heartbeat, ListVersion, Probe, ProbeReply, SessionIdentity, VoterList,
};
use super::rules::{Rules, Sound};
use super::terms::Terms;
use crate::id::{BootId, ClusterId, Incarnation, MembershipId, NodeId, Reopens, Revision, SessionId};
use crate::time::{HostInstant, Timestamp};

/// A gap between ticks above this is a stall of the voter itself, and all ages are shifted by it (R6).
pub const STALL: Duration = Duration::from_millis(50);

/// The identity of a voter.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VoterIdentity {
    /// The cluster.
    pub cluster: ClusterId,
    /// Its incarnation.
    pub incarnation: Incarnation,
    /// This node.
    pub node: NodeId,
    /// The random ID of this start of the voter. 0 for a bystander, which never acks or promises.
    pub boot: BootId,
}

/// One session that is open in the applied state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpenSession {
    /// The session.
    pub session: SessionId,
    /// The node that holds the session.
    pub node: NodeId,
    /// The TTL with which it was opened.
    pub ttl_ms: u32,
    /// Its terms; `None` in epoch 0.
    pub terms: Option<Terms>,
    /// Its reopen count.
    pub reopens: Reopens,
}

/// The part of the applied state that a voter needs at start-up and when it installs a snapshot.
#[derive(Clone, Debug, Default)]
pub struct Applied {
    /// The index of the last applied entry.
    pub revision: Revision,
    /// The applied membership and its addresses.
    pub list: Arc<VoterList>,
    /// The open sessions.
    pub sessions: Vec<OpenSession>,
    /// The boot of this voter's newest `VoterUp`; 0 if there is none.
    pub own_boot: BootId,
    /// The membership entries that the log holds above `revision`.
    pub pending: BTreeSet<MembershipId>,
}

/// The action to take for a `Fenced` datagram.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FencedEffect {
    /// The session is open: notify the leader, which may close it without promises.
    Forward(SessionId),
    /// The session is already closed: respond with `Closed`.
    Answer(Closed),
    /// The datagram names another cluster, another node, or a session that this voter has not applied yet.
    Ignore,
}

/// The reason why a heartbeat gets no response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NoAnswer {
    /// It belongs to another cluster or incarnation.
    OtherCluster,
    /// It names a node that does not hold the session.
    OtherNode,
    /// It is too old for an ack to be useful, or predates the guard's upgrade to a version with epochs.
    Replayed,
    /// The voter may not ack it now: R2(a) to (d), R5.
    NotNow,
}

/// The voter side of all leases.
#[derive(Clone, Debug)]
pub struct VoterLease<R: Rules = Sound> {
    identity: VoterIdentity,
    list: Arc<VoterList>,
    pending: BTreeSet<MembershipId>,
    up: bool,
    revision: Revision,
    sessions: BTreeMap<SessionId, Tracked>,
    last_tick: HostInstant,
    wall: Timestamp,
    rules: PhantomData<R>,
}

impl<R: Rules> VoterLease<R> {
    /// Creates a voter from the state on its disk. Every session counts as just acked (R6). The voter neither acks nor promises
    /// until this boot's `VoterUp` is applied (R2c).
    #[must_use]
    pub fn new(now: HostInstant, identity: VoterIdentity, applied: Applied) -> Self {
        let mut voter = Self {
            identity,
            list: Arc::default(),
            pending: BTreeSet::new(),
            up: false,
            revision: Revision(0),
            sessions: BTreeMap::new(),
            last_tick: now,
            wall: Timestamp::default(),
            rules: PhantomData,
        };
        voter.take_over(now, applied);

        if !R::RESET_ON_START {
            for session in voter.sessions.values_mut() {
                session.last_ack = HostInstant::default();
                session.not_before = HostInstant::default();
            }
        }
        voter
    }

    /// Returns the voter's identity.
    #[must_use]
    pub fn identity(&self) -> VoterIdentity {
        self.identity
    }

    /// The applied membership and its addresses.
    #[must_use]
    pub fn list(&self) -> &Arc<VoterList> {
        &self.list
    }

    /// Whether the voter may ack and promise at all: R2(a) to (c).
    ///
    /// # Errors
    /// The condition that is not met.
    pub fn readiness(&self) -> Result<(), Refusal> {
        if !self.list.membership.contains(self.identity.node) {
            return Err(Refusal::NotVoter);
        }
        if R::GATE_ON_APPEND && !self.pending.is_empty() {
            return Err(Refusal::MembershipPending);
        }
        if R::NEEDS_VOTER_UP && !self.up {
            return Err(Refusal::NotUp);
        }
        Ok(())
    }

    // ---- the log and the applied state --------------------------------------------------------------------

    /// R2(b): replaces the set of membership entries that the log holds or is about to hold. The voter neither acks nor promises
    /// until they are applied. Those that are already applied are ignored.
    pub fn set_pending(&mut self, pending: &BTreeSet<MembershipId>) {
        self.pending = pending.iter().copied().filter(|id| id.0 > self.revision.0).collect();
    }

    /// The membership entries that suspend acks and promises.
    #[must_use]
    pub fn pending(&self) -> &BTreeSet<MembershipId> {
        &self.pending
    }

    /// A membership entry was applied, or an address of one of its voters changed. Only a new membership resets
    /// all ages (R6).
    pub fn list_applied(&mut self, now: HostInstant, list: Arc<VoterList>) {
        self.tick(now);

        let id = list.membership.id;
        let is_new_membership = id != self.list.membership.id;
        self.list = list;
        self.pending.retain(|pending| *pending > id);

        if is_new_membership && R::RESET_ON_MEMBERSHIP {
            self.reset(now);
        }
    }

    /// R8: a `VoterUp` took effect.
    pub fn voter_up_applied(&mut self, voter: NodeId, boot: BootId) {
        if voter == self.identity.node {
            self.up = self.is_own(boot);
        }
    }

    /// R6: a newly opened session counts as acked.
    pub fn session_opened(&mut self, now: HostInstant, open: OpenSession) {
        self.revision = self.revision.max(Revision(open.session.0));
        self.sessions.entry(open.session).or_insert_with(|| tracked::<R>(now, open));
    }

    /// The session is closed: from here on its heartbeats are answered with `Closed`. Returns whether it was open.
    pub fn session_closed(&mut self, session: SessionId) -> bool {
        self.sessions.remove(&session).is_some()
    }

    /// R9: the session's reopen count was raised to `reopens`. The session counts as just acked, and a promise with a lower
    /// count is discarded. A repeated call is harmless.
    pub fn session_reopened(&mut self, now: HostInstant, session: SessionId, reopens: Reopens) {
        if let Some(known) = self.sessions.get_mut(&session) {
            reopen::<R>(known, reopens);
            known.reset::<R>(now);
        }
    }

    /// R15: the session's terms changed.
    pub fn terms_applied(&mut self, now: HostInstant, session: SessionId, terms: Terms) {
        self.tick(now);
        let Some(known) = self.sessions.get_mut(&session) else { return };
        known.set_terms::<R>(now, Some(terms));

        // A voter that replays its log after a restart may have granted under these terms before.
        if !self.up && R::RESET_ON_START {
            known.reset::<R>(now);
        }
    }

    /// Records that the state is applied up to `revision`. A session up to that index that is not open is closed (R2d), and a
    /// membership entry up to that index is no longer pending (R2b).
    pub fn applied_to(&mut self, revision: Revision) {
        self.revision = self.revision.max(revision);
        self.pending.retain(|id| id.0 > self.revision.0);
    }

    /// Sets or clears the controller's request for a graceful stop, which the session's acks carry.
    pub fn set_release(&mut self, session: SessionId, release: bool) {
        if let Some(known) = self.sessions.get_mut(&session) {
            known.release = release;
        }
    }

    /// R6: a snapshot replaced the applied state, so all ages are reset. Promises survive unless the snapshot has a higher reopen count.
    pub fn snapshot_installed(&mut self, now: HostInstant, applied: Applied) {
        self.tick(now);
        self.take_over(now, applied);
        if R::RESET_ON_SNAPSHOT {
            self.reset(now);
        }
    }

    // ---- time ---------------------------------------------------------------------------------------------

    /// Detects a stall of this voter since the last call and excludes it from all ages, because it says nothing about the hosts (R6).
    pub fn tick(&mut self, now: HostInstant) {
        let since = self.last_tick;
        if now.longest_since(since) > STALL {
            for session in self.sessions.values_mut() {
                session.shift::<R>(since, now);
            }
        }
        self.last_tick = now;
    }

    /// Sets the wall-clock time from which the remainder of a pause is computed (R16).
    pub fn set_wall_clock(&mut self, wall: Timestamp) {
        self.wall = wall;
    }

    // ---- datagrams ----------------------------------------------------------------------------------------

    /// Like [`Self::validate_heartbeat`], but discards the reason for not responding.
    pub fn on_heartbeat(&mut self, now: HostInstant, heartbeat: &Heartbeat) -> Option<Answer> {
        self.validate_heartbeat(now, heartbeat).ok()
    }

    /// R2: responds to a heartbeat whose MAC the caller has verified under the session key.
    ///
    /// # Errors
    /// [`NoAnswer`]: the reason why the heartbeat is not acknowledged.
    pub fn validate_heartbeat(
        &mut self,
        now: HostInstant,
        heartbeat: &Heartbeat,
    ) -> Result<Answer, NoAnswer> {
        self.tick(now);

        let SessionIdentity { node, session, .. } = heartbeat.tenure;
        if !self.is_ours(heartbeat.tenure) {
            return Err(NoAnswer::OtherCluster);
        }
        if self.is_closed(session) && R::UNKNOWN_IS_NOT_OPEN {
            return Ok(Answer::Closed(self.closed(heartbeat.tenure)));
        }

        let is_voter = self.votes_for(heartbeat.list)?;
        let Some(known) = self.sessions.get_mut(&session) else {
            // R2(d): an unknown session is not open.
            if R::UNKNOWN_IS_NOT_OPEN {
                return Err(NoAnswer::NotNow);
            }
            return Ok(Answer::Ack(self.ack(heartbeat, true)));
        };
        check_sender::<R>(known, node, heartbeat.seq, is_voter)?;

        let is_new = heartbeat.seq > known.highest_seq;
        if is_new {
            record_heartbeat::<R>(known, now, self.wall, heartbeat);
        }

        // A late heartbeat from before the guard's upgrade would get the first TTL, which the wait may not cover.
        if heartbeat.lease.is_none() && known.granted.is_some() {
            return Err(NoAnswer::Replayed);
        }

        // A duplicate does not extend the wait, so it gets no more than was granted already.
        let terms = known.granted;
        let release = is_voter && known.release;
        Ok(Answer::Ack(Ack { release, terms, ..self.ack(heartbeat, is_new) }))
    }

    /// The ack of a heartbeat, without terms and without a request to release the session.
    fn ack(&self, heartbeat: &Heartbeat, is_new: bool) -> Ack {
        let version = self.list.version();
        // Only the first copy of a heartbeat gets the list. Anyone can replay a copy, so its response must not amplify traffic.
        let sends_list = is_new && heartbeat.list < version;

        Ack {
            tenure: heartbeat.tenure,
            voter: self.identity.node,
            boot: self.identity.boot,
            seq: heartbeat.seq,
            list_version: version,
            list: sends_list.then(|| Arc::clone(&self.list)),
            release: false,
            terms: None,
        }
    }

    /// R29: responds to a probe whose MAC the caller has verified, if it would ack a heartbeat. The session's age is unchanged.
    ///
    /// # Errors
    /// [`NoAnswer`]: the reason why a heartbeat would not be acknowledged.
    pub fn validate_probe(&mut self, probe: &Probe) -> Result<Answer, NoAnswer> {
        let Probe { tenure, seq, list } = *probe;
        if !self.is_ours(tenure) {
            return Err(NoAnswer::OtherCluster);
        }
        if self.is_closed(tenure.session) {
            return Ok(Answer::Closed(self.closed(tenure)));
        }

        let is_voter = self.votes_for(list)?;
        let known = self.sessions.get_mut(&tenure.session).ok_or(NoAnswer::NotNow)?;
        check_sender::<R>(known, tenure.node, seq, is_voter)?;

        known.highest_probe = known.highest_probe.max(seq);
        Ok(Answer::ProbeReply(ProbeReply { tenure, voter: self.identity.node, seq }))
    }

    /// Returns whether the response to a guard with this voter list is that of a voter, or of a standby.
    fn votes_for(&self, list: ListVersion) -> Result<bool, NoAnswer> {
        match self.readiness() {
            Ok(()) => Ok(true),
            // R14: a standby vouches for a newer voter list. No lease counts its ack, because that list does not name it.
            Err(Refusal::NotVoter) if self.up && list < self.list.version() => Ok(false),
            Err(_) => Err(NoAnswer::NotNow),
        }
    }

    /// R4, 'Lapse': processes a `Fenced` whose MAC the caller has verified under the session key. It is never acked as a heartbeat.
    #[must_use]
    pub fn on_fenced(&self, fenced: &Fenced) -> FencedEffect {
        let SessionIdentity { node, session, .. } = fenced.tenure;
        if !self.is_ours(fenced.tenure) {
            return FencedEffect::Ignore;
        }

        match self.sessions.get(&session) {
            Some(known) if known.node == node => FencedEffect::Forward(session),
            Some(_) => FencedEffect::Ignore,
            None if self.is_closed(session) => FencedEffect::Answer(self.closed(fenced.tenure)),
            None => FencedEffect::Ignore,
        }
    }

    // ---- requests from the leader ---------------------------------------------------------------------------

    /// The age of an open session on this voter's slowest clock.
    pub fn age(&mut self, now: HostInstant, session: SessionId) -> Option<Duration> {
        self.tick(now);
        self.sessions.get(&session).map(|known| known.age(now))
    }

    /// Returns the ages of all open sessions. An age report is not a promise (R5).
    pub fn ages(&mut self, now: HostInstant) -> AgeReports {
        self.tick(now);

        let report = |(session, known): (&SessionId, &Tracked)| AgeReport {
            session: *session,
            age: known.age(now),
            raw_age: R::REPORTS_RAW_AGE.then(|| now.raw_since(known.last_ack)),
            promised: known.promised,
            agent: known.agent.to_report(),
            seq: known.newest_seq(),
            wait: Some(known.wait(now)),
            guard: known.guard,
        };
        let VoterIdentity { node: voter, boot, .. } = self.identity;
        AgeReports { voter, boot, sessions: self.sessions.iter().map(report).collect() }
    }

    /// Returns the time until the voter may promise, assuming no further acks; `None` unless the session is open.
    pub fn promise_possible_in(&mut self, now: HostInstant, session: SessionId) -> Option<Duration> {
        self.tick(now);
        self.sessions.get(&session).map(|known| known.wait(now))
    }

    /// R5: promises never to ack this session again. A repeated request gets the promise again.
    ///
    /// # Errors
    /// [`Refusal`] names the first condition that is not met.
    pub fn promise(&mut self, now: HostInstant, request: CloseRequest) -> Result<Promise, Refusal> {
        self.tick(now);
        self.readiness()?;

        let CloseRequest { session, membership, reopens } = request;
        let own_membership = self.list.membership.id;
        let known = self.sessions.get_mut(&session).ok_or(Refusal::NotOpen)?;
        if R::PROMISE_NAMES_OWN_MEMBERSHIP && membership != own_membership {
            return Err(Refusal::OtherMembership { own: own_membership });
        }
        if R::PROMISE_NAMES_OWN_REOPENS && reopens != known.reopens {
            return Err(Refusal::OtherReopens { own: known.reopens });
        }

        let wait = known.wait(now);
        if R::PROMISE_NEEDS_AGE && !wait.is_zero() {
            return Err(Refusal::TooYoung { wait });
        }

        known.promised = Some(reopens);
        Ok(Promise { session, membership, reopens, voter: self.identity.node, boot: self.identity.boot })
    }

    /// R28: the promises that a successor with the same boot must keep, each with its reopen count.
    #[must_use]
    pub fn promises(&self) -> Vec<(SessionId, Reopens)> {
        self.sessions.iter().filter_map(|(session, known)| Some((*session, known.promised?))).collect()
    }

    /// R28: keeps the promises of a predecessor with the same boot, except those that a `Reopen` has voided since. The
    /// predecessor must have stopped, and this voter must have applied at least the same entries.
    pub fn keep_promises(&mut self, promises: &[(SessionId, Reopens)]) {
        for (session, reopens) in promises {
            if let Some(known) = self.sessions.get_mut(session)
                && *reopens >= known.reopens
            {
                known.promised = Some(*reopens);
            }
        }
    }

    /// Replaces the applied state. A session that is still open keeps its age, and its promise unless it was reopened.
    fn take_over(&mut self, now: HostInstant, applied: Applied) {
        let mut before = std::mem::take(&mut self.sessions);
        for open in applied.sessions {
            let known = match before.remove(&open.session) {
                Some(mut known) => {
                    reopen::<R>(&mut known, open.reopens);
                    known.set_terms::<R>(now, open.terms);
                    known
                }
                None => tracked::<R>(now, open),
            };
            self.sessions.insert(open.session, known);
        }

        self.revision = self.revision.max(applied.revision);
        self.list = applied.list;
        self.pending = applied.pending;
        self.up = self.is_own(applied.own_boot);
    }

    /// Whether `boot` is this voter's. Boot 0 never matches: it denotes both a bystander and a node without a `VoterUp`.
    fn is_own(&self, boot: BootId) -> bool {
        boot == self.identity.boot && boot != BootId(0)
    }

    fn reset(&mut self, now: HostInstant) {
        for session in self.sessions.values_mut() {
            session.reset::<R>(now);
        }
    }

    fn is_ours(&self, tenure: SessionIdentity) -> bool {
        tenure.cluster == self.identity.cluster && tenure.incarnation == self.identity.incarnation
    }

    /// A session's ID is the log index that opened it, so a session whose index is applied and that is not open is closed.
    fn is_closed(&self, session: SessionId) -> bool {
        session.0 <= self.revision.0 && !self.sessions.contains_key(&session)
    }

    fn closed(&self, tenure: SessionIdentity) -> Closed {
        Closed { tenure, voter: self.identity.node }
    }
}

fn tracked<R: Rules>(now: HostInstant, open: OpenSession) -> Tracked {
    let mut known = Tracked {
        node: open.node,
        ttl_ms: open.ttl_ms,
        terms: open.terms,
        granted: None,
        not_before: now,
        guard: None,
        reopens: open.reopens,
        last_ack: now,
        highest_seq: 0,
        highest_probe: 0,
        promised: None,
        agent: AgentSeen::default(),
        release: false,
    };
    known.reset::<R>(now);
    known
}

/// The conditions on an open session that heartbeats and probes share.
fn check_sender<R: Rules>(known: &Tracked, node: NodeId, seq: u64, is_voter: bool) -> Result<(), NoAnswer> {
    if known.node != node {
        Err(NoAnswer::OtherNode)
    } else if is_voter && R::PROMISE_ENDS_ACKS && known.promised.is_some() {
        Err(NoAnswer::NotNow)
    } else if known.is_behind(seq) {
        Err(NoAnswer::Replayed)
    } else {
        Ok(())
    }
}

/// R2, R15: records a new heartbeat, and chooses and covers the grant before the ack is sent.
fn record_heartbeat<R: Rules>(known: &mut Tracked, now: HostInstant, wall: Timestamp, heartbeat: &Heartbeat) {
    known.highest_seq = heartbeat.seq;
    known.last_ack = now;
    known.guard = Some(GuardReport { membership: heartbeat.list.membership, lease: heartbeat.lease });

    // A guard without epochs treats every ack as a grant of the TTL with which its session was opened.
    let has_epochs = heartbeat.lease.is_some();
    known.granted = if has_epochs { known.terms.map(|terms| terms.grant(wall)) } else { None };

    // Until the session settles, the ack may reach a guard that was rolled back to such a version.
    let first_ttl_ms = if R::UNSETTLED_COVERS_FIRST_TTL { known.ttl_ms.min(known.bound_ms()) } else { 0 };
    let lease_ms = known.granted.map_or(known.ttl_ms, |terms| terms.grant_ms.max(first_ttl_ms));
    known.cover::<R>(now, lease_ms);

    known.agent.hear(now, heartbeat.agent_present);
    // The agent's return removes the reason for a release. Otherwise a voter that the leader cannot reach would request the
    // release forever, and the agent's next restart would be mistaken for a permanent failure.
    if heartbeat.agent_present {
        known.release = false;
    }
}

/// R9: a `Reopen` discards only the promises with a lower reopen count.
fn reopen<R: Rules>(known: &mut Tracked, reopens: Reopens) {
    known.reopens = known.reopens.max(reopens);

    let is_void = known.promised.is_some_and(|promised| promised < reopens);
    if is_void || !R::REOPEN_KEEPS_NEWER_PROMISES {
        known.promised = None;
    }
}
