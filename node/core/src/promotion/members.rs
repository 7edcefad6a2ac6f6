//! Adds and removes members. A replacement is always a new member (P11).

use super::{Change, Context, Member, MemberId, ReplicaSet};
use crate::id::NodeId;
use crate::spec::replication::MAX_INSTANCES;

/// The most members of a set, including those that are being replaced.
pub const MAX_MEMBERS: usize = 2 * MAX_INSTANCES as usize;

impl ReplicaSet {
    /// Adds a member, unless the set is full.
    pub fn add_member(&mut self, node: Option<NodeId>) -> Option<MemberId> {
        let id = Some(self.next_member).filter(|_| self.members.len() < MAX_MEMBERS)?;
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
        self.members.values().filter(|member| !member.is_retiring && member.read_only.is_none()).count()
    }

    pub(super) fn plan_members(&mut self, context: &Context, changes: &mut Vec<Change>) {
        self.update_read_only_members(context);
        // P14: the node of this member is declared for a read-only standby.
        let is_displaced =
            |member: &Member| member.node.is_some_and(|node| context.read_only.contains_key(&node));
        // The primary need not be open: it may be waiting for the standby that the replacement provides.
        let is_serving = self.primary_report().is_some() && !self.is_paused;
        let mut has_spare_node = context.has_spare_node && self.members.values().all(|m| m.node.is_some());
        for (id, member) in self.members.iter_mut().filter(|(_, m)| !m.is_retiring && m.read_only.is_none()) {
            let Some(host) = context.hosts.get(id) else { continue };
            let is_overdue =
                host.lost_since.is_some_and(|since| context.now >= since.plus(context.replace_after));
            let is_due = is_overdue || (is_displaced(member) && self.last_primary != Some(*id));
            if host.is_removed || (is_due && is_serving && std::mem::take(&mut has_spare_node)) {
                member.is_retiring = true;
                changes.push(Change::Replacing(*id));
            }
        }
        let count = context.policy.count as usize + usize::from(self.has_taken_over(context));
        while self.staying() > count {
            let is_needed = |id: MemberId| [self.last_primary, self.seed, context.adopt].contains(&Some(id));
            let surplus = self
                .members
                .iter()
                .filter(|(id, member)| !member.is_retiring && member.read_only.is_none() && !is_needed(**id));
            let worst = surplus.max_by_key(|(id, member)| {
                (is_displaced(member), member.node.is_none(), !self.is_streaming(context, **id), **id)
            });
            let Some(member) = worst.map(|(id, _)| *id).and_then(|id| self.members.get_mut(&id)) else {
                break;
            };
            member.is_retiring = true;
        }
        let retired =
            self.members.iter().filter(|(id, member)| member.is_retiring && !self.is_in_quorum(**id));
        for id in retired.map(|(id, _)| *id).collect::<Vec<_>>() {
            let is_stale = |member: &Member| member.reinit != 0 && context.is_level_14;
            self.stale_nodes.extend(self.members.remove(&id).filter(is_stale).and_then(|member| member.node));
            self.seed.take_if(|seed| *seed == id);
        }
        // P13 compares the members' reports with `next_member` as it was in the backup.
        let may_grow = !(context.is_level_14 && self.is_restored());
        while may_grow && self.staying() < count && self.add_member(None).is_some() {}
        if may_grow {
            self.add_read_only_members(context);
        }
        for member in self.members.values_mut() {
            match member.node {
                None => member.down_since = member.down_since.or(Some(context.now)),
                Some(node) if self.stale_nodes.remove(&node) => member.reinit = context.now.0.max(1),
                Some(_) => {}
            }
        }
    }
}
