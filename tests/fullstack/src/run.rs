//! One run: creates a cluster, injects faults, heals them, and checks the invariants.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::faults::{Fault, Faults, Severity};
use crate::invariants::Violation;
use crate::invariants::history::History;
use crate::machine::Machine;
use crate::mutant::Mutant;
use crate::operators::{self, Agreement};
use crate::trace;
use crate::world::World;

const SECOND: u64 = 1_000_000_000;
/// The time limit for creating the cluster.
const MAKING_LIMIT_NS: u64 = 20 * SECOND;
/// The time at which all faults are healed.
const HEALED_AT_NS: u64 = 45 * SECOND;
/// Invariant 7: the time limit for all services to run again after the healing.
const PLACED_WITHIN_NS: u64 = 5 * SECOND;
/// The time by which the final reads must be complete and all replicas equal.
const END_LIMIT_NS: u64 = 90 * SECOND;
/// The minimum length of a run.
const LENGTH_NS: u64 = 60 * SECOND;

/// One in this many runs begins with a failover while the leader is planning.
const THOUGHTFUL_EVERY: u64 = 4;
/// The duration of each plan during that failover.
const LONG_THOUGHT_NS: u64 = 3 * SECOND;
/// Invariant 8: the time limit for a dead host's exclusive service to run elsewhere, even while the leader is planning. W is 1031
/// ms, and the dead host may be the leader.
const FAILED_OVER_WITHIN_NS: u64 = 2 * SECOND;
/// The possible durations of each plan in the rest of the run.
const THOUGHT_NS: [u64; 4] = [0, 0, SECOND / 100, SECOND / 10];

/// The parameters of a run.
#[derive(Clone, Copy, Debug)]
pub struct Plan {
    /// Determines the whole run.
    pub seed: u64,
    /// The deliberate defect, if any.
    pub mutant: Option<Mutant>,
}

/// The result of a run.
#[derive(Clone, Debug)]
pub struct Outcome {
    pub violations: Vec<Violation>,
    /// Faults of each kind.
    pub faults: BTreeMap<Fault, u64>,
    /// Acknowledged writes.
    pub writes: u64,
    /// Answered reads.
    pub reads: u64,
    /// Tasks that were started.
    pub starts: u64,
    /// Messages that arrived.
    pub messages: u64,
    /// The length of the run in simulated nanoseconds.
    pub length_ns: u64,
    /// The time from the healing until all services ran, in nanoseconds.
    pub placed_after_ns: Option<u64>,
    /// The number of trace lines, their digest, and the digest of all messages.
    pub digest: (u64, u64, u64),
}

impl Plan {
    fn hosts(self) -> u8 {
        3 + u8::try_from(self.seed % 3).unwrap_or(0)
    }

    /// One run in five is gentle.
    fn severity(self) -> Severity {
        if self.seed.is_multiple_of(5) && self.mutant.is_none() { Severity::Gentle } else { Severity::Rough }
    }

    /// Executes the run. Can be called only once per process.
    ///
    /// # Errors
    /// If the run could not start.
    pub fn run(self, root: &Path) -> Result<Outcome, String> {
        let mut world = World::new(self.seed, self.hosts(), root, self.mutant)?;
        let history = History::default();
        let agreement = Agreement::default();
        let severity = self.severity();
        world.start_operators(operators::run(operators::Setting {
            network: world.network.clone(),
            agents: world.machines.iter().map(|m| m.place.agent().to_string()).collect(),
            names: world.machines.iter().map(|m| m.place.name.clone()).collect(),
            cluster: world.cluster()?,
            seed: self.seed,
            history: history.clone(),
            checker: world.checker.clone(),
            moves: severity == Severity::Rough,
            mutant: self.mutant,
            agreement: agreement.clone(),
        }));
        let is = |flag: &AtomicBool| flag.load(Ordering::Relaxed);
        while !is(&agreement.declared) && world.now_ns() < MAKING_LIMIT_NS {
            world.step();
        }
        run_for(&mut world, 2 * SECOND);
        if severity == Severity::Rough && self.seed % THOUGHTFUL_EVERY == 1 {
            check_failover(&mut world);
        }
        let thought = THOUGHT_NS[usize::try_from(self.seed).unwrap_or(0) / 2 % THOUGHT_NS.len()];
        world.thinks_ns.store(thought, Ordering::Relaxed);
        world.checker.expect_calm(severity == Severity::Gentle);
        let mut faults = Faults::new(self.seed, severity, world.now_ns());
        // One violation catches a mutant, so the rest of its run is not needed.
        let is_caught = |world: &World| self.mutant.is_some() && !world.checker.violations().is_empty();
        while world.now_ns() < HEALED_AT_NS && !is_caught(&world) {
            faults.step(&mut world);
            world.step();
        }
        faults.heal(&mut world);
        world.checker.expect_calm(false);
        agreement.peace.store(true, Ordering::Relaxed);
        let placed_after_ns = if is_caught(&world) { None } else { check_recovery(&mut world, &agreement) };
        for ((service, key), operations) in history.broken() {
            let description = format!("{service} {key}: {}", format_history(&operations));
            world.checker.report("5 linearizable, 6 nothing lost", world.now_ns(), description);
        }
        let (writes, reads) = history.counts();
        let (lines, sum) = trace::digest();
        Ok(Outcome {
            violations: world.checker.violations(),
            faults: faults.counts,
            writes,
            reads,
            starts: world.checker.starts(),
            messages: world.network.delivered(),
            length_ns: world.now_ns(),
            placed_after_ns,
            digest: (lines, sum, world.network.digest()),
        })
    }
}

