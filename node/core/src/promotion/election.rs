//! Elections: when one begins, which responses count, and who wins (P1 to P7).

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::rules::{Rules, Sound};
use super::{
    Activity, Change, Context, Data, Election, ElectionCause, Fork, Host, KEPT_FORKS, MemberId, Phase,
    Position, Primary, Quorum, ReplicaSet,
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
        let host = context.hosts.get(&primary.member);
        match host.filter(|host| host.placement == Some((primary.generation, primary.session))) {
            Some(host) => primary.is_stopping = host.is_stopping,
            None => changes.extend(self.end_primary(context, self.timeline)),
        }
    }

    /// Begins an election, if the primary of this timeline is the current one. The caller has proof that it no longer runs.
    pub fn end_primary(&mut self, context: &Context, timeline: u64) -> Option<Change> {
        let primary = self.primary().filter(|_| self.timeline == timeline)?.clone();
        let is_lost = context.hosts.get(&primary.member).is_none_or(|host| host.lost_since.is_some());
        let cause = match (context.is_wanted, primary.is_stopping && !is_lost) {
            (false, _) => ElectionCause::Restart,
            (true, true) => ElectionCause::Switchover,
            (true, false) => ElectionCause::Failover,
        };
        let report = self.members.get(&primary.member).map(|member| &member.report);
        // Probes are evaluated only while there is a primary.
        let unfit =
            context.hosts.iter().filter(|(_, host)| context.is_level_15 && host.failed_probe.is_some());
        self.phase = Phase::Electing(Election {
            unfit: unfit.map(|(id, _)| *id).collect(),
            requested: primary.switchover.map(|(to, _)| to),
            last_position: report.and_then(|report| report.position),
            ..Election::new(cause, context.now)
        });
        self.timeline = self.timeline.saturating_add(1);
        Some(Change::PrimaryEnded(primary.member, cause))
    }

    /// P1: data is created once, and only if no host has data that may be the real one.
    pub(super) fn choose_seed(&mut self, context: &Context) {
        if self.is_initialized() || !self.rule_out_earlier_bootstrap(context) {
            return;
        }
        let data = |id: &MemberId| self.live_report(context, *id).map(|report| report.data);
        let kept =
            self.seed.filter(|seed| self.members.contains_key(seed) && data(seed) != Some(Data::Foreign));
        let are_empty = context.hosts.len() > context.policy.confirmed_by() as usize
            && context.hosts.keys().all(|id| data(id) == Some(Data::Empty));
        let best = context.hosts.iter().max_by_key(|(id, host)| (host.weight, Reverse(**id)));
        let adopted = context.adopt.filter(|id| self.members.contains_key(id));
        self.seed = adopted.or(kept).or(best.filter(|_| are_empty).map(|(id, _)| *id));
    }

    /// The position with which a running member has responded to the current election.
    pub(super) fn response<R: Rules>(&self, context: &Context, id: MemberId) -> Option<Position> {
        let report = self.live_report(context, id).filter(|_| context.is_live(id))?;
        let is_response = (report.activity == Activity::Detached
            && (report.timeline == self.timeline || !R::RESPONSE_IS_FOR_ONE_ELECTION))
            || (report.activity == Activity::Streaming && !R::RESPONSE_NEEDS_DETACH);
        report.position.filter(|_| is_response && self.primary().is_none())
    }

    /// The responses that count (P7, P12, P14).
    fn responses<R: Rules>(&self, context: &Context) -> BTreeMap<MemberId, Position> {
        let members = self.members.keys().copied().filter(|id| self.counts::<R>(context, *id));
        members.filter_map(|id| Some((id, self.response::<R>(context, id)?))).collect()
    }

    fn counts<R: Rules>(&self, context: &Context, id: MemberId) -> bool {
        if self.is_read_only(id) {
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
        // P13: only a response shows that a member knows of no members that the backup lacks.
        let best = responses.values().max().filter(|_| !self.is_restored());
        let bound = |id: MemberId| {
            let (election, bound) = self.live_report(context, id)?.log_bound?;
            let counts = context.is_live(id)
                && self.counts::<R>(context, id)
                && (election == self.timeline || !R::BOUND_IS_FOR_ONE_ELECTION)
                && (bound <= *best? || !R::BOUND_NEEDS_LONGER_LOG);
            counts.then_some((id, bound))
        };
        self.members.keys().copied().filter_map(bound).chain(responses.clone()).collect()
    }

    /// The response of the last primary, if it still has the copy with which it was promoted.
    fn response_of_last_primary<R: Rules>(&self, context: &Context) -> Option<(MemberId, Position)> {
        let id = self.last_primary.filter(|id| self.is_verified_under::<R>(context, *id))?;
        let member = self.members.get(&id)?;
        let is_intact = member.synced.is_some_and(|(copy, _)| copy == member.report.copy);
        Some((id, self.response::<R>(context, id).filter(|_| is_intact || !R::NEW_COPY_WAITS)?))
    }

    /// P5, P10: how many more responses the quorums need.
    fn shortfall<R: Rules>(&self, responses: &BTreeMap<MemberId, Position>) -> usize {
        let old = Some(&self.quorum).filter(|_| R::ELECTION_NEEDS_OLD_QUORUM || self.next_quorum.is_none());
        let new = self.next_quorum.as_ref().filter(|_| R::ELECTION_NEEDS_NEW_QUORUM);
        let missing = |quorum: &Quorum| {
            let counts = |id: &&MemberId| {
                quorum.members.contains(id) || (self.is_read_only(**id) && !R::READ_ONLY_NEVER_COUNTS)
            };
            let given = responses.keys().filter(counts).count();
            R::responses_needed(quorum).saturating_sub(given)
        };
        old.into_iter().chain(new).map(missing).max().unwrap_or(0)
    }

    /// P6: the best member among the responses so far, if it may be promoted.
    pub(super) fn candidate<R: Rules>(&self, context: &Context, election: &Election) -> Option<Candidate> {
        if !self.is_initialized() {
            let member = self.seed?;
            let position = self.response::<R>(context, member)?;
            return Some(Candidate { member, position, is_proven: true, may_improve: false });
        }
        if self.has_unrecorded_members() && R::RESTORED_MEMBERS_MUST_BE_COMPLETE {
            return None;
        }
        let responses = self.responses::<R>(context);
        let last = self.response_of_last_primary::<R>(context);
        let is_silent = |id: MemberId| context.is_live(id) && self.response::<R>(context, id).is_none();
        let any_silent = self.members.keys().any(|id| self.is_in_quorum(*id) && is_silent(*id));
        let resumed = |may_improve| {
            last.map(|(member, position)| Candidate { member, position, is_proven: true, may_improve })
        };
        let is_proven = self.shortfall::<R>(&self.with_bounds::<R>(context, &responses)) == 0
            || last.is_some_and(|(member, _)| responses.contains_key(&member));
        let rank = |(id, position): &(&MemberId, &Position)| {
            let host = context.hosts.get(id);
            let position = match (R::HIGHEST_WINS, R::COMPARES_TIMELINES) {
                (true, true) => **position,
                (true, false) => Position { timeline: 0, ..**position },
                (false, _) => Position::default(),
            };
            let is_last = self.last_primary == Some(**id);
            let stays = host.is_some_and(|host| !host.is_leaving)
                && self.members.get(id).is_some_and(|m| !m.is_retiring);
            let weight = host.map_or(0, |host| host.weight);
            let resumes = is_last && election.cause == ElectionCause::Restart;
            (
                position,
                election.requested == Some(**id),
                !election.unfit.contains(*id),
                stays,
                resumes,
                self.has_failover_slots(**id),
                weight,
                !is_last,
                Reverse(**id),
            )
        };
        let eligible =
            responses.iter().filter(|(id, _)| !(self.is_read_only(**id) && R::READ_ONLY_NEVER_WINS));
        let Some((&member, &position)) = eligible.max_by_key(rank) else {
            return resumed(any_silent);
        };
        if self.is_paused && !(is_proven && election.requested == Some(member)) {
            return resumed(election.requested.is_some_and(is_silent));
        }
        if !is_proven {
            // A last primary whose server was restarted has every write, but its position may not be comparable.
            let is_tolerable =
                self.is_asynchronous(context) && Self::is_within_max_lag(context, election, position);
            let lossy = Candidate { member, position, is_proven, may_improve: any_silent };
            return resumed(any_silent).or(is_tolerable.then_some(lossy));
        }
        // After a restart of the whole site, the last primary may have records that no standby has, and would need a rewind.
        let is_cold_start = context.is_level_14
            && context.hosts.get(&member).is_some_and(|host| host.placed_at > election.since);
        let may_improve = election.requested.is_some_and(is_silent)
            || (is_cold_start && self.last_primary.is_some_and(is_silent))
            || match election.cause {
                ElectionCause::Switchover => self.last_primary == Some(member) && any_silent,
                ElectionCause::Restart => self.last_primary.is_some_and(is_silent),
                ElectionCause::Bootstrap | ElectionCause::Failover => false,
            };
        Some(Candidate { member, position, is_proven, may_improve })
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

    pub(super) fn elect<R: Rules>(&mut self, context: &Context, changes: &mut Vec<Change>) {
        let Phase::Electing(election) = &self.phase else { return };
        let candidate = self.candidate::<R>(context, election);
        let since = candidate.map(|_| election.decidable_since.unwrap_or(context.now).min(context.now));
        let has_waited = since.is_some_and(|since| context.now >= since.plus(CANDIDATE_WAIT));
        match (candidate.filter(|candidate| !candidate.may_improve || has_waited), &mut self.phase) {
            (Some(winner), _) => {
                changes.extend(self.promote(context, winner.member, winner.position, winner.is_proven))
            }
            (None, Phase::Electing(election)) => election.decidable_since = since,
            (None, Phase::Serving(_)) => {}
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
            // An adopted database must keep committing while its first standby is copied.
            self.quorum = if context.adopt.is_some() && !context.adopts_restored {
                Quorum::alone(id)
            } else {
                let members: BTreeSet<_> = context.hosts.keys().copied().collect();
                let standbys = u32::try_from(members.len().saturating_sub(1)).unwrap_or(u32::MAX);
                Quorum { members, confirmed_by: context.policy.confirmed_by().min(standbys) }
            };
        }
        if context.is_level_14 && self.is_restored() {
            self.end_restore(context);
        }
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

    /// P12: the next timeline may get the number of an unrecorded one, after which a copy on that one would look verified.
    fn replace_unverified(&mut self, context: &Context) {
        for id in self.members.keys().copied().collect::<Vec<_>>() {
            let is_verified = self.is_verified(context, id);
            if let Some(member) =
                self.members.get_mut(&id).filter(|m| !is_verified && !m.report.is_unverified)
            {
                member.synced = None;
                member.reinit = context.now.0.max(1);
            }
        }
    }

    /// Why no member is promoted, with the responses that are missing. `None` if there is a primary.
    #[must_use]
    pub fn obstacle(&self, context: &Context) -> Option<String> {
        let Phase::Electing(election) = &self.phase else { return None };
        if !context.is_wanted {
            return Some("the service is stopped".to_owned());
        }
        if !self.is_initialized() {
            return Some(self.bootstrap_obstacle(context));
        }
        if let Some(candidate) = self.candidate::<Sound>(context, election) {
            let name = context.name(candidate.member);
            let seconds = CANDIDATE_WAIT.as_secs();
            return Some(format!("{name} is promoted unless a better instance responds within {seconds} s"));
        }
        if self.has_unrecorded_members() {
            return Some(
                "a promotion could lose acknowledged writes: instances were added after the backup of the cluster was taken, or \
                 a major upgrade was begun, so the current data may be elsewhere; see the runbook 'Only a stale database copy is left'"
                    .to_owned(),
            );
        }
        let responses = self.responses::<Sound>(context);
        let silent = self.members.keys().filter(|id| self.is_in_quorum(**id) && !responses.contains_key(id));
        let silent: Vec<_> =
            silent.map(|id| format!("{} {}", context.name(*id), self.silence(context, *id))).collect();
        let last = self
            .last_primary
            .map(|id| format!(", or the response of the last primary ({})", context.name(id)));
        let cause = match self.shortfall::<Sound>(&responses) {
            0 => "automatic failover is paused, so only the last primary is promoted".to_owned(),
            _ if self.is_asynchronous(context) && !responses.is_empty() && !self.is_paused => {
                "every instance that has responded is more than max_lag behind the last primary".to_owned()
            }
            missing => format!(
                "a promotion could lose acknowledged writes: it needs {missing} more {}{}",
                if missing == 1 { "response" } else { "responses" },
                last.unwrap_or_default()
            ),
        };
        Some(if silent.is_empty() { cause } else { format!("{cause}. Missing: {}", silent.join("; ")) })
    }

    fn bootstrap_obstacle(&self, context: &Context) -> String {
        let data = |id: &MemberId| self.live_report(context, *id).map(|report| report.data);
        if let Some(seed) = self.seed {
            let verb = if context.adopt.is_some() { "adopt" } else { "create" };
            let problem = self.live_report(context, seed).and_then(|report| report.problem.as_ref());
            let problem = problem.map(|problem| format!(": {problem}")).unwrap_or_default();
            return format!("waiting for {} to {verb} the data{problem}", context.name(seed));
        }
        let foreign = context.hosts.iter().filter(|(id, _)| data(id) == Some(Data::Foreign));
        match foreign.map(|(_, host)| host.name.as_str()).collect::<Vec<_>>().as_slice() {
            [] => {}
            [host] => {
                return format!(
                    "the data directory on {host} is not empty; add adopt = \"{host}\" to start from that data, or move it away"
                );
            }
            hosts => {
                let remedy = match self.former_primary(context).and_then(|id| context.hosts.get(&id)) {
                    Some(host) => {
                        format!("add adopt = \"{0}\", because {0} was the last primary among them", host.name)
                    }
                    None => "set adopt to the node that was the last primary".to_owned(),
                };
                return format!(
                    "the data directories on {} are not empty; {remedy}, or move them away",
                    hosts.join(", ")
                );
            }
        }
        match context.hosts.keys().find(|id| data(id) != Some(Data::Empty)) {
            Some(id) => {
                format!("waiting for {} to report that its data directory is empty", context.name(*id))
            }
            None => format!(
                "{} instances must be placed before the data is created",
                context.policy.confirmed_by() + 1
            ),
        }
    }

    /// Whether no data can be created until an operator adopts or removes the data that a host has found.
    #[must_use]
    pub fn awaits_adoption(&self, context: &Context) -> bool {
        let data: Vec<_> =
            context.hosts.keys().map(|id| self.live_report(context, *id).map(|it| it.data)).collect();
        let have_all_reported = data.iter().all(|data| data.is_some_and(|data| data != Data::Unknown));
        !self.is_initialized()
            && self.seed.is_none()
            && have_all_reported
            && data.contains(&Some(Data::Foreign))
    }

    /// The member whose foreign data was the primary of the latest timeline that any of them knows.
    fn former_primary(&self, context: &Context) -> Option<MemberId> {
        if !self.awaits_adoption(context) {
            return None;
        }
        let roles =
            context.hosts.keys().filter_map(|id| Some((*id, self.live_report(context, *id)?.former_role?)));
        let (id, latest) = roles.max_by_key(|(_, role)| (role.timeline, role.was_primary))?;
        latest.was_primary.then_some(id)
    }

    /// Why a member's response is missing or does not count.
    fn silence(&self, context: &Context, id: MemberId) -> String {
        let host = context.hosts.get(&id);
        let report = self.live_report(context, id).filter(|_| context.is_live(id));
        match report {
            _ if host.is_some_and(|host| host.is_removed) => "has left the cluster".to_owned(),
            _ if host.is_some_and(|host| host.lost_since.is_some()) => "is lost".to_owned(),
            None => host.map_or_else(|| "is not running".to_owned(), Host::why_not_running),
            Some(report) => match (report.data, &report.problem) {
                (Data::Empty, _) => "has no data".to_owned(),
                (Data::Partial, _) => "has an unfinished copy of the data".to_owned(),
                (Data::Foreign, _) => "has data of another service".to_owned(),
                _ if !self.is_verified(context, id) => "has a position that is not on the recorded history".to_owned(),
                _ if self.response::<Sound>(context, id).is_some() && self.is_restored() => {
                    "has responded, but has not caught up with a primary that the backup records".to_owned()
                }
                _ if self.response::<Sound>(context, id).is_some() => {
                    "has responded, but has not caught up with a primary since its data was restored, replaced or reloaded".to_owned()
                }
                (_, Some(problem)) => format!("cannot respond: {problem}"),
                _ if report.log_bound.is_some() => "is still replaying its log".to_owned(),
                (Data::Present | Data::Unknown, None) => "has not responded yet".to_owned(),
            },
        }
    }
}
