//! Adds and removes members. A replacement is always a new member (P11).

use super::{Change, Context, Member, MemberId, ReplicaSet};
use crate::id::NodeId;
use crate::spec::replication::MAX_INSTANCES;

/// The most members of a set, including those that are being replaced.
pub const MAX_MEMBERS: usize = 2 * MAX_INSTANCES as usize;

impl Member {
    /// Whether it is one of the `count` instances: neither retiring nor read-only.
    pub(super) fn is_staying(&self) -> bool {
        !self.is_retiring && self.read_only.is_none()
    }

    /// P14: whether its node is declared for a read-only standby.
    fn is_displaced(&self, context: &Context) -> bool {
        self.node.is_some_and(|node| context.read_only.contains_key(&node))
    }
}

/// The order in which surplus members retire. The fields are compared from first to last, and the highest retires first.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct RetirementRank {
    is_displaced: bool,
    is_unplaced: bool,
    is_not_streaming: bool,
    id: MemberId,
}

impl ReplicaSet {
    /// Adds a member, unless the set is full.
    pub fn add_member(&mut self, node: Option<NodeId>) -> Option<MemberId> {
        if self.members.len() >= MAX_MEMBERS {
            return None;
        }

        let id = self.next_member;
        self.members.insert(id, Member { node, ..Member::default() });
        self.next_member += 1;
        Some(id)
    }

    /// The member whose data is on this node.
    #[must_use]
    pub fn member_on(&self, node: NodeId) -> Option<MemberId> {
        self.members.iter().find(|(_, member)| member.node == Some(node)).map(|(id, _)| *id)
    }

    fn staying(&self) -> usize {
        self.members.values().filter(|member| member.is_staying()).count()
    }

    /// Retires, removes and adds members, so that the set approaches its declared instances.
    pub(super) fn plan_members(&mut self, context: &Context, changes: &mut Vec<Change>) {
        self.update_read_only_members(context);
        self.retire_for_replacement(context, changes);

        let count = context.policy.count as usize + usize::from(self.has_taken_over(context));
        self.retire_surplus(context, count);
        self.remove_retired(context);

        // P13 compares the members' reports with `next_member` as it was in the backup.
        let may_grow = !(context.is_level_14 && self.is_restored());
        if may_grow {
            while self.staying() < count {
                if self.add_member(None).is_none() {
                    break;
                }
            }
            self.add_read_only_members(context);
        }

        for member in self.members.values_mut() {
            let Some(node) = member.node else {
                member.down_since.get_or_insert(context.now);
                continue;
            };

            // P12: the member inherits the request that its predecessor on this node has not carried out.
            if self.stale_nodes.remove(&node) {
                member.reinit = context.now.0.max(1);
            }
        }
    }

    /// Retires the members whose hosts have left, and at most one that is lost or displaced.
    fn retire_for_replacement(&mut self, context: &Context, changes: &mut Vec<Change>) {
        // The primary need not be open: it may be waiting for the standby that the replacement provides.
        let is_serving = self.primary_report().is_some() && !self.is_paused;
        // A member that has no node yet would take the spare one.
        let mut has_spare_node =
            context.has_spare_node && self.members.values().all(|member| member.node.is_some());

        for (id, member) in self.members.iter_mut().filter(|(_, member)| member.is_staying()) {
            let Some(host) = context.hosts.get(id) else { continue };

            if !host.is_removed {
                let is_overdue =
                    host.lost_since.is_some_and(|since| context.now >= since.plus(context.replace_after));
                let is_due = is_overdue || (member.is_displaced(context) && self.last_primary != Some(*id));
                if !(is_due && is_serving && has_spare_node) {
                    continue;
                }
                has_spare_node = false;
            }

            member.is_retiring = true;
            changes.push(Change::Replacing(*id));
        }
    }

    /// Retires members until `count` stay. It spares the last primary, the seed and the member whose data is adopted.
    fn retire_surplus(&mut self, context: &Context, count: usize) {
        let spared = [self.last_primary, self.seed, context.adopt];

        while self.staying() > count {
            let worst = self
                .members
                .iter()
                .filter(|(id, member)| member.is_staying() && !spared.contains(&Some(**id)))
                .map(|(&id, member)| RetirementRank {
                    is_displaced: member.is_displaced(context),
                    is_unplaced: member.node.is_none(),
                    is_not_streaming: !self.is_streaming(context, id),
                    id,
                })
                .max();

            let Some(member) = worst.and_then(|worst| self.members.get_mut(&worst.id)) else { break };
            member.is_retiring = true;
        }
    }

    /// Removes the retiring members that have left both quorums (P10).
    fn remove_retired(&mut self, context: &Context) {
        let retired: Vec<MemberId> = self
            .members
            .iter()
            .filter(|(id, member)| member.is_retiring && !self.is_in_quorum(**id))
            .map(|(id, _)| *id)
            .collect();

        for id in retired {
            let Some(member) = self.members.remove(&id) else { continue };

            // P12: its data stays on the node, where a later member would find it.
            if context.is_level_14
                && member.reinit != 0
                && let Some(node) = member.node
            {
                self.stale_nodes.insert(node);
            }
            if self.seed == Some(id) {
                self.seed = None;
            }
        }
    }
}
