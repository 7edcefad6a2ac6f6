//! The cases of rules R14 to R22: voter changes, timing changes, pauses, recovery and fencing.

use super::outages::{suspension, voter_process};
use super::{Case, Expected};
use crate::evidence::{Device, Evidence};
use crate::grants::Grants;
use crate::membership::Membership;
use crate::pause::Pause;
use crate::restore::Restore;
use crate::takeover::Takeover;
use crate::tokens::Tokens;
use crate::voters::Voters;
use crate::watchdog::Watchdog;
use crate::{Violation, Weakened as W};

const TWO_HOLDERS: Expected = Expected::Violates(Violation::TwoHolders);

/// The cases of rules R14 to R22, R28 and R29, by model.
#[must_use]
pub fn control_cases() -> Vec<Case> {
    let models = [
        vouching,
        voters,
        grants,
        pause,
        tokens,
        restore,
        takeover,
        evidence,
        watchdog,
        voter_process,
        suspension,
    ];
    models.into_iter().flat_map(|cases| cases()).collect()
}

fn vouching() -> Vec<Case> {
    let change = |old, new| Membership::<3> { vouching: true, ..Membership::sound(old, new, 1) };
    let safe = |name, model| Case::new(name, None, Expected::Safe, model);
    let (shrink, rule) = ("vouching: 3 voters become 1", W::OutgoingVotersAckUnderTheOldId);
    vec![
        safe(shrink, change(0b111, 0b001)),
        safe("vouching: 1 voter becomes 3", change(0b001, 0b111)),
        safe("vouching: 3 voters become 1, one restart", Membership { restarts: 1, ..change(0b111, 0b001) })
            .middle(),
        Case::new("vouching: swap one of 3", None, Expected::Safe, {
            Membership::<4> { vouching: true, ..Membership::sound(0b0111, 0b1110, 1) }
        })
        .middle(),
        Case::new(shrink, Some(rule), TWO_HOLDERS, change(0b111, 0b001).without(rule)),
    ]
}

fn voters() -> Vec<Case> {
    const SHRINK: &[u8] = &[0b111_1111, 0b1_1111, 0b111, 0b1];
    let safe = |name, lists, new_key| {
        Case::new(name, None, Expected::Safe, Voters { lists, failures: 7, new_key, weakened: None })
    };
    let mutant = |name, rule, lists, failures, violation| {
        let model = Voters { lists, failures, new_key: rule == W::StepIgnoresKeys, weakened: Some(rule) };
        Case::new(name, Some(rule), Expected::Violates(violation), model)
    };
    let lapse = Violation::LapseWithMajority;
    vec![
        safe("voters: 7, 5, 3, 1", SHRINK, false),
        safe("voters: 5, 3, 1, a new key", &SHRINK[1..], true),
        safe("voters: 7, 5, 3, 1, a new key", SHRINK, true).middle(),
        safe("voters: 1, 3, 5, 7, a swap", &[0b1, 0b111, 0b1_1111, 0b111_1111, 0b1111_1110], false),
        safe("voters: 3, a swap, 5, a swap, a new key", &[0b111, 0b1110, 0b11_1110, 0b111_1100], true)
            .middle(),
        mutant("voters: 5, 3, one failure", W::OutgoingVotersAreSilent, &SHRINK[1..3], 1, lapse),
        mutant("voters: 7, 5, 3", W::StepsFollowAtOnce, &SHRINK[..3], 4, lapse),
        mutant("voters: 3, 1", W::OutgoingVoterRemovedAtOnce, &SHRINK[2..], 0, lapse),
        mutant("voters: 5, 3, one failure", W::StepIgnoresKeys, &SHRINK[1..3], 1, Violation::SecretsLost),
    ]
}

