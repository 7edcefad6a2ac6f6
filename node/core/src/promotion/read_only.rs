//! Read-only standbys, which belong to no quorum (P14). Each is bound to the node that the service spec names.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{Context, MemberId, Phase, ReplicaSet};

impl ReplicaSet {
    /// Whether a member is a read-only standby.
    #[must_use]
    pub fn is_read_only(&self, id: MemberId) -> bool {
        self.members.get(&id).is_some_and(|member| member.read_only.is_some())
    }

    /// Whether a member is a read-only standby with a delay.
    #[must_use]
    pub fn is_delayed(&self, id: MemberId) -> bool {
        self.members.get(&id).and_then(|member| member.read_only).is_some_and(|delay| !delay.is_zero())
    }

    /// The read-only standbys, each with its delay.
    pub(super) fn read_only_members(&self) -> BTreeMap<MemberId, Duration> {
        self.members.iter().filter_map(|(id, member)| Some((*id, member.read_only?))).collect()
    }

    /// Updates the delays, and retires the read-only standbys that are no longer declared.
    pub(super) fn update_read_only_members(&mut self, context: &Context) {
        let mut ends_a_delay = false;
        for member in self.members.values_mut() {
            let Some(old_delay) = member.read_only else { continue };
            let Some(&new_delay) = member.node.and_then(|node| context.read_only.get(&node)) else {
                member.is_retiring = true;
                continue;
            };

            if new_delay.is_zero() && !old_delay.is_zero() {
                ends_a_delay = true;
            }
            member.read_only = Some(new_delay);
        }

        // The response of a delayed standby is not the end of its log. A new timeline number asks for new responses.
        if let Phase::Electing(election) = &mut self.phase
            && ends_a_delay
            && context.is_level_15
        {
            election.decidable_since = None;
            self.timeline = self.timeline.saturating_add(1);
        }
    }

    /// Adds the declared standbys whose nodes have no member. They wait for the first promotion, so P1 never involves them.
    pub(super) fn add_read_only_members(&mut self, context: &Context) {
        if !self.is_initialized() {
            return;
        }

        for (node, delay) in &context.read_only {
            if self.member_on(*node).is_some() {
                continue;
            }

            let Some(id) = self.add_member(Some(*node)) else { continue };
            if let Some(member) = self.members.get_mut(&id) {
                member.read_only = Some(*delay);
                member.down_since = Some(context.now);
            }
        }
    }

    /// Refuses a switchover to a read-only standby.
    pub(super) fn refuse_read_only(&self, context: &Context, id: MemberId) -> Result<(), String> {
        if self.is_read_only(id) {
            return Err(format!(
                "{} is a read-only standby, which is promoted only after the primary is lost; choose another instance, \
                 or remove its read_only_standby entry from the service file",
                context.name(id)
            ));
        }
        Ok(())
    }

    /// Refuses the promotion of a read-only standby that cannot take over.
    pub(super) fn check_takeover(&self, context: &Context, id: MemberId) -> Result<(), String> {
        let name = context.name(id);
        if self.is_read_only(id) && !context.is_level_15 {
            Err(format!(
                "{name} is a read-only standby, whose promotion needs feature level 15; upgrade the agents of all nodes"
            ))
        } else if self.is_delayed(id) {
            Err(format!(
                "{name} is a read-only standby with a delay; remove the delay from the service file, apply it with \
                 --detach, and repeat this command when the standby has applied all its WAL"
            ))
        } else {
            Ok(())
        }
    }

    /// Makes a read-only standby that an operator has promoted an ordinary member.
    pub(super) fn finish_takeover(&mut self, id: MemberId) {
        if let Some(member) = self.members.get_mut(&id)
            && member.read_only.is_some()
        {
            member.read_only = None;
            // P13: a set from an earlier backup would not wait for this member. The higher number blocks its election.
            self.next_member = self.next_member.saturating_add(1);
        }
    }

    /// Whether the last primary is on the node of a declared read-only standby. It is then additional to `count`, so that the
    /// instances that it has succeeded can return.
    pub(super) fn has_taken_over(&self, context: &Context) -> bool {
        let node = self.last_primary.and_then(|id| self.members.get(&id)?.node);
        context.is_level_15 && node.is_some_and(|node| context.read_only.contains_key(&node))
    }
}
