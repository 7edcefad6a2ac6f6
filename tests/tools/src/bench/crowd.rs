//! Three real voters with many simulated workers ([`Crowd`]): the cost of their heartbeats, and the failover time in a large
//! cluster that changes continuously.

use std::time::Duration;

use super::report::{Report, Timing};
use super::scene::{HOSTS, RUN_TIMEOUT};
use super::{Interrupt, Scene, failover, memory, print_progress};
use muster_harness::client::Repeated;
use muster_harness::crowd::Crowd;
use muster_harness::wait::{self, Moment};
use muster_harness::{HarnessError, Host};

/// Together with the voters, the maximum number of nodes in a cluster.
pub(super) const MOST: u16 = 997;
const WATCH: Duration = Duration::from_secs(15);
/// The target, in percent of one core.
const CPU_PERCENT: f64 = 40.0;
/// The busy cluster: its workers, its unplaceable services, and the interval between two changes.
const BUSY: u16 = 57;
const WAITING: usize = 4_500;
const CHANGE_EVERY: Duration = Duration::from_millis(190);

/// Measures the cost of the heartbeats of 1,000 hosts on each voter.
///
/// # Errors
/// If a node is lost.
pub fn heartbeats(stop: &Interrupt, report: &mut Report) -> Result<(), HarnessError> {
    let scene = Scene::start("")?;
    print_progress(&format!("  {MOST} workers join"));
    let _crowd = Crowd::join(&scene.cluster, MOST)?;
    all_alive(&scene, MOST)?;
    stop.check()?;
    let (hosts, leader) = (scene.cluster.hosts(), scene.cluster.api().leader()?);
    let before: Vec<_> = hosts.iter().map(counted).collect::<Result<_, _>>()?;
    wait::pass(WATCH);
    for (host, (begin, cpu_s, answered)) in hosts.iter().zip(before) {
        let now = counted(host)?;
        let seconds = now.0.since(begin).as_secs_f64();
        let label =
            format!("1000 nodes, {}{}", host.name(), if host.name() == leader { " (leader)" } else { "" });
        let percent = (now.1 - cpu_s) / seconds * 100.0;
        report.amount(
            format!("{label}: CPU of the agent and the voter process"),
            percent,
            "%",
            Some(CPU_PERCENT),
        );
        report.amount(format!("{label}: heartbeats answered"), (now.2 - answered) / seconds, "/s", None);
    }
    all_alive(&scene, MOST)
}

/// The current time, the CPU seconds of a host's agent and voter process, and the number of heartbeats that they have answered.
fn counted(host: &Host) -> Result<(Moment, f64, f64), HarnessError> {
    let metrics = host.get("/metrics").map_err(HarnessError::broken)?;
    let answered =
        metrics.lines().find_map(|line| line.strip_prefix("muster_heartbeats_answered_total ")?.parse().ok());
    let (agent, answered) =
        host.agent_pid().zip(answered).ok_or_else(|| HarnessError::broken("an agent counts nothing"))?;
    let cpu_s = std::iter::once(agent).chain(host.voter_pid()).map(memory::cpu_s).sum();
    Ok((Moment::now(), cpu_s, answered))
}

/// Measures failovers among 60 hosts with 4,500 unplaceable services, one of which changes five times per second.
///
/// # Errors
/// If a run fails.
pub fn busy(runs: usize, stop: &Interrupt, report: &mut Report) -> Result<(), HarnessError> {
    let mut scene = Scene::start("")?;
    let _crowd = Crowd::join(&scene.cluster, BUSY)?;
    scene.cluster.api().apply(&(0..WAITING).map(|number| waiting(number, 0)).collect::<String>())?;
    let (api, mut changes) = (scene.cluster.second_api()?, 0);
    let _changing = Repeated::with_pause(&scene.cluster.network().switch(), CHANGE_EVERY, move || {
        changes += 1;
        if let Err(error) = api.apply(&waiting(0, changes)) {
            print_progress(&format!("  {error}"));
        }
    });
    for (leads, case) in failover::CRASHES {
        let row = Timing::new("busy", case, failover::MEDIAN_MS, failover::MAX_MS);
        report.timings.push(scene.repeat(runs, stop, row, |scene| {
            let old = scene.running()?;
            scene.place_leader(&old.node, leads)?;
            all_alive(scene, BUSY)?;
            scene.cluster.host(&old.node)?.crash()?;
            let (_, gap_ms) = scene.next_elsewhere(&old)?;
            scene.cluster.host(&old.node)?.start()?;
            all_alive(scene, BUSY).map(|()| gap_ms)
        })?);
    }
    Ok(())
}

/// A service that no node can run.
fn waiting(number: usize, change: u64) -> String {
    format!(
        "[[service]]\nname = \"waits-{number}\"\n[service.placement]\nrequire = [\"rack == r{change}\"]\n\
         [[service.task]]\nname = \"sleep\"\n[service.task.exec]\ncommand = [\"/bin/sleep\", \"infinity\"]\n"
    )
}

/// Waits until all nodes are alive. A simulated worker never recovers once it is lost.
pub(super) fn all_alive(scene: &Scene, workers: u16) -> Result<(), HarnessError> {
    for host in scene.cluster.hosts() {
        wait::until(RUN_TIMEOUT, "an agent to be ready", || host.ready())?;
    }
    scene.cluster.api().until(RUN_TIMEOUT, "all nodes to be alive", |status| {
        let alive = status.nodes.iter().filter(|node| node.state == "alive" && node.agent != "down").count();
        let is_whole = alive == HOSTS + usize::from(workers) && status.voters_alive == status.voters;
        if is_whole { Ok(()) } else { Err(format!("{alive} are")) }
    })
}
