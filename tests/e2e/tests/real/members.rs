//! Membership changes: workers, graceful leaves, the removal of lost nodes, and a drain that cannot complete.

mod upgrade;
mod witness;

use std::time::Duration;

use libtest_mimic::Trial;
use muster_harness::wait::{self, Moment};
use muster_harness::{Cluster, HarnessError, Metronome, stamps};
use muster_proto::v1;
use muster_test_support::PATIENCE;

use crate::expect::{check_output, until_timeout};
use crate::scene::failed_over_in_time;
use crate::stage::{Stage, TestResult};

/// A lost voter is replaced after half a minute.
const REPLACED_TIMEOUT: Duration = Duration::from_secs(60);

pub fn trials(stage: &Stage) -> Vec<Trial> {
    let mut trials = vec![
        stage.own_serial("members::workers_fail_over_leave_and_are_removed", 3, workers),
        stage.own("members::a_replaced_voter_comes_back_as_a_worker_under_another_leader", 3, replaced_voter),
    ];
    trials.extend(upgrade::trials(stage));
    trials.extend(witness::trials(stage));
    trials
}

/// Transfers the leadership. The leader refuses while the target has not answered its last two heartbeats, which happens
/// briefly after a restart or on a busy machine.
pub fn make_leader(cluster: &Cluster, node: &str) -> TestResult {
    wait::until(PATIENCE, &format!("{node} to accept the leadership"), || {
        cluster.api().make_leader(node).map_err(|error| error.to_string())
    })
}

/// Waits until a node has applied every write that was acknowledged before this call.
pub fn catches_up(cluster: &Cluster, node: &str) -> TestResult {
    let newest = cluster.api().until(PATIENCE, "the leader's revision", |status| Ok(status.revision))?;
    wait::until_with_backoff(PATIENCE, &format!("{node} to apply the log"), || {
        let own = cluster.api().stale_status(node).map_err(|error| error.to_string())?.revision;
        if own >= newest { Ok(()) } else { Err(format!("it is at revision {own} of {newest}")) }
    })
}

/// A replaced voter returns as a worker. It must get its work from a leader that it has never heard of.
fn replaced_voter(cluster: &mut Cluster) -> TestResult {
    cluster.form()?;
    let fourth = cluster.add_host()?;
    cluster.join(&fourth, "auto")?;
    cluster.wait_until_healthy()?;
    let remembered = cluster.api().leader()?;
    let lost = cluster.others(&[&remembered, &fourth]).swap_remove(0);
    cluster.network().cut(&lost)?;
    let another = cluster.api().until(REPLACED_TIMEOUT, "the voter to be replaced", |status| {
        let voter = |name: &str| status.nodes.iter().any(|node| node.name == name && node.role == "voter");
        let another = status.nodes.iter().find(|node| node.role == "voter" && node.name != remembered);
        match another {
            Some(another) if voter(&fourth) && !voter(&lost) => Ok(another.name.clone()),
            _ => Err(format!("{fourth} votes: {}, {lost} votes: {}", voter(&fourth), voter(&lost))),
        }
    })?;
    make_leader(cluster, &another)?;
    cluster.network().heal(&lost)?;
    cluster.wait_until_healthy()?;
    cluster.host(&lost)?.ctl(&["node", "cordon", &fourth]).once().succeeds()?;
    cluster.host(&lost)?.ctl(&["status"]).once().prints(&[&fourth])
}

fn workers(cluster: &mut Cluster) -> TestResult {
    cluster.form()?;
    for _worker in 0..2 {
        let name = cluster.add_host()?;
        cluster.join(&name, "worker")?;
    }
    cluster.wait_until_healthy()?;
    three_voters(cluster)?;
    a_worker_that_is_cut_off_is_not_ready(cluster)?;
    for member in ["n1", "n2", "n3"] {
        from_a_member_to_a_worker(cluster, member)?;
    }
    let file = stamps::service(
        &cluster.binaries().muster,
        cluster.stamps().directory(),
        "on-workers",
        "stop_timeout = \"2s\"\n[service.placement]\nrequire = [\"zone in (n4, n5)\"]",
    );
    cluster.api().apply(&file)?;
    let old = cluster.stamps().running("on-workers", PATIENCE)?;
    let (metronome, fault) = (Metronome::start(), Moment::now());
    cluster.host(&old.node)?.crash()?;
    let (new, _gap) = cluster.stamps().next_run("on-workers", &old, PATIENCE)?;
    let label = format!("worker crashed: {} -> {}", old.node, new.node);
    failed_over_in_time(&metronome, &label, &new, fault)?;
    nowhere_to_go(cluster, &new.node)?;
    cluster.uninterrupted("on-workers", &new)?;
    cluster.ctl(&["node", "remove", &old.node, "--yes"]).succeeds()?;
    cluster.api().remove_service("on-workers")?;
    cluster.stamps().check_no_overlap("on-workers")?;
    // It leaves under the name with which it joined, regardless of its current name.
    cluster.host(&new.node)?.rename("renamed")?;
    let left = cluster.host(&new.node)?.muster("leave", &["--timeout", "20"])?;
    check_output(&left, 0, &[&format!("node {} has left", new.node)])?;
    check_output(&cluster.host(&new.node)?.muster("leave", &[])?, 0, &["has already left"])?;
    a_lost_voter_is_removed(cluster)?;
    of_two_voters_none_leaves(cluster)
}

