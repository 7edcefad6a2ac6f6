//! The options of a campaign.

/// A campaign's parameters.
#[derive(Clone, Debug)]
pub struct Options {
    /// Determines the order, the targets and the durations of the faults.
    pub seed: u64,
    /// The maximum number of rounds.
    pub rounds: u64,
    /// Selects only the faults whose name contains this.
    pub only: Option<String>,
    /// Whether the campaign's log is printed as it runs.
    pub verbose: bool,
    /// The percentage of rounds with a second, simultaneous fault.
    pub pairs_percent: u64,
    /// Whether each host is bound to one CPU.
    pub has_one_cpu_per_host: bool,
}

/// The default percentage of rounds with two faults.
pub const PAIRS_PERCENT: u64 = 15;

/// Three voters, plus one host that takes over when a voter is lost for long.
pub const HOSTS: usize = 4;
/// The number of rounds after which the cluster is replaced with a new one.
pub const ROUNDS_OF_A_CLUSTER: u64 = 60;

impl Options {
    /// The command that replays this seed.
    #[must_use]
    pub fn replay(&self, rounds: u64) -> String {
        let fault = self.only.as_ref().map_or(String::new(), |only| format!(" --fault '{only}'"));
        let (seed, pairs) = (self.seed, self.pairs_percent);
        let cpus = if self.has_one_cpu_per_host { " --one-cpu" } else { "" };
        format!(
            "cargo run --release -p muster-tools --features tools --bin soak -- --only campaign --seed {seed} --rounds {rounds} --pairs {pairs}{fault}{cpus} --story"
        )
    }
}
