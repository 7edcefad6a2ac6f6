//! The hosts and the replicated state, which is changed in the same way as by `state/apply/promotion.rs`.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use muster_core::id::{Generation, NodeId, Revision, SessionId};
use muster_core::promotion::{Change, Context, DrainExemption, Host, MemberId, ReplicaSet, Restriction};
use muster_core::spec::Replication;
use muster_core::time::Timestamp;

use crate::agent::Message;
use crate::checks::Ledger;
use crate::database::{Disk, Flaw, Record};
use crate::mutants::Variant;
use crate::random::Random;
use crate::runner::Task;
use crate::scenarios::Scenario;
use crate::simulation::Pace;

const NODES: usize = 8;
const SET: &str = "set";
pub const REPLACE_AFTER: Duration = Duration::from_secs(60);

#[derive(Clone, Copy)]
pub struct Placement {
    pub member: MemberId,
    /// The revision at which it was made.
    pub generation: usize,
    pub since: Timestamp,
    pub is_stopping: bool,
}

#[derive(Default)]
pub struct Node {
    pub disk: Disk,
    /// The ID of the set that `disk` belongs to.
    pub side: String,
    /// The directories of other major versions, by the IDs of their sets.
    pub other_disks: BTreeMap<String, Disk>,
    /// An earlier state of `disk`.
    pub image: Option<Disk>,
    pub task: Option<Task>,
    pub placement: Option<Placement>,
    pub session: u64,
    pub lost_since: Option<Timestamp>,
    pub is_removed: bool,
    pub is_leaving: bool,
    pub is_drained: bool,
    pub weight: i64,
    /// The revision that its agent has applied.
    pub view: usize,
    pub pace: Pace,
}

pub struct World {
    pub scenario: Scenario,
    pub variant: Variant,
    pub random: Random,
    pub now: Timestamp,
    pub policy: Replication,
    /// The nodes of the declared read-only standbys, each with its delay.
    pub read_only: BTreeMap<usize, Duration>,
    pub is_wanted: bool,
    /// Whether clients do not write after an upgrade.
    pub spares_new_version: bool,
    pub set: Rc<ReplicaSet>,
    /// The set at each revision.
    pub history: Vec<Rc<ReplicaSet>>,
    /// The revision at which the cluster was recovered from a backup.
    pub recovered: Option<usize>,
    pub nodes: Vec<Node>,
    /// Commands that are delayed.
    pub network: Vec<Message>,
    pub backups: Vec<Vec<Record>>,
    /// For each replacement, the first member in its line of predecessors.
    pub predecessors: BTreeMap<MemberId, MemberId>,
    pub ledger: Ledger,
    /// The chance in percent that a step fails, and that a command is delayed or duplicated.
    pub noise: u64,
    pub trace: Option<Vec<String>>,
    serial: u64,
}

pub fn node_id(node: usize) -> NodeId {
    NodeId(node as u64)
}

/// The node of a member.
pub fn node_of(set: &ReplicaSet, member: MemberId) -> Option<usize> {
    usize::try_from(set.members.get(&member)?.node?.0).ok()
}

impl World {
    pub fn new(scenario: Scenario, variant: Variant, seed: u64) -> Self {
        let (now, (count, confirmed_by)) = (Timestamp(1_000_000), scenario.sizes[0]);
        let mut set = ReplicaSet::new(SET.to_owned(), now);
        if scenario.adopts {
            set.add_member(Some(node_id(0)));
        }
        let set = Rc::new(set);
        let mut world = Self {
            scenario,
            variant,
            random: Random::new(seed),
            now,
            policy: Replication { when_alone: scenario.when_alone, ..Replication::new(count) }
                .with_bare_number(confirmed_by),
            read_only: scenario
                .read_only
                .iter()
                .map(|(node, delay)| (*node, Duration::from_secs(*delay)))
                .collect(),
            is_wanted: true,
            spares_new_version: false,
            history: vec![Rc::clone(&set)],
            set,
            recovered: None,
            nodes: (0..NODES).map(|_| Node { side: SET.to_owned(), ..Node::default() }).collect(),
            network: Vec::new(),
            backups: Vec::new(),
            predecessors: BTreeMap::new(),
            ledger: Ledger::default(),
            noise: 0,
            trace: None,
            serial: 0,
        };
        if scenario.adopts {
            world.install_database_to_adopt(0);
        }
        world.advance();
        world
    }

    /// A number that has not been used before.
    pub fn unique(&mut self) -> u64 {
        self.serial += 1;
        self.serial
    }

    pub fn resize(&mut self, count: u32, confirmed_by: u32) {
        self.policy = Replication { count, ..self.policy }.with_bare_number(confirmed_by);
    }

    pub fn stop_as_planned(&mut self, index: usize) {
        if let Some(placement) = &mut self.nodes[index].placement {
            placement.is_stopping = true;
            self.advance();
        }
    }

    pub fn has(&self, flaw: Flaw) -> bool {
        self.variant.flaw == Some(flaw)
    }

    pub fn revision(&self) -> usize {
        self.history.len() - 1
    }

    pub fn primary_node(&self) -> Option<usize> {
        node_of(&self.set, self.set.primary()?.member)
    }

    fn is_spare(&self, index: usize) -> bool {
        let node = &self.nodes[index];
        !self.read_only.contains_key(&index)
            && node.lost_since.is_none()
            && !node.is_drained
            && node.placement.is_none()
            && self.set.member_on(node_id(index)).is_none()
    }

