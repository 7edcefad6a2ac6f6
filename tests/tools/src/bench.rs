//! The figures of docs/reference/benchmarks.md, measured on real agents, guards and tasks, each host a network namespace; and those
//! of the pure core alone, which need none.
//!
//! One file a figure. Gaps are read from the stamps of the services themselves. Nothing here is a timed test: a
//! missed target is printed, and only a broken promise (two copies at once) fails.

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

/// A group of figures that can be asked for by name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Figure {
    /// A host crashes or is cut off.
    Failover,
    /// A host crashes under the quickest timing.
    Fastest,
    /// Drains, moves, and restarts on the same host.
    Moves,
    /// Agents and guards are restarted under a running service.
    Restarts,
    /// Writes a second, beside the disk and etcd.
    Writes,
    /// What an idle cluster costs.
    Idle,
    /// What the leader's thinking costs, by the size of the cluster.
    Scale,
    /// What the heartbeats of the largest cluster cost.
    Heartbeats,
    /// A host crashes in a large cluster that never rests.
    Busy,
    /// The dashboard in a browser, with a small and a large cluster.
    Dashboard,
    /// Crashes, drains and ended leases under one driver.
    Driver(Driver),
}

impl Figure {
    /// All of them, in the order in which they are measured.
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

    /// Measures it.
    ///
    /// # Errors
    /// When the cluster does not form or a promise is broken; what was measured until then is in the report.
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

/// Says what is being done.
pub fn say(text: &str) {
    eprintln!("{text}");
}
