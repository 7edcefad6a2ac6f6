//! Fence agents that really kill a host, and agents that hang, fail or report false success.

mod rig;

use libtest_mimic::Trial;
use muster_dev::demo_service::Run;
use muster_harness::wait::{self, Moment, millis};
use muster_harness::{Cluster, HarnessError};
use muster_test_support::{PATIENCE, length};

use self::rig::{PASSWORD, Rig};
use crate::expect::{check_output, ensure_safe};
use crate::members::make_leader;
use crate::stage::{Stage, TestResult};

pub fn trials(stage: &Stage) -> Vec<Trial> {
    let stage = stage.needing(&["/usr/sbin/fence_dummy", "/usr/share/fence/fencing.py"]);
    vec![
        stage.own("fence::a_faulty_device_confirms_no_fence", 3, faulty_devices),
        stage.own("fence::a_held_service_moves_only_after_the_fence", 3, held_service),
        stage.own("fence::a_fence_survives_its_leader_and_ends_a_paused_lease", 3, during_a_pause),
    ]
}

fn require(is_true: bool, otherwise: &str) -> TestResult {
    if is_true { Ok(()) } else { Err(HarnessError::broken(otherwise)) }
}

fn faulty_devices(cluster: &mut Cluster) -> TestResult {
    let rig = &mut Rig::new(cluster)?;
    let [node, other] = rig.followers()?;
    mistakes(rig, &node)?;
    debian_agent(rig, &node)?;
    broken_agents(rig, &node)?;
    orderly_shutdown(rig, &node)?;

    rig.ctl(&format!("node fence {node} --device pdu --yes")).prints(&[
        "switched the power",
        "no session was closed",
        "has not passed a test",
    ])?;
    rig.expect_file(&format!("{node}.actual"), "off")?;
    rig.ctl(&format!("node fence {other} --device pdu --yes")).exits(107, &["lose its quorum"])?;
    rig.ctl(&format!("node unfence {node}")).prints(&["device pdu switched the power"])?;
    rig.cluster.wait_until_healthy()
}

fn mistakes(rig: &mut Rig<'_>, node: &str) -> TestResult {
    rig.ctl("fence add x --agent fence_dummy --node n1 --param password=plain-horse")
        .exits(78, &["plain text", "--secret password="])?;
    rig.ctl("fence add x --agent fence_dummy --node n1 --node n2").exits(78, &["same plug"])?;
    rig.ctl("fence add x --agent fence_absent --node n9").prints(&["not installed", "no node named n9"])?;
    rig.ctl("fence remove x").prints(&["is removed"])?;
    rig.add_strip("pdu", "60s").prints(&["unchanged"])?;
    rig.ctl(&format!("node fence {node}")).exits(107, &["will cut the power", "--yes"])?;
    rig.ctl(&format!("node fence {node} --confirm --yes")).exits(1, &["refuted", "still sends heartbeats"])
}

/// `fence_dummy` only writes a file. For a storage device, Muster cannot check more. For a power device, its success is false.
fn debian_agent(rig: &mut Rig<'_>, node: &str) -> TestResult {
    let file = rig.write("dummy.status", "on")?;
    let add = format!("fence add dummy --agent fence_dummy --node {node} --param status_file={file}");
    rig.ctl(&format!("{add} --storage")).prints(&["is added"])?;
    rig.ctl(&format!("node fence {node} --yes")).exits(64, &["dummy and pdu", "--device"])?;
    rig.ctl(&format!("node fence {node} --device dummy --yes")).prints(&["storage access", "no session"])?;
    rig.expect_file("dummy.status", "off")?;

    rig.ctl(&add).prints(&["is changed"])?;
    rig.ctl(&format!("node fence {node} --test --device dummy --yes"))
        .exits(1, &["was refuted", "still sends heartbeats", "switched on again"])?;
    rig.expect_file("dummy.status", "on")?;
    rig.ctl("check").exits(2, &["fence device dummy reported", "kept running"])?;
    rig.ctl("fence list").prints(&["refuted", "untested"])
}

fn broken_agents(rig: &mut Rig<'_>, node: &str) -> TestResult {
    let fence = |device: &str| format!("node fence {node} --device {device} --yes");
    rig.set_mode("fail")?;
    rig.ctl(&fence("pdu")).exits(1, &["action off failed", "login denied for [secret]"])?;
    rig.set_mode("stuck")?;
    rig.ctl(&fence("pdu")).exits(1, &["status does not report off"])?;
    rig.set_mode("hang")?;
    rig.add_strip("slow", "2s").prints(&["is added"])?;
    rig.ctl(&fence("slow")).exits(1, &["action off timed out after 2s"])?;
    rig.until_hanging(false)?;
    rig.set_mode("work")?;

    let mut stored = rig.cluster.logs(usize::MAX);
    for line in ["fence history -o json", "fence list -o json", "events -o json", "audit -o json"] {
        stored += &rig.ctl(line).output()?.stdout;
    }
    let leaked = [PASSWORD, "plain-horse", "\\u001b"].into_iter().find(|text| stored.contains(text));
    require(leaked.is_none(), &format!("{leaked:?} was stored or logged"))
}

/// The heartbeats stop, but only because the host shut down gracefully.
fn orderly_shutdown(rig: &mut Rig<'_>, node: &str) -> TestResult {
    rig.is_gentle = true;
    let test = rig.ctl(&format!("node fence {node} --test --device pdu --yes")).response()?;
    rig.is_gentle = false;
    check_output(&test, 1, &["ended its session itself", "switched on again"])?;
    rig.cluster.wait_until_healthy()
}

