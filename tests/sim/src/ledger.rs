//! A minimal replicated state: sessions, slots and voters. It omits the user-facing parts of `muster-core`'s state machine, and
//! keeps the apply-time checks of LEASES.md, using the core's own validation functions (R7 to R11, R15, R16).

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;

use muster_core::id::{BootId, Epoch, Generation, MembershipId, NodeId, Reopens, Revision, SessionId};
use muster_core::lease::close::{CloseSession, validate_reopen};
use muster_core::lease::voter::{Applied, OpenSession};
use muster_core::lease::{LeaseTiming, Membership, PauseWindow, Terms, VoterAddresses, VoterList};
use muster_core::time::Timestamp;

use super::protocol::Protocol;
use super::world::World;

/// An exclusive slot.
pub type Slot = u64;

/// One entry of the log.
#[derive(Clone, Debug, PartialEq)]
pub enum Entry {
    /// The first entry of a new leader.
    Blank,
    /// One set of voters, or two for a joint membership.
    Membership(Vec<BTreeSet<NodeId>>),
    /// R8.
    VoterUp { voter: NodeId, boot: BootId, replaces: BootId },
    /// R11; `request` is the same in a retry.
    Open { node: NodeId, request: u64, key: u64 },
    /// R7, with the leader's plan.
    Close { close: CloseSession, plan: Vec<(Slot, SessionId)> },
    /// R4.
    Fenced { session: SessionId },
    /// R9.
    Reopen { session: SessionId, to: Reopens },
    /// R10.
    Assign { slot: Slot, session: SessionId },
    /// R10, with the target of a move.
    Revoke { slot: Slot, generation: Generation, target: Option<SessionId> },
    /// R10; `guard` is the session request of the reporting guard.
    Stopped { slot: Slot, session: SessionId, generation: Generation, guard: u64 },
    /// For sessions that are opened or retimed from now on.
    SetTtl { ttl_ms: u32 },
    /// R16; `stamp` is the proposer's wall clock.
    Pause { stamp: Timestamp, length_ms: u32 },
    /// R16; with `expired`, it ends only the pause that expires at that time.
    Resume { expired: Option<Timestamp> },
    /// R15: the session gets the cluster's timing.
    Retime { session: SessionId },
    /// R15: the session's guard has confirmed this epoch.
    Settle { session: SessionId, epoch: Epoch },
}

/// The effect of an entry, for the voter's side of the lease and for the detector.
#[derive(Clone, Debug)]
pub enum Effect {
    /// The membership changed.
    Listed,
    /// R8.
    Up(NodeId, BootId),
    /// A session was opened.
    Opened(OpenSession),
    /// A session was closed. The flag is set if promises closed it.
    Closed(SessionId, bool),
    /// R9; also emitted for a duplicate.
    Reopened(SessionId, Reopens),
    /// R15, R16: the terms of any session may have changed.
    Terms(TermsChange),
}

/// Why terms changed.
#[derive(Clone, Copy, Debug)]
pub enum TermsChange {
    /// A pause began or was replaced.
    Paused,
    /// A pause ended.
    Resumed,
    /// A session got the cluster's timing.
    Retimed,
    /// The bound of a session was lowered.
    Settled,
}

/// An open session.
#[derive(Clone, Copy, Debug)]
pub struct Session {
    pub open: OpenSession,
    /// The request that opened it.
    pub request: u64,
    /// The guard's key.
    pub key: u64,
}

impl Session {
    /// Its terms, or the initial terms in epoch 0.
    #[must_use]
    pub fn terms(&self) -> Terms {
        self.open.terms.unwrap_or_else(|| Terms::initial(World::timing(self.open.ttl_ms).into()))
    }
}

/// The holder of a slot.
#[derive(Clone, Copy, Debug)]
pub struct Placement {
    pub node: NodeId,
    pub session: SessionId,
    /// The fencing token.
    pub generation: Generation,
    /// Set while the placement is being revoked, with the target session if there is one.
    pub revoking: Option<Option<SessionId>>,
}

/// The replicated state.
#[derive(Clone, Debug, Default)]
pub struct Ledger {
    /// The last applied entry.
    pub revision: u64,
    /// The applied membership with addresses.
    pub list: Arc<VoterList>,
    /// The newest `VoterUp` of each voter.
    pub boots: BTreeMap<NodeId, BootId>,
    /// The open sessions.
    pub sessions: BTreeMap<SessionId, Session>,
    pub slots: BTreeMap<Slot, Option<Placement>>,
    /// TTL of new sessions.
    pub ttl_ms: u32,
    /// The pause in effect.
    pub pause: Option<PauseWindow>,
    /// The latest stamp of any entry.
    pub now: Timestamp,
    requests: BTreeSet<u64>,
}