fn grants() -> Vec<Case> {
    /// Pause, resume, pause.
    const PAUSES: &[u8] = &[1, 2, 1, 2];
    let three = |name, model: Grants<2>| Case::new(name, None, Expected::Safe, model);
    let any = |name, model: Grants<1>| Case::new(name, None, Expected::Safe, model);
    let mutant = |rule, model| {
        Case::new("grants", Some(rule), TWO_HOLDERS, Grants::<2> { weakened: Some(rule), ..model })
    };
    let old_guard = || Grants { old_guard: true, ..Grants::sound(&[2, 1, 2]) };
    let duplicates = || Grants { duplicates: true, ..Grants::sound(PAUSES) };
    let everything = |limits| Grants { limits, duplicates: true, old_guard: true, weakened: None };
    let mut cases = vec![
        three("grants: 3 voters, limits 1 2 1 2", Grants::sound(PAUSES)),
        three("grants: 3 voters, limits 2 1 2, old guard", old_guard()),
        three("grants: 3 voters, limits 1 2 1 2, duplicates", duplicates()).middle(),
        any("grants: common voter, limits 2 1 3 2, duplicates, old guard", everything(&[2, 1, 3, 2])),
        any("grants: common voter, limits 3 2 1 3, duplicates, old guard", everything(&[3, 2, 1, 3])),
        any("grants: common voter, limits 2 3 1 3 2 3", Grants::sound(&[2, 3, 1, 3, 2, 3])).middle(),
    ];
    let plain = [
        W::OneLongAckSuffices,
        W::GuardFollowsTheLog,
        W::ChangeLowersTheBound,
        W::RestartWaitsForTheLimit,
        W::RestartUsesTheSnapshotBound,
        W::WaitFollowsTheLastGrant,
        W::GuardKeepsItsDeadline,
        W::OldAcksCountInFull,
        W::OldAcksCountFromReceipt,
        W::OldAcksCappedAtThePresentLimit,
        W::LateSettledCounts,
    ];
    cases.extend(plain.map(|rule| mutant(rule, Grants::sound(PAUSES))));
    cases.push(mutant(W::DuplicateGetsTheCurrentGrant, duplicates()));
    cases.push(mutant(W::DuplicateGetsTheFirstTtl, Grants { duplicates: true, ..old_guard() }));
    cases.extend(
        [W::FirstTtlNotAwaited, W::HandoverToAGuardWithoutEpochs].map(|rule| mutant(rule, old_guard())),
    );
    cases
}

fn pause() -> Vec<Case> {
    let safe =
        |name, clocks_step| Case::new(name, None, Expected::Safe, Pause { clocks_step, weakened: None });
    let mutant = |rule, clocks_step, violation| {
        Case::new(
            "pause",
            Some(rule),
            Expected::Violates(violation),
            Pause { clocks_step, weakened: Some(rule) },
        )
    };
    vec![
        safe("pause: correct wall clocks", false),
        safe("pause: wall clocks step", true),
        mutant(W::OnlyTheControllerPauses, false, Violation::LapseInPause),
        mutant(W::OnlyGuardsPause, false, Violation::TwoHolders),
        mutant(W::PromisesByTheWallClock, true, Violation::TwoHolders),
        mutant(W::GrantsDoNotCountDown, false, Violation::PauseOverruns),
    ]
}

fn tokens() -> Vec<Case> {
    let safe =
        |name, clock_behind| Case::new(name, None, Expected::Safe, Tokens { clock_behind, weakened: None });
    let mutant = |rule, clock_behind, violation| {
        Case::new(
            "tokens",
            Some(rule),
            Expected::Violates(violation),
            Tokens { clock_behind, weakened: Some(rule) },
        )
    };
    vec![
        safe("tokens: correct clock", false),
        safe("tokens: clock behind, a host reachable", true),
        mutant(W::IndexContinues, false, Violation::TokenGoesBack),
        mutant(W::IndexJumpsByAConstant, false, Violation::TokenRepeats),
        mutant(W::IncarnationCountsUp, false, Violation::IncarnationRepeats),
        mutant(W::BaseIgnoresReachableHosts, true, Violation::TokenGoesBack),
        mutant(W::RecoveryClockIsBehind, true, Violation::TokenGoesBack),
    ]
}

fn restore() -> Vec<Case> {
    let mutant = |rule, violation| {
        Case::new("restore", Some(rule), Expected::Violates(violation), Restore { weakened: Some(rule) })
    };
    vec![
        Case::new("restore", None, Expected::Safe, Restore { weakened: None }),
        mutant(W::RecoveryKeepsTheCa, Violation::RevokedUserAdmitted),
        mutant(W::RecoveryKeepsTheCa, Violation::RemovedNodeAdmitted),
        mutant(W::RecoveryWithoutAHold, Violation::ServiceStopped),
    ]
}