fn held_service(cluster: &mut Cluster) -> TestResult {
    let rig = &mut Rig::new(cluster)?;
    // The leader has to transfer its leadership before it is switched off.
    let (leader, [follower, _]) = (rig.cluster.api().leader()?, rig.followers()?);
    rig.pass_test(&leader)?;
    rig.pass_test(&follower)?;
    rig.declare("db", "fence = \"power\"")?;
    let mut run = rig.cluster.stamps().running("db", PATIENCE)?;
    rig.ctl(&format!("node fence {} --test --yes", run.node)).exits(107, &["interrupt db/0", "--force"])?;
    for _ in 0..length::number("MUSTER_FENCE_ROUNDS", 1, 5) {
        run = automatic_fence(rig, &run)?;
    }
    confirmation(rig, &run)?;
    rig.cluster.stamps().check_no_overlap("db")
}

fn next_run(rig: &mut Rig<'_>, service: &str, old: &Run) -> Result<Run, HarnessError> {
    rig.until("the service to run elsewhere", |cluster| {
        Ok(cluster.stamps().runs(service)?.into_iter().find(|run| run.generation > old.generation))
    })
}

fn stays_held(rig: &Rig<'_>, old: &Run, words: &[&str]) -> TestResult {
    let survivor = rig.survivor_of(&old.node)?;
    survivor.ctl(&["service", "explain", "db"]).eventually_prints(words)?;
    let is_placed = rig.cluster.stamps().runs("db")?.iter().any(|run| run.generation > old.generation);
    ensure_safe(!is_placed, "the service was started before its previous host was fenced")
}

/// The host is cut off but still running. The device fails at first, and works at the next attempt.
fn automatic_fence(rig: &mut Rig<'_>, old: &Run) -> Result<Run, HarnessError> {
    let node = old.node.as_str();
    rig.set_mode("fail")?;
    rig.cluster.network().cut(node)?;
    stays_held(rig, old, &[&format!("waits for the fence of {node}: pdu: action off failed")])?;
    let survivor = rig.survivor_of(node)?;
    survivor.ctl(&["check"]).exits(2, &[&format!("musterctl node fence {node} --confirm")])?;
    wait::until_with_backoff(PATIENCE, "a metric to count the held instance", || {
        let metrics = survivor.get("/metrics")?;
        metrics.contains("\nmuster_fence_held_instances 1").then_some(()).ok_or(metrics)
    })?;
    rig.set_mode("work")?;
    let new = next_run(rig, "db", old)?;
    rig.expect_file(&format!("{node}.actual"), "off")?;
    rig.cluster.network().heal(node)?;
    rig.ctl(&format!("fence history {node}")).prints(&["automatic", "succeeded", "released 1"])?;
    rig.ctl(&format!("node unfence {node}")).prints(&["switched the power"])?;
    rig.cluster.wait_until_healthy()?;
    Ok(new)
}

/// The host dies together with its device. A confirmation replaces the automatic fence that hangs.
fn confirmation(rig: &mut Rig<'_>, old: &Run) -> TestResult {
    rig.set_mode("hang")?;
    rig.cluster.host(&old.node)?.crash()?;
    rig.until_hanging(true)?;
    stays_held(rig, old, &["waits for the fence of"])?;
    rig.ctl(&format!("node fence {} --confirm --yes", old.node)).prints(&["1 held instance was released"])?;
    next_run(rig, "db", old)?;
    rig.ctl("audit -o json").eventually_prints(&[&format!("{} confirm", old.node)])?;
    rig.until_hanging(false)
}

fn during_a_pause(cluster: &mut Cluster) -> TestResult {
    let rig = &mut Rig::new(cluster)?;
    let [node, successor] = rig.followers()?;
    rig.pass_test(&node)?;
    rig.declare(
        "db",
        &format!("[service.placement]\nprefer = [{{ label = \"zone == {node}\", weight = 100 }}]"),
    )?;
    let old = rig.cluster.stamps().running("db", PATIENCE)?;
    require(old.node == node, "the service does not run on the preferred host")?;
    rig.ctl("cluster pause --for 10m --reason test --yes").prints(&["3 of 3"])?;

    rig.set_mode("hang")?;
    let fence = rig.start(&format!("node fence {node} --yes"))?;
    rig.until_hanging(true)?;
    rig.set_mode("work")?;
    let start = Moment::now();
    make_leader(rig.cluster, &successor)?;
    check_output(&rig.finish(fence)?, 0, &["its session was closed"])?;
    let new = next_run(rig, "db", &old)?;
    println!(
        "    fence in a pause, from the leader change: {:.0} ms",
        millis(Moment(new.first_ns).since(start))
    );
    require(rig.cluster.api().wait_for_status()?.pause.is_some(), "the pause ended before the failover")?;
    rig.until_hanging(false)?;
    // Events come from the contacted agent, which may lag behind the leader.
    wait::try_until_with_backoff(PATIENCE, "the event of the new leader's attempt", || {
        let events = rig.ctl("events -o json").output()?.stdout;
        let attempts = events.matches(&format!("a fence of node {node} began (operator)")).count();
        Ok(if attempts >= 2 { Ok(()) } else { Err(events) })
    })?;
    rig.cluster.stamps().check_no_overlap("db")
}
