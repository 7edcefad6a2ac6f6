//! Elections: when one begins, which responses count, and who wins (P1 to P7).
//!
//! In production, every constant of the parameter `R` is true. The simulation makes one false to prove that its rule is needed.
//!
//! An election has the number of the timeline that its winner will begin, so `timeline` identifies both.

mod explanation;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::rules::Rules;
use super::{
    Activity, Change, Context, Data, Election, ElectionCause, Fork, KEPT_FORKS, MemberId, Phase, Position,
    Primary, Quorum, ReplicaSet,
};
use crate::id::Generation;
use crate::time::Timestamp;

/// How long an election that could be decided waits for a running member that would be a better winner.
const CANDIDATE_WAIT: Duration = Duration::from_secs(5);

/// A possible winner.
#[derive(Clone, Copy)]
pub(super) struct Candidate {
    pub member: MemberId,
    pub position: Position,
    /// Whether it provably has every acknowledged write.
    pub is_proven: bool,
    /// Whether a member that has not responded yet could be a better choice.
    may_improve: bool,
}

/// P6: the order of the members that have responded. The fields are compared from first to last, and the highest rank wins.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    position: Position,
    is_requested: bool,
    has_no_failed_probe: bool,
    /// It is neither about to be stopped nor being replaced.
    stays: bool,
    /// It was the primary when the whole service was stopped.
    resumes: bool,
    has_failover_slots: bool,
    weight: i64,
    is_not_last_primary: bool,
    lowest_id: Reverse<MemberId>,
}

/// Which members are running but have not responded to the election yet.
#[derive(Clone, Copy)]
struct SilentMembers {
    any_in_quorum: bool,
    /// The target of a switchover.
    requested: bool,
    last_primary: bool,
}

impl Election {
    pub(super) fn new(cause: ElectionCause, since: Timestamp) -> Self {
        Self {
            cause,
            since,
            requested: None,
            decidable_since: None,
            last_position: None,
            unfit: BTreeSet::new(),
        }
    }
}

impl ReplicaSet {
    /// P3: begins an election once the primary's session is closed or its guard has stopped its placement.
    pub(super) fn watch_primary(&mut self, context: &Context, changes: &mut Vec<Change>) {
        let Some(primary) = self.primary_mut() else { return };

        if let Some(host) = context.hosts.get(&primary.member)
            && host.placement == Some((primary.generation, primary.session))
        {
            primary.is_stopping = host.is_stopping;
        } else if let Some(ended) = self.end_primary(context, self.timeline) {
            changes.push(ended);
        }
    }

    /// Begins an election, if the primary of this timeline is the current one. The caller has proof that it no longer runs.
    pub fn end_primary(&mut self, context: &Context, timeline: u64) -> Option<Change> {
        if self.timeline != timeline {
            return None;
        }
        let primary = self.primary()?.clone();

        let is_lost = context.hosts.get(&primary.member).is_none_or(|host| host.lost_since.is_some());
        let cause = if !context.is_wanted {
            ElectionCause::Restart
        } else if primary.is_stopping && !is_lost {
            ElectionCause::Switchover
        } else {
            ElectionCause::Failover
        };

        // Probes are evaluated only while there is a primary, so the election keeps their last outcomes.
        let mut unfit = BTreeSet::new();
        for (id, host) in &context.hosts {
            if context.is_level_15 && host.failed_probe.is_some() {
                unfit.insert(*id);
            }
        }

        self.phase = Phase::Electing(Election {
            unfit,
            requested: primary.switchover.map(|(target, _)| target),
            last_position: self.members.get(&primary.member).and_then(|member| member.report.position),
            ..Election::new(cause, context.now)
        });
        // P2, P3: the new number also invalidates the responses to earlier elections.
        self.timeline = self.timeline.saturating_add(1);
        Some(Change::PrimaryEnded(primary.member, cause))
    }

    /// P1: data is created once, and only if no host has data that may be the real one.
    pub(super) fn choose_seed(&mut self, context: &Context) {
        if self.is_initialized() || !self.rule_out_earlier_bootstrap(context) {
            return;
        }

        if let Some(adopted) = context.adopt
            && self.members.contains_key(&adopted)
        {
            self.seed = Some(adopted);
            return;
        }

        // A seed is kept, because it may already have begun to create the data.
        if let Some(seed) = self.seed
            && self.members.contains_key(&seed)
            && self.live_data(context, seed) != Some(Data::Foreign)
        {
            return;
        }

        let has_enough_hosts = context.hosts.len() > context.policy.confirmed_by() as usize;
        let are_all_empty = context.hosts.keys().all(|id| self.live_data(context, *id) == Some(Data::Empty));
        self.seed = if has_enough_hosts && are_all_empty {
            let preferred = context.hosts.iter().max_by_key(|(id, host)| (host.weight, Reverse(**id)));
            preferred.map(|(id, _)| *id)
        } else {
            None
        };
    }