fn takeover() -> Vec<Case> {
    let safe = |name, voters, outdated| {
        Case::new(name, None, Expected::Safe, Takeover { voters, outdated, weakened: None })
    };
    let mutant = |rule, outdated| {
        let name = if outdated { "takeover: outdated source" } else { "takeover" };
        Case::new(name, Some(rule), TWO_HOLDERS, Takeover { voters: 3, outdated, weakened: Some(rule) })
    };
    vec![
        safe("takeover: 3 voters", 3, false),
        safe("takeover: 5 voters", 5, false),
        safe("takeover: 3 voters, outdated source", 3, true),
        safe("takeover: 5 voters, outdated source", 5, true),
        mutant(W::FollowerKeepsItsVote, false),
        mutant(W::WaitsForTheLongestKnownLease, false),
        mutant(W::WaitStartsAtTheRecovery, false),
        mutant(W::ConfirmedOffVotersReturn, false),
        mutant(W::FollowersHostsIgnored, true),
        mutant(W::FollowersVotersIgnored, true),
        mutant(W::ConfirmedOffVotersHideAChange, true),
    ]
}

fn evidence() -> Vec<Case> {
    let safe = |name, device, held, weakened| {
        Case::new(name, weakened, Expected::Safe, Evidence { device, held, weakened })
    };
    let mutant = |rule, device, held| {
        let name = if held { "evidence: held slot" } else { "evidence" };
        Case::new(name, Some(rule), TWO_HOLDERS, Evidence { device, held, weakened: Some(rule) })
    };
    vec![
        safe("evidence: power, possibly misconfigured", Device::MisconfiguredPower, false, None),
        safe("evidence: power, plug moved after the test", Device::MovedPlug, false, None),
        safe("evidence: power, held slot", Device::Power, true, None),
        safe("evidence: storage, held slot", Device::Storage, true, None),
        safe("evidence: power, held slot", Device::Power, true, Some(W::SessionOpensDuringAFence)),
        mutant(W::ConfirmationNamesTheNode, Device::Power, false),
        mutant(W::UntestedDeviceCloses, Device::MisconfiguredPower, false),
        mutant(W::TestSurvivesAChange, Device::MisconfiguredPower, false),
        mutant(W::HeartbeatsDoNotRefute, Device::MovedPlug, false),
        mutant(W::PlugMovedAndHostCutOff, Device::MovedPlug, false),
        mutant(W::ResetConnectionIsEvidence, Device::Power, false),
        mutant(W::DeadLinkIsEvidence, Device::Power, false),
        mutant(W::NewKernelBootIsEvidence, Device::Power, false),
        mutant(W::SealedFencedKeptOnDisk, Device::Power, false),
        mutant(W::SameKernelProvesAnExit, Device::Power, false),
        mutant(W::SameInodeProvesAnExit, Device::Power, false),
        mutant(W::StorageFenceCloses, Device::Storage, true),
        mutant(W::FenceFreesAnOpenSession, Device::Storage, true),
        mutant(W::CloseFreesAHeldSlot, Device::Power, true),
        mutant(W::WrongDeviceFreesAHeldSlot, Device::MisconfiguredPower, true),
    ]
}

fn watchdog() -> Vec<Case> {
    let safe =
        |name, doubled_wait| Case::new(name, None, Expected::Safe, Watchdog { doubled_wait, weakened: None });
    let mutant = |rule| {
        Case::new("watchdog", Some(rule), TWO_HOLDERS, Watchdog { doubled_wait: false, weakened: Some(rule) })
    };
    vec![
        safe("watchdog: wait T, stalls within the margin", false),
        safe("watchdog: wait 2T, any stall", true),
        mutant(W::LivingGuardAlwaysFeeds),
        mutant(W::SuccessorFeedsAtOnce),
        mutant(W::ExitDisarmsTheWatchdog),
        mutant(W::TimeoutNotReadBack),
        mutant(W::GuardStallsBeforeFeeding),
        mutant(W::WatchdogStopsWithTheHost),
    ]
}