fn a_worker_that_is_cut_off_is_not_ready(cluster: &mut Cluster) -> TestResult {
    cluster.network().cut("n4")?;
    let worker = cluster.host("n4")?;
    wait::until_with_backoff(PATIENCE, "the worker to know that it hears nobody", || match worker.ready() {
        Err(why) if why.contains("cannot follow any agent that is in contact with a leader") => Ok(()),
        Err(other) => Err(other),
        Ok(()) => Err("it is ready".to_owned()),
    })?;
    cluster.network().heal("n4")?;
    cluster.wait_until_healthy()
}

/// A worker learns in time that it has to take over a service, whichever member it follows. A member that is cut off sends
/// nothing and closes no connection.
fn from_a_member_to_a_worker(cluster: &mut Cluster, member: &str) -> TestResult {
    let service = format!("from-{member}");
    let placement = format!(
        "stop_timeout = \"2s\"\n[service.placement]\nrequire = [\"zone in ({member}, n4)\"]\n\
         prefer = [{{ label = \"zone == {member}\", weight = 100 }}]"
    );
    let muster = cluster.binaries().muster.clone();
    let file = stamps::service(&muster, cluster.stamps().directory(), &service, &placement);
    cluster.api().apply(&file)?;
    let old = cluster.stamps().running(&service, PATIENCE)?;
    if old.node != member {
        return Err(HarnessError::broken(format!("{service} prefers {member} and runs on {}", old.node)));
    }
    cluster.network().cut(member)?;
    let (metronome, fault) = (Metronome::start(), Moment::now());
    let (new, _gap) = cluster.stamps().next_run(&service, &old, PATIENCE)?;
    let label = format!("member cut off: {} -> {}", old.node, new.node);
    failed_over_in_time(&metronome, &label, &new, fault)?;
    cluster.network().heal(member)?;
    cluster.wait_until_healthy()?;
    cluster.api().remove_service(&service)?;
    cluster.stamps().check_no_overlap(&service)
}

fn three_voters(cluster: &Cluster) -> TestResult {
    cluster.api().until(PATIENCE, "three voters and two workers", |status| {
        let count = |role: &str| status.nodes.iter().filter(|n| n.role == role).count();
        let found = (count("voter"), count("worker"));
        if found == (3, 2) { Ok(()) } else { Err(format!("{found:?}")) }
    })
}

/// A drain that cannot complete reports the blocking service, and stops nothing.
fn nowhere_to_go(cluster: &Cluster, host: &str) -> TestResult {
    let words = ["on-workers"];
    let response = until_timeout(
        |response| check_output(response, 124, &words).is_ok(),
        |timeout| cluster.musterctl(&["drain", host, "--timeout", timeout]),
    )?;
    check_output(&response, 124, &words)?;
    cluster.api().undrain(host)
}

/// Removing a permanently lost voter leaves a working control plane.
fn a_lost_voter_is_removed(cluster: &mut Cluster) -> TestResult {
    let leader = cluster.api().leader()?;
    let lost = ["n1", "n2", "n3"].into_iter().find(|n| *n != leader).unwrap_or("n1");
    cluster.host(lost)?.crash()?;
    cluster.api().until(PATIENCE, "the loss to be noticed", |status| {
        let state = status.nodes.iter().find(|n| n.name == lost).map(|n| n.state.clone());
        if state.as_deref() == Some("lost") { Ok(()) } else { Err(format!("{state:?}")) }
    })?;
    cluster.ctl(&["node", "remove", lost, "--yes"]).succeeds()?;
    cluster.api().until(PATIENCE, "the control plane to be sound", |status| {
        let is_gone = status.nodes.iter().all(|n| n.name != lost || n.state == "left");
        if is_gone && status.voters == status.voters_alive {
            return Ok(());
        }
        Err(format!("{} of {} voters; {lost} gone: {is_gone}", status.voters_alive, status.voters))
    })
}

/// One of two voters is not a majority, so a leave is rejected before the node is drained or its session closed.
fn of_two_voters_none_leaves(cluster: &mut Cluster) -> TestResult {
    let voter = |status: &v1::ClusterStatus| {
        let voter = status.nodes.iter().find(|n| n.role == "voter" && n.name != status.leader).cloned();
        voter.ok_or_else(|| "no voter besides the leader".to_owned())
    };
    let before = cluster.api().until(PATIENCE, "two voters", voter)?;
    let left = cluster.host(&before.name)?.muster("leave", &["--timeout", "5"])?;
    check_output(&left, 107, &["one of 2 voters", "join another host", "voters=1"])?;
    // The node may have become the leader in the meantime.
    let after = cluster.api().until(PATIENCE, "the node to be as before", |status| {
        let same = status.nodes.iter().find(|n| n.role == "voter" && n.name == before.name).cloned();
        same.ok_or_else(|| format!("{} is not a voter", before.name))
    })?;
    if (after.session, &after.drain) == (before.session, &None) {
        return Ok(());
    }
    Err(HarnessError::broken(format!("it has session {:?} and drain {:?}", after.session, after.drain)))
}