/// Checks the failover from a host that dies while the leader is planning.
fn check_failover(world: &mut World) {
    let runs_it = |machine: &Machine| {
        machine.tasks.running().values().any(|task| task.slot.service.as_str() == "alone-0")
    };
    let Some(victim) = world.machines.iter().position(runs_it) else { return };
    world.thinks_ns.store(LONG_THOUGHT_NS, Ordering::Relaxed);
    // Make the leader start a plan.
    let other = (victim + 1) % world.machines.len();
    world.machines[other].tasks.fail_one(world.now_ns());
    run_for(world, SECOND / 2);
    world.power_off(victim);
    run_for(world, FAILED_OVER_WITHIN_NS);
    if !world.machines.iter().any(runs_it) {
        let description = "a service of a dead host does not run elsewhere in time".to_owned();
        world.checker.report("8 failed over in time", world.now_ns(), description);
    }
    world.thinks_ns.store(0, Ordering::Relaxed);
    world.power_on(victim);
    run_for(world, SECOND);
}

fn run_for(world: &mut World, time_ns: u64) {
    let until_ns = world.now_ns() + time_ns;
    while world.now_ns() < until_ns {
        world.step();
    }
}

/// Runs from the healing to the end. Returns the time until all services ran again.
fn check_recovery(world: &mut World, agreement: &Agreement) -> Option<u64> {
    let is = |flag: &AtomicBool| flag.load(Ordering::Relaxed);
    let healed_ns = world.now_ns();
    let mut placed_after_ns = None;
    while world.now_ns() < END_LIMIT_NS {
        world.step();
        let since_ns = world.now_ns() - healed_ns;
        if placed_after_ns.is_none() && is(&agreement.placed) {
            placed_after_ns = Some(since_ns);
            trace::line("everything runs again");
        }
        if since_ns == PLACED_WITHIN_NS && placed_after_ns.is_none() {
            let description = "not every service runs again in time".to_owned();
            world.checker.report("7 placed in time", world.now_ns(), description);
        }
        if since_ns == 2 * PLACED_WITHIN_NS {
            agreement.end.store(true, Ordering::Relaxed);
        }
        let over = is(&agreement.read_out) && is(&agreement.equal) && placed_after_ns.is_some();
        if over && world.now_ns() >= LENGTH_NS {
            return placed_after_ns;
        }
    }
    let description = format!(
        "read out: {}, replicas equal: {}, placed: {}",
        is(&agreement.read_out),
        is(&agreement.equal),
        placed_after_ns.is_some()
    );
    world.checker.report("the cluster comes to rest", world.now_ns(), description);
    placed_after_ns
}

fn format_history(operations: &[crate::invariants::history::Operation]) -> String {
    use std::fmt::Write as _;
    let mut text = String::new();
    for operation in operations {
        let ms = |ns: u64| ns / 1_000_000;
        let answered = operation.answered_ns.map_or_else(|| "?".to_owned(), |ns| ms(ns).to_string());
        write!(text, "\n    {}..{answered} {:?}", ms(operation.called_ns), operation.access)
            .expect("a String takes everything");
    }
    text
}
