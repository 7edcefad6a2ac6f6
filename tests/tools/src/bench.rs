//! The benchmarks of docs/reference/benchmarks.md. Most run real agents, guards and tasks, with one network namespace per host.
//! Those of the pure core need no hosts.
//!
//! Each benchmark has its own file. Gaps are measured from the services' own stamps. These are not timing tests: a missed target
//! is only printed, and only a broken guarantee (split brain) is a failure.

pub mod crowd;
pub mod dashboard;
pub mod drivers;
pub mod failover;
pub mod idle;
pub mod interrupt;
pub mod memory;
pub mod moves;
pub mod process;
pub mod report;
pub mod restarts;
pub mod scale;
pub mod scene;
pub mod start;
pub mod statistics;
pub mod writes;

pub use interrupt::Interrupt;
pub use report::Report;
pub use scene::Scene;

use drivers::Driver;
use muster_harness::HarnessError;
use muster_harness::engines::Brand;

/// A group of measurements that can be selected by name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Figure {
    /// A host crashes or is cut off.
    Failover,
    /// A host crashes under the `fastest` timing profile.
    Fastest,
    /// Drains, moves, and restarts on the same host.
    Moves,
    /// Agents and guards are restarted under a running service.
    Restarts,
    /// Write throughput, compared with the raw disk and with etcd.
    Writes,
    /// The resource usage of an idle cluster.
    Idle,
    /// The cost of planning, by cluster size.
    Scale,
    /// The cost of heartbeats in the largest cluster.
    Heartbeats,
    /// A host crashes in a large cluster that changes continuously.
    Busy,
    /// The dashboard in a browser, with a small and a large cluster.
    Dashboard,
    /// Crashes, drains and lease expiries under one driver.
    Driver(Driver),
}

impl Figure {
    /// All groups, in the order in which they are measured.
    pub const ALL: [Self; 16] = [
        Self::Failover,
        Self::Fastest,
        Self::Moves,
        Self::Restarts,
        Self::Writes,
        Self::Idle,
        Self::Scale,
        Self::Heartbeats,
        Self::Busy,
        Self::Dashboard,
        Self::Driver(Driver::Exec),
        Self::Driver(Driver::Unit),
        Self::Driver(Driver::Ocf),
        Self::Driver(Driver::Vip),
        Self::Driver(Driver::Container(Brand::Podman)),
        Self::Driver(Driver::Container(Brand::Docker)),
    ];

    /// The name on the command line.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Failover => "failover",
            Self::Fastest => "fastest",
            Self::Moves => "moves",
            Self::Restarts => "restarts",
            Self::Writes => "writes",
            Self::Idle => "idle",
            Self::Scale => "scale",
            Self::Heartbeats => "heartbeats",
            Self::Busy => "busy",
            Self::Dashboard => "dashboard",
            Self::Driver(driver) => driver.name(),
        }
    }

    /// Runs the measurements of this group.
    ///
    /// # Errors
    /// If the cluster does not form or a guarantee is broken. The report keeps the results measured until then.
    pub fn measure(self, runs: usize, stop: &Interrupt, report: &mut Report) -> Result<(), HarnessError> {
        match self {
            Self::Failover => {
                start::measure(runs, stop, report)?;
                failover::measure(runs, stop, report)
            }
            Self::Fastest => failover::fastest(runs, stop, report),
            Self::Moves => {
                start::measure(runs, stop, report)?;
                moves::measure(runs, stop, report)?;
                process::measure(runs, stop, report)
            }
            Self::Restarts => restarts::measure(runs, stop, report),
            Self::Writes => writes::measure(stop, report),
            Self::Idle => idle::measure(runs, stop, report),
            Self::Scale => scale::measure(stop, report),
            Self::Heartbeats => crowd::heartbeats(stop, report),
            Self::Busy => crowd::busy(runs, stop, report),
            Self::Dashboard => dashboard::measure(runs, stop, report),
            Self::Driver(driver) => drivers::measure(driver, runs, stop, report),
        }
    }
}

/// Prints a progress message.
pub fn print_progress(text: &str) {
    eprintln!("{text}");
}
