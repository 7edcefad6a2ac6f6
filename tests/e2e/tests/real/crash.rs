//! A host loses power.

use libtest_mimic::Trial;
use muster_harness::wait::Moment;
use muster_harness::{Cluster, HarnessError};

use crate::scene::Scene;
use crate::stage::{Stage, TestResult};

pub fn trials(stage: &Stage) -> Vec<Trial> {
    vec![
        stage.shared("crash::of_a_follower", |cluster| crash(cluster, "crash-follower", false)),
        stage.shared("crash::of_the_leader", |cluster| crash(cluster, "crash-leader", true)),
    ]
}

fn crash(cluster: &mut Cluster, service: &'static str, leads: bool) -> TestResult {
    let scene = Scene::open(cluster, service)?;
    let old = scene.run()?;
    scene.lead(&old.node, leads)?;
    scene.cluster.uninterrupted(service, &old)?;
    let fault = Moment::now();
    scene.cluster.host(&old.node)?.crash()?;
    let new = scene.failed_over(&old, "host crashed", fault)?;
    if new.node == old.node {
        return Err(HarnessError::broken("it runs on the host that crashed"));
    }
    scene.cluster.host(&old.node)?.start()?;
    scene.cluster.wait_until_healthy()?;
    // The service does not fail back automatically.
    scene.cluster.uninterrupted(service, &new)?;
    scene.close()
}
