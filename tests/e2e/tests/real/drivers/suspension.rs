//! A unit and a container continue after a blackout. The container is in a cgroup of its engine, which the guard has to find.

use muster_harness::engines::{Brand, Installed};
use muster_harness::network::Carrier;
use muster_harness::{Cluster, HarnessError, stamping};
use muster_test_support::PATIENCE;

use crate::scene::Scene;
use crate::stage::Played;
use crate::suspension::{blackout, is_kept, with_freezer};

const NODE: &str = "n1";

pub fn kept(cluster: &mut Cluster, brand: Brand) -> Played {
    if let Some(obstacle) = brand.obstacle() {
        return muster_test_support::skip(&obstacle).map_err(HarnessError::broken);
    }
    with_freezer(cluster, |cluster| outlast_a_blackout(cluster, brand))
}

fn outlast_a_blackout(cluster: &mut Cluster, brand: Brand) -> Played {
    // Its control groups are shared with concurrent cases, so they are left to the next sweep.
    let mut engine = Installed::on(&cluster.hosts()[0], brand, &cluster.binaries().muster, true)?;
    cluster.form()?;
    let watch = cluster.watch_leases()?;
    // Each service is named after its driver.
    let tables = [("unit", stamping::unit(cluster, "")?), ("container", stamping::container(brand, cluster))];
    let mut runs = Vec::new();
    for (driver, table) in tables {
        cluster.api().apply(&format!(
            "[[service]]\nname = {driver:?}\nstop_timeout = \"2s\"\n[service.placement]\nrequire = [\"zone == {NODE}\"]\n\
             [[service.task]]\nname = \"main\"\n[service.task.{driver}]\n{table}"
        ))?;
        let run = cluster.stamps().running(driver, PATIENCE)?;
        Scene::until_leased(&watch, &run)?;
        runs.push((driver, run));
    }
    cluster.whole()?;
    blackout(cluster, Carrier::Kept, &[("unit", NODE), ("container", NODE)])?;
    for (service, run) in &runs {
        is_kept(cluster, service, run)?;
        watch.died_in_time(&cluster.stamps().running(service, PATIENCE)?)?;
        cluster.api().remove_service(service)?;
    }
    engine.kill()
}
