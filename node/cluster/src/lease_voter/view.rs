//! The part of the replicated state that a voter needs, and the changes to it.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use muster_core::id::{BootId, MembershipId, NodeId, Reopens, Revision, SessionId};
use muster_core::lease::voter::{Applied, OpenSession};
use muster_core::lease::{Terms, VoterList};
use muster_core::state::State;
use muster_core::state::session::Session;
use serde::{Deserialize, Serialize};

/// The number of closed sessions whose keys are kept, so that their guards can still receive `Closed`.
const KEPT_CLOSED_KEYS: usize = 1024;

/// The key of a session's datagrams.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) struct Key(pub(super) [u8; 32]);

/// The applied state, as far as it concerns leases.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct View {
    /// `None` before the first entry, which has index 0.
    pub(super) revision: Option<Revision>,
    list: Arc<VoterList>,
    pub(super) sessions: BTreeMap<SessionId, OpenSession>,
    /// The keys of the open sessions and of those in `closed`.
    pub(super) keys: BTreeMap<SessionId, Key>,
    closed: VecDeque<SessionId>,
    /// The boot of this voter's newest `VoterUp`.
    own_boot: BootId,
    pub(super) exceptions: Exceptions,
}

/// The sessions whose datagrams are not handled as usual.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Exceptions {
    /// The session whose datagrams are dropped for a drill.
    pub(super) drilled: Option<SessionId>,
    /// The closed sessions for whose `Fenced` a slot still waits (R21).
    pub(super) awaited: BTreeSet<SessionId>,
}

/// One effect of an applied entry.
#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Change {
    List(Arc<VoterList>),
    OwnBoot(BootId),
    Opened(OpenSession, Key),
    Closed(SessionId),
    Terms(SessionId, Terms),
    Reopened(SessionId, Reopens),
    Exceptions(Exceptions),
}

impl View {
    pub(super) fn of(state: &State, me: NodeId) -> Self {
        Self {
            revision: Some(state.revision),
            list: Arc::new(state.voter_list()),
            sessions: state.sessions.values().map(|session| (session.id, session.tracked())).collect(),
            keys: state.sessions.values().map(|session| (session.id, Key(session.key.0))).collect(),
            closed: VecDeque::new(),
            own_boot: state.nodes.get(&me).and_then(|node| node.boot).unwrap_or_default(),
            exceptions: Exceptions::of(state),
        }
    }

    pub(super) fn applied(&self, pending: BTreeSet<MembershipId>) -> Applied {
        Applied {
            revision: self.revision.unwrap_or_default(),
            list: Arc::clone(&self.list),
            sessions: self.sessions.values().copied().collect(),
            own_boot: self.own_boot,
            pending,
        }
    }

    pub(super) fn apply(&mut self, change: &Change) {
        match change {
            Change::List(list) => self.list = Arc::clone(list),
            Change::OwnBoot(boot) => self.own_boot = *boot,
            Change::Opened(open, key) => {
                self.sessions.entry(open.session).or_insert(*open);
                self.keys.insert(open.session, *key);
            }
            Change::Closed(session) => self.close(*session),
            Change::Terms(session, terms) => {
                self.sessions.entry(*session).and_modify(|open| open.terms = Some(*terms));
            }
            Change::Reopened(session, to) => {
                self.sessions.entry(*session).and_modify(|open| open.reopens = open.reopens.max(*to));
            }
            Change::Exceptions(exceptions) => self.exceptions.clone_from(exceptions),
        }
    }

    fn close(&mut self, session: SessionId) {
        self.closed.extend(self.sessions.remove(&session).map(|_| session));
        if self.closed.len() > KEPT_CLOSED_KEYS
            && let Some(oldest) = self.closed.pop_front()
        {
            self.keys.remove(&oldest);
        }
    }
}

impl Exceptions {
    fn of(state: &State) -> Self {
        Self {
            drilled: state.failovers.drilled.map(|(session, _)| session),
            awaited: state.fencing.holds.values().map(|hold| hold.session).collect(),
        }
    }
}

/// Collects the effects of one applied entry.
pub struct AppliedEntry<'a> {
    pub(super) me: NodeId,
    pub(super) before: &'a View,
    pub(super) changes: Vec<Change>,
}

impl AppliedEntry<'_> {
    /// Updates the voter list after the membership or an address has changed.
    pub fn list(&mut self, state: &State) {
        self.changes.push(Change::List(Arc::new(state.voter_list())));
    }

    /// Records an applied `VoterUp` (R8).
    pub fn voter_up(&mut self, voter: NodeId, boot: BootId) {
        self.changes.extend((voter == self.me).then_some(Change::OwnBoot(boot)));
    }

    /// Starts tracking a new session, which counts as just acked (R6).
    pub fn opened(&mut self, session: &Session) {
        self.changes.push(Change::Opened(session.tracked(), Key(session.key.0)));
    }

    /// Records that a session is closed. Its key is kept for a while, so that its guard receives `Closed`.
    pub fn closed(&mut self, session: SessionId) {
        self.changes.push(Change::Closed(session));
    }

    /// Records the lease terms that have changed (R15).
    pub fn terms(&mut self, state: &State) {
        let known = |session: &Session| self.before.sessions.get(&session.id).and_then(|open| open.terms);
        let changed = state.sessions.values().filter(|session| session.terms != known(session));
        let changes: Vec<_> =
            changed.filter_map(|session| Some(Change::Terms(session.id, session.terms?))).collect();
        self.changes.extend(changes);
    }

    /// Reloads the drilled session and the held slots.
    pub fn drill_and_holds(&mut self, state: &State) {
        let exceptions = Exceptions::of(state);
        self.changes.extend((exceptions != self.before.exceptions).then_some(Change::Exceptions(exceptions)));
    }

    /// Records an applied `Reopen` (R9).
    pub fn reopened(&mut self, session: SessionId, reopens: Reopens) {
        self.changes.push(Change::Reopened(session, reopens));
    }
}
