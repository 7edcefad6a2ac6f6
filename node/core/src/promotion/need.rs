//! The one rule that says which members a set needs now (P19). Every planned stop asks it.

use std::borrow::Cow;
use std::time::Duration;

use super::{Change, Context, Host, MemberId, Phase, ReplicaSet, Restriction};
use crate::spec::WhenAlone;
use crate::time::Timestamp;

/// A drained member is started once it has been needed for this long. A switchover is shorter, and so starts none.
pub const DRAIN_EXEMPTION_DELAY: Duration = Duration::from_secs(10);
/// For this long, a restart waits for an election or for a new primary to open. After that, the restart may be the repair.
const SETTLING_TIME: Duration = Duration::from_secs(30);

/// The reason why a set needs a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Need {
    /// The set has no primary.
    Election,
    /// The member has the only copy of restored data.
    RestoredData,
    /// It is the primary.
    Primary,
    /// It is about to become the primary.
    SwitchoverTarget,
    /// Too few other standbys confirm commits.
    Confirmations,
}

/// Whether a member may run although its node is drained.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum DrainExemption {
    /// It is not needed, or the drain has not stopped it.
    #[default]
    None,
    /// It is stopped, and has been needed since this time.
    Pending(Timestamp),
    /// It may be placed until it is no longer needed.
    Granted,
}

impl ReplicaSet {
    /// Why the set needs a member now, whether or not that member runs. A drain keeps or starts such a member.
    #[must_use]
    pub fn need_of(&self, context: &Context, id: MemberId) -> Option<Need> {
        let member = self.members.get(&id)?;
        if !context.is_wanted || self.is_read_only(id) {
            return None;
        }

        let Some(primary) = self.primary() else {
            if self.is_initialized() {
                return Some(Need::Election);
            }
            let has_restored_data = context.adopts_restored && context.adopt == Some(id);
            return has_restored_data.then_some(Need::RestoredData);
        };
        if primary.member == id {
            return Some(Need::Primary);
        }
        if primary.switchover.is_some_and(|(target, _)| target == id) {
            return Some(Need::SwitchoverTarget);
        }

        // A broken standby keeps no commit going, and must not block the drain that precedes its repair. A problem can also be a
        // mere warning, so a stopped standby, and one that was started again for this need, get their chance to stream.
        let has_problem = self.live_report(context, id).is_some_and(|report| report.problem.is_some());
        let is_restarted = member.drain_exemption == DrainExemption::Granted;
        let is_broken = has_problem && !is_restarted && !self.is_streaming(context, id);
        if is_broken || context.policy.when_alone == WhenAlone::GoOn {
            return None;
        }

        let others = self.members.keys().filter(|other| **other != id && self.confirms(context, **other));
        let has_enough = primary.is_open && others.count() >= self.needed_confirmations(context) as usize;
        (!has_enough).then_some(Need::Confirmations)
    }

    /// The need for which a new copy of a member's data must wait.
    #[must_use]
    pub fn need_against_reinit(&self, context: &Context, id: MemberId) -> Option<Need> {
        let need = self.need_of(context, id)?;
        let is_obstacle = match need {
            // If every standby confirms commits, waiting cannot help: a set of two could never be updated.
            Need::Confirmations => {
                self.confirms(context, id) && self.missing_standbys(context).next().is_some()
            }
            Need::SwitchoverTarget => true,
            Need::Election | Need::RestoredData | Need::Primary => false,
        };
        is_obstacle.then_some(need)
    }

    /// The need for which a restart or an update of a member must wait. The restart of the primary is a switchover.
    #[must_use]
    pub fn need_against_restart(&self, context: &Context, id: MemberId) -> Option<Need> {
        if self.is_primary(id) || context.hosts.get(&id)?.is_failing {
            return None;
        }

        let is_settling = self.settles_at().is_some_and(|end| context.now < end);
        if is_settling { self.need_of(context, id) } else { self.need_against_reinit(context, id) }
    }

    /// The time at which restarts stop waiting for the set to open; `None` if it is open.
    #[must_use]
    pub fn settles_at(&self) -> Option<Timestamp> {
        match &self.phase {
            Phase::Electing(election) => Some(election.since.plus(SETTLING_TIME)),
            Phase::Serving(primary) if !primary.is_open => Some(primary.since.plus(SETTLING_TIME)),
            Phase::Serving(_) => None,
        }
    }

