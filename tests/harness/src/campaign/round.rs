//! One round: a fault, its healing, and the runs of the services during that time.

use std::collections::BTreeMap;
use std::time::Duration;

use muster_dev::demo_service::Run;

use super::fault::Cost;
use crate::Metronome;
use crate::leases::Lease;
use crate::wait::Moment;

/// The observations that the invariants check.
pub struct Round<'a> {
    /// The allowed impact of the fault.
    pub cost: &'a Cost,
    /// Just before the fault.
    pub begun: Moment,
    /// Just before healing began.
    pub healing: Moment,
    /// When everything was healed.
    pub healed: Moment,
    /// When every service ran again.
    pub placed: Moment,
    /// The last moment at which every service was seen running. A run without a later stamp has finished.
    pub end: Moment,
    /// By service: every run that stamped since the fault began.
    pub runs: BTreeMap<&'static str, Vec<Run>>,
    /// The leases of each host.
    pub leases: BTreeMap<String, Vec<Lease>>,
    /// Records the machine's stalls.
    pub metronome: &'a Metronome,
}

impl Round<'_> {
    /// Whether a run lasted until the end of the round.
    #[must_use]
    pub fn lives(&self, run: &Run) -> bool {
        run.last_ns >= self.end.0
    }

    /// The time bound plus the machine's stalls between `from` and `to`.
    #[must_use]
    pub fn lenient(&self, bound: Duration, from: Moment, to: Moment) -> Duration {
        bound + self.metronome.late(from, to)
    }
}
