//! The fault campaign on real processes, on one cluster after another.

use super::options::Options;
use super::report::Section;
use super::stage::{Limit, Place, Stage};
use muster_harness::binaries;
use muster_harness::campaign::invariants::Severity;
use muster_harness::campaign::options::ROUNDS_OF_A_CLUSTER;
use muster_harness::campaign::{self, Tally};
use muster_harness::freezer::Freezer;

#[derive(Debug)]
pub struct CampaignStage {
    options: campaign::Options,
    rounds: u64,
}

impl CampaignStage {
    /// Creates the stage from the command-line options.
    #[must_use]
    pub fn new(options: &Options) -> Self {
        let Options { seed, fault, pairs, story, rounds, one_cpu, .. } = options.clone();
        let pairs_percent = pairs.unwrap_or(campaign::options::PAIRS_PERCENT);
        let options = campaign::Options {
            seed,
            rounds: 0,
            only: fault,
            verbose: story,
            pairs_percent,
            has_one_cpu_per_host: one_cpu,
        };
        Self { options, rounds: rounds.unwrap_or(u64::MAX) }
    }
}

impl Stage for CampaignStage {
    fn name(&self) -> String {
        "campaign on real processes".to_owned()
    }

    fn place(&self) -> Place {
        Place::Foreground
    }

    fn skip_reason(&self) -> Option<String> {
        binaries::skip_reason().or_else(Freezer::skip_reason)
    }

    fn run(&mut self, limit: &Limit<'_>) -> Section {
        let mut all = Tally::default();
        let mut failed = Vec::new();
        while !limit.is_over() && all.rounds < self.rounds {
            self.options.rounds = ROUNDS_OF_A_CLUSTER.min(self.rounds - all.rounds);
            match campaign::play(&self.options, || limit.is_over()) {
                Ok(tally) => all.add(tally),
                Err(error) => {
                    failed.push(format!("seed {}: no cluster came up: {error}", self.options.seed));
                    break;
                }
            }
            self.options.seed += 1;
        }
        let mut section = section(&self.name(), &all);
        section.violations.extend(failed);
        section
    }
}

/// A campaign's tally as a section of the table.
#[must_use]
pub fn section(name: &str, tally: &Tally) -> Section {
    let mut section = Section::new(name);
    section.count("rounds", tally.rounds);
    section.count("clusters (a seed each)", tally.seeds.len() as u64);
    for (kind, counts) in &tally.kinds {
        match &counts.skipped {
            Some(why) => section.count(&format!("  {kind} (SKIPPED: {why})"), counts.rounds),
            None => section.count(&format!("  {kind}"), counts.rounds),
        }
    }
    section.count("host faults", tally.host_faults);
    section.count("runs of services seen", tally.runs);
    section.count("failovers timed", tally.failovers_ms.len() as u64);
    if let Some((median, longest)) = tally.failover_median_and_longest_ms() {
        section.measure("failover, median ms", median);
        section.measure("failover, longest ms", longest);
    }
    section.count("registers with a judged history", tally.registers);
    section.count("API calls with a known outcome", tally.calls);
    section.count("API calls without", tally.calls_unknown);
    section.count("API writes acknowledged", tally.writes_acknowledged);
    section.count("counts that Redis acknowledged", tally.counts_acknowledged);
    section.count("wrong", tally.count(Severity::Wrong) as u64);
    section.count("late", tally.count(Severity::Late) as u64);
    // If all tests are required, a kind of fault that cannot be injected is a failure.
    let skipped = tally.kinds.iter().filter_map(|(kind, counts)| Some((kind, counts.skipped.as_ref()?)));
    let skipped =
        skipped.filter_map(|(kind, why)| muster_test_support::skip(&format!("{kind}: {why}")).err());
    section.violations = skipped.collect();
    section.violations.extend(tally.violations.iter().map(|found| {
        format!(
            "seed {}, round {} ({}): {}\nplay it again: {}",
            found.seed, found.round, found.fault, found.violation, found.replay
        )
    }));
    section
}