    pub fn context(&self) -> Context {
        let mut hosts = BTreeMap::new();
        for id in self.set.members.keys() {
            let Some(index) = node_of(&self.set, *id) else { continue };
            let node = &self.nodes[index];
            let placement = node.placement.filter(|placed| placed.member == *id && node.lost_since.is_none());
            let host = Host {
                name: ["n0", "n1", "n2", "n3", "n4", "n5", "n6", "n7"][index].to_owned(),
                placement: placement
                    .map(|placed| (Generation(placed.generation as u64), SessionId(node.session))),
                placed_at: placement.map(|placed| placed.since).unwrap_or_default(),
                is_stopping: placement.is_some_and(|placed| placed.is_stopping),
                lost_since: node.lost_since.filter(|_| !node.is_removed),
                is_removed: node.is_removed,
                is_leaving: node.is_leaving || node.is_drained,
                weight: node.weight,
                failed_probe: None,
                is_failing: false,
                restriction: if node.is_drained && node.lost_since.is_none() {
                    Restriction::Drain
                } else {
                    Restriction::None
                },
            };
            hosts.insert(*id, host);
        }
        Context {
            now: self.now,
            revision: Revision(self.history.len() as u64),
            is_level_14: true,
            is_level_15: true,
            is_level_19: true,
            admits_early: !self.scenario.is_volatile,
            policy: self.policy,
            replace_after: REPLACE_AFTER,
            resync_after_restart: self.scenario.is_volatile && !self.has(Flaw::UndeclaredVolatility),
            adopts_restored: self.scenario.adopts_restored,
            adopt: (self.scenario.adopts && !self.set.is_initialized()).then_some(0),
            read_only: self
                .read_only
                .iter()
                .filter(|(index, _)| !self.nodes[**index].is_removed)
                .map(|(index, delay)| (node_id(*index), *delay))
                .collect(),
            is_wanted: self.is_wanted,
            has_spare_node: (0..NODES).rev().any(|index| self.is_spare(index)),
            hosts,
        }
    }

    /// Applies a command and advances the set. A command that is refused changes nothing.
    pub fn edit(
        &mut self,
        edit: impl FnOnce(&mut ReplicaSet, &Context) -> Result<Option<Change>, String>,
    ) -> Result<(), String> {
        let (context, mut set) = (self.context(), ReplicaSet::clone(&self.set));
        let mut changes = Vec::from_iter(edit(&mut set, &context)?);
        changes.extend((self.variant.advance)(&mut set, &context));
        let confirmed = |set: &ReplicaSet| set.primary().is_some_and(|primary| primary.is_fork_confirmed);
        let admits = confirmed(&set) && !confirmed(&self.set);
        self.set = Rc::new(set);
        self.history.push(Rc::clone(&self.set));
        if self.variant.is_sound {
            self.check_set(context, &changes);
        }
        self.check_winner();
        for change in changes {
            note!(
                self,
                "set: {change:?}; timeline {}, {:?}, next {:?}",
                self.set.timeline,
                self.set.quorum,
                self.set.next_quorum
            );
            self.carry_out(&change);
        }
        if admits {
            note!(self, "set: the fork of timeline {} is confirmed", self.set.timeline);
            self.note_opening();
        }
        Ok(())
    }

    pub fn advance(&mut self) {
        self.edit(|_, _| Ok(None)).unwrap();
    }

    fn carry_out(&mut self, change: &Change) {
        match *change {
            // The same entry has removed the member, so the scheduler revokes its placement.
            Change::Restart(member) if !self.set.members.contains_key(&member) => {}
            Change::StopPrimary(member) | Change::Restart(member) => {
                let node = node_of(&self.set, member).unwrap();
                self.nodes[node].placement.as_mut().unwrap().is_stopping = true;
            }
            Change::Promoted { member, may_lose_writes, .. } => self.note_election(member, may_lose_writes),
            Change::Opened(_) => self.note_opening(),
            Change::DirectoriesSwitched => self.note_switch(),
            Change::PrimaryEnded(..)
            | Change::Upgrade(_)
            | Change::QuorumChanged
            | Change::SlotsLost(..)
            | Change::SwitchoverAbandoned(_)
            | Change::ExemptFromDrain(_)
            | Change::Replacing(_) => {}
        }
    }

    /// The scheduler: binds new members to spare nodes, places members, and revokes placements that are no longer wanted.
    pub fn schedule(&mut self) {
        let set = Rc::clone(&self.set);
        for id in set.members.keys().copied() {
            // An earlier placement may have advanced the set and removed this member.
            if !self.set.members.contains_key(&id) {
                continue;
            }
            let spare = || (0..NODES).find(|index| self.is_spare(*index));
            let Some(index) = node_of(&set, id).or_else(spare) else { continue };
            let generation = self.history.len();
            let node = &mut self.nodes[index];
            let is_open =
                !node.is_drained || self.set.members[&id].drain_exemption == DrainExemption::Granted;
            if node.is_drained && node.placement.is_some_and(|placed| !placed.is_stopping) {
                if self.set.need_of(&self.context(), id).is_none() {
                    self.stop_as_planned(index);
                }
            } else if self.is_wanted && is_open && node.placement.is_none() && node.lost_since.is_none() {
                node.placement =
                    Some(Placement { member: id, generation, since: self.now, is_stopping: false });
                Rc::make_mut(&mut self.set).members.get_mut(&id).unwrap().node = Some(node_id(index));
                note!(self, "n{index}: instance {id} is placed");
                self.advance();
            }
        }
        for (index, node) in self.nodes.iter_mut().enumerate() {
            if let Some(placement) = &mut node.placement {
                placement.is_stopping |=
                    !self.is_wanted || node_of(&self.set, placement.member) != Some(index);
            }
        }
    }
}
