//! The measured CPU and memory usage of instances and hosts.

use muster_proto::v1 as pb;
pub use muster_proto::v1::UsagePoint;
use schemars::JsonSchema;
use serde::Serialize;

use crate::service::Instance;
use crate::some;

/// The period of one point in the history of a service's usage.
pub const HISTORY_PERIOD_MS: u64 = 30_000;
/// The number of points in that history, which covers an hour.
pub const HISTORY_POINTS: u64 = 120;

/// The memory and the disk space of a host.
#[derive(Clone, Copy, Debug, Serialize, JsonSchema)]
pub struct HostUsage {
    /// The memory that is not available to new processes.
    pub memory_used_bytes: u64,
    /// All memory.
    pub memory_total_bytes: u64,
    /// The free space on the file system of the agent's data directory.
    pub disk_free_bytes: u64,
    /// The size of that file system.
    pub disk_total_bytes: u64,
}

impl From<pb::HostUsage> for HostUsage {
    fn from(wire: pb::HostUsage) -> Self {
        let pb::HostUsage { memory_used_bytes, memory_total_bytes, disk_free_bytes, disk_total_bytes } = wire;
        Self { memory_used_bytes, memory_total_bytes, disk_free_bytes, disk_total_bytes }
    }
}

/// A measurement of an instance or a host.
#[derive(Clone, Debug, Default, Serialize, JsonSchema)]
pub struct Usage {
    /// CPU time used since the processes started or the host booted; null if unknown.
    pub cpu_time_ms: Option<u64>,
    /// Memory in use, without reclaimable file cache; null if unknown.
    pub memory_bytes: Option<u64>,
    /// The size of a database's data directory; present once it has been measured.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub data_bytes: Option<u64>,
    /// The reason why a value is unknown.
    pub problem: Option<String>,
    /// The time of the measurement on the host's monotonic clock.
    #[serde(skip)]
    pub clock_us: u64,
}

impl From<&pb::MeasuredUsage> for Usage {
    fn from(wire: &pb::MeasuredUsage) -> Self {
        Self {
            cpu_time_ms: wire.cpu_us.map(|time| time / 1000),
            memory_bytes: wire.memory_bytes,
            data_bytes: wire.data_bytes,
            problem: some(&wire.problem),
            clock_us: wire.clock_us,
        }
    }
}

impl Usage {
    /// Finds the measurement of an instance.
    pub fn of_instance(all: &[pb::MeasuredUsage], instance: &Instance) -> Option<Self> {
        let mut all = all.iter();
        all.find(|usage| usage.instance == instance.id && usage.generation == instance.generation)
            .map(Self::from)
    }

    /// Finds the measurement of the whole host.
    pub fn of_host(all: &[pb::MeasuredUsage]) -> Option<Self> {
        all.iter().find(|usage| usage.instance.is_empty()).map(Self::from)
    }

    /// Returns the average CPU usage since an earlier measurement, in thousandths of a core. It is unknown after a restart.
    pub fn cpu_millis_since(&self, earlier: &Self) -> Option<u64> {
        let used_ms = self.cpu_time_ms?.checked_sub(earlier.cpu_time_ms?)?;
        used_ms.checked_mul(1_000_000)?.checked_div(self.clock_us.checked_sub(earlier.clock_us)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rate_needs_two_increasing_measurements() {
        let at = |clock_us, cpu_time_ms| Usage { cpu_time_ms, clock_us, ..Usage::default() };
        let first = at(1_000_000, Some(400));
        assert_eq!(at(3_000_000, Some(3400)).cpu_millis_since(&first), Some(1500));
        assert_eq!(at(3_000_000, Some(400)).cpu_millis_since(&first), Some(0));
        for second in [at(3_000_000, Some(10)), at(3_000_000, None), at(1_000_000, Some(500))] {
            assert_eq!(second.cpu_millis_since(&first), None, "{second:?}");
        }
    }
}
