//! The number of voters changes under a running service.

use libtest_mimic::Trial;
use muster_harness::wait::Moment;
use muster_harness::{Cluster, HarnessError, processes};
use muster_test_support::{PATIENCE, length};
use nix::sys::signal::Signal;

use crate::members::catches_up;
use crate::scene::Scene;
use crate::stage::{Stage, TestResult};

pub fn trials(stage: &Stage) -> Vec<Trial> {
    vec![stage.own_serial("voters::five_survive_two_crashes_and_no_change_stops_a_service", 5, five_voters)]
}

fn voters(cluster: &Cluster) -> Result<Vec<String>, HarnessError> {
    cluster.api().until(PATIENCE, "the voters", |status| Ok(status.voting.clone().unwrap_or_default().voters))
}

fn set(cluster: &Cluster, count: usize) -> TestResult {
    let reply = cluster.ctl(&["cluster", "set", &format!("voters={count}"), "--yes"]).once().response()?;
    reply.check(0, &["the voters are"])?;
    match voters(cluster)? {
        voters if voters.len() == count => Ok(()),
        voters => Err(HarnessError::broken(format!(
            "voters={count} returned while the voters were {voters:?}: {}",
            reply.text()
        ))),
    }
}

fn five_voters(cluster: &mut Cluster) -> TestResult {
    cluster.form()?;
    let scene = Scene::open(cluster, "orders")?;
    let run = scene.run()?;
    scene.cluster.ctl(&["cluster", "set", "voters=4"]).exits(64, &["even number"])?;
    for _ in 0..length::number("MUSTER_VOTER_ROUNDS", 1, 10) {
        pins(scene.cluster)?;
        for count in [5, 1, 3] {
            set(scene.cluster, count)?;
        }
    }
    set(scene.cluster, 5)?;
    scene.cluster.ctl(&["cluster", "show"]).prints(&["the loss of 2 hosts, or of any one zone"])?;
    scene.cluster.uninterrupted("orders", &run)?;

    // The service's host and the leader crash together.
    scene.lead(&run.node, false)?;
    scene.cluster.others(&[]).iter().try_for_each(|host| catches_up(scene.cluster, host))?;
    let leader = scene.cluster.api().leader()?;
    let fault = crash_together(scene.cluster, [&run.node, &leader])?;
    let moved = scene.failed_over(&run, "two of five voters crashed", fault)?;

    // With both still down, the three running nodes remain as the voters.
    set(scene.cluster, 3)?;
    scene.cluster.ctl(&["status"]).eventually_prints(&["quorum 3/3"])?;
    scene.cluster.uninterrupted("orders", &moved)?;
    scene.close()
}

/// Returns the time of the fault. [`muster_harness::Host::crash`] alone would reboot the first host before it kills the second.
fn crash_together(cluster: &mut Cluster, hosts: [&str; 2]) -> Result<Moment, HarnessError> {
    let mut inits = Vec::new();
    for host in hosts {
        let init = cluster.host(host)?.machine().process(1);
        inits.push(init.ok_or_else(|| HarnessError::broken(format!("{host} has no init")))?);
    }
    let fault = Moment::now();
    for init in inits {
        processes::signal(init, Signal::SIGKILL);
    }
    for host in hosts {
        cluster.host(host)?.crash()?;
    }
    Ok(fault)
}

/// The leader is demoted, then promoted again.
fn pins(cluster: &Cluster) -> TestResult {
    let leader = cluster.api().leader()?;
    for (verb, votes) in [("demote", false), ("promote", true), ("unpin", true)] {
        cluster.ctl(&["node", verb, &leader]).once().prints(&["the voters are"])?;
        let voters = voters(cluster)?;
        if voters.len() != 3 || voters.contains(&leader) != votes {
            return Err(HarnessError::broken(format!(
                "after 'node {verb} {leader}' the voters are {voters:?}"
            )));
        }
    }
    Ok(())
}
