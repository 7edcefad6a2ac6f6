//! The cases of rules R28 and R29: the voter process and suspension.

use super::{Case, Expected};
use crate::suspension::Suspension;
use crate::voter_process::VoterProcess;
use crate::{Violation, Weakened as W};

const TWO_HOLDERS: Expected = Expected::Violates(Violation::TwoHolders);

pub(super) fn voter_process() -> Vec<Case> {
    let mutant = |rule| {
        let rollbacks = rule == W::InheritedGateFollowsTheLog;
        let model = VoterProcess { restarts: 1, rollbacks, weakened: Some(rule) };
        Case::new("voter process", Some(rule), TWO_HOLDERS, model)
    };
    let sound = VoterProcess { restarts: 2, rollbacks: true, weakened: None };
    vec![
        Case::new("voter process: two restarts, rollbacks", None, Expected::Safe, sound),
        mutant(W::NewProcessKeepsBoot),
        mutant(W::NewProcessKeepsNoWait),
        mutant(W::OldProcessSurvives),
        mutant(W::PromiseStaysInAgent),
        mutant(W::ReplaysTheLog),
        mutant(W::AttachClearsPromises),
        mutant(W::GateIsNotAwaited),
        mutant(W::AttachOpensGate),
        mutant(W::GatePrecedesTheView),
        mutant(W::InheritedGateFollowsTheLog),
        mutant(W::MoveForgetsPromises),
        mutant(W::MoveResetsNoAge),
        mutant(W::SuccessorStartsEarly),
        mutant(W::SuccessorHasAppliedLess),
    ]
}

pub(super) fn suspension() -> Vec<Case> {
    let mutant = |rule| {
        let (drift, epochs) = (rule == W::ClosingAgeIsTtl, rule == W::FrozenTasksConfirmAnEpoch);
        Case::new("suspension", Some(rule), TWO_HOLDERS, Suspension { drift, epochs, weakened: Some(rule) })
    };
    let sound = Suspension { drift: true, epochs: true, weakened: None };
    vec![
        Case::new("suspension: clock drift, a shortened lease", None, Expected::Safe, sound),
        mutant(W::ClosingAgeIsTtl),
        mutant(W::RelativeTimer),
        mutant(W::PostponesBeforeFreeze),
        mutant(W::TrustsTheCgroup),
        mutant(W::PostponesBeforeFilter),
        mutant(W::DetachesBeforeArming),
        mutant(W::FencedWhileSuspended),
        mutant(W::ProbeRenews),
        mutant(W::ProbeAdvancesTheSequence),
        mutant(W::ResumesOnOneAck),
        mutant(W::ResumesFromReceipt),
        mutant(W::ThawsBeforeArming),
        mutant(W::ThawsUnconfirmed),
        mutant(W::OldConfirmationAllowsAThaw),
        mutant(W::FrozenTasksConfirmAnEpoch),
        mutant(W::ThawsToStop),
        mutant(W::ForeignThawDuringAStall),
    ]
}
