//! The cost of planning, in CPU time of one thread. The pure core computes plans for in-memory clusters.

mod busy;
mod cluster;
mod mix;

use std::hint::black_box;
use std::time::Duration;

use muster_core::command::Command;
use muster_core::id::{NodeId, SessionId};
use muster_core::scheduler::{self, Budget};
use nix::time::{ClockId, clock_gettime};

use super::report::Report;
use super::statistics::Samples;
use super::{Interrupt, print_progress};
use cluster::Cluster;
use mix::Mix;
use muster_harness::HarnessError;
use muster_harness::wait::millis;

/// Nodes and instances: a common size, and the largest that `docs/reference/limits.md` allows.
const SIZES: [(u64, u64); 2] = [(100, 1_000), (1_000, 10_000)];
/// Repeatable measurements are repeated for this long.
const REPEAT_FOR: Duration = Duration::from_millis(200);
/// Longer than every wait for a lost host.
const PATIENCE: Duration = Duration::from_secs(6);
/// The size of the cluster in which the loss of each node is simulated.
const SURVIVE_NODES: u64 = 100;
const UNPLACED: u64 = 1_000;

/// Targets, in milliseconds.
const FIRST_MS: f64 = 1_000.0;
const REST_MS: f64 = 5.0;
const LOST_HOST_MS: f64 = 20.0;
const LOST_ZONE_MS: f64 = 200.0;
const SURVIVE_MS: f64 = 50.0;
const EXPLAIN_MS: f64 = 100.0;

/// Runs the benchmark.
///
/// # Errors
/// If it is interrupted.
pub fn measure(stop: &Interrupt, report: &mut Report) -> Result<(), HarnessError> {
    for (nodes, instances) in SIZES {
        for mix in Mix::ALL {
            stop.check()?;
            print_progress(&format!("  {nodes} nodes, {instances} instances, {}", mix.name()));
            let mut row = |label: &str, took_ms: f64, target_ms: f64| {
                let label = format!("{label}: {nodes} nodes, {instances} instances, {}", mix.name());
                report.amount(label, took_ms, "ms", Some(target_ms));
            };
            let mut cluster = Cluster::new(nodes);
            cluster.declare(mix.services(nodes, instances));
            row("first plan", once(|| scheduler::plan(&cluster.state, cluster.now)), FIRST_MS);
            cluster.settle();
            row("nothing to do", again(|| scheduler::plan(&cluster.state, cluster.now)), REST_MS);
            row("one host lost", lose(&cluster, &cluster.nodes()[..1]), LOST_HOST_MS);
            row("a zone lost", lose(&cluster, &cluster.zone()), LOST_ZONE_MS);
            if nodes == SURVIVE_NODES {
                let survive = || scheduler::survive(&cluster.state, 1, cluster.now, &Budget::untimed());
                row("survive 1", once(survive), SURVIVE_MS);
            }
        }
    }
    explain(report);
    print_progress("  a cluster that never rests");
    busy::measure(report);
    Ok(())
}

/// Times the closes with their plans, the next plan, and the plan after the wait for hosts that may return. The losses are
/// planned together, as the leader does for hosts that fail at the same time.
fn lose(cluster: &Cluster, nodes: &[NodeId]) -> f64 {
    let mut after = cluster.clone();
    let sessions: Vec<SessionId> =
        nodes.iter().filter_map(|id| cluster.state.nodes.get(id)?.session).collect();
    let begin = thread_cpu_time();
    let lost = sessions.iter().copied().collect();
    let mut losses = scheduler::Losses::new(&cluster.state, &lost, cluster.now);
    let plans: Vec<_> = sessions.into_iter().map(|session| (session, losses.plan(session))).collect();
    for (session, plan) in plans {
        after.must(Command::Fenced { session, plan, last_heartbeat: None });
    }
    black_box(scheduler::plan(&after.state, after.now));
    let closed = thread_cpu_time();
    after.settle();
    after.now = after.now.plus(PATIENCE);
    millis(closed - begin) + once(|| scheduler::plan(&after.state, after.now))
}

/// Times the explanation for a service whose instances no node can run.
fn explain(report: &mut Report) {
    let mut cluster = Cluster::new(SURVIVE_NODES);
    let service = mix::impossible(UNPLACED);
    let name = service.name.clone();
    cluster.declare(vec![service]);
    let took_ms =
        once(|| scheduler::explain_service(&cluster.state, &name, None, cluster.now, &Budget::untimed()));
    let label = format!("explain: {SURVIVE_NODES} nodes, {UNPLACED} unplaced instances");
    report.amount(label, took_ms, "ms", Some(EXPLAIN_MS));
}

fn once<T>(work: impl FnOnce() -> T) -> f64 {
    timed(work).1
}

/// Returns the result and its CPU time in milliseconds.
fn timed<T>(work: impl FnOnce() -> T) -> (T, f64) {
    let begin = thread_cpu_time();
    let outcome = black_box(work());
    (outcome, millis(thread_cpu_time() - begin))
}

/// The median of several runs.
fn again<T>(mut work: impl FnMut() -> T) -> f64 {
    let end = thread_cpu_time() + REPEAT_FOR;
    let mut samples = Samples::default();
    while samples.count() == 0 || thread_cpu_time() < end {
        samples.add(once(&mut work));
    }
    samples.median()
}

/// The CPU time of this thread, which depends less on the machine's other load than elapsed time does.
fn thread_cpu_time() -> Duration {
    clock_gettime(ClockId::CLOCK_THREAD_CPUTIME_ID).map(Duration::from).unwrap_or_default()
}
