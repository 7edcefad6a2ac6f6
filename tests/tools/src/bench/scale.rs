//! What the leader's thinking costs, in processor time of one thread: plans for clusters in memory, made by the pure core.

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
use super::{Interrupt, say};
use cluster::Cluster;
use mix::Mix;
use muster_harness::HarnessError;
use muster_harness::wait::millis;

/// Nodes and instances: a common size, and the largest that `docs/reference/limits.md` promises.
const SIZES: [(u64, u64); 2] = [(100, 1_000), (1_000, 10_000)];
/// What can be done again is repeated for so long.
const REPEAT_FOR: Duration = Duration::from_millis(200);
/// Longer than every wait for a lost host.
const PATIENCE: Duration = Duration::from_secs(6);
/// The loss of each node is thought through.
const SURVIVE_NODES: u64 = 100;
const UNPLACED: u64 = 1_000;

/// Targets, in milliseconds.
const FIRST_MS: f64 = 1_000.0;
const REST_MS: f64 = 5.0;
const LOST_HOST_MS: f64 = 20.0;
const LOST_ZONE_MS: f64 = 200.0;
const SURVIVE_MS: f64 = 50.0;
const EXPLAIN_MS: f64 = 100.0;

/// Measures it.
///
/// # Errors
/// When it is interrupted.
pub fn measure(stop: &Interrupt, report: &mut Report) -> Result<(), HarnessError> {
    for (nodes, instances) in SIZES {
        for mix in Mix::ALL {
            stop.check()?;
            say(&format!("  {nodes} nodes, {instances} instances, {}", mix.name()));
            let mut row = |what: &str, took_ms: f64, target_ms: f64| {
                let what = format!("{what}: {nodes} nodes, {instances} instances, {}", mix.name());
                report.amount(what, took_ms, "ms", Some(target_ms));
            };
            let mut cluster = Cluster::new(nodes);
            cluster.declare(mix.services(nodes, instances));
            row("first plan", once(|| scheduler::plan(&cluster.state, cluster.now)), FIRST_MS);
            cluster.settle();
            row("nothing to do", again(|| scheduler::plan(&cluster.state, cluster.now)), REST_MS);
            row("one host lost", lose(&cluster, &cluster.nodes()[..1]), LOST_HOST_MS);
            row("a zone lost", lose(&cluster, &cluster.zone()), LOST_ZONE_MS);
            if nodes == SURVIVE_NODES {
                let survive = || scheduler::survive(&cluster.state, 1, cluster.now, &Budget::patient());
                row("survive 1", once(survive), SURVIVE_MS);
            }
        }
    }
    explain(report);
    say("  a cluster that never rests");
    busy::measure(report);
    Ok(())
}

/// Closes with their plans, the next plan, and the one after the wait for those that may come back. They are planned together, as
/// the leader does with hosts that fall silent together.
fn lose(cluster: &Cluster, nodes: &[NodeId]) -> f64 {
    let mut after = cluster.clone();
    let sessions: Vec<SessionId> =
        nodes.iter().filter_map(|id| cluster.state.nodes.get(id)?.session).collect();
    let begin = processor_time();
    let lost = sessions.iter().copied().collect();
    let mut losses = scheduler::Losses::new(&cluster.state, &lost, cluster.now);
    let plans: Vec<_> = sessions.into_iter().map(|session| (session, losses.plan(session))).collect();
    for (session, plan) in plans {
        after.must(Command::Fenced { session, plan, last_heartbeat: None });
    }
    black_box(scheduler::plan(&after.state, after.now));
    let closed = processor_time();
    after.settle();
    after.now = after.now.plus(PATIENCE);
    millis(closed - begin) + once(|| scheduler::plan(&after.state, after.now))
}

/// Why no node can take any instance of a service.
fn explain(report: &mut Report) {
    let mut cluster = Cluster::new(SURVIVE_NODES);
    let service = mix::impossible(UNPLACED);
    let name = service.name.clone();
    cluster.declare(vec![service]);
    let took_ms =
        once(|| scheduler::explain_service(&cluster.state, &name, None, cluster.now, &Budget::patient()));
    let what = format!("explain: {SURVIVE_NODES} nodes, {UNPLACED} unplaced instances");
    report.amount(what, took_ms, "ms", Some(EXPLAIN_MS));
}

fn once<T>(work: impl FnOnce() -> T) -> f64 {
    timed(work).1
}

/// The outcome, and how many milliseconds it took.
fn timed<T>(work: impl FnOnce() -> T) -> (T, f64) {
    let begin = processor_time();
    let outcome = black_box(work());
    (outcome, millis(processor_time() - begin))
}

/// The middle of several runs.
fn again<T>(mut work: impl FnMut() -> T) -> f64 {
    let end = processor_time() + REPEAT_FOR;
    let mut samples = Samples::default();
    while samples.count() == 0 || processor_time() < end {
        samples.add(once(&mut work));
    }
    samples.median()
}

/// This thread's: what else runs on the machine matters less.
fn processor_time() -> Duration {
    clock_gettime(ClockId::CLOCK_THREAD_CPUTIME_ID).map(Duration::from).unwrap_or_default()
}