    /// The position with which a running member has responded to the current election.
    pub(super) fn response<R: Rules>(&self, context: &Context, id: MemberId) -> Option<Position> {
        if self.primary().is_some() || !context.is_live(id) {
            return None;
        }
        let report = self.live_report(context, id)?;

        // P3, P4: the member must have stopped receiving, and must have done so for this election.
        let is_response = match report.activity {
            Activity::Detached => report.timeline == self.timeline || !R::RESPONSE_IS_FOR_ONE_ELECTION,
            Activity::Streaming => !R::RESPONSE_NEEDS_DETACH,
            Activity::Starting
            | Activity::Copying
            | Activity::Connecting
            | Activity::Promoting
            | Activity::Primary => false,
        };
        if is_response { report.position } else { None }
    }

    /// The responses that count (P7, P12, P14).
    fn responses<R: Rules>(&self, context: &Context) -> BTreeMap<MemberId, Position> {
        let mut responses = BTreeMap::new();
        for &id in self.members.keys() {
            if self.counts::<R>(context, id)
                && let Some(position) = self.response::<R>(context, id)
            {
                responses.insert(id, position);
            }
        }
        responses
    }

    fn counts<R: Rules>(&self, context: &Context, id: MemberId) -> bool {
        if self.is_read_only(id) {
            // P14: never, unless the simulation has weakened one of the two rules.
            return !(R::READ_ONLY_NEVER_WINS && R::READ_ONLY_NEVER_COUNTS);
        }

        self.is_in_quorum(id)
            && (self.has_synced_copy(context, id) || !R::NEW_COPY_WAITS)
            && self.is_verified_under::<R>(context, id)
    }

    /// P17: the responses, and the bounds of the members that are still replaying and could not outrank the best response.
    fn with_bounds<R: Rules>(
        &self,
        context: &Context,
        responses: &BTreeMap<MemberId, Position>,
    ) -> BTreeMap<MemberId, Position> {
        let mut positions = responses.clone();

        // P13: only a response shows that a member knows of no members that the backup lacks.
        if self.is_restored() {
            return positions;
        }
        let Some(&best) = responses.values().max() else { return positions };

        for &id in self.members.keys() {
            let Some(report) = self.live_report(context, id) else { continue };
            let Some((election, bound)) = report.log_bound else { continue };

            let counts = context.is_live(id)
                && self.counts::<R>(context, id)
                && (election == self.timeline || !R::BOUND_IS_FOR_ONE_ELECTION)
                && (bound <= best || !R::BOUND_NEEDS_LONGER_LOG);
            if counts {
                positions.entry(id).or_insert(bound);
            }
        }
        positions
    }

    /// The response of the last primary, if it still has the copy with which it was promoted.
    fn response_of_last_primary<R: Rules>(&self, context: &Context) -> Option<(MemberId, Position)> {
        let id = self.last_primary?;
        if !self.is_verified_under::<R>(context, id) {
            return None;
        }

        // P7: the run is not compared, so a restarted last primary may succeed itself even with `resync_after_restart`.
        let member = self.members.get(&id)?;
        let is_intact = member.synced.is_some_and(|(copy, _)| copy == member.report.copy);
        if !is_intact && R::NEW_COPY_WAITS {
            return None;
        }

        let position = self.response::<R>(context, id)?;
        Some((id, position))
    }

    /// P5, P10: how many more responses the quorums need.
    fn shortfall<R: Rules>(&self, responses: &BTreeMap<MemberId, Position>) -> usize {
        let missing_from = |quorum: &Quorum| {
            let counts = |id: MemberId| {
                quorum.members.contains(&id) || (self.is_read_only(id) && !R::READ_ONLY_NEVER_COUNTS)
            };
            let given = responses.keys().filter(|id| counts(**id)).count();
            R::responses_needed(quorum).saturating_sub(given)
        };

        let Some(next_quorum) = &self.next_quorum else { return missing_from(&self.quorum) };

        // During a change, the primary may have acknowledged writes under either quorum.
        let missing_from_old = if R::ELECTION_NEEDS_OLD_QUORUM { missing_from(&self.quorum) } else { 0 };
        let missing_from_new = if R::ELECTION_NEEDS_NEW_QUORUM { missing_from(next_quorum) } else { 0 };
        missing_from_old.max(missing_from_new)
    }

