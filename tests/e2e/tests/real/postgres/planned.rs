//! Maintenance under write load: agent restarts, switchovers, drains, scaling, and moving an instance.

use muster_harness::wait::Moment;
use muster_harness::{Cluster, HarnessError};

use super::scene::{Scene, rounds};
use super::support::{Keys, ensure};
use crate::stage::TestResult;

pub fn maintenance(cluster: &mut Cluster) -> TestResult {
    let mut scene = Scene::open(cluster, &Keys::default())?;
    for _ in 0..rounds() {
        agent_restarts(&mut scene)?;
        switchover(&mut scene)?;
        drain(&mut scene)?;
    }
    scale(&mut scene)?;
    move_standby(&scene)
}

/// The primary commits without its agent, and stays the primary.
fn agent_restarts(scene: &mut Scene) -> TestResult {
    let (timeline, primary) = (scene.settle()?.timeline, scene.primary()?);
    let started = scene.sql(&primary, "SELECT pg_postmaster_start_time()")?;
    let start = Moment::now();
    for is_killed in [false, true] {
        let host = scene.cluster.host(&primary)?;
        if is_killed { host.kill_agent() } else { host.stop_agent().map(drop) }?;
        scene.verify()?;
        scene.start(&primary)?;
        scene.cluster.wait_until_healthy()?;
    }
    let status = scene.settle()?;
    scene.cluster.not_suspended_since(&primary, start)?;
    ensure(status.timeline == timeline, format!("an agent restart caused an election: {}", status.json))?;
    ensure(
        scene.sql(&primary, "SELECT pg_postmaster_start_time()")? == started,
        "an agent restart restarted the server",
    )
}

/// The old primary shuts down cleanly, so it follows the new one without a rewind.
fn switchover(scene: &mut Scene) -> TestResult {
    let (target, old) = (scene.settle()?.standbys().swap_remove(1), scene.primary()?);
    let start = Moment::now();
    scene.command("switchover", &["--to", &target])?;
    let new = scene.replaced(&old, "switchover", start)?;
    ensure(new == target, format!("the switchover to {target} promoted {new}"))?;
    scene.settle()?;
    let kept = scene.db.old_data(&old);
    ensure(kept.is_empty(), format!("a switchover left old data: {kept:?}"))
}

fn drain(scene: &mut Scene) -> TestResult {
    let (old, start) = (scene.primary()?, Moment::now());
    scene.cluster.ctl(&["--yes", "drain", &old]).succeeds()?;
    scene.replaced(&old, "drain", start)?;
    ensure(scene.sql(&old, "SELECT 1").is_err(), format!("the server on the drained node {old} still runs"))?;
    scene.cluster.api().undrain(&old)?;
    scene.settle().map(drop)
}

/// With four instances an election needs all three standbys, and with three again both.
fn scale(scene: &mut Scene) -> TestResult {
    for count in [4, 3] {
        scene.command("scale", &[&count.to_string()])?;
        scene.db.until(scene.cluster, &format!("{count} instances in sync"), |status| {
            (status.is_healthy() && status.instances.len() == count).then_some(())
        })?;
        scene.verify()?;
        let (old, start) = (scene.primary()?, Moment::now());
        scene.crash(&old)?;
        scene.replaced(&old, &format!("host crashed after scaling to {count}"), start)?;
        scene.start(&old)?;
        scene.settle()?;
    }
    let spare = spare(scene)?;
    ensure(scene.sql(&spare, "SELECT 1").is_err(), format!("the removed instance on {spare} still runs"))?;
    ensure(scene.db.data(&spare).join("PG_VERSION").exists(), "scaling down deleted a data directory")
}

/// The target still has the data of a removed instance, which is on an earlier timeline.
fn move_standby(scene: &Scene) -> TestResult {
    let (status, target) = (scene.settle()?, spare(scene)?);
    let source = status.standbys().swap_remove(0);
    let instance =
        status.on(&source).and_then(|instance| instance.json["instance"].as_str()).unwrap_or_default();
    scene.cluster.ctl(&["--yes", "move", instance, "--to", &target]).succeeds()?;
    scene.db.until(scene.cluster, &format!("{target} to replace {source}"), |status| {
        (status.is_healthy() && status.on(&source).is_none() && status.on(&target).is_some()).then_some(())
    })?;
    scene.command("switchover", &["--to", &target])?;
    scene.verify()
}

/// The node without an instance.
fn spare(scene: &Scene) -> Result<String, HarnessError> {
    let status = scene.settle()?;
    let spare = scene.cluster.others(&[]).into_iter().find(|node| status.on(node).is_none());
    spare.ok_or_else(|| HarnessError::broken("every node has an instance"))
}
