//! Replicated volumes: a model checker that runs the production rules against an abstract DRBD, and its mutants. It assumes no
//! lease and no timing. See `docs/internals/VOLUMES.md`; `--nocapture` prints how each mutant fails.

mod cluster;
mod drbd;
mod faults;
mod record;
mod search;

use muster_core::volume::rules::{Rules, Sound};

use self::faults::Fault::{
    self, AcceptLoss, Delay, DiskFailure, GracefulDisconnect, Isolation, Lag, LastingSuspension, LinkLoss,
    PlacementLoss, Reattachment, Reboot, Recovery, Replacement, Restart, Rollback, Suspension,
};
use self::faults::{EMPTY_IS_CURRENT, FORMATTED_AGAIN, LOST_WRITE, ONLY_COPY_REPLACED};
use self::search::{Faults, Search, Violation};

/// The number of faults of any kind in one run, unless `MUSTER_VOLUME_FAULTS` is set. Three take minutes and several GB.
const FAULTS: usize = 2;

/// The mutants of DRBD's settings and of the programs that carry out the rules.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Flaw {
    /// V2: `fencing resource-only`.
    ResourceOnly,
    /// V3: the handler exits with 4 before the exclusion is committed.
    ExitBeforeCommit,
    /// V5: the holder does not wait for `may_mount`.
    MountsWhileForced,
    /// V5: a primary without a disk is demoted while it can still connect.
    DisklessSecondaryListens,
    /// V6: `resume-io` alone.
    ResumeWithoutDetach,
    /// V7.
    DiscardYoungerPrimary,
    /// V7.
    DiscardLeastChanges,
    /// V9: a replacement keeps the secret, so the replaced copy can connect.
    OldHostAccepted,
    /// V9: a copy that may lack writes fills a replacement.
    AnySource,
    /// V11: a copy is attached without a comparison of its mark.
    IgnoresMark,
    /// V14: frozen tasks survive their holder, and are thawed after V6.
    ThawsWithoutHolder,
    /// V14: the new holder waits for the old primary's demotion instead of disconnecting.
    AwaitsDemotion,
}

/// Defines rules that differ from the sound ones in these constants.
macro_rules! without {
    ($($name:ident: $($rule:ident),+;)+) => {$(
        struct $name;
        impl Rules for $name {
            $(const $rule: bool = false;)+
        }
    )+};
}

without! {
    PlacesOnStale: PLACES_ON_CURRENT;
    OldPlacementExcludes: EXCLUSION_NEEDS_PLACEMENT;
    StaleExcludes: EXCLUSION_NEEDS_CURRENT;
    OldStaleExcludes: EXCLUSION_NEEDS_PLACEMENT, EXCLUSION_NEEDS_CURRENT;
    PlacedStaleExcludes: PLACES_ON_CURRENT, EXCLUSION_NEEDS_CURRENT;
    DisklessExcludes: EXCLUSION_NEEDS_DISK;
    IgnoresEpoch: REPORT_NEEDS_EPOCH;
    TrustsConsistent: DISTRUSTS_CONSISTENT;
    Forces: NEVER_FORCES;
    FormatsAgain: FORMATS_ONCE;
    ReplacesCurrent: REPLACES_ONLY_STALE;
    ReplacementIsCurrent: REPLACEMENT_IS_STALE;
    IgnoresPeerNumber: REPORT_NEEDS_PEER_NUMBER;
    TrustsBackup: RECOVERY_DISTRUSTS;
    OneHostCompares: COMPARISON_NEEDS_BOTH;
    ReconnectsAfterRollback: ROLLBACK_SEPARATES;
    CopiesStaleSingleCopy: SECOND_COPY_NEEDS_SOURCE;
    TrustsSingleCopy: DISTRUSTS_SINGLE_COPY;
}

