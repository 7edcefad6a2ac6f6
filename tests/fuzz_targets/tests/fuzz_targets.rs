//! Fuzz regression tests (docs/decisions/0018-fuzzing.md): every target must survive all past findings and a few thousand
//! mutations of the corpus. `just fuzz TARGET SECONDS` searches for more.
//!
//! `MUSTER_HOSTILE_SEED` and `MUSTER_HOSTILE_SECONDS` (per target) select other inputs and longer runs. `MUSTER_WRITE_CORPUS=1`
//! regenerates the seeds of the corpus.

use std::time::Duration;

use muster_fuzz_targets::{Found, TARGETS, Target, corpus, mutated};
use muster_harness::wait::Moment;
use muster_sim::rng::Rng;

fn number_from(variable: &str) -> Option<u64> {
    std::env::var(variable).ok().map(|text| text.parse().expect("a number"))
}

/// Saves the input in the corpus, where libFuzzer and the next run find it, and fails the test.
fn report(target: &Target, found: &Found) -> ! {
    let path = target.directory().join(format!("found-{:08x}", crc32c::crc32c(&found.input)));
    let kept = std::fs::write(&path, &found.input);
    panic!("{}: {}\nthe input is in {} ({kept:?})", found.target, found.message, path.display());
}

fn play(target: &Target) {
    let files = corpus::read(target).expect("the corpus can be read");
    assert!(!files.is_empty(), "{} has no corpus", target.name);
    for (path, bytes) in &files {
        if let Err(found) = target.survives(bytes) {
            panic!("{}: {}\nby {}", target.name, found.message, path.display());
        }
    }
    let inputs: Vec<Vec<u8>> = files.into_iter().map(|(_, bytes)| bytes).collect();
    let mut rng = Rng::new(number_from("MUSTER_HOSTILE_SEED").unwrap_or(1));
    let seconds = number_from("MUSTER_HOSTILE_SECONDS").map(Duration::from_secs);
    let begun = Moment::now();
    let mut round = 0;
    while seconds.map_or(round < target.rounds, |limit| begun.elapsed() < limit) {
        round += 1;
        if let Err(found) = target.survives(&mutated(&mut rng, &inputs)) {
            report(target, &found);
        }
    }
    assert!(round > 0, "no changed input was tried");
}

/// Defines one test per target, so that the targets run in parallel.
macro_rules! targets {
    ($($name:ident)*) => {
        $(#[test]
        fn $name() {
            play(&Target::named(stringify!($name)).expect("a target"));
        })*

        #[test]
        fn every_target_is_tested_here() {
            let mut here = vec![$(stringify!($name)),*];
            here.sort_unstable();
            assert_eq!(here, TARGETS.iter().map(|target| target.name).collect::<Vec<_>>());
        }
    };
}

targets!(apply crontab dns_query guard_frames guard_lease http_response log_files mount_table requests service_file settings snapshot voter words);

#[test]
fn no_extreme_number_in_an_entry_breaks_validation_apply_or_planning() {
    let (target, inputs) =
        (Target::named("apply").expect("a target"), muster_fuzz_targets::extreme_entries());
    assert!(inputs.len() > 1000, "only {} inputs", inputs.len());
    let failures = inputs.iter().filter_map(|input| target.survives(input).err());
    let causes: std::collections::BTreeSet<String> =
        failures.map(|found| format!("{:.300}", found.message)).collect();
    assert!(causes.is_empty(), "{causes:#?}");
}

#[test]
fn seed_corpus_is_up_to_date() {
    let write = std::env::var_os("MUSTER_WRITE_CORPUS").is_some();
    for target in TARGETS {
        if write {
            corpus::write(target).expect("the corpus can be written");
        }
        for (name, bytes) in corpus::seeds(target) {
            let kept = std::fs::read(target.directory().join(&name)).ok();
            assert!(
                kept.as_ref() == Some(&bytes),
                "{}/{name} is old: set MUSTER_WRITE_CORPUS=1",
                target.name
            );
        }
    }
}
