//! The child process that executes one run.

use std::collections::BTreeMap;
use std::process::ExitCode;

use serde::{Deserialize, Serialize};

use crate::mutant::Mutant;
use crate::run::{Outcome, Plan};
use crate::trace::{self, TraceMode};
use crate::world::World;

/// The prefix of the result line.
pub const RESULT: &str = "RESULT ";

/// The result that the child process reports.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunSummary {
    /// The name and the description of each violation.
    pub violations: Vec<(String, String)>,
    /// Faults by kind.
    pub faults: BTreeMap<String, u64>,
    /// Acknowledged writes.
    pub writes: u64,
    /// Answered reads.
    pub reads: u64,
    /// Tasks that were started.
    pub starts: u64,
    /// Messages that arrived.
    pub messages: u64,
    pub length_ms: u64,
    /// The time from the healing until all services ran.
    pub placed_after_ms: u64,
    /// The number of trace lines, their digest, and the digest of all messages.
    pub digest: (u64, u64, u64),
}

impl From<Outcome> for RunSummary {
    fn from(outcome: Outcome) -> Self {
        let ms = |ns: u64| ns / 1_000_000;
        let violations = outcome.violations.into_iter();
        Self {
            violations: violations
                .map(|v| (v.promise.to_owned(), format!("at {} ms: {}", ms(v.at_ns), v.description)))
                .collect(),
            faults: outcome.faults.into_iter().map(|(fault, count)| (format!("{fault:?}"), count)).collect(),
            writes: outcome.writes,
            reads: outcome.reads,
            starts: outcome.starts,
            messages: outcome.messages,
            length_ms: ms(outcome.length_ns),
            placed_after_ms: outcome.placed_after_ns.map_or(u64::MAX, ms),
            digest: outcome.digest,
        }
    }
}

/// Runs one seed in this process.
///
/// # Panics
/// Never: the result is numbers and text.
#[must_use]
pub fn run(seed: u64, mutant: Option<Mutant>, with_story: bool) -> ExitCode {
    let root = match tempfile::tempdir_in(World::scratch()) {
        Ok(root) => root,
        Err(error) => {
            eprintln!("there is no room for the files of the run: {error}");
            return ExitCode::FAILURE;
        }
    };
    trace::begin(
        if with_story { TraceMode::Story } else { TraceMode::Digest },
        &root.path().display().to_string(),
    );
    match (Plan { seed, mutant }).run(root.path()) {
        Ok(outcome) => {
            let summary = RunSummary::from(outcome);
            let sound = summary.violations.is_empty();
            if with_story {
                for (promise, description) in &summary.violations {
                    println!("VIOLATION of {promise}: {description}");
                }
            }
            println!("{RESULT}{}", serde_json::to_string(&summary).expect("numbers and text"));
            if sound { ExitCode::SUCCESS } else { ExitCode::FAILURE }
        }
        Err(error) => {
            eprintln!("the run did not begin: {error}");
            ExitCode::FAILURE
        }
    }
}
