//! The mutants: each removes or weakens one rule of LEASES.md. `docs/internals/proof.md` lists them.

use muster_core::lease::{Rules, Sound};
use muster_core::time::HostInstant;

use super::protocol::{Habits, Protocol};

macro_rules! mutants {
    ($($rule:literal $name:ident { $($body:tt)* })*) => {
        $(
            #[derive(Clone, Copy, Debug, Default)]
            struct $name;
            impl Rules for $name { $($body)* }
        )*
        /// Mutants of the core's rules.
        fn of_rules() -> Vec<Protocol> {
            vec![$(Protocol { rule: $rule, ..Protocol::of::<$name>(stringify!($name)) }),*]
        }
    };
}

mutants! {
    "W" ClosingAgeIsTtl { fn closing_age_ms(ttl_ms: u32) -> u64 { u64::from(ttl_ms) } }
    "W" ClosingAgeForgetsOneClock {
        fn closing_age_ms(ttl_ms: u32) -> u64 { (u64::from(ttl_ms) * 101).div_ceil(100) }
    }
    "R2b" AcksBetweenAppendAndApply { const GATE_ON_APPEND: bool = false; }
    "R2c" AcksBeforeVoterUp { const NEEDS_VOTER_UP: bool = false; }
    "R2d" AcksUnknownSessions { const UNKNOWN_IS_NOT_OPEN: bool = false; }
    "R5" AgeReportTakenForAPromise { const PROMISE_ENDS_ACKS: bool = false; }
    "R3" LeaseOnOneAck { const LEASE_NEEDS_MAJORITY: bool = false; }
    "R3" GrantedListForEver { const FOLLOWS_MEMBERSHIP: bool = false; }
    "R3" ListOfOneVoterAdopted { const LIST_NEEDS_MAJORITY: bool = false; }
    "R3" LeaseFromReceipt {
        fn lease_base(_sent: HostInstant, received: HostInstant) -> HostInstant { received }
    }
    "R4" KillsAtTheDeadline { fn kill_budget_ms(_kill_budget_ms: u32) -> u32 { 0 } }
    "R5" PromisesNameTheRequestedMembership { const PROMISE_NAMES_OWN_MEMBERSHIP: bool = false; }
    "R5" PromisesNameTheRequestedReopens { const PROMISE_NAMES_OWN_REOPENS: bool = false; }
    "R5" PromisesAtAnyAge { const PROMISE_NEEDS_AGE: bool = false; }
    "R6" NoResetAtStart { const RESET_ON_START: bool = false; }
    "R6" NoResetAtMembership { const RESET_ON_MEMBERSHIP: bool = false; }
    "R6" NoResetAtSnapshot { const RESET_ON_SNAPSHOT: bool = false; }
    "R5, R7" CloseOnOnePromise { const CLOSE_NEEDS_MAJORITY: bool = false; }
    "R7" CloseUnderAnyMembership { const CLOSE_CHECKS_MEMBERSHIP: bool = false; }
    "R7" CloseWithOldBoots { const CLOSE_CHECKS_BOOTS: bool = false; }
    "R8" LateVoterUpTaken { const VOTER_UP_NAMES_PREDECESSOR: bool = false; }
    "R9" ReopenVoidsNothing { const CLOSE_CHECKS_REOPENS: bool = false; }
    "R9" ReopenForgetsEveryPromise { const REOPEN_KEEPS_NEWER_PROMISES: bool = false; }
    "R15" NewEpochLowersTheBound { const NEW_EPOCH_KEEPS_BOUND: bool = false; }
    "R15" LateSettledCounts { const SETTLED_NEEDS_CURRENT_EPOCH: bool = false; }
    "R15" WaitCoversTheLastGrant { const WAIT_COVERS_EVERY_GRANT: bool = false; }
    "R15" WaitIgnoresRollbacks { const UNSETTLED_COVERS_FIRST_TTL: bool = false; }
    "R15" ResetWaitsForTheLimit { const RESET_WAITS_FOR_BOUND: bool = false; }
    "R15" NewEpochKeepsTheDeadline { const NEW_EPOCH_SHORTENS_LEASE: bool = false; }
    "R15" OldAcksCountInFull { const OLD_ACKS_ARE_CAPPED: bool = false; }
    "R29" HeartbeatsWithoutProbes { const HEARTBEATS_FOLLOW_PROBES: bool = false; }
    "R29" ProbeRenews { const PROBE_RENEWS_NOTHING: bool = false; }
    "R29" OutageTimedBySlewedClock { const REPORTS_RAW_AGE: bool = false; }
}

/// Mutants of guard, shim and replicated state.
fn of_habits() -> Vec<Protocol> {
    let sound = Protocol::of::<Sound>("sound");
    let with = |rule, name, change: fn(&mut Habits)| {
        let mut protocol = Protocol { rule, name, ..sound };
        change(&mut protocol.habits);
        protocol
    };
    vec![
        with("R1", "NumbersBeginAnew", |habits| habits.numbers_go_on = false),
        with("R4", "RelativeTimer", |habits| habits.absolute_timer = false),
        with("R4", "TimerTrustsTheSeenSlew", |habits| habits.timer_assumes_worst_slew = false),
        with("R4", "FencedBeforeCleanUp", |habits| habits.cleans_up_first = false),
        with("R4", "FencedByNodeIdentity", |habits| habits.fenced_needs_key = false),
        with("R10", "HeldSlotAssigned", |habits| habits.held_slot_is_refused = false),
        with("R10", "AssignmentNamesTheNodeOnly", |habits| habits.assignment_names_session = false),
        with("R10", "StartWithoutALease", |habits| habits.start_needs_lease = false),
        with("R10", "RevokedGenerationStarted", |habits| habits.start_needs_newer_generation = false),
        with("R10", "FailureFreesWithoutRevoke", |habits| habits.failure_is_recorded = false),
        with("R10", "AnyGuardFreesASlot", |habits| habits.stopped_names_guard = false),
        with("R11", "TasksOutliveTheirGuard", |habits| habits.tasks_die_with_guard = false),
        with("R12", "ClocksStopInPauses", |habits| habits.clocks_survive_pauses = false),
        with("R12", "MachinesAreSuspended", |habits| habits.machines_stay_awake = false),
        with("R14", "OutgoingVotersAreSilent", |habits| habits.standbys_vouch = false),
        with("R15", "ConfirmsBeforeArming", |habits| habits.arms_before_confirming = false),
        with("R16", "PauseExtendsNoGrant", |habits| habits.pause_extends_grants = false),
        with("R29", "NoWaitAfterOutage", |habits| habits.waits_after_outage = false),
        with("R29", "ShortWaitAfterOutage", |habits| habits.wait_matches_outage = false),
        with("R29", "OnlyHostIsNotAwaited", |habits| habits.awaits_only_host = false),
        with("R29", "WithdrawalIsNotAwaited", |habits| habits.withdrawal_is_confirmed = false),
    ]
}

#[must_use]
pub fn mutants() -> Vec<Protocol> {
    let mut all = of_rules();
    all.extend(of_habits());
    all
}

/// The protocol of that name: `sound` or a mutant.
#[must_use]
pub fn named(name: &str) -> Option<Protocol> {
    let mut all = mutants();
    all.push(Protocol::of::<Sound>("sound"));
    all.into_iter().find(|protocol| protocol.name == name)
}