    /// P6: the best member among the responses so far, if it may be promoted.
    pub(super) fn candidate<R: Rules>(&self, context: &Context, election: &Election) -> Option<Candidate> {
        // P1: the first primary is the member that has created or adopted the data.
        if !self.is_initialized() {
            let member = self.seed?;
            let position = self.response::<R>(context, member)?;
            return Some(Candidate { member, position, is_proven: true, may_improve: false });
        }

        // P13: a member that the backup lacks may have acknowledged writes.
        if self.has_unrecorded_members() && R::RESTORED_MEMBERS_MUST_BE_COMPLETE {
            return None;
        }

        // P5: enough responses prove the best of them, and so does a response of the last primary that is comparable with them.
        let responses = self.responses::<R>(context);
        let last_primary_response = self.response_of_last_primary::<R>(context);
        let is_proven = self.shortfall::<R>(&self.with_bounds::<R>(context, &responses)) == 0
            || last_primary_response.is_some_and(|(member, _)| responses.contains_key(&member));

        // The last primary has every acknowledged write, so it may always succeed itself if no other member may win.
        let silent = self.silent_members::<R>(context, election);
        let resume_last_primary = |may_improve: bool| {
            let (member, position) = last_primary_response?;
            Some(Candidate { member, position, is_proven: true, may_improve })
        };

        let may_win = |id: MemberId| !(self.is_read_only(id) && R::READ_ONLY_NEVER_WINS);
        let best = responses
            .iter()
            .filter(|(id, _)| may_win(**id))
            .max_by_key(|(id, position)| self.rank::<R>(context, election, **id, **position));
        let Some((&member, &position)) = best else {
            return resume_last_primary(silent.any_in_quorum);
        };

        // While failover is paused, the role moves only to a member that was asked for.
        if self.is_paused && !(is_proven && election.requested == Some(member)) {
            return resume_last_primary(silent.requested);
        }

        if !is_proven {
            // A last primary whose server was restarted has every write, but its position may not be comparable.
            if last_primary_response.is_some() {
                return resume_last_primary(silent.any_in_quorum);
            }
            if self.is_asynchronous(context) && Self::is_within_max_lag(context, election, position) {
                return Some(Candidate {
                    member,
                    position,
                    is_proven: false,
                    may_improve: silent.any_in_quorum,
                });
            }
            return None;
        }

        let may_improve = self.awaits_better_winner(context, election, member, silent);
        Some(Candidate { member, position, is_proven, may_improve })
    }

    fn silent_members<R: Rules>(&self, context: &Context, election: &Election) -> SilentMembers {
        let is_silent = |id: MemberId| context.is_live(id) && self.response::<R>(context, id).is_none();
        SilentMembers {
            any_in_quorum: self.members.keys().any(|id| self.is_in_quorum(*id) && is_silent(*id)),
            requested: election.requested.is_some_and(is_silent),
            last_primary: self.last_primary.is_some_and(is_silent),
        }
    }

    /// P6: whether a member that has yet to respond would be a better winner than `member`, which is proven.
    fn awaits_better_winner(
        &self,
        context: &Context,
        election: &Election,
        member: MemberId,
        silent: SilentMembers,
    ) -> bool {
        if silent.requested {
            return true;
        }

        // After a restart of the whole site, the last primary may have records that no standby has, and would need a rewind.
        let is_cold_start = context.is_level_14
            && context.hosts.get(&member).is_some_and(|host| host.placed_at > election.since);
        if is_cold_start && silent.last_primary {
            return true;
        }

        match election.cause {
            // A switchover should move the role.
            ElectionCause::Switchover => self.last_primary == Some(member) && silent.any_in_quorum,
            // A restart should not.
            ElectionCause::Restart => silent.last_primary,
            ElectionCause::Bootstrap | ElectionCause::Failover => false,
        }
    }

    fn rank<R: Rules>(
        &self,
        context: &Context,
        election: &Election,
        id: MemberId,
        position: Position,
    ) -> Rank {
        let host = context.hosts.get(&id);
        let is_last_primary = self.last_primary == Some(id);
        let position = match (R::HIGHEST_WINS, R::COMPARES_TIMELINES) {
            (true, true) => position,
            (true, false) => Position { timeline: 0, ..position },
            (false, _) => Position::default(),
        };

        Rank {
            position,
            is_requested: election.requested == Some(id),
            has_no_failed_probe: !election.unfit.contains(&id),
            stays: host.is_some_and(|host| !host.is_leaving)
                && self.members.get(&id).is_some_and(|member| !member.is_retiring),
            resumes: is_last_primary && election.cause == ElectionCause::Restart,
            has_failover_slots: self.has_failover_slots(id),
            weight: host.map_or(0, |host| host.weight),
            is_not_last_primary: !is_last_primary,
            lowest_id: Reverse(id),
        }
    }

