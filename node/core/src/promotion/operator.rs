//! Requests of operators. An error is the reason for the refusal, with its remedy.

use std::cmp::Reverse;

use super::rules::Sound;
use super::{Change, Context, Election, MemberId, Phase, Position, Primary, Quorum, ReplicaSet};
use crate::id::NodeId;

/// The order of the possible targets of a switchover. The fields are compared from first to last, and the highest is chosen.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct TargetRank {
    has_no_failed_probe: bool,
    stays: bool,
    has_failover_slots: bool,
    weight: i64,
    lowest_lag: Reverse<Option<u64>>,
    lowest_id: Reverse<MemberId>,
}

impl ReplicaSet {
    fn serving(&self, context: &Context) -> Result<&Primary, String> {
        if self.is_offline_for_upgrade() {
            return Err(
                "a major upgrade or its rollback is in progress; wait until it has finished".to_owned()
            );
        }

        self.primary()
            .ok_or_else(|| format!("it has no primary: {}", self.obstacle(context).unwrap_or_default()))
    }

    /// Whether a standby could take over without delay.
    #[must_use]
    pub fn can_take_over(&self, context: &Context, id: MemberId) -> bool {
        self.is_streaming(context, id)
            && self.is_in_sync(context, id)
            && self.active_quorum().members.contains(&id)
            && self.members.get(&id).is_some_and(|member| !member.is_retiring)
    }

    /// Whether a drain of the primary's node has a standby to switch over to.
    #[must_use]
    pub fn has_successor(&self, context: &Context) -> bool {
        context.hosts.iter().any(|(id, host)| {
            !host.is_leaving && host.failed_probe.is_none() && self.can_take_over(context, *id)
        })
    }

    /// Why the target of such a switchover should not become the primary; `None` if none of its probes has failed.
    #[must_use]
    pub fn switchover_objection(&self, context: &Context, to: Option<MemberId>) -> Option<String> {
        // The request on a copy chooses the target that the real one would.
        let Ok(Some(target)) = self.clone().request_switchover(context, to) else { return None };

        let probe = context.hosts.get(&target)?.failed_probe.as_ref()?;
        Some(format!("{} is not ready to take over, because {probe}", context.name(target)))
    }

    /// Begins a switchover to a standby, by default the best one. Returns the target, or `None` if it is the primary already.
    /// It accepts a target with a failed probe, so that an operator can override [`Self::switchover_objection`].
    ///
    /// # Errors
    /// If there is no primary, or no such standby is in sync.
    pub fn request_switchover(
        &mut self,
        context: &Context,
        to: Option<MemberId>,
    ) -> Result<Option<MemberId>, String> {
        if let Some(to) = to {
            self.refuse_read_only(context, to)?;
        }

        let primary = self.serving(context)?;
        if primary.is_stopping || primary.switchover.is_some() {
            return Err("a switchover is in progress; wait until it has finished".to_owned());
        }
        if to == Some(primary.member) {
            return Ok(None);
        }

        let Some(target) = self.switchover_target(context, to) else {
            let subject = match to {
                Some(to) => format!("{} is not", context.name(to)),
                None => "no standby is".to_owned(),
            };
            return Err(format!(
                "{subject} streaming and in sync; see the instances with 'musterctl service show'"
            ));
        };

        if let Some(primary) = self.primary_mut() {
            primary.switchover = Some((target, context.now));
        }
        // The primary stops only after the target has reached this barrier.
        self.renew_barrier();
        Ok(Some(target))
    }

    /// The best standby that can take over. If one is `requested`, no other is considered.
    fn switchover_target(&self, context: &Context, requested: Option<MemberId>) -> Option<MemberId> {
        let is_eligible = |id: MemberId| {
            self.can_take_over(context, id) && requested.is_none_or(|requested| requested == id)
        };

        let eligible = context.hosts.iter().filter(|(id, _)| is_eligible(**id));
        let (best, _) = eligible.max_by_key(|&(&id, host)| TargetRank {
            has_no_failed_probe: host.failed_probe.is_none(),
            stays: !host.is_leaving,
            has_failover_slots: self.has_failover_slots(id),
            weight: host.weight,
            lowest_lag: Reverse(self.lag(context, id)),
            lowest_id: Reverse(id),
        })?;
        Some(*best)
    }