    /// Explains a need. The subject of the text is the member.
    #[must_use]
    pub fn describe_need(&self, context: &Context, need: Need) -> String {
        match need {
            Need::Election => "the service has no primary, and the election needs this instance".to_owned(),
            Need::RestoredData => "it has the only copy of the restored data".to_owned(),
            Need::Primary if self.is_paused => {
                "it is the primary and failover is paused; run 'musterctl service switchover'".to_owned()
            }
            Need::Primary if self.has_successor(context) => {
                "it is the primary; a switchover is in progress".to_owned()
            }
            Need::Primary => {
                let probe = context.hosts.values().find_map(|host| host.failed_probe.as_ref());
                let cause = probe.map(|probe| format!(": {probe}")).unwrap_or_default();
                format!("it is the primary, and no standby can take over{cause}")
            }
            Need::SwitchoverTarget => "it is the target of a switchover that is in progress".to_owned(),
            Need::Confirmations => {
                let needed = self.needed_confirmations(context);
                format!("commits would wait without this standby (confirmed_by = {needed})")
            }
        }
    }

    /// Explains why a restart or a new copy must wait, and names the standbys that it waits for.
    #[must_use]
    pub fn describe_wait(&self, context: &Context, need: Need) -> String {
        let mut text = self.describe_need(context, need);
        if need == Need::Confirmations {
            for id in self.missing_standbys(context) {
                text.push_str(&format!("; {}", self.describe_missing(context, id)));
            }
        }
        text
    }

    /// The standbys that should confirm commits, but do not.
    pub fn missing_standbys<'a>(&'a self, context: &'a Context) -> impl Iterator<Item = MemberId> + 'a {
        let staying = self.members.iter().filter(|(_, member)| member.is_staying());
        staying.map(|(id, _)| *id).filter(|id| !self.is_primary(*id) && !self.confirms(context, *id))
    }

    /// Says why one of [`Self::missing_standbys`] confirms nothing.
    #[must_use]
    pub fn describe_missing(&self, context: &Context, id: MemberId) -> String {
        let cause = match context.hosts.get(&id) {
            None => "has no node".to_owned(),
            Some(host) if host.lost_since.is_some() => "is lost".to_owned(),
            Some(host) if host.placement.is_none() => host.why_not_running(),
            Some(_) => "is not in sync".to_owned(),
        };
        format!("{} {cause}", context.name(id))
    }

    /// Whether a standby confirms commits, and is not about to discard its data.
    fn confirms(&self, context: &Context, id: MemberId) -> bool {
        self.active_quorum().members.contains(&id)
            && self.is_streaming(context, id)
            && self.members.get(&id).is_some_and(|member| member.reinit == 0)
    }

    fn needed_confirmations(&self, context: &Context) -> u32 {
        context.policy.confirmed_by().min(self.active_quorum().confirmed_by)
    }

    /// Lets a member that a drain has stopped run again while it is needed.
    pub(super) fn update_drain_exemptions(&mut self, context: &Context, changes: &mut Vec<Change>) {
        let context = &*after_stops(context, changes);
        for id in self.members.keys().copied().collect::<Vec<_>>() {
            let is_drained =
                context.hosts.get(&id).is_some_and(|host| host.restriction == Restriction::Drain);
            let is_needed = is_drained && self.need_of(context, id).is_some();
            let Some(member) = self.members.get_mut(&id) else { continue };

            member.drain_exemption = match member.drain_exemption {
                _ if !is_needed => DrainExemption::None,
                DrainExemption::Granted => DrainExemption::Granted,
                _ if context.is_live(id) => DrainExemption::None,
                DrainExemption::None => DrainExemption::Pending(context.now),
                DrainExemption::Pending(since) if context.now >= since.plus(DRAIN_EXEMPTION_DELAY) => {
                    changes.push(Change::ExemptFromDrain(id));
                    DrainExemption::Granted
                }
                // The cluster time may have been set back.
                DrainExemption::Pending(since) => DrainExemption::Pending(since.min(context.now)),
            };
        }
    }
}

/// The context once the stops among these changes have begun.
fn after_stops<'a>(context: &'a Context, changes: &[Change]) -> Cow<'a, Context> {
    let mut after = Cow::Borrowed(context);
    for change in changes {
        if let Change::StopPrimary(id) | Change::Restart(id) = change
            && let Some(host) = after.to_mut().hosts.get_mut(id)
        {
            host.is_stopping = true;
        }
    }
    after
}

impl Host {
    /// Why the member has no placement on a host that is up, with the remedy if an operator has caused it.
    pub(super) fn why_not_running(&self) -> String {
        let node = &self.name;
        match self.restriction {
            Restriction::None => "is not running".to_owned(),
            Restriction::Drain | Restriction::Shutdown => {
                format!("is stopped by a drain, which 'musterctl undrain {node}' ends")
            }
            Restriction::Maintenance => {
                format!(
                    "is not started during maintenance, which 'musterctl node maintenance off {node}' ends"
                )
            }
        }
    }
}
