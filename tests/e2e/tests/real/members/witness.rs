//! Two main hosts and a witness behind a slow link, with the default timing.

use std::time::Duration;

use libtest_mimic::Trial;
use muster_dev::demo_service::Run;
use muster_harness::relay::{Impairments, Relay};
use muster_harness::wait::{self, Moment, millis};
use muster_harness::{Cluster, HarnessError, Metronome, stamps};
use muster_test_support::PATIENCE;

use super::make_leader;
use crate::scene::FAILOVER_LIMIT;
use crate::stage::{Stage, TestResult};

const SERVICE: &str = "two-hosts";
const WITNESS: &str = "n3";
/// The delay of every packet to or from the witness.
const ONE_WAY_MS: u64 = 25;
const ROUND_TRIP: Duration = Duration::from_millis(2 * ONE_WAY_MS);
/// Round trips that the link can add to a failover: pre-vote, vote, the new leader's first commit, the age poll, the
/// promise, the commit of the plan, its delivery, and the age of the last heartbeat.
const FAILOVER_ROUND_TRIPS: u32 = 8;
/// How long the witness stays down: three leases.
const WITNESS_DOWN: Duration = Duration::from_secs(3);

pub fn trials(stage: &Stage) -> Vec<Trial> {
    vec![
        stage.own_serial("members::witness::either_main_host_fails_over", 3, |cluster| {
            on_site(cluster, main_hosts_fail)
        }),
        stage.own_serial("members::witness::its_failure_stops_nothing", 3, |cluster| {
            on_site(cluster, witness_fails)
        }),
        stage.own_serial(
            "members::witness::it_wins_an_election_and_transfers_the_leadership",
            3,
            |cluster| on_site(cluster, witness_is_elected),
        ),
    ]
}

/// Forms the cluster, starts an exclusive service, and runs the case with the service's first run.
fn on_site(cluster: &mut Cluster, case: fn(&mut Cluster, Run) -> TestResult) -> TestResult {
    if let Some(skip_reason) = Relay::skip_reason() {
        return muster_test_support::skip(&skip_reason).map_err(HarnessError::broken);
    }
    let impairments =
        Impairments { delay_ms: ONE_WAY_MS, jitter_ms: 0, in_order: true, doubled_percent: 0, seed: 0 };
    let relay = Relay::insert(cluster.network(), WITNESS, impairments)?;
    cluster.host(WITNESS)?.configure("witness")?;
    cluster.form()?;
    let muster = &cluster.binaries().muster;
    cluster.api().apply(&stamps::service(
        muster,
        cluster.stamps().directory(),
        SERVICE,
        "stop_timeout = \"2s\"",
    ))?;
    let run = cluster.stamps().running(SERVICE, PATIENCE)?;
    witness_catches_up(cluster)?;
    case(cluster, run)?;
    cluster.stamps().check_no_overlap(SERVICE)?;
    if cluster.stamps().runs(SERVICE)?.iter().any(|run| run.node == WITNESS) {
        return Err(HarnessError::broken("the service ran on the witness"));
    }
    relay.remove()
}

/// Waits until the witness has applied the entry that made it a voter. The main hosts commit that entry without it, and
/// applying it resets the witness's ages (LEASES.md R6), so the lease of a host that crashed earlier would count from then.
fn witness_catches_up(cluster: &mut Cluster) -> TestResult {
    const MARK: &str = "after-formation";
    cluster.api().annotate(SERVICE, "written", MARK)?;
    let witness = cluster.host(WITNESS)?;
    wait::until_with_backoff(PATIENCE, "the witness to apply the log", || {
        let shown = witness.musterctl(&["--stale", "-o", "json", "service", "show", SERVICE]);
        let shown = shown.map_err(|error| error.to_string())?.stdout;
        if shown.contains(MARK) { Ok(()) } else { Err(format!("it shows {shown:?}")) }
    })
}

/// The service alternates between the main hosts, so each of them fails once as a follower and once as the leader.
fn main_hosts_fail(cluster: &mut Cluster, mut run: Run) -> TestResult {
    for is_leader in [false, false, true, true] {
        let (failed, survivor) = (run.node.clone(), other_main_host(cluster, &run));
        make_leader(cluster, if is_leader { &failed } else { &survivor })?;
        let new = crash_and_fail_over(cluster, &run, if is_leader { "leader" } else { "follower" })?;
        commit_crosses_the_link(cluster)?;
        cluster.host(&failed)?.start()?;
        cluster.wait_until_healthy()?;
        cluster.uninterrupted(SERVICE, &new)?;
        run = new;
    }
    Ok(())
}

