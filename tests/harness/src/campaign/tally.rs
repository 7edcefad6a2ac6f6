//! The statistics of a campaign.

use std::collections::BTreeMap;

use serde::Serialize;

use super::invariants::{Severity, Violation};

/// The statistics of one kind of fault.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Kind {
    /// The number of injections.
    pub rounds: u64,
    /// The reason why this machine cannot inject it, if any.
    pub skipped: Option<String>,
    /// Exclusive services that moved because of it.
    pub failovers: u64,
    /// The longest failover, in milliseconds from the fault to the first stamp elsewhere.
    pub longest_failover_ms: f64,
    /// The longest time from healing until every service ran, in milliseconds.
    pub longest_recovery_ms: f64,
}

/// A violation, with the information needed to replay it.
#[derive(Clone, Debug, Serialize)]
pub struct Found {
    #[serde(flatten)]
    pub violation: Violation,
    /// The campaign's seed.
    pub seed: u64,
    /// The round, counted from 1.
    pub round: u64,
    /// The injected fault.
    pub fault: String,
    /// The command that replays it.
    pub replay: String,
}

/// The statistics of one or more campaigns.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Tally {
    /// The seeds that were run, one for each cluster.
    pub seeds: Vec<u64>,
    pub rounds: u64,
    /// Faults that isolated a host or its guard, counted once per affected host.
    pub host_faults: u64,
    /// By kind of fault.
    pub kinds: BTreeMap<String, Kind>,
    /// The duration of every failover to which the formula applies, in milliseconds.
    pub failovers_ms: Vec<f64>,
    /// The number of observed service runs.
    pub runs: u64,
    /// The number of registers whose history was checked.
    pub registers: u64,
    /// API calls with a known outcome.
    pub calls: u64,
    /// API calls with an unknown outcome.
    pub calls_unknown: u64,
    /// Acknowledged writes, all of which were verified.
    pub writes_acknowledged: u64,
    /// Increments that Redis acknowledged.
    pub counts_acknowledged: u64,
    pub violations: Vec<Found>,
}

impl Tally {
    /// The number of violations of that severity.
    #[must_use]
    pub fn count(&self, severity: Severity) -> usize {
        self.violations.iter().filter(|found| found.violation.severity == severity).count()
    }

    /// The median and the longest failover, in milliseconds.
    #[must_use]
    pub fn failover_median_and_longest_ms(&self) -> Option<(f64, f64)> {
        let mut sorted = self.failovers_ms.clone();
        sorted.sort_by(f64::total_cmp);
        Some((*sorted.get(sorted.len() / 2)?, *sorted.last()?))
    }

    /// Adds the statistics of another campaign.
    pub fn add(&mut self, other: Self) {
        self.seeds.extend(other.seeds);
        self.rounds += other.rounds;
        self.host_faults += other.host_faults;
        for (name, kind) in other.kinds {
            let own = self.kinds.entry(name).or_default();
            own.rounds += kind.rounds;
            own.failovers += kind.failovers;
            own.skipped = kind.skipped;
            own.longest_failover_ms = own.longest_failover_ms.max(kind.longest_failover_ms);
            own.longest_recovery_ms = own.longest_recovery_ms.max(kind.longest_recovery_ms);
        }
        self.failovers_ms.extend(other.failovers_ms);
        self.runs += other.runs;
        self.registers += other.registers;
        self.calls += other.calls;
        self.calls_unknown += other.calls_unknown;
        self.writes_acknowledged += other.writes_acknowledged;
        self.counts_acknowledged += other.counts_acknowledged;
        self.violations.extend(other.violations);
    }
}
