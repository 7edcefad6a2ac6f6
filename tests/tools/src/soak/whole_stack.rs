//! Runs consecutive seeds of the full-stack simulation, each in its own process.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::{Command, Output, Stdio};

use serde::Deserialize;

use super::report::Section;
use super::stage::{Limit, Place, Stage};

#[derive(Debug)]
pub struct WholeStack {
    /// The first seed.
    pub seed: u64,
}

/// Runs the full-stack simulation with each mutant, because a simulation that misses one proves nothing. This stage has no time
/// limit, and runs after all others.
#[derive(Debug)]
pub struct Mutants;

/// Each mutant must be caught within this many seeds: four times the number that the hardest one needs.
const MUTANT_SEEDS: &str = "100";

impl Stage for Mutants {
    fn name(&self) -> String {
        "whole stack, broken on purpose".to_owned()
    }

    fn place(&self) -> Place {
        Place::Background
    }

    fn skip_reason(&self) -> Option<String> {
        skip_reason()
    }

    fn share(&self) -> u32 {
        0
    }

    fn run(&mut self, _limit: &Limit<'_>) -> Section {
        let output = match run(&["--mutants", MUTANT_SEEDS]) {
            Ok(output) => output,
            Err(why) => return Section::broken(&self.name(), &why),
        };
        let mut section = Section::new(&self.name());
        // The output has a header and one line per mutant.
        let text = String::from_utf8_lossy(&output.stdout);
        section.count("mutants", (text.lines().count() as u64).saturating_sub(1));
        if !output.status.success() {
            let again = format!("play it again: just mutants-fullstack {MUTANT_SEEDS}");
            section.violations.push(format!("not every mutant was caught:\n{text}{again}"));
        }
        section
    }
}

/// The result that a run reports.
#[derive(Debug, Deserialize)]
struct RunSummary {
    violations: Vec<(String, String)>,
    faults: BTreeMap<String, u64>,
    writes: u64,
    length_ms: u64,
}

impl Stage for WholeStack {
    fn name(&self) -> String {
        "whole stack".to_owned()
    }

    fn place(&self) -> Place {
        Place::Background
    }

    fn share(&self) -> u32 {
        2
    }

    fn skip_reason(&self) -> Option<String> {
        skip_reason()
    }

    fn run(&mut self, limit: &Limit<'_>) -> Section {
        let mut section = Section::new(&self.name());
        let (mut runs, mut writes, mut length_ms) = (0, 0, 0);
        let mut faults = BTreeMap::<String, u64>::new();
        let mut seed = self.seed;
        while !limit.is_over() {
            match one(seed) {
                Ok(summary) => {
                    writes += summary.writes;
                    length_ms += summary.length_ms;
                    for (fault, count) in summary.faults {
                        *faults.entry(fault).or_default() += count;
                    }
                    let again = format!("play it again: just story {seed}");
                    let broken = summary.violations.into_iter();
                    section.violations.extend(broken.map(|(promise, description)| {
                        format!("seed {seed}: {promise}: {description}\n{again}")
                    }));
                }
                Err(why) => section.violations.push(format!("seed {seed}: {why}")),
            }
            runs += 1;
            seed += 1;
        }
        section.count("seeds", runs);
        section.count("simulated minutes", length_ms / 60_000);
        section.count("acknowledged writes", writes);
        for (fault, count) in faults {
            section.count(&fault, count);
        }
        section
    }
}

/// The path of the program, which is next to this executable.
fn program() -> Option<PathBuf> {
    Some(std::env::current_exe().ok()?.with_file_name("fullstack"))
}

fn skip_reason() -> Option<String> {
    let missing = program().is_none_or(|program| !program.is_file());
    missing.then(|| "its program is not built: cargo build --release -p muster-fullstack".to_owned())
}

#[allow(
    clippy::disallowed_methods,
    reason = "a run needs a process of its own: its clocks and randomness are simulated"
)]
fn run(arguments: &[&str]) -> Result<Output, String> {
    let program = program().ok_or("this program does not know where it is")?;
    Command::new(program).args(arguments).stdin(Stdio::null()).output().map_err(|e| e.to_string())
}

fn one(seed: u64) -> Result<RunSummary, String> {
    let output = run(&["--child", &seed.to_string()])?;
    let text = String::from_utf8_lossy(&output.stdout);
    let result = text.lines().rev().find_map(|line| line.strip_prefix("RESULT "));
    let result = result.ok_or_else(|| format!("it ended with {} and no result", output.status))?;
    serde_json::from_str(result).map_err(|e| e.to_string())
}
