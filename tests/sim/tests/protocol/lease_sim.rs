//! The lease protocol in the core simulation: the sound rules pass every seed, and every mutant is caught.
//!
//! `just replay 325 LeaseOnOneAck` prints the trace of one seed, for the sound protocol or a mutant.
//!
//! `MUSTER_SIM_SEEDS` sets the number of seeds for the sound protocol. The default depends on whether the short or the long form
//! is selected (`muster_test_support::length`).

#![allow(clippy::print_stdout, reason = "the counts are printed")]

use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

use crate::proof::{self, Section};
use muster_sim::check::Violation;
use muster_sim::protocol::Protocol;
use muster_sim::{FIRST_SUSPENSION_SEED, FIRST_TERMS_SEED, first_unsafe, mutants, run, sound, survey};
use muster_test_support::length;

/// The number of seeds in the short form: enough for every kind of event to occur, and few enough to run after each change.
const FEW_SEEDS: u64 = 3_000;
const SOUND_SEEDS: u64 = 20_000;
/// A mutant must be caught within this many seeds.
const MUTANT_SEEDS: u64 = 1000;
/// The number of trace lines shown for a failed run.
const LAST_LINES: usize = 60;

/// The last lines of a failed run's trace, which make the failure report self-contained.
fn end_of_story(protocol: Protocol, seed: u64) -> String {
    let story = run(protocol, seed, true).story;
    let skipped = story.len().saturating_sub(LAST_LINES);
    format!("seed {seed}, after {skipped} lines:\n{}", story[skipped..].join("\n"))
}

#[test]
fn the_sound_protocol_survives_every_seed() {
    let seeds = length::number("MUSTER_SIM_SEEDS", FEW_SEEDS, SOUND_SEEDS);
    let survey = survey(0..seeds, || false);
    print!("{}", survey.tally);
    let idle = survey.tally.counts().into_iter().filter(|(name, count)| *count == 0 && *name != "violations");
    let idle: Vec<_> = idle.collect();
    assert!(idle.is_empty(), "this never happened: {idle:?}");
    if let Some((seed, violation)) = survey.failures.first() {
        panic!("{violation}\n{}", end_of_story(sound(), *seed));
    }
}

/// In the first seed, a leader that has lost its vote is asked for another change of the voters. In the second, the only
/// replicas that can win an election have appended their own removal.
#[test]
fn the_sound_protocol_survives_the_removal_of_the_leader() {
    for seed in [1_000_000_000_331_857_009, 1_000_000_000_331_858_209] {
        if let Some(violation) = run(sound(), seed, false).violation {
            panic!("{violation}\n{}", end_of_story(sound(), seed));
        }
    }
}

/// In these seeds, a host returns late from a network outage while the voters' clocks are slewed.
#[test]
fn the_sound_protocol_awaits_a_late_host_despite_clock_slew() {
    for seed in [430, 549, 1501].map(|offset| FIRST_SUSPENSION_SEED + offset) {
        if let Some(violation) = run(sound(), seed, false).violation {
            panic!("{violation}\n{}", end_of_story(sound(), seed));
        }
    }
}

/// The first seed that catches each mutant, in the order of the mutants.
fn caught(all: &[Protocol]) -> Vec<Option<(u64, Violation)>> {
    let next = AtomicUsize::new(0);
    let work = || {
        let mut caught = Vec::new();
        loop {
            let at = next.fetch_add(1, Ordering::Relaxed);
            let Some(mutant) = all.get(at) else { return caught };
            let first = mutant.first_seed();
            caught.push((at, first_unsafe(*mutant, first..first + MUTANT_SEEDS)));
        }
    };
    let mut caught: Vec<(usize, Option<(u64, Violation)>)> = thread::scope(|scope| {
        let workers = thread::available_parallelism().map_or(2, std::num::NonZero::get);
        let running: Vec<_> = (0..workers).map(|_| scope.spawn(work)).collect();
        running.into_iter().flat_map(|worker| worker.join().expect("a worker does not panic")).collect()
    });
    caught.sort_by_key(|(at, _)| *at);
    caught.into_iter().map(|(_, seen)| seen).collect()
}

#[test]
fn every_mutant_is_caught() {
    let all = mutants::mutants();
    let caught = caught(&all);
    let survivors = all.iter().zip(&caught).filter(|(_, seen)| seen.is_none()).map(|(mutant, _)| mutant.name);
    let survivors: Vec<&str> = survivors.collect();
    assert!(survivors.is_empty(), "the simulation is blind for {survivors:?}");
    let row = |(mutant, seen): (&Protocol, &Option<(u64, Violation)>)| {
        let (seed, violation) = seen.as_ref()?;
        let name = format!("`{}`", mutant.name);
        Some(vec![
            mutant.rule.to_owned(),
            name,
            (seed - mutant.first_seed() + 1).to_string(),
            violation.kind().to_owned(),
        ])
    };
    let rows: Vec<Vec<String>> = all.iter().zip(&caught).filter_map(row).collect();
    let table = proof::table(&["rule", "mutant", "seeds needed", "first seen as"], &rows);
    print!("{table}");
    proof::settle(Section::Mutants, &table).unwrap_or_else(|why| panic!("{why}"));
}

#[test]
fn same_seed_reproduces_the_run() {
    for seed in [1, 2, 3, FIRST_TERMS_SEED + 1, FIRST_SUSPENSION_SEED] {
        assert_eq!(run(sound(), seed, true).story, run(sound(), seed, true).story, "seed {seed}");
    }
}