fn assert_safe<R: Rules>(faults: Faults<'_>, is_strict: bool) -> Search<R> {
    let search = Search::<R>::run(None, faults, is_strict)
        .unwrap_or_else(|Violation { kind, trace }| panic!("{kind}, with {faults:?}:\n{trace}"));
    println!("{}: no violation in {} states with {faults:?}\n", name::<R>(), search.states());
    search
}

fn any_faults() -> Faults<'static> {
    Faults::Any(
        std::env::var("MUSTER_VOLUME_FAULTS").map_or(FAULTS, |count| count.parse().expect("a number")),
    )
}

fn name<R>() -> &'static str {
    std::any::type_name::<R>().rsplit("::").next().unwrap()
}

/// The mutant must fail with these faults, and the sound rules must not.
fn assert_caught<R: Rules>(flaw: Option<Flaw>, faults: &[Fault], expected: &str) {
    let name = flaw.map_or_else(|| name::<R>().to_owned(), |flaw| format!("{flaw:?}"));
    let (faults, is_strict) = (Faults::Sequence(faults), expected == ONLY_COPY_REPLACED);
    let Err(Violation { kind, trace }) = Search::<R>::run(flaw, faults, is_strict) else {
        panic!("the mutant {name} is not caught");
    };
    print!("{name}: {kind}\n{trace}");
    assert_eq!(kind, expected, "{name}");
    assert_safe::<Sound>(faults, is_strict);
}

#[test]
fn no_acknowledged_write_is_lost_and_the_service_runs_again() {
    if let Some(trace) = assert_safe::<Sound>(any_faults(), false).stuck() {
        panic!("the service never runs on two current copies after:\n{trace}");
    }
}

#[test]
fn a_single_copy_gets_a_second_one_without_losing_a_write() {
    let search = Search::<Sound>::run_with_copies(1, None, any_faults(), false);
    let mut search = search.unwrap_or_else(|Violation { kind, trace }| panic!("{kind}:\n{trace}"));
    println!("no violation in {} states", search.states());
    if let Some(trace) = search.stuck() {
        panic!("the service never runs on two current copies after:\n{trace}");
    }
}

#[test]
fn every_mutant_of_the_rules_for_a_single_copy_is_caught() {
    fn violation<R: Rules>(faults: &[Fault]) -> Option<&'static str> {
        let Violation { kind, trace } =
            Search::<R>::run_with_copies(1, None, Faults::Sequence(faults), false).err()?;
        print!("{}: {kind}\n{trace}", name::<R>());
        Some(kind)
    }

    // The second copy has served alone, and the backup does not know it.
    let forgotten_failover = [Reboot, Recovery];
    assert_eq!(violation::<ReplacementIsCurrent>(&[]), Some(EMPTY_IS_CURRENT));
    assert_eq!(violation::<TrustsSingleCopy>(&[PlacementLoss, Recovery]), Some(LOST_WRITE));
    assert_eq!(violation::<CopiesStaleSingleCopy>(&forgotten_failover), Some(LOST_WRITE));
    assert_eq!(violation::<Sound>(&forgotten_failover), None);
}

#[test]
fn both_hosts_can_attach_their_copies_again_for_an_added_volume() {
    for last in [LinkLoss, Reboot, Lag] {
        let faults = [PlacementLoss, Reattachment, Reattachment, last];
        if let Some(trace) = assert_safe::<Sound>(Faults::Sequence(&faults), false).stuck() {
            panic!("the service never runs on two current copies after:\n{trace}");
        }
    }
}

/// After these faults, both copies have writes that the other one lacks.
const SPLIT_BRAIN: [Fault; 4] = [Reboot, Reboot, AcceptLoss, Reboot];