fn witness_fails(cluster: &mut Cluster, run: Run) -> TestResult {
    cluster.host(WITNESS)?.crash()?;
    cluster.api().until(PATIENCE, "the witness to be lost", |status| {
        let state = status.nodes.iter().find(|node| node.name == WITNESS).map(|node| node.state.as_str());
        if state == Some("lost") { Ok(()) } else { Err(format!("it is {state:?}")) }
    })?;
    wait::pass(WITNESS_DOWN);
    cluster.api().annotate(SERVICE, "witness", "down")?;
    cluster.uninterrupted(SERVICE, &run)?;
    cluster.host(WITNESS)?.start()?;
    cluster.wait_until_healthy()?;
    cluster.uninterrupted(SERVICE, &run)?;
    cluster.stamps().only(SERVICE, &[&run])?;
    // The restarted witness provides the second vote again.
    crash_and_fail_over(cluster, &run, "after the witness returned").map(drop)
}

/// The surviving main host lacks a committed entry, so only the witness can be elected. If the main host leads
/// afterwards and has the entry, the witness has led and transferred the leadership.
fn witness_is_elected(cluster: &mut Cluster, run: Run) -> TestResult {
    let survivor = other_main_host(cluster, &run);
    make_leader(cluster, &run.node)?;
    cluster.network().separate(&run.node, &survivor)?;
    cluster
        .host(&run.node)?
        .ctl(&["service", "annotate", SERVICE, "written=while-separated"])
        .once()
        .succeeds()?;
    let replica =
        cluster.host(&survivor)?.ctl(&["--stale", "-o", "json", "service", "show", SERVICE]).response()?;
    if replica.success()?.stdout.contains("while-separated") {
        return Err(HarnessError::broken(format!("{survivor} received an entry although it is separated")));
    }
    let new = crash_and_fail_over(cluster, &run, "leader, with the witness as its only successor")?;
    cluster.api().until(PATIENCE, "the witness to transfer the leadership", |status| {
        if status.leader == survivor { Ok(()) } else { Err(format!("the leader is {:?}", status.leader)) }
    })?;
    let annotations = cluster.api().annotations(SERVICE)?;
    if annotations.get("written").is_none_or(|value| value != "while-separated") {
        return Err(HarnessError::safety(format!("an acknowledged write is lost: {annotations:?}")));
    }
    cluster.uninterrupted(SERVICE, &new)
}

fn other_main_host(cluster: &Cluster, run: &Run) -> String {
    cluster.others(&[&run.node, WITNESS]).swap_remove(0)
}

/// Crashes the service's host, checks the failover time, and returns the new run.
fn crash_and_fail_over(cluster: &mut Cluster, old: &Run, case: &str) -> Result<Run, HarnessError> {
    let (metronome, fault) = (Metronome::start(), Moment::now());
    cluster.host(&old.node)?.crash()?;
    let (new, _gap) = cluster.stamps().next_run(SERVICE, old, PATIENCE)?;
    let started = Moment(new.first_ns);
    let (took, late) = (started.since(fault), metronome.late(fault, started));
    let report =
        format!("{} crashed ({case}): running on {} after {:.1} ms", old.node, new.node, millis(took));
    println!("    {report}");
    let limit = FAILOVER_LIMIT + ROUND_TRIP * FAILOVER_ROUND_TRIPS;
    if took > limit + late {
        let (limit, late) = (millis(limit), millis(late));
        return Err(HarnessError::broken(format!(
            "{report}; the limit is {limit:.1} ms, and the machine was late by {late:.1} ms"
        )));
    }
    Ok(new)
}

/// With one main host down, a write needs the witness. A faster write would show that the link is not slow.
fn commit_crosses_the_link(cluster: &Cluster) -> TestResult {
    let took = wait::until(PATIENCE, "a write with one main host down", || {
        let start = Moment::now();
        let written = cluster.api().annotate(SERVICE, "written", &start.0.to_string());
        written.map(|()| start.elapsed()).map_err(|error| error.to_string())
    })?;
    if took < ROUND_TRIP {
        return Err(HarnessError::broken(format!("a write took only {:.1} ms", millis(took))));
    }
    Ok(())
}
