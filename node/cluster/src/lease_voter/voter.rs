//! A running voter: answers datagrams and requests under the single lock of LEASES.md R2. It is the same in the voter process and
//! in an agent that has none.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use muster_core::id::{MembershipId, Reopens, Revision, SessionId};
use muster_core::lease::Answer;
use muster_core::lease::voter::{
    AgeReports, CloseRequest, FencedEffect, NoAnswer, Promise, Refusal, VoterIdentity, VoterLease,
};
use muster_core::time::HostInstant;
use muster_guard::datagram::{self, Buffer, DATAGRAM_BYTES_MAX, FromGuard, Rejection, Rejections};
use muster_guard::key::SessionKey;
use serde::{Deserialize, Serialize};

use super::presence;
use super::view::{Change, View};
use muster_base::clock;

/// Everything with which a voter starts.
#[derive(Serialize, Deserialize)]
pub(super) struct Start {
    pub(super) identity: VoterIdentity,
    pub(super) view: View,
    pub(super) pending: BTreeSet<MembershipId>,
    pub(super) legacy: Legacy,
}

/// The state that a stopped voter leaves to a successor with the same boot (R28). Empty for a new boot.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Legacy {
    pub(super) promises: Vec<(SessionId, Reopens)>,
    pub(super) counters: Counters,
}

/// The datagram counters of a voter since its boot.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct Counters {
    /// Datagrams that were answered.
    pub answered: u64,
    /// Datagrams that were rejected, by reason.
    pub rejected: Rejections,
    /// Datagrams that the kernel dropped because a receive buffer was full.
    pub overflowed: u64,
}

/// A notification from the agent. None has a result.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Update {
    /// The effects of the entry at this revision.
    Entry(Revision, Vec<Change>),
    /// A snapshot, or the agent's view after entries may have been missed.
    Snapshot(Box<View>),
    /// The membership entries that the log holds or is about to hold (R2b).
    Gate(BTreeSet<MembershipId>),
    /// The sessions whose acks request a graceful stop.
    Release(BTreeSet<SessionId>),
}

/// The state of a voter, for its agent.
#[derive(Serialize, Deserialize)]
pub(super) struct Status {
    pub(super) identity: VoterIdentity,
    pub(super) revision: Option<Revision>,
    pub(super) pending: BTreeSet<MembershipId>,
    /// The time since it last acknowledged a heartbeat of any session.
    pub(super) since_last_ack: Option<Duration>,
    pub(super) counters: Counters,
}

/// A handle to a voter; cheap to clone.
#[derive(Clone)]
pub(super) struct Voter {
    identity: VoterIdentity,
    inner: Arc<Mutex<Inner>>,
}

struct Inner {
    lease: VoterLease,
    view: View,
    last_ack: Option<HostInstant>,
    last_presence_response: Option<HostInstant>,
    counters: Counters,
}

