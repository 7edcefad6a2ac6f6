//! Mutants: each weakens one rule of the core or of the database, and must lose a write or promote a read-only standby.

use muster_core::promotion::instance::Instance;
use muster_core::promotion::rules::{Rules, Sound};
use muster_core::promotion::{Change, Context, Data, Quorum, ReplicaSet};

use crate::checks::Violation;
use crate::database::Flaw;
use crate::runner::AnyInstance;
use crate::scenarios::*;
use crate::simulation::{is_selected, number, run, trace};

/// The number of seeds that are tried if the recorded one no longer loses a write.
const SEARCH_LIMIT: u64 = 5000;
/// For each mutant, its name and a seed with which it loses a write.
const SEEDS: &str = include_str!("seeds.txt");

/// The rules and the database of a run.
#[derive(Clone, Copy)]
pub struct Variant {
    pub advance: fn(&mut ReplicaSet, &Context) -> Vec<Change>,
    pub instance: fn(u64, u64, Data) -> Box<dyn AnyInstance>,
    pub flaw: Option<Flaw>,
    pub is_sound: bool,
}

pub const SOUND: Variant = Variant { is_sound: true, ..rules::<Sound>() };

const fn rules<R: Rules + 'static>() -> Variant {
    Variant {
        advance: ReplicaSet::advance::<R>,
        instance: |run, copy, data| Box::new(Instance::<R>::new(run, copy, data)),
        flaw: None,
        is_sound: false,
    }
}

const fn flawed(flaw: Flaw) -> Variant {
    Variant { flaw: Some(flaw), ..rules::<Sound>() }
}

/// The rules with one switch turned off.
macro_rules! without {
    ($switch:ident) => {{
        struct Weakened;
        impl Rules for Weakened {
            const $switch: bool = false;
        }
        rules::<Weakened>()
    }};
}

/// It needs three particular elections in a row, so a directed test catches it.
pub const FORK_ON_OLDER_TIMELINE: Variant = without!(FORK_FOLLOWS_LAST_PROMOTION);

struct OneTooFew;

impl Rules for OneTooFew {
    fn responses_needed(quorum: &Quorum) -> usize {
        Sound::responses_needed(quorum).saturating_sub(1)
    }
}

struct Majority;

impl Rules for Majority {
    fn responses_needed(quorum: &Quorum) -> usize {
        quorum.members.len() / 2 + 1
    }
}

