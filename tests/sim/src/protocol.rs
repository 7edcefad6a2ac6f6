//! The protocol under test: the core's two sides of the lease under a set of rules, plus the behaviour of the guard and the state
//! that the core cannot express. Trait objects let the simulation be compiled once instead of once per mutant.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use muster_core::id::{BootId, Epoch, MembershipId, NodeId, Reopens, Revision, SessionId};
use muster_core::lease::close::{CloseSession, validate_close, validate_voter_up};
use muster_core::lease::voter::{
    AgeReports, Applied, CloseRequest, FencedEffect, OpenSession, Promise, Refusal, VoterIdentity,
};
use muster_core::lease::{
    Answer, Fenced, Grant, Heartbeat, HostEffect, HostLease, LeaseTiming, Membership, PauseWindow, Phase,
    Probe, Rules, SessionIdentity, Target, Terms, VoterLease, VoterList,
};
use muster_core::time::{HostInstant, Timestamp};

/// The behaviour of the guard, the shim and the replicated state outside the core. Every flag is true in the sound protocol.
#[derive(Clone, Copy, Debug)]
pub struct Habits {
    /// R1: a session's heartbeat sequence numbers continue when the guard executes another binary.
    pub numbers_go_on: bool,
    /// R4: the shim's timer is absolute.
    pub absolute_timer: bool,
    /// R4: the shim's timer allows for the worst possible future slew, not only for the observed one.
    pub timer_assumes_worst_slew: bool,
    /// R4, R10: clean-up commands have succeeded before `Fenced` is sent or a stop is reported.
    pub cleans_up_first: bool,
    /// R4: `Fenced` counts only under the session's key.
    pub fenced_needs_key: bool,
    /// R10: an assignment is rejected while an open session holds the slot.
    pub held_slot_is_refused: bool,
    /// R10: an assignment names the session, and a guard starts it only under that one.
    pub assignment_names_session: bool,
    /// R10: a start needs a valid lease.
    pub start_needs_lease: bool,
    /// R10: a start needs a generation above the last one revoked.
    pub start_needs_newer_generation: bool,
    /// R10: a failed instance is recorded as revoked before it is reported.
    pub failure_is_recorded: bool,
    /// R10: only the guard that holds the session frees a slot.
    pub stopped_names_guard: bool,
    /// R11: tasks die with their guard.
    pub tasks_die_with_guard: bool,
    /// R12: a paused machine's clocks keep running. This is an assumption, not a rule: without it the guarantee does not hold.
    pub clocks_survive_pauses: bool,
    /// R12: no machine is suspended. This is also an assumption: one clock stops during a suspend, and the other may have been
    /// slewed.
    pub machines_stay_awake: bool,
    /// R14: an outgoing voter answers heartbeats, and so vouches for the new voter list.
    pub standbys_vouch: bool,
    /// R15: a guard confirms a shorter lease only after it has re-armed the kernel timer.
    pub arms_before_confirming: bool,
    /// R16: voters grant the remainder of a pause.
    pub pause_extends_grants: bool,
    /// R29: after a network outage, the leader waits before it asks for promises.
    pub waits_after_outage: bool,
    /// R29: for a host with suspended tasks, that wait is as long as the outage.
    pub wait_matches_outage: bool,
    /// R29: the session of a host whose tasks cannot run elsewhere stays open.
    pub awaits_only_host: bool,
    /// R29: the timer is postponed only after the withdrawal of an address is confirmed.
    pub withdrawal_is_confirmed: bool,
}

impl Habits {
    /// The behaviour that LEASES.md specifies.
    pub const SOUND: Self = Self {
        numbers_go_on: true,
        absolute_timer: true,
        timer_assumes_worst_slew: true,
        cleans_up_first: true,
        fenced_needs_key: true,
        held_slot_is_refused: true,
        assignment_names_session: true,
        start_needs_lease: true,
        start_needs_newer_generation: true,
        failure_is_recorded: true,
        stopped_names_guard: true,
        tasks_die_with_guard: true,
        clocks_survive_pauses: true,
        machines_stay_awake: true,
        standbys_vouch: true,
        arms_before_confirming: true,
        pause_extends_grants: true,
        waits_after_outage: true,
        wait_matches_outage: true,
        awaits_only_host: true,
        withdrawal_is_confirmed: true,
    };
}

