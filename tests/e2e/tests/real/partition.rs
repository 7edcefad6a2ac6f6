//! Network partitions, packet loss and frozen hosts.

use std::time::Duration;

use libtest_mimic::Trial;
use muster_harness::wait::Moment;
use muster_harness::{Cluster, HarnessError, leases, wait};

use crate::scene::{NEVER_SUSPENDED, Scene, only_leads};
use crate::stage::{Stage, TestResult};

/// The duration of a fault that must have no effect: several leases.
const QUIET: Duration = Duration::from_secs(3);
/// How long to watch for the old instance after its host has returned. This is longer than a lease.
const HAUNT: Duration = Duration::from_millis(1500);

/// The time limit from the end of the clean-up until the guard sends `Fenced`.
const FENCED_TIMEOUT: Duration = Duration::from_secs(2);

pub fn trials(stage: &Stage) -> Vec<Trial> {
    vec![
        stage.shared("partition::of_a_follower", |c| cut(c, "cut-follower", false)),
        stage.shared("partition::of_the_leader", |c| cut(c, "cut-leader", true)),
        stage.shared("partition::fenced_is_sent_only_after_clean_up", not_clean),
        stage.shared("partition::between_leader_and_host_only", between_leader_and_host),
        stage.shared("partition::inbound_traffic_is_dropped", inbound_traffic_is_dropped),
        stage.shared("partition::a_fifth_of_the_packets_is_lost", lossy),
        stage.shared("frozen::follower", |c| freeze(c, "frozen-follower", false)),
        stage.shared("frozen::leader", |c| freeze(c, "frozen-leader", true)),
    ]
}

fn cut(cluster: &mut Cluster, service: &'static str, leads: bool) -> TestResult {
    let watch = cluster.watch_leases()?;
    let mut scene = Scene::open(cluster, service)?;
    let old = scene.run()?;
    scene.lead(&old.node, leads)?;
    Scene::until_leased(&watch, &old)?;
    scene.cluster.network().cut(&old.node)?;
    let new = scene.failed_over(&old, "host cut off", Moment::now())?;
    elsewhere(&old.node, &new.node)?;
    only_leads(scene.cluster, service, Some(&new.node))?;
    scene.cluster.network().heal(&old.node)?;
    scene.cluster.wait_until_healthy()?;
    wait::pass(HAUNT);
    scene.is_dead(&watch, &old)?;
    scene.cluster.uninterrupted(service, &new)?;
    scene.close()
}

/// The host can send but not receive, so its lease expires although its heartbeats arrive. Its own `Fenced` triggers the
/// failover.
fn inbound_traffic_is_dropped(cluster: &mut Cluster) -> TestResult {
    let scene = Scene::declare(cluster, "deaf", NEVER_SUSPENDED, "")?;
    let old = scene.run()?;
    scene.lead(&old.node, false)?;
    scene.cluster.network().drop_inbound(&old.node)?;
    let new = scene.failed_over(&old, "acknowledgements lost one way", Moment::now())?;
    elsewhere(&old.node, &new.node)?;
    scene.cluster.network().heal(&old.node)?;
    scene.cluster.wait_until_healthy()?;
    wait::pass(HAUNT);
    scene.cluster.uninterrupted("deaf", &new)?;
    scene.close()
}

/// The guard sends `Fenced` only once the clean-up has finished, not when the lease expires. Here the clean-up takes longer than
/// any lease.
fn not_clean(cluster: &mut Cluster) -> TestResult {
    let watch = cluster.watch_leases()?;
    let may_end = cluster.dir().join("may-end").display().to_string();
    let script = format!("until [ -e {may_end} ]; do sleep 0.02; done");
    let clean_up =
        format!("clean_up = {{ command = [\"/bin/sh\", \"-c\", {script:?}], timeout = \"60s\" }}\n");
    let scene = Scene::open_with(cluster, "unclean", &clean_up)?;
    let old = scene.run()?;
    scene.lead(&old.node, false)?;
    Scene::until_leased(&watch, &old)?;
    scene.cluster.network().drop_inbound(&old.node)?;
    // The voters receive its heartbeats until its lease expires, and only then start to count.
    let unheard = Moment::now() + leases::TTL;
    let new = scene.failed_over(&old, "host neither hears nor is clean, its lease over", unheard)?;
    elsewhere(&old.node, &new.node)?;
    let early = watch.under(&old)?.fenced;
    std::fs::write(&may_end, "").map_err(HarnessError::io("ending the clean-up"))?;
    if early.is_some() {
        return Err(HarnessError::safety("the voters were told that nothing is left, and something was"));
    }
    wait::try_until(FENCED_TIMEOUT, "the voters to be told that nothing is left", || {
        Ok(watch.under(&old)?.fenced.map(drop).ok_or_else(|| "nobody has told them".to_owned()))
    })?;
    scene.cluster.network().heal(&old.node)?;
    scene.cluster.wait_until_healthy()?;
    scene.cluster.uninterrupted("unclean", &new)?;
    scene.close()
}

fn between_leader_and_host(cluster: &mut Cluster) -> TestResult {
    let scene = Scene::open(cluster, "partial")?;
    let run = scene.run()?;
    scene.lead(&run.node, false)?;
    let leader = scene.cluster.api().leader()?;
    scene.cluster.network().separate(&leader, &run.node)?;
    wait::pass(QUIET);
    let judged = scene.cluster.uninterrupted("partial", &run);
    for host in [&leader, &run.node] {
        scene.cluster.network().heal(host)?;
    }
    judged?;
    scene.cluster.wait_until_healthy()?;
    scene.cluster.uninterrupted("partial", &run)?;
    scene.close()
}

fn lossy(cluster: &mut Cluster) -> TestResult {
    let scene = Scene::open(cluster, "lossy")?;
    let run = scene.run()?;
    scene.cluster.network().lose(&run.node, 20)?;
    wait::pass(QUIET);
    let judged = scene.cluster.uninterrupted("lossy", &run);
    scene.cluster.network().heal(&run.node)?;
    judged?;
    scene.cluster.wait_until_healthy()?;
    scene.close()
}

fn freeze(cluster: &mut Cluster, service: &'static str, leads: bool) -> TestResult {
    let scene = Scene::open(cluster, service)?;
    let old = scene.run()?;
    scene.lead(&old.node, leads)?;
    scene.cluster.host(&old.node)?.freeze()?;
    let new = scene.failed_over(&old, "host frozen", Moment::now());
    wait::pass(QUIET);
    // Thaw the host even if the case has already failed, because the next case needs its processes.
    scene.cluster.host(&old.node)?.thaw()?;
    let new = new?;
    elsewhere(&old.node, &new.node)?;
    wait::pass(HAUNT);
    scene.cluster.stamps().check_no_overlap(service)?;
    scene.cluster.wait_until_healthy()?;
    scene.cluster.uninterrupted(service, &new)?;
    scene.close()
}

fn elsewhere(old: &str, new: &str) -> TestResult {
    if old == new {
        return Err(HarnessError::broken(format!("it runs on {old} again, which is not there")));
    }
    Ok(())
}