impl Ledger {
    /// The state before the first entry.
    #[must_use]
    pub fn new(slots: u64, ttl_ms: u32) -> Self {
        Self { slots: (0..slots).map(|slot| (slot, None)).collect(), ttl_ms, ..Self::default() }
    }

    pub fn apply(&mut self, index: u64, entry: &Entry, protocol: &Protocol) -> Option<Effect> {
        self.revision = index;
        match entry {
            Entry::Blank => None,
            Entry::Membership(configs) => {
                let membership = Membership { id: MembershipId(index), configs: configs.clone() };
                self.list = Arc::new(list_of(membership));
                Some(Effect::Listed)
            }
            Entry::VoterUp { voter, boot, replaces } => {
                let current = self.boots.get(voter).copied().unwrap_or_default();
                let taken = (protocol.validate_voter_up)(current, *boot, *replaces);
                taken.then(|| {
                    self.boots.insert(*voter, *boot);
                    Effect::Up(*voter, *boot)
                })
            }
            Entry::Open { node, request, key } => {
                self.open(SessionId(index), *node, *request, *key, protocol)
            }
            Entry::Close { close, plan } => {
                let open = self.sessions.get(&close.session).map(|session| session.open.reopens);
                let newest = |node| self.boots.get(&node).copied();
                if !(protocol.validate_close)(close, open, &self.list.membership, &newest) {
                    return None;
                }
                self.close(close.session);
                for (slot, target) in plan {
                    self.assign(*slot, *target, protocol);
                }
                Some(Effect::Closed(close.session, true))
            }
            Entry::Fenced { session } => self.sessions.contains_key(session).then(|| {
                self.close(*session);
                Effect::Closed(*session, false)
            }),
            Entry::Reopen { session, to } => self.reopen(*session, *to),
            Entry::Assign { slot, session } => {
                self.assign(*slot, *session, protocol);
                None
            }
            Entry::Revoke { slot, generation, target } => {
                if let Some(held) = self.placement(*slot).filter(|held| held.generation == *generation) {
                    let revoked = Placement { revoking: Some(*target), ..held };
                    self.slots.insert(*slot, Some(revoked));
                }
                None
            }
            Entry::Stopped { slot, session, generation, guard } => {
                let holder = self.sessions.get(session).map(|session| session.request);
                if holder == Some(*guard) || !protocol.habits.stopped_names_guard {
                    self.release(*slot, *session, *generation, protocol);
                }
                None
            }
            Entry::SetTtl { ttl_ms } => {
                self.ttl_ms = *ttl_ms;
                None
            }
            Entry::Pause { stamp, length_ms } => self.start_pause(*stamp, *length_ms, protocol),
            Entry::Resume { expired } => self.resume(*expired, protocol),
            Entry::Retime { session } => self.retime(*session, protocol),
            Entry::Settle { session, epoch } => self.settle(*session, *epoch, protocol),
        }
    }

    #[must_use]
    pub fn placement(&self, slot: Slot) -> Option<Placement> {
        self.slots.get(&slot).copied().flatten()
    }

    /// A node's open session.
    #[must_use]
    pub fn session_of(&self, node: NodeId) -> Option<Session> {
        self.sessions.values().find(|session| session.open.node == node).copied()
    }

    /// Whether this request was rejected, or opened a session that is now closed. It will never open another one.
    #[must_use]
    pub fn used_up(&self, request: u64) -> bool {
        self.requests.contains(&request) && self.sessions.values().all(|session| session.request != request)
    }

    /// The part of the state that a voter needs.
    #[must_use]
    pub fn for_voter(&self, voter: NodeId, pending: BTreeSet<MembershipId>) -> Applied {
        Applied {
            revision: Revision(self.revision),
            list: Arc::clone(&self.list),
            sessions: self.sessions.values().map(|session| session.open).collect(),
            own_boot: self.boots.get(&voter).copied().unwrap_or_default(),
            pending,
        }
    }