/// The host's side of the lease, under any rules.
pub trait HostHalf {
    /// See [`HostLease::tenure`].
    fn tenure(&self) -> SessionIdentity;
    /// See [`HostLease::phase`].
    fn phase(&mut self, now: HostInstant) -> Phase;
    /// See [`HostLease::heartbeat`].
    fn heartbeat(&mut self, now: HostInstant) -> Option<Heartbeat>;
    /// See [`HostLease::send_due_in`].
    fn send_due_in(&mut self, now: HostInstant) -> Option<Duration>;
    /// See [`HostLease::targets`].
    fn targets(&self) -> &[Target];
    /// See [`HostLease::list`].
    fn list(&self) -> &VoterList;
    /// See [`HostLease::on_answer`].
    fn on_answer(&mut self, now: HostInstant, answer: &Answer) -> HostEffect;
    /// See [`HostLease::deadline`].
    fn deadline(&self) -> Option<HostInstant>;
    /// See [`HostLease::kill_at`].
    fn kill_at(&self) -> Option<HostInstant>;
    /// See [`HostLease::timer_boottime_ns`].
    fn timer_boottime_ns(&mut self, now: HostInstant) -> Option<u64>;
    /// See [`HostLease::end`].
    fn end(&mut self, now: HostInstant);
    /// See [`HostLease::nothing_left`].
    fn nothing_left(&mut self, now: HostInstant);
    /// See [`HostLease::fenced`].
    fn fenced(&mut self, now: HostInstant) -> Option<Fenced>;
    /// The epoch of [`HostLease::epoch`].
    fn epoch(&self) -> Option<Epoch>;
    /// See [`HostLease::unconfirmed_epoch`].
    fn unconfirmed_epoch(&self) -> Option<Epoch>;
    /// See [`HostLease::confirm_epoch`].
    fn confirm_epoch(&mut self, epoch: Epoch);
    /// See [`HostLease::probe`].
    fn probe(&mut self, now: HostInstant) -> Option<Probe>;
    /// See [`HostLease::suspend_at`].
    fn suspend_at(&self) -> Option<HostInstant>;
    /// See [`HostLease::must_suspend`].
    fn must_suspend(&mut self, now: HostInstant) -> bool;
    /// See [`HostLease::may_resume`].
    fn may_resume(&mut self, now: HostInstant) -> bool;
    /// See [`HostLease::tasks_frozen`].
    fn tasks_frozen(&mut self, now: HostInstant, until: HostInstant) -> bool;
    /// See [`HostLease::resume`].
    fn resume(&mut self, now: HostInstant) -> bool;
    /// Applies [`HostLease::save`] and [`HostLease::restore`]. Unless `numbers_go_on`, the record of sent heartbeats is dropped.
    fn re_executed(&self, now: HostInstant, numbers_go_on: bool) -> Box<dyn HostHalf>;
}

