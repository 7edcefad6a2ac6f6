//! A host: its address, clocks, disk and processes.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;

use muster_sim::rng::Rng;
use tokio_util::sync::CancellationToken;

use crate::disk::Disk;
use crate::kernel::Clocks;
use crate::planning::SimPlanner;
use crate::process::Process;
use crate::tasks::Tasks;

/// The start of the simulation, in milliseconds since 1970.
const EPOCH_MS: u64 = 1_700_000_000_000;
/// The port of agents.
const AGENT_PORT: u16 = 7420;
/// The port on which a guard accepts connections from its agent.
const GUARD_PORT: u16 = 1;
/// The source port of a guard's heartbeats.
const HEARTBEAT_PORT: u16 = 2;
/// A runner listens on the sum of this port and its process ID.
const FIRST_RUNNER_PORT: u16 = 1000;

/// The deviation of a host's clocks from true time.
#[derive(Clone, Copy, Debug)]
pub struct Skew {
    /// Parts per million that `CLOCK_BOOTTIME` and `CLOCK_MONOTONIC` gain.
    pub boottime_ppm: i64,
    /// Parts per million that `CLOCK_MONOTONIC_RAW` gains.
    pub raw_ppm: i64,
    /// The host's uptime at the start of the simulation.
    pub up_ns: u64,
    /// The offset of the wall clock.
    pub wall_ms: u64,
}

impl Skew {
    /// LEASES.md allows each clock a rate that is off by up to 1 %.
    #[must_use]
    pub fn random(rng: &mut Rng) -> Self {
        let ppm = |rng: &mut Rng| i64::try_from(rng.below(19_001)).unwrap_or(0) - 9_500;
        Self {
            boottime_ppm: ppm(rng),
            raw_ppm: ppm(rng),
            up_ns: rng.between(1, 1_000) * 1_000_000_000,
            wall_ms: rng.below(3_000),
        }
    }

    /// Reads the host's clocks.
    #[must_use]
    pub fn read(&self, world_ns: u64) -> Clocks {
        let gained = |ppm: i64| {
            let change = i128::from(world_ns) * i128::from(ppm) / 1_000_000;
            u64::try_from(i128::from(world_ns) + change).unwrap_or(0) + self.up_ns
        };
        let boottime_ns = gained(self.boottime_ppm);
        Clocks {
            monotonic_ns: boottime_ns,
            boottime_ns,
            raw_ns: gained(self.raw_ppm),
            wall_ns: (EPOCH_MS + self.wall_ms) * 1_000_000 + world_ns,
        }
    }
}

/// One of a host's processes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Role {
    Agent,
    Guard,
}

/// The fixed properties of a host.
#[derive(Clone, Debug)]
pub struct Place {
    /// The host's number, from 1. It may differ from the node id.
    pub number: u8,
    pub name: String,
    /// The prefix of its guard's lines in the trace.
    pub guard_name: String,
    pub data_dir: PathBuf,
    pub skew: Skew,
}

impl Place {
    #[must_use]
    pub fn ip(&self) -> IpAddr {
        IpAddr::V4(Ipv4Addr::new(10, 0, 0, self.number))
    }

    /// The agent's listen address.
    #[must_use]
    pub fn agent(&self) -> SocketAddr {
        SocketAddr::new(self.ip(), AGENT_PORT)
    }

    /// The guard's listen address.
    #[must_use]
    pub fn guard(&self) -> SocketAddr {
        SocketAddr::new(self.ip(), GUARD_PORT)
    }

    /// The listen address of the runner with this process ID.
    #[must_use]
    pub fn runner(&self, pid: i32) -> SocketAddr {
        let offset = u16::try_from(pid).unwrap_or(u16::MAX);
        SocketAddr::new(self.ip(), FIRST_RUNNER_PORT.saturating_add(offset))
    }

    /// The host's position in the simulation's lists.
    #[must_use]
    pub fn index(&self) -> usize {
        usize::from(self.number - 1)
    }

    /// The source address of the guard's heartbeats.
    #[must_use]
    pub fn heartbeats(&self) -> SocketAddr {
        SocketAddr::new(self.ip(), HEARTBEAT_PORT)
    }
}

/// A simulated host.
pub struct Machine {
    pub place: Place,
    /// The disk that holds the Raft log.
    pub disk: Disk,
    /// The parts of the kernel that the guard uses.
    pub tasks: Tasks,
    pub agent: Option<Process>,
    /// Requests a graceful shutdown of the agent.
    pub stop: CancellationToken,
    /// The time at which the service manager restarts the stopped agent.
    pub agent_due_ns: Option<u64>,
    pub guard: Option<Process>,
    /// The time at which the service manager restarts the stopped guard.
    pub guard_due_ns: Option<u64>,
    pub powered: bool,
    /// The planner that its agent uses as the leader.
    pub thinking: SimPlanner,
}