    /// R11: rejected while the node has an open session. A retry has no effect, regardless of the first result.
    fn open(
        &mut self,
        session: SessionId,
        node: NodeId,
        request: u64,
        key: u64,
        protocol: &Protocol,
    ) -> Option<Effect> {
        if !self.requests.insert(request) || self.session_of(node).is_some() {
            return None;
        }
        let open = OpenSession { session, node, ttl_ms: self.ttl_ms, reopens: Reopens(0), terms: None };
        self.sessions.insert(session, Session { open, request, key });
        if self.pause.is_some() {
            self.raise_epoch(session, None, protocol);
        }
        Some(Effect::Opened(self.sessions[&session].open))
    }

    fn release(&mut self, slot: Slot, session: SessionId, generation: Generation, protocol: &Protocol) {
        let held =
            self.placement(slot).filter(|held| held.session == session && held.generation == generation);
        let Some(held) = held else { return };
        self.slots.insert(slot, None);
        if let Some(target) = held.revoking.flatten() {
            self.assign(slot, target, protocol);
        }
    }

    /// R16: rejected during a voter change.
    fn start_pause(&mut self, stamp: Timestamp, length_ms: u32, protocol: &Protocol) -> Option<Effect> {
        self.now = self.now.max(stamp);
        if self.list.membership.is_joint() {
            return None;
        }
        self.pause = Some(PauseWindow { until: Timestamp(self.now.0 + u64::from(length_ms)), length_ms });
        self.raise_all_epochs(protocol);
        Some(Effect::Terms(TermsChange::Paused))
    }

    fn resume(&mut self, expired: Option<Timestamp>, protocol: &Protocol) -> Option<Effect> {
        self.pause.take_if(|pause| expired.is_none_or(|until| until == pause.until))?;
        self.raise_all_epochs(protocol);
        Some(Effect::Terms(TermsChange::Resumed))
    }

    fn retime(&mut self, session: SessionId, protocol: &Protocol) -> Option<Effect> {
        let timing = LeaseTiming::from(World::timing(self.ttl_ms));
        self.sessions.get(&session).filter(|known| known.terms().timing != timing)?;
        self.raise_epoch(session, Some(timing), protocol);
        Some(Effect::Terms(TermsChange::Retimed))
    }

    fn settle(&mut self, session: SessionId, epoch: Epoch, protocol: &Protocol) -> Option<Effect> {
        let terms =
            self.sessions.get_mut(&session)?.open.terms.as_mut().filter(|terms| !terms.is_settled())?;
        *terms = (protocol.settled)(terms, epoch)?;
        Some(Effect::Terms(TermsChange::Settled))
    }

    fn raise_all_epochs(&mut self, protocol: &Protocol) {
        for session in self.sessions.keys().copied().collect::<Vec<_>>() {
            self.raise_epoch(session, None, protocol);
        }
    }

    fn raise_epoch(&mut self, session: SessionId, timing: Option<LeaseTiming>, protocol: &Protocol) {
        let Some(known) = self.sessions.get_mut(&session) else { return };
        let (terms, epoch) = (known.terms(), Epoch(self.revision));
        known.open.terms = Some((protocol.raised)(&terms, epoch, timing.unwrap_or(terms.timing), self.pause));
    }

    fn close(&mut self, session: SessionId) {
        self.sessions.remove(&session);
        for held in self.slots.values_mut() {
            *held = held.filter(|held| held.session != session);
        }
    }

    fn reopen(&mut self, session: SessionId, to: Reopens) -> Option<Effect> {
        let known = self.sessions.get_mut(&session)?;
        if validate_reopen(Some(known.open.reopens), to).is_ok() {
            known.open.reopens = to;
        }
        Some(Effect::Reopened(session, known.open.reopens))
    }

    /// R10: rejected if the named session is not open, or if an open session holds the slot.
    fn assign(&mut self, slot: Slot, session: SessionId, protocol: &Protocol) {
        let Some(target) = self.sessions.get(&session) else { return };
        if protocol.habits.held_slot_is_refused && self.placement(slot).is_some() {
            return;
        }
        let generation = Generation(self.revision);
        let held = Placement { node: target.open.node, session, generation, revoking: None };
        self.slots.insert(slot, Some(held));
    }
}

/// A list with an address for each voter.
#[must_use]
pub fn list_of(membership: Membership) -> VoterList {
    let entry = |node: NodeId| {
        let low = u8::try_from(node.0 % 256).unwrap_or(0);
        VoterAddresses { node, addresses: vec![SocketAddr::from(([10, 0, 0, low], 7420))] }
    };
    let voters = membership.voters().into_iter().map(entry).collect();
    VoterList { membership, addresses_revision: Revision(0), voters }
}