#[test]
fn every_mutant_of_the_rules_is_caught() {
    assert_caught::<PlacesOnStale>(None, &SPLIT_BRAIN, LOST_WRITE);
    assert_caught::<PlacedStaleExcludes>(None, &[LinkLoss, PlacementLoss], LOST_WRITE);
    assert_caught::<OldStaleExcludes>(None, &[PlacementLoss], LOST_WRITE);
    assert_caught::<IgnoresEpoch>(None, &[Delay, LinkLoss, Reboot], LOST_WRITE);
    assert_caught::<TrustsConsistent>(None, &[DiskFailure], LOST_WRITE);
    assert_caught::<Forces>(None, &[GracefulDisconnect, Reboot], LOST_WRITE);
    assert_caught::<FormatsAgain>(None, &[Reboot], FORMATTED_AGAIN);
    assert_caught::<ReplacesCurrent>(None, &[DiskFailure, Replacement], ONLY_COPY_REPLACED);
    assert_caught::<ReplacementIsCurrent>(None, &[LinkLoss, Replacement], EMPTY_IS_CURRENT);
    assert_caught::<IgnoresPeerNumber>(None, &[LinkLoss, Replacement], EMPTY_IS_CURRENT);
    assert_caught::<TrustsBackup>(None, &[LinkLoss, Recovery], FORMATTED_AGAIN);
    assert_caught::<OneHostCompares>(None, &[LinkLoss, Recovery], LOST_WRITE);
    assert_caught::<ReconnectsAfterRollback>(None, &[Rollback, AcceptLoss, Reboot], LOST_WRITE);
}

#[test]
fn every_mutant_of_the_settings_and_programs_is_caught() {
    let caught = |flaw, faults: &[Fault], expected| assert_caught::<Sound>(Some(flaw), faults, expected);
    caught(Flaw::ResourceOnly, &[PlacementLoss], LOST_WRITE);
    caught(Flaw::ExitBeforeCommit, &[LinkLoss, Reboot], LOST_WRITE);
    caught(Flaw::MountsWhileForced, &[Reboot, AcceptLoss, DiskFailure], LOST_WRITE);
    caught(Flaw::DisklessSecondaryListens, &[PlacementLoss, DiskFailure], LOST_WRITE);
    caught(Flaw::ResumeWithoutDetach, &[PlacementLoss], LOST_WRITE);
    caught(Flaw::DiscardYoungerPrimary, &SPLIT_BRAIN, LOST_WRITE);
    caught(Flaw::DiscardLeastChanges, &SPLIT_BRAIN, LOST_WRITE);
    caught(Flaw::OldHostAccepted, &[LinkLoss, Replacement], EMPTY_IS_CURRENT);
    caught(Flaw::AnySource, &[LinkLoss, DiskFailure, Replacement], LOST_WRITE);
    caught(Flaw::IgnoresMark, &[Rollback, Reboot], LOST_WRITE);
    caught(Flaw::ThawsWithoutHolder, &[Suspension, LinkLoss, Restart, PlacementLoss], LOST_WRITE);
}

#[test]
fn a_failover_does_not_wait_for_a_frozen_primary() {
    for frozen in [LastingSuspension, Isolation] {
        let sequences: [&[Fault]; 3] = [&[frozen, LinkLoss], &[Lag, frozen], &[LinkLoss, Delay, frozen]];
        for faults in sequences {
            if let Some(trace) = assert_safe::<Sound>(Faults::Sequence(faults), false).stuck() {
                panic!("the service does not fail over after:\n{trace}");
            }
        }
    }
    let mutant =
        Search::<Sound>::run(Some(Flaw::AwaitsDemotion), Faults::Sequence(&[LastingSuspension]), false);
    assert!(
        mutant.is_ok_and(|mut search| search.stuck().is_some()),
        "the mutant AwaitsDemotion is not caught"
    );
}

/// Without one of these conditions of V3, no write is lost. The first two cover each other, and so do the second and V1: the
/// mutants that lack both are caught above. An exclusion by a host whose disk has failed equals one that was sent just before the
/// failure and delayed, which the sound rules survive; that condition only keeps the good copy current.
#[test]
fn three_conditions_of_an_exclusion_are_redundant() {
    let faults = any_faults();
    assert_safe::<OldPlacementExcludes>(faults, false);
    assert_safe::<StaleExcludes>(faults, false);
    assert_safe::<DisklessExcludes>(faults, false);
}
