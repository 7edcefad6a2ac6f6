//! An agent stays down for longer than any timeout.

use std::time::Duration;

use libtest_mimic::Trial;
use muster_dev::demo_service::Run;
use muster_harness::wait::{Moment, millis};
use muster_harness::{Cluster, HarnessError, Metronome, stamps, wait};
use muster_proto::v1::act_on_node_request::Act;
use muster_test_support::PATIENCE;

use crate::scene::moved_in_time;
use crate::stage::{Stage, TestResult};

/// After this time, a host without an agent is asked to release its services (docs/concepts/overview.md). No timeout is longer.
const GRACE: Duration = Duration::from_secs(60);
/// The allowed additional delay of the release, because hosts are polled about their agents only a few times per lease.
const LATE: Duration = Duration::from_secs(2);
/// How much longer the agent stays down: several leases.
const LONGER: Duration = Duration::from_millis(2500);

pub fn trials(stage: &Stage) -> Vec<Trial> {
    vec![stage.own("agent::stays_down_beyond_the_grace_period", 3, away)]
}

/// Two agents are killed and not restarted. A host in maintenance keeps its lease and all services indefinitely, and the agent
/// takes them over when it returns. The other host releases its exclusive service gracefully when the grace period expires. That
/// proves the expiry, so the case need not wait any longer.
fn away(cluster: &mut Cluster) -> TestResult {
    cluster.form()?;
    let worker = cluster.add_host()?;
    cluster.join(&worker, "worker")?;
    cluster.wait_until_healthy()?;
    // A majority of the voters remains when both agents are down.
    let leader = cluster.api().leader()?;
    let kept = cluster.others(&[&leader, &worker]).swap_remove(0);
    let exclusive = open(cluster, "kept", "", &kept)?;
    let copy = open(cluster, "copy", "mode = \"replicated\"\ncount = 1", &kept)?;
    let released = open(cluster, "released", "", &worker)?;
    let maintenance = |cluster: &Cluster, on| cluster.api().act_on_node(&kept, Act::Maintenance(on));
    maintenance(cluster, true)?;
    let session = session_of(cluster, &kept)?;

    cluster.host(&kept)?.kill_agent()?;
    let killed = Moment::now();
    cluster.host(&worker)?.kill_agent()?;
    let metronome = Metronome::start();
    let (moved, gap) = cluster.stamps().next_run("released", &released, GRACE + PATIENCE)?;
    let after = Moment(moved.first_ns).since(killed);
    println!("    a host let its service go {:.1} s after its agent", millis(after) / 1000.0);
    if after < GRACE || after > GRACE + LATE {
        return Err(HarnessError::broken(format!("it was to be after {} s", GRACE.as_secs())));
    }
    moved_in_time(&metronome, "released", &moved, gap)?;

    wait::pass(LONGER);
    let goes_on = |cluster: &Cluster| {
        only_runs(cluster, "kept", &[&exclusive])?;
        only_runs(cluster, "copy", &[&copy])?;
        only_runs(cluster, "released", &[&released, &moved])?;
        match session_of(cluster, &kept)? {
            same if same == session => Ok(()),
            other => Err(HarnessError::broken(format!("its session was {session:?} and is {other:?}"))),
        }
    };
    goes_on(cluster)?;
    for host in [&kept, &worker] {
        cluster.host(host)?.start()?;
    }
    cluster.wait_until_healthy()?;
    goes_on(cluster)?;
    // The restarted agent can manage these services normally.
    maintenance(cluster, false)?;
    cluster.api().move_service("kept", &leader, false)?;
    let (new, gap) = cluster.stamps().next_run("kept", &exclusive, PATIENCE)?;
    moved_in_time(&metronome, "moved by the agent that is back", &new, gap)?;
    cluster.api().remove_service("copy")?;
    cluster.stamps().check_no_overlap("kept")
}

/// Applies a service that prefers a host, and waits until it runs there.
fn open(cluster: &Cluster, service: &str, head: &str, host: &str) -> Result<Run, HarnessError> {
    let prefer = format!("prefer = [{{ label = \"zone == {host}\", weight = 100 }}]");
    let head = format!("{head}\nstop_timeout = \"2s\"\n[service.placement]\n{prefer}");
    let file = stamps::service(&cluster.binaries().muster, cluster.stamps().directory(), service, &head);
    cluster.api().apply(&file)?;
    let run = cluster.stamps().running(service, PATIENCE)?;
    if run.node == host {
        return Ok(run);
    }
    Err(HarnessError::broken(format!("{service} prefers {host} and runs on {}", run.node)))
}

fn session_of(cluster: &Cluster, host: &str) -> Result<Option<u64>, HarnessError> {
    let status = cluster.api().wait_for_status()?;
    Ok(status.nodes.iter().find(|node| node.name == host).and_then(|node| node.session))
}

/// Checks that the service had exactly these runs, and that the last one is still running.
fn only_runs(cluster: &Cluster, service: &str, expected: &[&Run]) -> TestResult {
    let last = expected.last().ok_or_else(|| HarnessError::broken("no run is expected"))?;
    cluster.uninterrupted(service, last)?;
    cluster.stamps().only(service, expected)
}