    /// Promotes a member although failover is paused or, with `accept_loss`, although it may lack acknowledged writes.
    /// After a loss was accepted, the primary commits alone until standbys are in sync again.
    ///
    /// # Errors
    /// If there is another primary, the member has not responded, or the promotion is unsafe and no loss is accepted.
    pub fn request_promotion(
        &mut self,
        context: &Context,
        id: MemberId,
        accept_loss: bool,
    ) -> Result<Option<Change>, String> {
        self.check_takeover(context, id)?;
        let election = match &self.phase {
            Phase::Serving(primary) if primary.member == id => return Ok(None),
            Phase::Serving(primary) => {
                return Err(format!(
                    "{} is the primary; use 'musterctl service switchover'",
                    context.name(primary.member)
                ));
            }
            // As the requested member, it wins ties (P6) and is exempt from a pause.
            Phase::Electing(election) => Election { requested: Some(id), ..election.clone() },
        };

        let name = context.name(id);
        let position = match self.response::<Sound>(context, id) {
            Some(position) if context.is_wanted && self.is_initialized() => position,
            _ => {
                return Err(format!(
                    "{name} has not reported a position, so it cannot be promoted; see its state with 'musterctl service show'"
                ));
            }
        };

        let winner = self.candidate::<Sound>(context, &election).filter(|candidate| candidate.is_proven);
        let is_proven = winner.is_some_and(|winner| winner.member == id);
        if !is_proven && !accept_loss {
            let cause = if self.is_read_only(id) {
                "it is a read-only standby".to_owned()
            } else if !self.is_verified(context, id) {
                "its position is not on the recorded history".to_owned()
            } else if let Some(better) = winner {
                format!("{} has the newer position {}", context.name(better.member), better.position)
            } else {
                self.obstacle(context).unwrap_or_default()
            };
            return Err(format!(
                "{name} may lack acknowledged writes ({cause}); add --accept-loss to promote it anyway"
            ));
        }

        if !is_proven {
            // The other members count again only after they have caught up with the new primary (P7).
            self.avoid_unknown_timelines(context);
            self.quorum = Quorum::alone(id);
            self.next_quorum = None;
            for member in self.members.values_mut() {
                member.synced = None;
            }
        }

        let is_verified = self.is_verified(context, id);
        if !is_verified {
            // P12: no comparison of positions shows which other copy is a prefix of this log.
            for member in self.members.values_mut() {
                member.reinit = context.now.0.max(1);
            }
        }

        let Some(promoted) = self.promote(context, id, position, is_proven) else { return Ok(None) };
        self.finish_takeover(id);

        if !is_verified && let Some(fork) = self.forks.last_mut() {
            // The same holds for the copy of a removed member, which a later member on its node would find.
            fork.parent = Position::default();
        }
        Ok(Some(promoted))
    }

    /// Makes a standby set its data aside and copy the primary's. `request` is a number that was not used before.
    ///
    /// # Errors
    /// If there is no primary, the member is the primary, or commits need it until another standby is back (P19).
    pub fn request_reinit(&mut self, context: &Context, id: MemberId, request: u64) -> Result<(), String> {
        self.check_standby(context, id)?;
        if context.is_level_19
            && let Some(need) = self.need_against_reinit(context, id)
        {
            let name = context.name(id);
            let cause = self.describe_wait(context, need);
            return Err(format!(
                "{name} cannot be copied now: {cause}; repeat this when the other instances are in sync"
            ));
        }

        // A pending request keeps its number, so that repeating the command causes no second copy.
        if let Some(member) = self.members.get_mut(&id)
            && member.reinit == 0
        {
            member.reinit = request;
        }
        Ok(())
    }

    /// Replaces a standby by a new member, on `to` or on any other node.
    ///
    /// # Errors
    /// If there is no primary, the member is the primary, or the node has a member.
    pub fn request_replacement(
        &mut self,
        context: &Context,
        id: MemberId,
        to: Option<NodeId>,
    ) -> Result<(), String> {
        if self.is_read_only(id) {
            return Err(format!(
                "{} is a read-only standby; to move it, change its node in the service file",
                context.name(id)
            ));
        }
        if self.is_initialized() {
            self.check_standby(context, id)?;
        }

        let Some(member) = self.members.get(&id) else { return Ok(()) };
        let is_on_target = to.is_some() && member.node == to;
        if member.is_retiring || is_on_target {
            return Ok(());
        }

        if let Some(other) = to.and_then(|node| self.member_on(node)) {
            return Err(format!(
                "the target already has {}; choose a node without an instance",
                context.name(other)
            ));
        }
        if to.is_some_and(|node| context.read_only.contains_key(&node)) {
            return Err("the target is reserved for a read-only standby; choose another node".to_owned());
        }
        if to.is_none() && !context.has_spare_node {
            return Err("every eligible node already has an instance; add a node first".to_owned());
        }

        self.add_member(to).ok_or("too many instances are being replaced; wait until they are in sync")?;
        if let Some(member) = self.members.get_mut(&id) {
            member.is_retiring = true;
        }
        Ok(())
    }

    fn check_standby(&self, context: &Context, id: MemberId) -> Result<(), String> {
        if self.serving(context)?.member == id {
            return Err(format!(
                "{} is the primary; run 'musterctl service switchover' first",
                context.name(id)
            ));
        }
        Ok(())
    }
}
