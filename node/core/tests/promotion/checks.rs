//! The invariants.

use std::collections::BTreeMap;
use std::time::Duration;

use muster_core::id::NodeId;
use muster_core::promotion::{Change, Context, MemberId, Quorum, ReplicaSet};

use crate::database::Record;
use crate::world::{World, node_of};

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Violation {
    /// A primary lacks a write on which a client relies.
    LostWrite { write: u64, timeline: u64 },
    /// A read-only standby has won an election.
    ReadOnlyPrimary,
    /// Any other invariant. These are checked only with the sound rules, so that a mutant must lose a write.
    Other(String),
}

/// The record of promises, which is independent of the code under test.
#[derive(Default)]
pub struct Ledger {
    /// For each write on which clients rely, its offset and the first timeline that promised it.
    promised: BTreeMap<u64, (usize, u64)>,
    /// The log of each timeline at its promotion.
    inherited: BTreeMap<u64, Vec<Record>>,
    /// The timeline of the last election, and a number that exceeds the IDs of all records written before it.
    elected: (u64, u64),
    /// The node and the copy of the last winner.
    pub winner: Option<(usize, u64)>,
    /// The promises of earlier timelines were given up by a promotion that announced a possible loss.
    floor: u64,
    /// The number of promotions that had a promise to keep.
    pub tested_promotions: u64,
    /// Whether the latest request for a rollback has accepted a loss.
    pub accepts_rollback_loss: bool,
    /// The revision and the timeline of the latest promotion of a read-only standby.
    pub takeover: Option<(usize, u64)>,
    pub violation: Option<Violation>,
}

impl World {
    pub fn violate(&mut self, text: String) {
        if self.variant.is_sound && self.ledger.violation.is_none() {
            note!(self, "VIOLATION: {text}");
            self.ledger.violation = Some(Violation::Other(text));
        }
    }

    /// Clients rely on the writes in `log`, of which the first `skipped` records are known.
    pub fn promise(&mut self, timeline: u64, log: &[Record], skipped: usize) {
        if timeline < self.ledger.floor {
            return;
        }
        for (at, record) in log.iter().enumerate().skip(skipped).filter(|(_, record)| record.is_write) {
            self.ledger.promised.entry(record.id).or_insert((at, timeline));
        }
        for index in 0..self.nodes.len() {
            if let Some(later) =
                self.leader(index).map(|leader| leader.timeline).filter(|own| *own > timeline)
            {
                self.check_primary(index, later);
            }
        }
    }

    fn check_primary(&mut self, index: usize, timeline: u64) {
        let log = &self.nodes[index].disk.log;
        let is_missing = |(id, (at, since)): &(&u64, &(usize, u64))| {
            *since <= timeline && log.get(*at).is_none_or(|record| record.id != **id)
        };
        if let Some((&write, _)) = self.ledger.promised.iter().find(is_missing) {
            note!(self, "VIOLATION: n{index}, the primary of timeline {timeline}, lacks w{write}");
            self.ledger.violation.get_or_insert(Violation::LostWrite { write, timeline });
        }
    }

    pub fn note_promotion(&mut self, index: usize, timeline: u64) {
        if timeline == self.set.timeline && self.nodes[index].side != self.set.id {
            self.violate(format!("n{index} is promoted with the data of another major version"));
        }
        self.ledger.tested_promotions += u64::from(!self.ledger.promised.is_empty());
        self.ledger.inherited.insert(timeline, self.nodes[index].disk.log.clone());
        // After a recovery that ignores later timelines, the current primary owes their writes too.
        let is_current = timeline == self.set.timeline;
        self.check_primary(index, if is_current { timeline.max(self.highest_promise()) } else { timeline });
    }

    fn highest_promise(&self) -> u64 {
        self.ledger.promised.values().map(|(_, timeline)| *timeline).max().unwrap_or(0)
    }

    pub fn note_election(&mut self, member: MemberId, may_lose_writes: bool) {
        let copy = self.set.members[&member].report.copy;
        self.ledger.winner = node_of(&self.set, member).map(|node| (node, copy));
        self.ledger.elected = (self.set.timeline, self.unique());
        if may_lose_writes {
            self.ledger.promised.clear();
            self.ledger.floor = self.set.timeline;
            // Restoring a backup of the abandoned history is another decision to lose writes.
            self.backups.clear();
        }
    }

    /// A recovery can reuse the numbers of timelines that have left no records.
    pub fn note_recovery(&mut self) {
        (self.ledger.winner, self.ledger.floor, self.ledger.elected) = (None, 0, (0, 0));
    }

    /// P15: a rollback gives up the converted records that the old version never acknowledged, and later writes only on request.
    pub fn note_switch(&mut self) {
        self.ledger.winner = None;
        let Some(upgrade) = self.set.upgrade.as_ref().filter(|upgrade| !upgrade.stage.uses_new_version())
        else {
            return;
        };
        let (old, accepts) = (self.set.forks.last().unwrap().timeline, self.ledger.accepts_rollback_loss);
        self.ledger
            .promised
            .retain(|_, (at, timeline)| *timeline <= old || (!accepts && *at as u64 >= upgrade.baseline));
        if accepts {
            self.ledger.floor = self.set.timeline;
        }
    }

