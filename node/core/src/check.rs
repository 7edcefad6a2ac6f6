//! Checks the invariants of the whole state, independently of the code that maintains them. A violation indicates a bug in
//! `apply`, or snapshot corruption that the checksum did not detect.

use std::collections::BTreeSet;
use std::fmt;

use crate::id::{NodeId, SessionId, SlotId};
use crate::spec::Mode;
use crate::state::State;
use crate::state::slot::{Placement, Slot};

/// A violated invariant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The affected slot, node or session.
    pub about: String,
    /// A description of the violation.
    pub problem: &'static str,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.about, self.problem)
    }
}

/// Returns all violated invariants; empty for a consistent state.
#[must_use]
pub fn violations(state: &State) -> Vec<Violation> {
    let mut check = Checker { state, found: Vec::new() };
    check.nodes();
    check.sessions();
    check.membership();
    check.services();
    check.trust();
    check.automatic_ports();
    for (id, slot) in &state.slots {
        check.slot(id, slot);
    }
    check.found
}

struct Checker<'a> {
    state: &'a State,
    found: Vec<Violation>,
}

impl Checker<'_> {
    fn demand(&mut self, holds: bool, about: impl fmt::Display, problem: &'static str) {
        if !holds {
            self.found.push(Violation { about: about.to_string(), problem });
        }
    }

    fn nodes(&mut self) {
        let mut names = BTreeSet::new();
        for (id, node) in &self.state.nodes {
            let about = format!("node {}", node.name);
            self.demand(node.id == *id, &about, "is stored under a different id");
            self.demand(names.insert(&node.name), &about, "shares its name with another node");
            self.demand(
                node.session.is_some() != node.lost.is_some(),
                &about,
                "must either have a session or be lost",
            );
            if let Some(session) = node.session {
                let owner = self.state.sessions.get(&session).map(|s| s.node);
                self.demand(owner == Some(*id), &about, "its session is not open or belongs to another node");
            }
        }
    }

    fn sessions(&mut self) {
        for (id, session) in &self.state.sessions {
            let about = format!("session {id}");
            let of_node = self.state.nodes.get(&session.node).and_then(|n| n.session);
            self.demand(session.id == *id, &about, "is stored under a different id");
            self.demand(of_node == Some(*id), &about, "is not the session of its node");
            self.demand(id.0 <= self.state.revision.0, &about, "was opened at a future revision");
        }
        let now = self.state.revision;
        self.demand(self.state.topology <= now, "the topology", "is newer than the state");
        self.demand(self.state.observed <= now, "the observations", "are newer than the state");
    }

    fn membership(&mut self) {
        if self.state.membership.configs.is_empty() {
            return;
        }
        let voters = self.state.membership.voters();
        self.demand(self.state.membership.is_well_formed(), "the membership", "is not well-formed");
        for id in voters.iter().chain(&self.state.standbys) {
            self.demand(self.state.nodes.contains_key(id), format!("member {id}"), "is not a known node");
        }
        for id in &self.state.standbys {
            self.demand(!voters.contains(id), format!("standby {id}"), "is also a voter");
        }
    }

    fn services(&mut self) {
        for (name, service) in &self.state.services {
            let about = format!("service {name}");
            self.demand(service.spec.name == *name, &about, "is stored under a different name");
            self.demand(!(service.removing && service.wanted), &about, "is being removed but is set to run");
            self.demand(service.declared <= self.state.revision, &about, "was declared at a future revision");
            self.demand(service.rollout <= self.state.revision, &about, "has a rollout at a future revision");
            let is_job = service.spec.mode == Mode::Job;
            self.demand(service.job.is_some() == is_job, &about, "has the state of another mode");
            if let Some(job) = &service.job {
                let open = job.runs().filter_map(|run| Some((run.id, run.open_attempt()?.generation)));
                let placed = self.state.slots_of(name).flat_map(|(_, slot)| &slot.placements);
                let current = job.current().map(|run| run.id).unwrap_or_default();
                let agree = open.eq(placed.map(|placement| (current, placement.generation)));
                self.demand(agree, &about, "has a placement that is not the attempt of its current run");
            }
        }
    }

    fn trust(&mut self) {
        let now = self.state.revision.0;
        let ids: Vec<u64> = self.state.authorities.iter().map(|authority| authority.id.0).collect();
        self.demand(
            ids.is_sorted() && ids.len() <= 2,
            "the CAs",
            "number more than two, or are out of order",
        );
        self.demand(ids.iter().all(|id| *id <= now), "the CAs", "are newer than the state");
        for (name, user) in &self.state.users {
            self.demand(user.name == *name, format!("user {name}"), "is stored under a different name");
        }
        let nodes = self.state.nodes.values().map(|n| (n.name.to_string(), n.id.0, n.certificates));
        let users = self.state.users.values().map(|u| (u.name.to_string(), 0, u.certificates));
        for (name, first, certificates) in nodes.chain(users) {
            // The first node's certificate is issued before the log exists.
            let past = certificates.newest.0 <= now.max(first) && certificates.oldest.0 <= now.max(first);
            self.demand(past, format!("the certificate of {name}"), "is newer than the state");
        }
    }

    fn automatic_ports(&mut self) {
        let mut taken = BTreeSet::new();
        for (id, slot) in &self.state.slots {
            for placement in &slot.placements {
                let is_unique = placement.ports.values().all(|port| taken.insert((placement.node, *port)));
                self.demand(is_unique, id, "shares an automatic port with another placement on its node");
            }
        }
    }

    fn slot(&mut self, id: &SlotId, slot: &Slot) {
        let Some(service) = self.state.services.get(&id.service) else {
            self.demand(false, id, "its service does not exist");
            return;
        };
        self.demand(!slot.is_blank(), id, "is stored although it is empty");
        let vacant = slot.vacant_since.is_none() || slot.placements.is_empty();
        self.demand(vacant, id, "is vacant but has a placement");
        if service.spec.mode.is_exclusive() {
            self.demand(slot.placements.len() <= 1, id, "is exclusive but has more than one placement");
        }
        let mut generations = BTreeSet::new();
        let mut nodes = BTreeSet::new();
        for placement in &slot.placements {
            self.demand(
                generations.insert(placement.generation),
                id,
                "has two placements with the same generation",
            );
            self.demand(nodes.insert(placement.node), id, "has two placements on one node");
            self.placement(id, placement, service.spec.mode);
        }
    }

    fn placement(&mut self, id: &SlotId, placement: &Placement, mode: Mode) {
        self.demand(self.state.nodes.contains_key(&placement.node), id, "is placed on a node that has left");
        let past = placement.generation.0 <= self.state.revision.0;
        self.demand(past, id, "has a future generation");
        self.demand(
            self.owner(placement.session).is_none_or(|owner| owner == Some(placement.node)),
            id,
            "is bound to a session that is not open or belongs to another node",
        );
        let active = matches!(placement.phase, crate::state::slot::Phase::Active);
        self.demand(
            placement.session.is_some() || !active,
            id,
            "is active without a session but is not marked as orphaned",
        );
        match mode {
            Mode::Exclusive | Mode::Job => {
                self.demand(placement.session.is_some(), id, "is exclusive but has no session")
            }
            Mode::Everywhere => {
                self.demand(placement.node.0 == id.index, id, "is placed on the node of another slot")
            }
            Mode::Promotable(_) => {
                let member =
                    self.state.replica_sets.get(&id.service).and_then(|set| set.members.get(&id.index));
                let is_home = member.is_none_or(|member| member.node == Some(placement.node));
                self.demand(is_home, id, "is placed on another node than its data")
            }
            Mode::Replicated { .. } => {
                let is_home = !self.state.is_pinned(&id.service)
                    || self.state.node_with_data(id) == Some(placement.node);
                let is_current = self.state.slots.get(id).and_then(Slot::current) == Some(placement);
                self.demand(
                    is_home || !active || !is_current,
                    id,
                    "is pinned but runs on another node than its data",
                )
            }
        }
    }

    /// The owner of the given session, if any; `Some(None)` if that session is not open.
    fn owner(&self, session: Option<SessionId>) -> Option<Option<NodeId>> {
        session.map(|id| self.state.sessions.get(&id).map(|s| s.node))
    }
}
