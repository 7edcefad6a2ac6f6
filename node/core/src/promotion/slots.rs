//! Logical replication slots: which ones a change of the primary would lose, and which ones it has lost (P16).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{Change, Context, MAX_MEMBERS, MemberId, ReplicaSet};
use crate::time::Timestamp;

/// The most logical slots that a report lists, and the most lost ones that a set remembers.
pub const MAX_SLOTS: usize = 64;
/// How long a switchover waits for its target to synchronize the failover slots. That needs a connected consumer.
pub const SYNC_TIME: Duration = Duration::from_secs(30);
/// How long a lost slot is a problem, unless it is created again.
const LOST_TIME: Duration = Duration::from_secs(3600);
/// PostgreSQL's limit for the name of a slot.
const MAX_NAME_BYTES: usize = 63;

/// The valid, permanent logical slots of a server. The value indicates whether a slot has the `failover` option.
pub type LogicalSlots = BTreeMap<String, bool>;

/// The replication slots of one instance.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SlotReport {
    /// Its logical slots.
    pub logical: LogicalSlots,
    /// The members that may stream through a physical slot of this instance, if it is the primary.
    pub physical: BTreeSet<MemberId>,
}

/// The part of a directive that concerns replication slots.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SlotOrder {
    /// The failover slots of the primary.
    pub failover: BTreeSet<String>,
    /// Standby: whether the primary has a physical slot for it.
    pub has_physical: bool,
    /// Primary: whether a streaming standby lacks a failover slot.
    pub is_unsynchronized: bool,
}

/// The logical slots of a set.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SlotRecord {
    /// The timeline of the primary that reported `logical`.
    pub timeline: u64,
    /// The slots of that primary.
    pub logical: LogicalSlots,
    /// The slots that only an earlier primary had, each with the time at which that was noticed.
    pub lost: BTreeMap<String, Timestamp>,
}

impl SlotReport {
    pub(super) fn truncate(&mut self) {
        self.logical.retain(|name, _| name.len() <= MAX_NAME_BYTES);
        while self.logical.len() > MAX_SLOTS {
            self.logical.pop_last();
        }

        while self.physical.len() > MAX_MEMBERS {
            self.physical.pop_last();
        }
    }
}

impl ReplicaSet {
    fn slots_of(&self, id: MemberId) -> Option<&SlotReport> {
        self.members.get(&id)?.report.slots.as_ref()
    }

    fn failover_slots(&self) -> impl Iterator<Item = &str> {
        self.slots.logical.iter().filter(|(_, is_failover)| **is_failover).map(|(name, _)| name.as_str())
    }

    /// The slots without the `failover` option, which every change of the primary loses.
    pub fn local_slots(&self) -> impl Iterator<Item = &str> {
        self.slots.logical.iter().filter(|(_, is_failover)| !**is_failover).map(|(name, _)| name.as_str())
    }

    /// The failover slots that a member is not known to have.
    pub fn missing_slots(&self, id: MemberId) -> impl Iterator<Item = &str> {
        let own = self.slots_of(id);
        self.failover_slots().filter(move |name| own.and_then(|own| own.logical.get(*name)) != Some(&true))
    }

    pub(super) fn has_failover_slots(&self, id: MemberId) -> bool {
        self.missing_slots(id).next().is_none()
    }

    /// The slots that a member is to maintain.
    #[must_use]
    pub fn slot_order(&self, id: MemberId) -> SlotOrder {
        let offered = self.primary().and_then(|primary| self.slots_of(primary.member));
        let lacks_slots = |standby: &MemberId| {
            *standby != id
                && self.members.get(standby).is_some_and(|member| member.down_since.is_none())
                && !self.has_failover_slots(*standby)
        };

        SlotOrder {
            failover: self.failover_slots().map(str::to_owned).collect(),
            has_physical: offered.is_some_and(|slots| slots.physical.contains(&id)),
            is_unsynchronized: self.is_primary(id) && self.active_quorum().members.iter().any(lacks_slots),
        }
    }

    /// Records the primary's slots. A slot that disappears within a timeline was dropped or invalidated, not lost.
    pub(super) fn note_slots(&mut self, context: &Context, changes: &mut Vec<Change>) {
        self.slots.lost.retain(|_, since| context.now < since.plus(LOST_TIME));

        let Some(primary) = self.primary().map(|primary| primary.member) else { return };
        let Some(reported) = self.primary_report().and_then(|report| report.slots.as_ref()) else { return };
        let logical = reported.logical.clone();

        let record = &mut self.slots;
        record.lost.retain(|name, _| !logical.contains_key(name));

        // P16: a slot that the first report of a new primary lacks is lost.
        if record.timeline != self.timeline {
            let lost: Vec<_> =
                record.logical.keys().filter(|name| !logical.contains_key(*name)).cloned().collect();

            let room = MAX_SLOTS.saturating_sub(record.lost.len());
            for name in lost.iter().take(room) {
                record.lost.insert(name.clone(), context.now);
            }
            if !lost.is_empty() {
                changes.push(Change::SlotsLost(primary, lost));
            }
        }

        record.timeline = self.timeline;
        record.logical = logical;
    }
}
