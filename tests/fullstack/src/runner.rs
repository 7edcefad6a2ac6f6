//! Runs many seeds in parallel processes, checks some of them for determinism, and prints a summary table.

pub mod child;
mod pairs;
mod table;

use std::ops::Range;
use std::process::{Command, ExitCode, Stdio};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use muster_test_support::length;

use self::child::{RESULT, RunSummary};
use self::table::Table;
use crate::mutant::Mutant;
use crate::pairs::Pair;

/// The number of seeds in the short and in the long form.
const FEW_SEEDS: u64 = 20;
const SEEDS: u64 = 200;
/// Overrides the number of seeds.
const SEEDS_VARIABLE: &str = "MUSTER_FULLSTACK_SEEDS";
/// Sets the first seed.
const FIRST_VARIABLE: &str = "MUSTER_FULLSTACK_FIRST";
/// Each mutant of the sample must be caught within this many seeds. Most need fewer than five.
const SAMPLE_SEEDS: u64 = 40;
/// One in this many seeds is run twice, and both traces must be equal.
const TWICE_EVERY: u64 = 100;

/// The program's entry point. `arguments` excludes the program name.
///
/// # Panics
/// If an argument or a variable is not a number, or names no mutant.
#[must_use]
pub fn main(arguments: &[String]) -> ExitCode {
    let after = |name: &str| {
        let at = arguments.iter().position(|argument| argument == name)?;
        arguments.get(at + 1).map(String::as_str)
    };
    let mutant = after("--mutant").map(|name| Mutant::named(name).expect("a mutant of that name"));
    if let Some(seed) = after("--child") {
        return child::run(seed.parse().expect("a seed"), mutant, false);
    }
    if let Some(seed) = after("--seed") {
        return child::run(seed.parse().expect("a seed"), mutant, true);
    }
    if let Some(pair) = after("--child-pair") {
        return pairs::run_child(pair.parse().expect("a pair"), false);
    }
    if let Some(pair) = after("--pair") {
        return pairs::run_child(pair.parse().expect("a pair"), true);
    }
    if let Some(rounds) = after("--pairs") {
        return end(Runner::default().run_pairs(&Pair::all(rounds.parse().expect("a number of rounds"))));
    }
    if let Some(limit) = after("--mutants") {
        let all: Vec<&str> = Mutant::ALL.iter().map(|(name, _)| *name).collect();
        return end(Runner::default().hunt(&all, limit.parse().expect("a number of seeds")));
    }
    if arguments.iter().any(|argument| argument == "--list") {
        println!("fullstack: test");
        return ExitCode::SUCCESS;
    }
    let first = length::number_from(FIRST_VARIABLE).unwrap_or(1);
    let seeds = length::number(SEEDS_VARIABLE, FEW_SEEDS, SEEDS);
    let runner = Runner::default();
    let is_sound = runner.run(first..first + seeds);
    // Check that the simulation can detect defects at all.
    let is_awake = runner.hunt(&Mutant::SAMPLE, SAMPLE_SEEDS);
    let pairs = if length::is_long() { Pair::all(1) } else { Pair::sample(first) };
    let are_pairs_sound = runner.run_pairs(&pairs);
    end(is_sound && is_awake && are_pairs_sound)
}

fn end(well: bool) -> ExitCode {
    if well { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Runs seeds.
pub struct Runner {
    at_once: usize,
}

/// Sets the number of parallel processes. The default is the number of CPUs.
const JOBS_VARIABLE: &str = "MUSTER_FULLSTACK_JOBS";

impl Default for Runner {
    fn default() -> Self {
        let wanted = std::env::var(JOBS_VARIABLE).ok().and_then(|text| text.parse().ok());
        let processors = std::thread::available_parallelism().map_or(2, std::num::NonZero::get);
        Self { at_once: wanted.unwrap_or(processors) }
    }
}

impl Runner {
    /// Runs the seeds. Returns true if every invariant held and the runs exercised the cluster.
    ///
    /// # Panics
    /// Never: the worker threads do not panic.
    #[must_use]
    pub fn run(&self, seeds: Range<u64>) -> bool {
        let mut twice = 0;
        let mut jobs: Vec<(u64, bool)> = seeds.clone().map(|seed| (seed, false)).collect();
        for seed in seeds.step_by(usize::try_from(TWICE_EVERY).unwrap_or(100)) {
            jobs.push((seed, true));
            twice += 1;
        }
        let table = Mutex::new(Table::default());
        self.each(&jobs, |(seed, again)| {
            let summary = one(*seed, None);
            let mut table = table.lock().expect("no thread panics");
            if *again { table.add_again(*seed, &summary) } else { table.add(*seed, &summary) }
        });
        let mut table = table.into_inner().expect("no thread panics");
        table.check_coverage();
        println!("{}", table.render(twice));
        for failure in &table.failures {
            println!("FAILED {failure}");
        }
        table.failures.is_empty()
    }

    /// Prints for each of these mutants how many seeds it takes to catch it. Returns whether all are caught.
    #[must_use]
    pub fn hunt(&self, mutants: &[&str], limit: u64) -> bool {
        let escaped = AtomicU64::new(0);
        println!("{:<18} {:>6}  {:<34} what", "mutant", "seeds", "promise");
        // The mutants run in parallel and their seeds in order, so no seed runs after its mutant has been caught.
        self.each(mutants, |name| {
            let violation = |seed| Some((seed, one(seed, Some(name)).ok()?.violations.into_iter().next()?));
            match (1..=limit).find_map(violation) {
                Some((seed, (promise, description))) => {
                    let description = description.lines().next().unwrap_or_default();
                    println!("{name:<18} {seed:>6}  {promise:<34} {description}");
                }
                None => {
                    escaped.fetch_add(1, Ordering::Relaxed);
                    println!("{name:<18} escaped {limit} seeds");
                }
            }
        });
        escaped.into_inner() == 0 && !mutants.is_empty()
    }

    /// Runs the jobs, several at once.
    fn each<T: Sync>(&self, jobs: &[T], work: impl Fn(&T) + Sync) {
        let next = AtomicU64::new(0);
        std::thread::scope(|scope| {
            for _ in 0..self.at_once {
                scope.spawn(|| {
                    loop {
                        let at = usize::try_from(next.fetch_add(1, Ordering::Relaxed)).unwrap_or(usize::MAX);
                        let Some(job) = jobs.get(at) else { return };
                        work(job);
                    }
                });
            }
        });
    }
}

/// Runs one seed in a child process.
#[allow(
    clippy::disallowed_methods,
    reason = "a run needs a process of its own: see muster_fullstack::kernel"
)]
fn one(seed: u64, mutant: Option<&str>) -> Result<RunSummary, String> {
    let program = std::env::current_exe().map_err(|e| e.to_string())?;
    let mut command = Command::new(program);
    command.args(["--child", &seed.to_string()]).stdin(Stdio::null());
    if let Some(mutant) = mutant {
        command.args(["--mutant", mutant]);
    }
    let output = command.output().map_err(|e| e.to_string())?;
    let text = String::from_utf8_lossy(&output.stdout);
    let line = text.lines().rev().find_map(|line| line.strip_prefix(RESULT));
    let Some(line) = line else {
        let errors = String::from_utf8_lossy(&output.stderr);
        let last: Vec<&str> = errors.lines().rev().take(5).collect();
        return Err(format!("it ended with {} and no result: {}", output.status, last.join(" / ")));
    };
    serde_json::from_str(line).map_err(|e| e.to_string())
}