impl Voter {
    /// Starts a voter. Every session counts as just acked (R6).
    pub(super) fn new(start: Start) -> Self {
        let Start { identity, view, pending, legacy } = start;
        let mut lease = VoterLease::new(clock::host_now(), identity, view.applied(BTreeSet::new()));
        lease.set_pending(&pending);
        lease.set_wall_clock(clock::wall_now());
        lease.keep_promises(&legacy.promises);
        let inner =
            Inner { lease, view, last_ack: None, last_presence_response: None, counters: legacy.counters };
        Self { identity, inner: Arc::new(Mutex::new(inner)) }
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Applies a notification. A restarted agent replays its log, so entries and snapshots that are not newer are ignored (R28).
    pub(super) fn update(&self, update: Update) {
        let mut guard = self.lock();
        let inner = &mut *guard;
        let now = clock::host_now();
        match update {
            Update::Entry(revision, changes) if Some(revision) > inner.view.revision => {
                changes.iter().for_each(|change| inner.apply(now, change));
                inner.view.revision = Some(revision);
                inner.lease.applied_to(revision);
            }
            Update::Snapshot(view) if view.revision > inner.view.revision => {
                let pending = inner.lease.pending().clone();
                inner.lease.snapshot_installed(now, view.applied(BTreeSet::new()));
                inner.lease.set_pending(&pending);
                inner.view = *view;
            }
            Update::Entry(..) | Update::Snapshot(_) => {}
            Update::Gate(pending) => inner.lease.set_pending(&pending),
            Update::Release(sessions) => {
                for session in inner.view.sessions.keys() {
                    inner.lease.set_release(*session, sessions.contains(session));
                }
            }
        }
    }

    pub(super) fn ages(&self) -> AgeReports {
        self.lock().lease.ages(clock::host_now())
    }

    pub(super) fn promise(&self, request: CloseRequest) -> Result<Promise, Refusal> {
        self.lock().lease.promise(clock::host_now(), request)
    }

    pub(super) fn status(&self) -> Status {
        let inner = self.lock();
        Status {
            identity: self.identity,
            revision: inner.view.revision,
            pending: inner.lease.pending().clone(),
            since_last_ack: inner.last_ack.map(|at| clock::host_now().longest_since(at)),
            counters: inner.counters,
        }
    }

    /// The state for a successor. This voter must neither ack nor promise afterwards.
    pub(super) fn legacy(&self) -> Legacy {
        let inner = self.lock();
        Legacy { promises: inner.lease.promises(), counters: inner.counters }
    }

    pub(super) fn open_sessions(&self) -> usize {
        self.lock().view.sessions.len()
    }

    pub(super) fn count(&self, count: impl FnOnce(&mut Counters)) {
        count(&mut self.lock().counters);
    }

    /// Records that the voter is running, and updates its wall clock. A long gap between calls counts as a stall (R6).
    pub(super) fn tick(&self) {
        let mut inner = self.lock();
        inner.lease.tick(clock::host_now());
        inner.lease.set_wall_clock(clock::wall_now());
    }

    /// Returns the response to a datagram, if any. An invalid datagram is counted by reason and gets no response. Sessions
    /// whose guard has sent `Fenced` are passed to `fenced`, which must not block.
    pub(super) fn answer(&self, datagram: &[u8], fenced: &dyn Fn(SessionId)) -> Option<(Buffer, usize)> {
        if let Some(response) = presence::respond(&self.identity, datagram) {
            return self.lock().admit_presence_query().then_some(response);
        }
        let (answer, key) = match self.judge(datagram, fenced) {
            Ok(answered) => answered?,
            Err(rejection) => {
                self.count(|counters| counters.rejected.count(rejection));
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
        fenced: &dyn Fn(SessionId),
    ) -> Result<Option<(Answer, SessionKey)>, Rejection> {
        let header = datagram::Header::read(datagram)?;
        if !header.kind.goes_to_voters() {
            return Err(Rejection::Direction);
        }
        if (header.cluster, header.incarnation) != (self.identity.cluster, self.identity.incarnation) {
            return Err(Rejection::Cluster);
        }
        let (key, is_awaited) = {
            let view = &self.lock().view;
            if view.exceptions.drilled == Some(header.session) {
                return Ok(None);
            }
            let key = view.keys.get(&header.session).ok_or(Rejection::Session)?;
            (SessionKey(key.0), view.exceptions.awaited.contains(&header.session))
        };
        let answer = match datagram::open_from_guard(datagram, &key)? {
            FromGuard::Heartbeat(heartbeat) => {
                let mut inner = self.lock();
                let now = clock::host_now();
                let answer = inner.lease.validate_heartbeat(now, &heartbeat);
                if matches!(answer, Ok(Answer::Ack(_))) {
                    inner.last_ack = Some(now);
                }
                answer
            }
            FromGuard::Probe(probe) => self.lock().lease.validate_probe(&probe),
            FromGuard::Fenced(proof) => {
                let effect = self.lock().lease.on_fenced(&proof);
                match effect {
                    FencedEffect::Answer(closed) if !is_awaited => Ok(Answer::Closed(closed)),
                    FencedEffect::Answer(_) | FencedEffect::Forward(_) => {
                        fenced(header.session);
                        Err(NoAnswer::NotNow)
                    }
                    FencedEffect::Ignore => Err(NoAnswer::OtherNode),
                }
            }
        };
        match answer {
            Ok(answer) => Ok(Some((answer, key))),
            Err(NoAnswer::OtherCluster) => Err(Rejection::Cluster),
            Err(NoAnswer::OtherNode) => Err(Rejection::Node),
            Err(NoAnswer::Replayed) => Err(Rejection::Replayed),
            Err(NoAnswer::NotNow) => Ok(None),
        }
    }
}

impl Inner {
    fn admit_presence_query(&mut self) -> bool {
        let now = clock::host_now();
        if self
            .last_presence_response
            .is_some_and(|last| now.shortest_since(last) < presence::RESPONSE_INTERVAL)
        {
            self.counters.rejected.count(Rejection::Replayed);
            return false;
        }
        self.last_presence_response = Some(now);
        true
    }

    fn apply(&mut self, now: HostInstant, change: &Change) {
        self.view.apply(change);
        let lease = &mut self.lease;
        match change {
            Change::List(list) => lease.list_applied(now, Arc::clone(list)),
            Change::OwnBoot(boot) => lease.voter_up_applied(lease.identity().node, *boot),
            Change::Opened(open, _) => lease.session_opened(now, *open),
            Change::Closed(session) => drop(lease.session_closed(*session)),
            Change::Terms(session, terms) => lease.terms_applied(now, *session, *terms),
            Change::Reopened(session, reopens) => lease.session_reopened(now, *session, *reopens),
            Change::Exceptions(_) => {}
        }
    }
}
