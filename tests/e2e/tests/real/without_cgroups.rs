//! A guard without cgroups cannot suspend tasks, so it kills them before its lease expires. See also `quorum`.

use std::time::Duration;

use libtest_mimic::Trial;
use muster_dev::demo_service::Run;
use muster_harness::engines::{Brand, Installed};
use muster_harness::{Cluster, HarnessError, Leases, stamping, wait};
use muster_test_support::PATIENCE;

use crate::postgres::support::ensure;
use crate::scene::{Scene, only_leads};
use crate::stage::{Stage, TestResult};

const SERVICE: &str = "orders";
/// The time limit for killed processes to disappear. It is well below the default `suspend_for`, after which frozen ones would.
const KILLED_LIMIT: Duration = Duration::from_secs(20);

pub fn trials(stage: &Stage) -> Vec<Trial> {
    vec![
        stage.own("without_cgroups::a_partition_kills_a_process", 3, process),
        stage.own("without_cgroups::a_partition_kills_a_container", 3, container),
    ]
}

fn process(cluster: &mut Cluster) -> TestResult {
    cluster.without_cgroups()?.form()?;
    let leases = cluster.watch_leases()?;
    let scene = Scene::open(cluster, SERVICE)?;
    let old = cut_off_until_killed(scene.cluster, &leases)?;
    let (new, _gap) = scene.cluster.stamps().next_run(SERVICE, &old, PATIENCE)?;
    only_leads(scene.cluster, SERVICE, Some(&new.node))?;
    scene.cluster.network().heal(&old.node)?;
    scene.cluster.wait_until_healthy()?;
    scene.cluster.uninterrupted(SERVICE, &new)?;
    scene.close()
}

fn container(cluster: &mut Cluster) -> TestResult {
    const NODE: &str = "n1";
    if let Some(skip_reason) = Brand::Podman.skip_reason() {
        return muster_test_support::skip(&skip_reason).map_err(HarnessError::broken);
    }
    // The guard looks for cgroups only when it starts, and so does not find those of the engine.
    cluster.without_cgroups()?.form()?;
    let (leases, muster) = (cluster.watch_leases()?, cluster.binaries().muster.clone());
    let mut engine = Installed::on(cluster.host(NODE)?, Brand::Podman, &muster, true)?;
    let table = stamping::container(Brand::Podman, cluster);
    cluster.api().apply(&format!(
        "[[service]]\nname = {SERVICE:?}\nstop_timeout = \"2s\"\n[service.placement]\nrequire = [\"zone == {NODE}\"]\n\
         [[service.task]]\nname = \"main\"\n[service.task.container]\n{table}"
    ))?;
    let old = cut_off_until_killed(cluster, &leases)?;
    cluster.network().heal(NODE)?;
    cluster.stamps().next_run(SERVICE, &old, PATIENCE)?;
    cluster.api().remove_service(SERVICE)?;
    engine.kill()
}

/// Cuts the service's host off, checks that the service is killed within its lease, and returns its run.
fn cut_off_until_killed(cluster: &mut Cluster, leases: &Leases) -> Result<Run, HarnessError> {
    let run = cluster.stamps().running(SERVICE, PATIENCE)?;
    Scene::until_leased(leases, &run)?;
    ensure(!cluster.host(&run.node)?.processes_of(SERVICE)?.is_empty(), "the service has no process")?;
    cluster.network().cut(&run.node)?;
    let host = cluster.host(&run.node)?;
    wait::try_until(KILLED_LIMIT, "the service to be killed", || {
        let left = host.processes_of(SERVICE)?;
        Ok(if left.is_empty() { Ok(()) } else { Err(format!("{left:?} are left")) })
    })?;
    let ended = cluster.stamps().runs(SERVICE)?.into_iter().find(|now| now.path == run.path);
    let ended = ended.ok_or_else(|| HarnessError::broken("the stamps of a run are gone"))?;
    leases.died_in_time(&ended)?;
    Ok(ended)
}
