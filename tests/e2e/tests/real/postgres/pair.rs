//! Two instances, with both values of `when_alone`. The third host only votes.

use muster_harness::Cluster;
use muster_harness::wait::Moment;

use super::scene::{Scene, rounds};
use super::support::{Keys, ensure};
use crate::stage::TestResult;

fn keys(when_alone: &str) -> Keys {
    Keys { service: format!("count = 2\nwhen_alone = {when_alone:?}"), ..Keys::default() }
}

pub fn when_alone(cluster: &mut Cluster) -> TestResult {
    let mut scene = Scene::open(cluster, &keys("wait"))?;
    for _ in 0..rounds() {
        scene.db.apply(scene.cluster, &keys("wait"))?;
        waits(&mut scene)?;
        scene.db.apply(scene.cluster, &keys("go-on"))?;
        continues(&mut scene)?;
    }
    Ok(())
}

/// The survivor is promoted, but neither commits nor receives clients until it has a standby.
fn waits(scene: &mut Scene) -> TestResult {
    let (standby, old) = (scene.settle()?.standbys().swap_remove(0), scene.primary()?);
    scene.crash(&old)?;
    scene.commits_wait(&standby, Moment::now())?;
    let state = scene.db.until(scene.cluster, "the status", |status| Some(status.state.clone()))?;
    ensure(state == "opening", format!("a new primary without a standby is {state}"))?;
    scene.start(&old)?;
    scene.settle().map(drop)
}

/// The survivor commits alone. From then on, the other copy is stale and must not succeed it.
fn continues(scene: &mut Scene) -> TestResult {
    let (standby, old) = (scene.settle()?.standbys().swap_remove(0), scene.primary()?);
    let start = Moment::now();
    scene.crash(&old)?;
    scene.replaced(&old, "the survivor continues alone", start)?;
    scene.db.until(scene.cluster, "no confirmations", |status| (status.confirmed_by == 0).then_some(()))?;
    scene.crash(&standby)?;
    let lost = Moment::now();
    scene.start(&old)?;
    scene.expect_no_promotion(&[&format!("on {standby} is lost")])?;
    scene.nothing_acknowledged(lost)?;
    scene.start(&standby)?;
    scene.settle().map(drop)
}
