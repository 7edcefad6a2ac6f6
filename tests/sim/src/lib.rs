//! The core simulation: both sans-IO sides of the lease protocol in virtual time, with drifting clocks, lossy networks, crashing
//! voters, guards and machines, and voter changes. A seed determines a whole run.
//!
//! ```text
//!   hosts (guard, kernel timer, tasks, agent) ── network ── replicas (voter's half, log, state, leader's detector)
//!            └───────────── faults ─────────────┴────────────── adversary ──────────────┘
//! ```
//!
//! Checked at every step: a slot never has two holders, every task is dead by its deadline, and no session is closed while its
//! host holds its lease. After the faults, every slot must run again. The rules are a parameter: every mutant must be caught,
//! which shows that the simulation can detect such defects. In one of every [`world::TWIN_EVERY`] seeds of the sound protocol,
//! the production state machine applies the same log (`twin.rs`), and both must agree.
//!
//! Seeds from [`FIRST_TERMS_SEED`] on add timing changes of open sessions, pauses, guards without epochs and up to seven
//! voters (`terms.rs`, `scripts.rs`). They are a separate range, so that changing them leaves the other runs as they are.
//! In a third range, from [`FIRST_SUSPENSION_SEED`] on, guards suspend their tasks and agents crash without their voters
//! (`suspension.rs`, `blips.rs`). Only its leaders wait after an outage: early promises are the worst case for safety.

pub mod adversary;
pub mod blips;
pub mod check;
pub mod clocks;
mod control;
pub mod episodes;
pub mod events;
mod faults;
mod guards;
pub mod host;
pub mod ledger;
mod leftovers;
pub mod mutants;
pub mod network;
pub mod protocol;
mod raft;
pub mod replica;
pub mod rng;
pub mod roster;
mod scripts;
pub mod suspension;
pub mod tally;
mod terms;
mod timer;
mod twin;
pub mod world;

use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;

use muster_core::lease::Sound;

use self::check::Violation;
use self::protocol::Protocol;
use self::tally::Tally;
use self::world::World;

/// The first seed whose run includes R14 to R16.
pub const FIRST_TERMS_SEED: u64 = 1_000_000_000_000_000_000;
/// A survey adds one run that includes R14 to R16 per this many other runs.
const TERMS_EVERY: u64 = 8;

/// The first seed whose run includes R28 and R29. Half of the runs without a script also include R14 to R16.
pub const FIRST_SUSPENSION_SEED: u64 = 2 * FIRST_TERMS_SEED;
/// A survey adds one run that includes R28 and R29 per this many other runs.
const SUSPENSION_EVERY: u64 = 8;

/// The result of a run.
#[derive(Debug)]
pub struct Outcome {
    /// The first violation, if any.
    pub violation: Option<Violation>,
    /// The trace of the run, if one was requested.
    pub story: Vec<String>,
    pub tally: Tally,
}

/// The sound protocol.
#[must_use]
pub fn sound() -> Protocol {
    Protocol::of::<Sound>("sound")
}

/// Runs one seed.
#[must_use]
pub fn run(protocol: Protocol, seed: u64, keep_log: bool) -> Outcome {
    let mut world = World::new(protocol, seed, keep_log);
    world.run();
    let (violation, story) = (world.violation.take(), world.story.take().unwrap_or_default());
    Outcome { violation, story, tally: world.tally }
}

/// The first of `seeds` in which the protocol violates a safety property.
#[must_use]
pub fn first_unsafe(protocol: Protocol, seeds: Range<u64>) -> Option<(u64, Violation)> {
    let mut seeds = seeds;
    seeds.find_map(|seed| {
        let violation = run(protocol, seed, false).violation.filter(Violation::is_unsafe)?;
        Some((seed, violation))
    })
}

/// The combined results of many runs of the sound protocol.
#[derive(Debug, Default)]
pub struct Survey {
    pub tally: Tally,
    /// The seeds that produced a violation.
    pub failures: Vec<(u64, Violation)>,
}

/// Runs the sound protocol on all CPUs until `seeds` is exhausted or `enough` returns true. Every few seeds, it also runs one
/// from each of the ranges that begin at [`FIRST_TERMS_SEED`] and [`FIRST_SUSPENSION_SEED`].
#[must_use]
pub fn survey(seeds: Range<u64>, enough: impl Fn() -> bool + Sync) -> Survey {
    let next = AtomicU64::new(seeds.start);
    let work = || {
        let mut survey = Survey::default();
        while !enough() {
            let seed = next.fetch_add(1, Ordering::Relaxed);
            if seed >= seeds.end {
                break;
            }
            let with_terms = seed.is_multiple_of(TERMS_EVERY).then(|| FIRST_TERMS_SEED + seed / TERMS_EVERY);
            let suspending = seed
                .is_multiple_of(SUSPENSION_EVERY)
                .then(|| FIRST_SUSPENSION_SEED + seed / SUSPENSION_EVERY);
            for seed in std::iter::once(seed).chain(with_terms).chain(suspending) {
                let outcome = run(sound(), seed, false);
                survey.tally.add(&outcome.tally);
                survey.failures.extend(outcome.violation.map(|violation| (seed, violation)));
            }
        }
        survey
    };
    let workers = thread::available_parallelism().map_or(2, std::num::NonZero::get);
    let parts: Vec<Survey> = thread::scope(|scope| {
        let running: Vec<_> = (0..workers).map(|_| scope.spawn(work)).collect();
        running.into_iter().map(|worker| worker.join().expect("a worker does not panic")).collect()
    });
    let mut all = Survey::default();
    for part in parts {
        all.tally.add(&part.tally);
        all.failures.extend(part.failures);
    }
    all.failures.sort_by_key(|(seed, _)| *seed);
    all
}
