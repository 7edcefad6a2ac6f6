//! The counts of many runs.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use super::child::RunSummary;

/// The totals and the failures.
#[derive(Debug, Default)]
pub struct Table {
    runs: u64,
    faults: BTreeMap<String, u64>,
    writes: u64,
    reads: u64,
    starts: u64,
    messages: u64,
    length_ms: u64,
    slowest_ms: u64,
    digests: BTreeMap<u64, (u64, u64, u64)>,
    again: Vec<(u64, (u64, u64, u64))>,
    /// One line for each run that failed.
    pub failures: Vec<String>,
}

impl Table {
    /// Adds the result of a run.
    pub fn add(&mut self, seed: u64, summary: &Result<RunSummary, String>) {
        self.runs += 1;
        let summary = match summary {
            Ok(summary) => summary,
            Err(error) => return self.failures.push(format!("seed {seed}: {error}")),
        };
        for (fault, count) in &summary.faults {
            *self.faults.entry(fault.clone()).or_default() += count;
        }
        self.writes += summary.writes;
        self.reads += summary.reads;
        self.starts += summary.starts;
        self.messages += summary.messages;
        self.length_ms += summary.length_ms;
        self.slowest_ms = self.slowest_ms.max(summary.placed_after_ms);
        for (promise, description) in &summary.violations {
            self.failures.push(format!("seed {seed}: {promise}: {description}"));
        }
        self.digests.insert(seed, summary.digest);
        self.compare();
    }

    /// Adds the result of a second run of the same seed.
    pub fn add_again(&mut self, seed: u64, summary: &Result<RunSummary, String>) {
        match summary {
            Ok(summary) => self.again.push((seed, summary.digest)),
            Err(error) => self.failures.push(format!("seed {seed}, again: {error}")),
        }
        self.compare();
    }

    /// Two runs of one seed must have identical traces and messages.
    fn compare(&mut self) {
        let (digests, failures) = (&self.digests, &mut self.failures);
        self.again.retain(|(seed, again)| {
            let Some(first) = digests.get(seed) else { return true };
            if first != again {
                failures.push(format!("seed {seed}: two runs differ: {first:?} and {again:?}"));
            }
            false
        });
    }

    /// Fails if no fault was injected, no task started or no write acknowledged, because such runs prove nothing.
    pub fn check_coverage(&mut self) {
        let faults: u64 = self.faults.values().sum();
        for (count, description) in [
            (self.runs, "seed was run"),
            (faults, "fault was inflicted"),
            (self.starts, "task was started"),
            (self.writes, "write was acknowledged"),
        ] {
            if count == 0 {
                self.failures.push(format!("no {description}"));
            }
        }
    }

    /// Formats the table.
    pub fn render(&self, twice: u64) -> String {
        let mut text = String::new();
        let mut row = |name: &str, count: String| {
            writeln!(text, "{name:<34} {count:>12}").expect("a String takes everything");
        };
        row("runs", self.runs.to_string());
        row("of them run twice and compared", twice.to_string());
        row(
            "simulated hours",
            format!("{}.{:02}", self.length_ms / 3_600_000, self.length_ms / 36_000 % 100),
        );
        row("messages", self.messages.to_string());
        row("tasks started", self.starts.to_string());
        row("acknowledged writes", self.writes.to_string());
        row("linearizable reads", self.reads.to_string());
        row("slowest recovery, ms", self.slowest_ms.to_string());
        for (fault, count) in &self.faults {
            row(&format!("  {fault}"), count.to_string());
        }
        row("faults", self.faults.values().sum::<u64>().to_string());
        row("violations", self.failures.len().to_string());
        text
    }
}
