//! A unit and a container continue after a blackout. The container is in a cgroup of its engine, which the guard has to find.

use muster_harness::engines::{Brand, Installed};
use muster_harness::network::Carrier;
use muster_harness::{Cluster, HarnessError, stamping};
use muster_test_support::{PATIENCE, length};

use crate::scene::Scene;
use crate::stage::TestResult;
use crate::suspension::{blackout, is_kept, with_freezer};

const NODE: &str = "n1";
/// The host that runs Docker in the long form. The daemon's start would delay the timed cases that run concurrently.
const DOCKER_NODE: &str = "n2";

pub fn kept(cluster: &mut Cluster, brand: Brand) -> TestResult {
    if let Some(skip_reason) = brand.skip_reason() {
        return muster_test_support::skip(&skip_reason).map_err(HarnessError::broken);
    }
    with_freezer(cluster, |cluster| outlast_a_blackout(cluster, brand))
}

fn outlast_a_blackout(cluster: &mut Cluster, brand: Brand) -> TestResult {
    // Its control groups are shared with concurrent cases, so they are left to the next sweep.
    let muster = cluster.binaries().muster.clone();
    let mut engines = vec![Installed::on(cluster.host(NODE)?, brand, &muster, true)?];
    let mut services = vec![
        ("unit", NODE, "unit", stamping::unit(cluster, "")?),
        ("container", NODE, "container", stamping::container(brand, cluster)),
    ];
    if length::is_long() && Brand::Docker.skip_reason().is_none() {
        engines.push(Installed::on(cluster.host(DOCKER_NODE)?, Brand::Docker, &muster, true)?);
        services.push(("docker", DOCKER_NODE, "container", stamping::container(Brand::Docker, cluster)));
    }
    cluster.form()?;
    let watch = cluster.watch_leases()?;
    let (mut runs, mut frozen) = (Vec::new(), Vec::new());
    for (service, node, driver, table) in services {
        cluster.api().apply(&format!(
            "[[service]]\nname = {service:?}\nstop_timeout = \"2s\"\n[service.placement]\nrequire = [\"zone == {node}\"]\n\
             [[service.task]]\nname = \"main\"\n[service.task.{driver}]\n{table}"
        ))?;
        let run = cluster.stamps().running(service, PATIENCE)?;
        Scene::until_leased(&watch, &run)?;
        runs.push((service, run));
        frozen.push((service, node));
    }
    cluster.wait_until_healthy()?;
    blackout(cluster, Carrier::Kept, &frozen)?;
    for (service, run) in &runs {
        is_kept(cluster, service, run)?;
        watch.died_in_time(&cluster.stamps().running(service, PATIENCE)?)?;
        cluster.api().remove_service(service)?;
    }
    engines.iter_mut().try_for_each(Installed::kill)
}