    /// Whether the service guarantees no durability: it is declared without confirmations, and runs without them.
    fn is_asynchronous(&self, context: &Context) -> bool {
        context.policy.confirmed_by() == 0 && self.active_quorum().confirmed_by == 0
    }

    fn is_within_max_lag(context: &Context, election: &Election, position: Position) -> bool {
        election
            .last_position
            .is_some_and(|last| last.offset.saturating_sub(position.offset) <= context.policy.max_lag)
    }

    /// Promotes the candidate, unless the election still waits for a better one (P6).
    pub(super) fn elect<R: Rules>(&mut self, context: &Context, changes: &mut Vec<Change>) {
        let Phase::Electing(election) = &self.phase else { return };
        let Some(candidate) = self.candidate::<R>(context, election) else {
            self.set_decidable_since(None);
            return;
        };

        // The cluster time may have been set back.
        let since = election.decidable_since.unwrap_or(context.now).min(context.now);
        if candidate.may_improve && context.now < since.plus(CANDIDATE_WAIT) {
            self.set_decidable_since(Some(since));
            return;
        }

        if let Some(promoted) =
            self.promote(context, candidate.member, candidate.position, candidate.is_proven)
        {
            changes.push(promoted);
        }
    }

    fn set_decidable_since(&mut self, since: Option<Timestamp>) {
        if let Phase::Electing(election) = &mut self.phase {
            election.decidable_since = since;
        }
    }

    /// Makes a member that has responded the primary.
    pub(super) fn promote(
        &mut self,
        context: &Context,
        id: MemberId,
        position: Position,
        is_proven: bool,
    ) -> Option<Change> {
        let Phase::Electing(Election { cause, .. }) = self.phase else { return None };
        let (generation, session) = context.hosts.get(&id)?.placement?;
        self.replace_unverified(context);

        let member = self.members.get_mut(&id)?;
        let run = member.report.run;
        member.synced = Some((member.report.copy, run));
        member.is_retiring = false;
        member.reinit = 0;

        if !self.is_initialized() {
            self.quorum = Self::first_quorum(context, id);
        }
        if context.is_level_14 && self.is_restored() {
            self.end_restore(context);
        }
        // P10: the winner may belong only to the quorum that was being replaced.
        if !self.active_quorum().members.contains(&id) {
            self.reverse_quorum_change();
        }

        // Adopted data, or data that is newer than a recovered state, may be on a higher timeline.
        self.timeline = self.timeline.max(position.timeline.saturating_add(1));
        self.forks.push(Fork { timeline: self.timeline, parent: position });
        if self.forks.len() > KEPT_FORKS {
            self.forks.remove(0);
        }

        self.seed = None;
        self.last_primary = Some(id);
        self.phase = Phase::Serving(Primary {
            member: id,
            run,
            generation,
            token: context.is_level_14.then_some(Generation(context.revision.0)),
            session,
            since: context.now,
            is_open: false,
            is_fork_confirmed: false,
            is_stopping: false,
            barrier: 1,
            switchover: None,
        });
        Some(Change::Promoted { member: id, position, cause, may_lose_writes: !is_proven })
    }

    /// The quorum with which the first primary of a set begins.
    fn first_quorum(context: &Context, primary: MemberId) -> Quorum {
        // An adopted database must keep committing while its first standby is copied.
        if context.adopt.is_some() && !context.adopts_restored {
            return Quorum::alone(primary);
        }

        let members: BTreeSet<_> = context.hosts.keys().copied().collect();
        let standbys = u32::try_from(members.len().saturating_sub(1)).unwrap_or(u32::MAX);
        Quorum { members, confirmed_by: context.policy.confirmed_by().min(standbys) }
    }

    /// P12: the next timeline may get the number of an unrecorded one, after which a copy on that one would look verified.
    fn replace_unverified(&mut self, context: &Context) {
        for id in self.members.keys().copied().collect::<Vec<_>>() {
            if self.is_verified(context, id) {
                continue;
            }

            // A runner that has marked its copy keeps that mark, and copies the data again without a request.
            if let Some(member) = self.members.get_mut(&id)
                && !member.report.is_unverified
            {
                member.synced = None;
                // The time serves as the ID of the request, and 0 means that there is none.
                member.reinit = context.now.0.max(1);
            }
        }
    }
}