const MUTANTS: &[(&str, Scenario, Variant)] = &[
    ("offset-alone", FAILOVERS, without!(COMPARES_TIMELINES)),
    ("twin-timelines", FAILOVERS, flawed(Flaw::TwinTimelines)),
    ("timeline-from-follow", FAILOVERS, flawed(Flaw::TimelineFromFollow)),
    ("timeline-in-table", FAILOVERS, flawed(Flaw::TimelineInTable)),
    ("response-before-close", FAILOVERS, without!(RESPONSE_NEEDS_DETACH)),
    ("response-of-earlier-election", FAILOVERS, without!(RESPONSE_IS_FOR_ONE_ELECTION)),
    ("response-outlives-data", RESTORES, without!(RESPONSE_IS_FOR_ONE_RUN)),
    ("response-before-replay", FAILOVERS, flawed(Flaw::ResponseBeforeReplay)),
    ("still-receiving", SURVIVORS, flawed(Flaw::StillReceiving)),
    ("stale-follow", STALE_AGENTS, without!(DROPS_OLD_DIRECTIVES)),
    ("stale-follow-after-restart", STALE_AGENTS, without!(NEEDS_REGISTERED_RUN)),
    ("one-response-too-few", FAILOVERS, rules::<OneTooFew>()),
    ("majority-of-five", FIVE, rules::<Majority>()),
    ("any-position-wins", FAILOVERS, without!(HIGHEST_WINS)),
    ("new-copy-counts", RESTORES, without!(NEW_COPY_WAITS)),
    ("in-sync-once-streaming", RESTORES, without!(SYNC_NEEDS_BARRIER)),
    ("stale-barrier", RESTORES, flawed(Flaw::StaleBarrier)),
    ("unnoticed-restore", RESTORES, flawed(Flaw::UnnoticedRestore)),
    ("unnoticed-rollback", DISK_IMAGES, flawed(Flaw::UnnoticedRollback)),
    ("undeclared-volatility", VOLATILE, flawed(Flaw::UndeclaredVolatility)),
    ("diverged-copy-follows", FAILOVERS, without!(REWINDS_DIVERGED)),
    ("open-at-once", FAILOVERS, without!(OPEN_NEEDS_BARRIER)),
    ("fork-confirmed-by-shorter-log", FAILOVERS, without!(FORK_NEEDS_WHOLE_LOG)),
    ("fork-confirmed-by-primary", FAILOVERS, without!(FORK_NEEDS_OTHER_MEMBERS)),
    ("fork-confirmed-by-read-only", READ_ONLY, without!(FORK_NEEDS_QUORUM_MEMBERS)),
    ("confirmations-raised-at-once", CONFIRMATIONS, without!(ELECTION_NEEDS_OLD_QUORUM)),
    ("confirmations-raised-without-barrier", CONFIRMATIONS, without!(CHANGE_NEEDS_BARRIER)),
    ("count-lowered-without-barrier", COUNTS, without!(CHANGE_NEEDS_BARRIER)),
    ("count-raised-on-primary-first", COUNTS, without!(ELECTION_NEEDS_NEW_QUORUM)),
    ("pair-alone-on-primary-first", PAIR, without!(ELECTION_NEEDS_NEW_QUORUM)),
    ("pair-rejoined-without-barrier", PAIR, without!(CHANGE_NEEDS_BARRIER)),
    ("quorum-not-applied", CONFIRMATIONS, flawed(Flaw::QuorumNotApplied)),
    ("replaced-under-same-name", REPLACEMENTS, flawed(Flaw::SameName)),
    ("trusted-backup", RECOVERY, flawed(Flaw::TrustedBackup)),
    ("unverified-copy-counts", ADMINISTRATORS, without!(UNVERIFIED_COPY_WAITS)),
    ("unrecorded-timeline-counts", ADMINISTRATORS, without!(TIMELINE_MUST_BE_RECORDED)),
    ("unnoticed-promotion", ADMINISTRATORS, flawed(Flaw::UnnoticedPromotion)),
    ("unnoticed-foreign-records", MIXED_READ_ONLY, flawed(Flaw::UnnoticedForeignRecords)),
    ("retired-members-elect", MOVED_RECOVERY, without!(RESTORED_MEMBERS_MUST_BE_COMPLETE)),
    ("abandoned-history-follows", MOVED_RECOVERY, flawed(Flaw::UnnoticedRecovery)),
    ("read-only-wins", READ_ONLY, without!(READ_ONLY_NEVER_WINS)),
    ("read-only-counts", READ_ONLY, without!(READ_ONLY_NEVER_COUNTS)),
    ("read-only-confirms", READ_ONLY, flawed(Flaw::ReadOnlyConfirms)),
    ("kind-changed-in-place", KINDS, flawed(Flaw::KindChangedInPlace)),
    ("takeover-forgotten-after-recovery", REGIONS, flawed(Flaw::UnmarkedTakeover)),
    ("converted-while-serving", UPGRADES, flawed(Flaw::ConvertedWhileServing)),
    ("rollback-trusts-last-report", UPGRADES, without!(ROLLBACK_NEEDS_STOPPED_SERVER)),
    ("old-version-elected-after-recovery", RECOVERED_UPGRADES, flawed(Flaw::UnmarkedOldData)),
    ("longer-log-is-ignored", STUCK_REPLAYS, without!(BOUND_NEEDS_LONGER_LOG)),
    ("bound-of-earlier-election", STUCK_REPLAYS, without!(BOUND_IS_FOR_ONE_ELECTION)),
    ("bound-of-replay", STUCK_REPLAYS, flawed(Flaw::BoundOfReplay)),
    ("bound-while-receiving", STUCK_REPLAYS, flawed(Flaw::BoundWhileReceiving)),
];

/// A change of the rules or of the simulation changes the runs. The test then searches, and prints new lines for `seeds.txt`.
#[test]
fn every_mutant_loses_a_write() {
    assert!(MUTANTS.iter().any(|(name, ..)| is_selected(name)), "there is no such mutant");
    let mut survivors = Vec::new();
    for &(name, scenario, variant) in MUTANTS.iter().filter(|(name, ..)| is_selected(name)) {
        let recorded =
            SEEDS.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok());
        let loses = |seed: &u64| {
            matches!(
                run(scenario, variant, *seed, false).ledger.violation,
                Some(Violation::LostWrite { .. } | Violation::ReadOnlyPrimary)
            )
        };
        let others = 0..number("MUSTER_SEEDS").unwrap_or(SEARCH_LIMIT);
        let Some(seed) = number("MUSTER_SEED").or(recorded).into_iter().chain(others).find(loses) else {
            survivors.push(name);
            continue;
        };
        println!("{name} {seed}");
        if std::env::var_os("MUSTER_SIMULATE").is_some() {
            println!("{}", trace(scenario, variant, seed));
        }
        let control = run(scenario, SOUND, seed, false).ledger.violation;
        assert_eq!(
            control, None,
            "MUSTER_SIMULATE={} MUSTER_SEED={seed} fails without a mutant",
            scenario.name
        );
    }
    assert!(survivors.is_empty(), "these mutants lost no write: {survivors:?}");
}
