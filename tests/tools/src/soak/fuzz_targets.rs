//! Runs every fuzz target in turn on mutations of its corpus, with a new seed for each pass.

use super::report::Section;
use super::stage::{Limit, Place, Stage};
use muster_fuzz_targets::{TARGETS, corpus, mutated};
use muster_sim::rng::Rng;

/// The number of inputs per target in one turn.
const TURN: u64 = 500;

#[derive(Debug)]
pub struct HostileInput {
    /// The first seed.
    pub seed: u64,
}

impl Stage for HostileInput {
    fn name(&self) -> String {
        "hostile input".to_owned()
    }

    fn place(&self) -> Place {
        Place::Background
    }

    fn run(&mut self, limit: &Limit<'_>) -> Section {
        let mut section = Section::new(&self.name());
        let (mut inputs, mut seed) = (0, self.seed);
        while !limit.is_over() {
            for target in TARGETS {
                let read = corpus::read(target).unwrap_or_default();
                if read.is_empty() {
                    let missing = target.directory().display().to_string();
                    section.violations.push(format!("the corpus {missing} is not there or empty"));
                    return section;
                }
                let known: Vec<Vec<u8>> = read.into_iter().map(|(_, bytes)| bytes).collect();
                let mut rng = Rng::new(seed);
                // Slow targets have fewer rounds, and get correspondingly fewer inputs here.
                for _ in 0..TURN.min(u64::from(target.rounds)) {
                    if limit.is_over() {
                        break;
                    }
                    inputs += 1;
                    if let Err(found) = target.survives(&mutated(&mut rng, &known)) {
                        let again = format!("MUSTER_HOSTILE_SEED={seed} cargo test -p muster-fuzz-targets");
                        let message = format!("{}: {}", found.target, found.message);
                        section.violations.push(format!("seed {seed}: {message}\nplay it again: {again}"));
                        break;
                    }
                }
            }
            seed += 1;
        }
        section.count("inputs", inputs);
        section.count("targets", TARGETS.len() as u64);
        section
    }
}
