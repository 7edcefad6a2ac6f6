//! Timing changes and pauses under a running service.

use std::time::Duration;

use libtest_mimic::Trial;
use muster_harness::wait::{self, Moment};
use muster_harness::{Cluster, HarnessError};
use muster_test_support::{PATIENCE, length};

use crate::scene::Scene;
use crate::stage::{Stage, TestResult};

/// A network outage that the default lease of one second does not survive, and that of the profile `cloud` does.
const SHORT_OUTAGE: Duration = Duration::from_millis(1500);

pub fn trials(stage: &Stage) -> Vec<Trial> {
    vec![
        stage.own_serial("pause::no_service_stops_while_the_whole_network_is_down", 3, network_maintenance),
        stage.own_serial("pause::new_timing_applies_to_open_sessions", 3, new_timing),
        stage.own("pause::services_return_after_a_power_cut", 3, power_cut),
    ]
}

/// Cuts every host off for `length`.
fn outage(cluster: &mut Cluster, length: Duration) -> TestResult {
    let hosts = cluster.others(&[]);
    hosts.iter().try_for_each(|host| cluster.network().cut(host))?;
    wait::pass(length);
    hosts.iter().try_for_each(|host| cluster.network().heal(host))?;
    cluster.wait_until_healthy()
}

fn network_maintenance(cluster: &mut Cluster) -> TestResult {
    cluster.form()?;
    let scene = Scene::open(cluster, "orders")?;
    let run = scene.run()?;
    scene.cluster.ctl(&["cluster", "pause", "--for", "2h"]).exits(107, &["one hour"])?;
    scene
        .cluster
        .ctl(&["cluster", "pause", "--for", "15m", "--reason", "core switch"])
        .prints(&["3 of 3 hosts covered"])?;
    scene.cluster.ctl(&["check"]).exits(2, &["paused until", "core switch"])?;
    outage(scene.cluster, Duration::from_secs(length::number("MUSTER_OUTAGE_SECONDS", 4, 90)))?;
    scene.cluster.uninterrupted("orders", &run)?;

    // After the pause, a failover takes the usual time again.
    scene.cluster.ctl(&["cluster", "resume"]).prints(&["3 of 3 hosts hold the new lease"])?;
    scene.cluster.ctl(&["cluster", "resume"]).prints(&["not paused"])?;
    scene.cluster.network().cut(&run.node)?;
    let run = scene.failed_over(&run, "cut off after a pause", Moment::now())?;
    scene.cluster.others(&[]).iter().try_for_each(|host| scene.cluster.network().heal(host))?;
    scene.cluster.wait_until_healthy()?;

    // A host that never learns of the resume keeps its long lease, and the restarted voters still wait for it.
    let (length, began) = (Duration::from_secs(8), Moment::now());
    scene.cluster.ctl(&["cluster", "pause", "--for", "8s"]).prints(&["3 of 3 hosts covered"])?;
    scene.cluster.network().cut(&run.node)?;
    let restarted = scene.cluster.others(&[&run.node]).swap_remove(0);
    scene.cluster.host(&restarted)?.kill_agent()?;
    scene.cluster.host(&restarted)?.kill_voter()?;
    scene.cluster.host(&restarted)?.start()?;
    scene.cluster.ctl(&["cluster", "resume"]).succeeds()?;
    let (next, _gap) = scene.cluster.stamps().next_run("orders", &run, PATIENCE)?;
    if Moment(next.first_ns).since(began) < length {
        return Err(HarnessError::safety(
            "the service was replaced before the pause would have ended".to_owned(),
        ));
    }
    scene.close()
}

fn power_cut(cluster: &mut Cluster) -> TestResult {
    cluster.form()?;
    let scene = Scene::open(cluster, "orders")?;
    let run = scene.run()?;
    scene.cluster.ctl(&["cluster", "pause", "--for", "1h"]).prints(&["3 of 3 hosts covered"])?;
    let hosts = scene.cluster.others(&[]);
    hosts.iter().try_for_each(|host| scene.cluster.host(host)?.crash())?;
    for name in &hosts {
        let host = scene.cluster.host(name)?;
        // The hosts share one kernel. After a real reboot, the record in the lock file is no proof.
        std::fs::write(host.data_dir().join("guard.lock"), "")
            .map_err(HarnessError::io("emptying the lock"))?;
        host.start()?;
    }
    let remedies: Vec<String> =
        hosts.iter().map(|host| format!("musterctl node fence {host} --confirm")).collect();
    let remedies: Vec<&str> = remedies.iter().map(String::as_str).collect();
    scene.cluster.ctl(&["status"]).eventually_prints(&remedies)?;
    for host in &hosts {
        scene.cluster.ctl(&["node", "fence", host, "--confirm", "--yes"]).succeeds()?;
    }
    let (run, _gap) = scene.cluster.stamps().next_run("orders", &run, PATIENCE)?;
    scene.cluster.wait_until_healthy()?;

    // A restart within one kernel boot needs no confirmation, although the pause continues.
    scene.cluster.host(&run.node)?.crash()?;
    scene.cluster.host(&run.node)?.start()?;
    scene.cluster.stamps().next_run("orders", &run, PATIENCE)?;
    scene.close()
}

fn new_timing(cluster: &mut Cluster) -> TestResult {
    cluster.form()?;
    let scene = Scene::open(cluster, "orders")?;
    let run = scene.run()?;
    scene
        .cluster
        .ctl(&["cluster", "set", "timing.profile=cloud"])
        .prints(&["3 of 3 hosts hold the new lease"])?;
    outage(scene.cluster, SHORT_OUTAGE)?;

    // An agent that starts now uses the long election timeouts of this profile, which the default lease does not outlast.
    let voter = scene.cluster.others(&[&scene.cluster.api().leader()?]).swap_remove(0);
    let restart = |cluster: &mut Cluster| {
        cluster.host(&voter)?.stop_agent()?;
        cluster.host(&voter)?.start()?;
        cluster.wait_until_healthy()
    };
    restart(scene.cluster)?;
    scene.cluster.ctl(&["cluster", "set", "timing.profile=lan", "--detach"]).succeeds()?;
    let advice = format!("the agent of {voter} still uses election timeouts");
    scene.cluster.ctl(&["status"]).eventually_prints(&[&advice, "do not hold the configured lease"])?;
    restart(scene.cluster)?;
    scene
        .cluster
        .ctl(&["cluster", "set", "timing.profile=lan"])
        .prints(&["3 of 3 hosts hold the new lease"])?;
    scene.cluster.uninterrupted("orders", &run)?;

    let fault = Moment::now();
    scene.cluster.host(&run.node)?.crash()?;
    scene.failed_over(&run, "crashed after two timing changes", fault)?;
    scene.close()
}
