//! Runs in which two operations or faults overlap, on three hosts with a database and a site.
//!
//! | Invariant | Checked in |
//! |---|---|
//! | 9: no acknowledged write is lost | `database.rs` |
//! | 10: no planned stop takes a standby that commits need | `database.rs` |
//! | 11: commits resume while two hosts have the data | `pairs/script.rs` |
//! | 12: `check` does not pass while commits are stopped | `pairs/script.rs` |
//! | 13: migrations do not overlap, and a reboot interrupts none | `database/statements.rs`, `pairs/script.rs` |
//! | 14: the database is redundant again after the healing | `pairs/script.rs` |

mod operations;
mod operator;
mod script;
mod set_up;

use std::fmt;
use std::path::Path;
use std::str::FromStr;

use muster_sim::rng::Rng;
use tokio::sync::mpsc;

use self::operations::{OPERATIONS, Operation};
use self::operator::{HostAction, Operator};
use crate::invariants::Violation;
use crate::world::World;

const HOSTS: u8 = 3;
/// The possible times between the starts of two operations, in milliseconds.
const DELAYS_MS: [u64; 5] = [0, 300, 2000, 5000, 12000];
/// The interval between two writes of the database's client.
const WRITE_INTERVAL_NS: u64 = 100_000_000;
/// Every wait of the script is shorter, so only a defect of the simulation reaches this limit.
const RUN_LIMIT_NS: u64 = 600_000_000_000;
/// The capacity of the queue of actions on hosts.
const MAX_HOST_ACTIONS: usize = 16;
/// The short form always runs these pairs. Version 0.5.0 violates an invariant in each but the last, which
/// repeats a lost release command.
const KNOWN: [&str; 9] = [
    "grow+isolate-primary+12000",
    "drain-standby+crash-primary+5000",
    "drain-standby+bad-update+2000",
    "drain-standby+reinit+2000",
    "maintain-standby+restore+2000",
    "restore+drain-primary+300",
    "restore+stop-standby-agent+300",
    "release+reboot-primary+2000",
    "release+crash-standby+2000",
];
/// The number of further pairs that the short form draws.
const DRAWN: usize = 30;

/// Two operations, of which the second begins after a delay.
#[derive(Clone, Copy, Debug)]
pub struct Pair {
    first: Operation,
    second: Operation,
    delay_ms: u64,
}

impl Pair {
    /// Every ordered pair, once for each round. Five rounds give each pair every delay.
    #[must_use]
    pub fn all(rounds: usize) -> Vec<Self> {
        let mut pairs = Vec::new();
        for round in 0..rounds {
            for (row, (_, first)) in OPERATIONS.into_iter().enumerate() {
                for (column, (_, second)) in OPERATIONS.into_iter().enumerate() {
                    let delay_ms = DELAYS_MS[(round + row + 2 * column) % DELAYS_MS.len()];
                    pairs.push(Self { first, second, delay_ms });
                }
            }
        }
        pairs
    }

    /// The pairs of the short form.
    ///
    /// # Panics
    /// Never: the names of the known pairs are valid.
    #[must_use]
    pub fn sample(seed: u64) -> Vec<Self> {
        let all = Self::all(DELAYS_MS.len());
        let mut rng = Rng::new(seed);
        let known = KNOWN.iter().map(|name| name.parse().expect("a valid pair"));
        known.chain((0..DRAWN).filter_map(|_| rng.pick(&all))).collect()
    }

    fn has(self, operation: Operation) -> bool {
        self.first == operation || self.second == operation
    }

    /// The seed of the clocks and the network.
    fn seed(self) -> u64 {
        self.to_string().bytes().fold(0, |seed: u64, byte| seed.wrapping_mul(31).wrapping_add(byte.into()))
    }

    /// Executes the run. Can be called only once per process.
    ///
    /// # Errors
    /// If the run could not start.
    pub fn run(self, root: &Path) -> Result<Vec<Violation>, String> {
        let mut world = World::new(self.seed(), HOSTS, root, None)?;
        let (sender, mut actions) = mpsc::channel(MAX_HOST_ACTIONS);
        world.start_operators(script::run(self, Operator::new(&world, sender)?));

        while world.now_ns() < RUN_LIMIT_NS {
            world.step();
            if world.now_ns().is_multiple_of(WRITE_INTERVAL_NS) {
                world.database.write();
            }
            match actions.try_recv() {
                Ok(HostAction::EndRun) | Err(mpsc::error::TryRecvError::Disconnected) => {
                    return Ok(world.checker.violations());
                }
                Ok(action) => carry_out(action, &mut world),
                Err(mpsc::error::TryRecvError::Empty) => {}
            }
        }
        Err("the script has not ended".to_owned())
    }
}

fn carry_out(action: HostAction, world: &mut World) {
    match action {
        HostAction::PowerOff(host) => world.power_off(host),
        HostAction::StopAgent(host) => world.kill_agent(host, RUN_LIMIT_NS),
        HostAction::Isolate(host) => set_isolated(world, host, true),
        HostAction::Repair(host) => {
            set_isolated(world, host, false);
            world.power_on(host);
        }
        HostAction::EndRun => {}
    }
    world.database.note_fault();
}

fn set_isolated(world: &World, host: usize, is_isolated: bool) {
    world.database.set_isolated(host, is_isolated);
    let own = world.machines[host].place.ip();
    for other in world.machines.iter().map(|machine| machine.place.ip()).filter(|ip| *ip != own) {
        for (from, to) in [(own, other), (other, own)] {
            if is_isolated { world.network.cut(from, to) } else { world.network.unblock(from, to) }
        }
    }
}

impl fmt::Display for Pair {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}+{}+{}", self.first.name(), self.second.name(), self.delay_ms)
    }
}

impl FromStr for Pair {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let parse = || {
            let mut words = text.splitn(3, '+');
            Some(Self {
                first: Operation::named(words.next()?)?,
                second: Operation::named(words.next()?)?,
                delay_ms: words.next()?.parse().ok()?,
            })
        };
        let names = OPERATIONS.map(|(name, _)| name).join(", ");
        parse()
            .ok_or_else(|| format!("write OPERATION+OPERATION+MILLISECONDS, with these operations: {names}"))
    }
}