impl<R: Rules> HostHalf for HostLease<R> {
    fn tenure(&self) -> SessionIdentity {
        Self::tenure(self)
    }
    fn phase(&mut self, now: HostInstant) -> Phase {
        Self::phase(self, now)
    }
    fn heartbeat(&mut self, now: HostInstant) -> Option<Heartbeat> {
        Self::heartbeat(self, now, true)
    }
    fn send_due_in(&mut self, now: HostInstant) -> Option<Duration> {
        Self::send_due_in(self, now)
    }
    fn list(&self) -> &VoterList {
        Self::list(self)
    }
    fn targets(&self) -> &[Target] {
        Self::targets(self)
    }
    fn on_answer(&mut self, now: HostInstant, answer: &Answer) -> HostEffect {
        Self::on_answer(self, now, answer)
    }
    fn deadline(&self) -> Option<HostInstant> {
        Self::deadline(self)
    }
    fn kill_at(&self) -> Option<HostInstant> {
        Self::kill_at(self)
    }
    fn timer_boottime_ns(&mut self, now: HostInstant) -> Option<u64> {
        Self::timer_boottime_ns(self, now)
    }
    fn end(&mut self, now: HostInstant) {
        Self::end(self, now);
    }
    fn nothing_left(&mut self, now: HostInstant) {
        Self::nothing_left(self, now);
    }
    fn fenced(&mut self, now: HostInstant) -> Option<Fenced> {
        Self::fenced(self, now)
    }
    fn epoch(&self) -> Option<Epoch> {
        Self::epoch(self).map(|held| held.epoch)
    }
    fn unconfirmed_epoch(&self) -> Option<Epoch> {
        Self::unconfirmed_epoch(self)
    }
    fn confirm_epoch(&mut self, epoch: Epoch) {
        Self::confirm_epoch(self, epoch);
    }
    fn probe(&mut self, now: HostInstant) -> Option<Probe> {
        Self::probe(self, now)
    }
    fn suspend_at(&self) -> Option<HostInstant> {
        Self::suspend_at(self)
    }
    fn must_suspend(&mut self, now: HostInstant) -> bool {
        Self::must_suspend(self, now)
    }
    fn may_resume(&mut self, now: HostInstant) -> bool {
        Self::may_resume(self, now)
    }
    fn tasks_frozen(&mut self, now: HostInstant, until: HostInstant) -> bool {
        Self::tasks_frozen(self, now, until)
    }
    fn resume(&mut self, now: HostInstant) -> bool {
        Self::resume(self, now)
    }
    fn re_executed(&self, now: HostInstant, numbers_go_on: bool) -> Box<dyn HostHalf> {
        let mut state = self.save();
        if !numbers_go_on {
            state.base_seq = 0;
            state.sends.clear();
            state.votes.clear();
        }
        Box::new(Self::restore(now, state))
    }
}

/// The voter's side of the lease, under any rules.
pub trait VoterHalf {
    /// See [`VoterLease::set_pending`].
    fn set_pending(&mut self, pending: &BTreeSet<MembershipId>);
    /// See [`VoterLease::list_applied`].
    fn list_applied(&mut self, now: HostInstant, list: Arc<VoterList>);
    /// See [`VoterLease::voter_up_applied`].
    fn voter_up_applied(&mut self, voter: NodeId, boot: BootId);
    /// See [`VoterLease::session_opened`].
    fn session_opened(&mut self, now: HostInstant, open: OpenSession);
    /// See [`VoterLease::session_closed`].
    fn session_closed(&mut self, session: SessionId);
    /// See [`VoterLease::session_reopened`].
    fn session_reopened(&mut self, now: HostInstant, session: SessionId, reopens: Reopens);
    /// See [`VoterLease::terms_applied`].
    fn terms_applied(&mut self, now: HostInstant, session: SessionId, terms: Terms);
    /// See [`VoterLease::set_wall_clock`].
    fn set_wall_clock(&mut self, wall: Timestamp);
    /// See [`VoterLease::applied_to`].
    fn applied_to(&mut self, revision: Revision);
    /// See [`VoterLease::snapshot_installed`].
    fn snapshot_installed(&mut self, now: HostInstant, applied: Applied);
    /// See [`VoterLease::tick`].
    fn tick(&mut self, now: HostInstant);
    /// See [`VoterLease::on_heartbeat`].
    fn on_heartbeat(&mut self, now: HostInstant, heartbeat: &Heartbeat) -> Option<Answer>;
    /// See [`VoterLease::validate_probe`].
    fn on_probe(&mut self, probe: &Probe) -> Option<Answer>;
    /// See [`VoterLease::on_fenced`].
    fn on_fenced(&self, fenced: &Fenced) -> FencedEffect;
    /// See [`VoterLease::ages`].
    fn ages(&mut self, now: HostInstant) -> AgeReports;
    /// See [`VoterLease::promise`].
    fn promise(&mut self, now: HostInstant, request: CloseRequest) -> Result<Promise, Refusal>;
}