    /// P9: clients can now read the rows that the primary has inherited.
    pub fn note_opening(&mut self) {
        let timeline = self.set.timeline;
        match self.ledger.inherited.get(&timeline).cloned() {
            Some(log) => self.promise(timeline, &log, 0),
            None => self.violate(format!("timeline {timeline} is open before its promotion")),
        }
    }

    /// Only the latest primary can acknowledge a write that began after its election.
    pub fn note_acknowledgement(&mut self, timeline: u64, write: Record) {
        let (latest, since) = self.ledger.elected;
        if (self.ledger.floor..latest).contains(&timeline) && write.id > since {
            self.violate(format!(
                "timeline {timeline} acknowledges w{} after the election of {latest}",
                write.id
            ));
        }
    }

    pub fn note_creation(&mut self) {
        if !self.ledger.inherited.is_empty() || self.scenario.adopts {
            self.violate("data is created although the service has data".to_owned());
        }
    }

    /// P14.
    pub fn check_winner(&mut self) {
        if self.set.primary().is_some_and(|primary| self.set.is_read_only(primary.member)) {
            note!(self, "VIOLATION: a read-only standby is the primary");
            self.ledger.violation.get_or_insert(Violation::ReadOnlyPrimary);
        }
    }

    /// Checks the result of `advance`.
    pub fn check_set(&mut self, mut context: Context, changes: &[Change]) {
        for change in changes {
            if let Change::StopPrimary(member) | Change::Restart(member) = change {
                context.hosts.get_mut(member).unwrap().is_stopping = true;
            }
        }
        let mut again = ReplicaSet::clone(&self.set);
        let repeated = (self.variant.advance)(&mut again, &context);
        if !repeated.is_empty() || again != *self.set {
            self.violate(format!("advance is not idempotent: {repeated:?}\n{:?}\n{again:?}", self.set));
        }
        let is_valid = |quorum: &Quorum| {
            quorum.members.len() > quorum.confirmed_by as usize
                && quorum.members.iter().all(|id| again.members.contains_key(id) && !again.is_read_only(*id))
        };
        let has_primary =
            again.primary().is_none_or(|primary| again.active_quorum().members.contains(&primary.member));
        if again.is_initialized()
            && !(is_valid(&again.quorum) && is_valid(again.active_quorum()) && has_primary)
        {
            self.violate(format!("invalid quorum: {again:?}"));
        }
    }

    /// Whether the service is as declared, and every standby has the primary's log.
    pub fn has_converged(&self) -> bool {
        let (set, Some(primary)) = (&self.set, self.primary_node()) else { return false };
        let members = set.members.keys().copied().filter(|id| !set.is_read_only(*id));
        let declared = Quorum { members: members.collect(), confirmed_by: self.policy.confirmed_by() };
        let context = self.context();
        let is_ready = |id: &MemberId| {
            (set.is_primary(*id) || set.can_take_over(&context, *id) || set.is_read_only(*id))
                && set.members[id].reinit == 0
                && node_of(set, *id)
                    .is_some_and(|node| self.nodes[node].disk.log == self.nodes[primary].disk.log)
        };
        let is_declared = |(node, delay): (&NodeId, &Duration)| {
            set.member_on(*node).is_some_and(|id| set.members[&id].read_only == Some(*delay))
        };
        // A read-only standby is not replaced.
        let is_lost = |id: &MemberId| set.is_read_only(*id) && context.hosts[id].lost_since.is_some();
        set.primary()
            .is_some_and(|primary| primary.is_open && primary.switchover.is_none() && !primary.is_stopping)
            && self.leader(primary).is_some_and(|leader| leader.timeline == set.timeline)
            && (set.members.len(), &set.quorum, &set.next_quorum)
                == (self.policy.count as usize + context.read_only.len(), &declared, &None)
            && context.read_only.iter().all(is_declared)
            && set.members.keys().all(|id| is_ready(id) || is_lost(id))
    }

    /// An election that does not end must lack intact copies, and must name each of them.
    pub fn check_blocked_election(&mut self) {
        let (set, context) = (&self.set, self.context());
        if set.has_unrecorded_members() {
            return;
        }
        let is_reachable = |node: usize| self.nodes[node].lost_since.is_none();
        let is_missing = |id: &&MemberId| {
            !(node_of(set, **id).is_some_and(is_reachable) && set.is_in_sync(&context, **id))
        };
        let quorums = [&set.quorum, set.active_quorum()];
        let is_short = |quorum: &&Quorum| {
            quorum.members.iter().filter(is_missing).count() > quorum.confirmed_by as usize
        };
        let has_winner = self
            .ledger
            .winner
            .is_some_and(|(node, copy)| is_reachable(node) && self.nodes[node].disk.copy == copy)
            && set.last_primary.is_some_and(|id| set.is_verified(&context, id));
        let obstacle = set.obstacle(&context).unwrap_or_default();
        let listed = obstacle.split_once("Missing: ").map_or("", |(_, listed)| listed);
        let is_listed_if_missing =
            |id: &MemberId| is_missing(&id) == listed.contains(&format!("{} ", context.name(*id)));
        if has_winner || !quorums.iter().any(is_short) {
            self.violate(format!("no primary although enough copies are intact: {obstacle}"));
        } else if !quorums.iter().flat_map(|quorum| &quorum.members).all(is_listed_if_missing) {
            self.violate(format!("the obstacle does not name exactly the missing instances: {obstacle}"));
        }
    }
}