impl<R: Rules> VoterHalf for VoterLease<R> {
    fn set_pending(&mut self, pending: &BTreeSet<MembershipId>) {
        Self::set_pending(self, pending);
    }
    fn list_applied(&mut self, now: HostInstant, list: Arc<VoterList>) {
        Self::list_applied(self, now, list);
    }
    fn voter_up_applied(&mut self, voter: NodeId, boot: BootId) {
        Self::voter_up_applied(self, voter, boot);
    }
    fn session_opened(&mut self, now: HostInstant, open: OpenSession) {
        Self::session_opened(self, now, open);
    }
    fn session_closed(&mut self, session: SessionId) {
        Self::session_closed(self, session);
    }
    fn session_reopened(&mut self, now: HostInstant, session: SessionId, reopens: Reopens) {
        Self::session_reopened(self, now, session, reopens);
    }
    fn terms_applied(&mut self, now: HostInstant, session: SessionId, terms: Terms) {
        Self::terms_applied(self, now, session, terms);
    }
    fn set_wall_clock(&mut self, wall: Timestamp) {
        Self::set_wall_clock(self, wall);
    }
    fn applied_to(&mut self, revision: Revision) {
        Self::applied_to(self, revision);
    }
    fn snapshot_installed(&mut self, now: HostInstant, applied: Applied) {
        Self::snapshot_installed(self, now, applied);
    }
    fn tick(&mut self, now: HostInstant) {
        Self::tick(self, now);
    }
    fn on_heartbeat(&mut self, now: HostInstant, heartbeat: &Heartbeat) -> Option<Answer> {
        Self::on_heartbeat(self, now, heartbeat)
    }
    fn on_probe(&mut self, probe: &Probe) -> Option<Answer> {
        self.validate_probe(probe).ok()
    }
    fn on_fenced(&self, fenced: &Fenced) -> FencedEffect {
        Self::on_fenced(self, fenced)
    }
    fn ages(&mut self, now: HostInstant) -> AgeReports {
        Self::ages(self, now)
    }
    fn promise(&mut self, now: HostInstant, request: CloseRequest) -> Result<Promise, Refusal> {
        Self::promise(self, now, request)
    }
}

type JudgeClose = fn(&CloseSession, Option<Reopens>, &Membership, &dyn Fn(NodeId) -> Option<BootId>) -> bool;

/// One protocol: the sound one or a mutant.
#[derive(Clone, Copy)]
pub struct Protocol {
    /// The mutant's name, or `sound`.
    pub name: &'static str,
    /// The number of the rule that is removed or weakened.
    pub rule: &'static str,
    pub habits: Habits,
    /// Creates the host's side from a grant.
    pub host: fn(HostInstant, Grant) -> Box<dyn HostHalf>,
    /// Starts a voter.
    pub voter: fn(HostInstant, VoterIdentity, Applied) -> Box<dyn VoterHalf>,
    /// R7.
    pub validate_close: JudgeClose,
    /// R8.
    pub validate_voter_up: fn(BootId, BootId, BootId) -> bool,
    /// R15: see [`Terms::raised`].
    pub raised: fn(&Terms, Epoch, LeaseTiming, Option<PauseWindow>) -> Terms,
    /// R15: see [`Terms::settled`].
    pub settled: fn(&Terms, Epoch) -> Option<Terms>,
}

impl Protocol {
    /// The protocol under these rules and sound habits.
    #[must_use]
    pub fn of<R: Rules>(name: &'static str) -> Self {
        Self {
            name,
            rule: "",
            habits: Habits::SOUND,
            host: |now, grant| Box::new(HostLease::<R>::new(now, grant)),
            voter: |now, identity, applied| Box::new(VoterLease::<R>::new(now, identity, applied)),
            validate_close: |close, open, membership, boot| {
                validate_close::<R>(close, open, membership, boot).is_ok()
            },
            validate_voter_up: |current, boot, replaces| {
                validate_voter_up::<R>(current, boot, replaces).is_ok()
            },
            raised: Terms::raised::<R>,
            settled: Terms::settled::<R>,
        }
    }

    /// The first seed of the range that is searched to catch this mutant.
    #[must_use]
    pub fn first_seed(&self) -> u64 {
        match self.rule {
            "R14" | "R15" | "R16" => crate::FIRST_TERMS_SEED,
            "R29" => crate::FIRST_SUSPENSION_SEED,
            _ => 0,
        }
    }

    /// Whether nothing is removed or weakened.
    #[must_use]
    pub fn is_sound(&self) -> bool {
        self.rule.is_empty()
    }
}
