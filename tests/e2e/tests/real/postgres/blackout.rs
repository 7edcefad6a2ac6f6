//! The primary is suspended while its host has no lease.

use muster_harness::network::Carrier;
use muster_harness::wait::{self, Moment};
use muster_harness::{Cluster, HarnessError, address, freezer, processes};
use muster_test_support::PATIENCE;

use super::scene::Scene;
use super::support::{Keys, Login, SERVICE, Session, ensure};
use crate::stage::TestResult;
use crate::suspension::{blackout, with_freezer};

/// The virtual IP of the primary.
const ADDRESS: &str = "10.77.0.50";
/// The service name under which the hosts stamp while they have the address.
const STAMPS: &str = "address";
/// Identifies a connection's process and its server.
const IDENTITY: &str = "SELECT pg_backend_pid() || ' ' || pg_postmaster_start_time()";

pub fn keeps_the_primary(cluster: &mut Cluster) -> TestResult {
    with_freezer(cluster, |cluster| {
        let rest = format!(
            "[[service.task]]\nname = \"address\"\nonly = \"primary\"\n[service.task.vip]\naddress = \"{ADDRESS}\"\n"
        );
        let ip = ADDRESS.parse().map_err(|_| HarnessError::broken("the virtual IP is invalid"))?;
        let _stamping = address::stamp(cluster, STAMPS, ip);
        let mut scene = Scene::open(cluster, &Keys { rest, ..Keys::default() })?;
        blackouts(&mut scene)?;
        cut_off(&mut scene)?;
        scene.cluster.stamps().check_no_overlap(STAMPS)
    })
}

fn blackouts(scene: &mut Scene) -> TestResult {
    let (timeline, primary) = (scene.settle()?.timeline, scene.primary()?);
    let mut session = connect(scene)?;
    let identity = session.value(IDENTITY)?;
    for carrier in [Carrier::Kept, Carrier::Lost] {
        let start = Moment::now();
        blackout(scene.cluster, carrier, &[(SERVICE, primary.as_str())])?;
        ensure(session.value(IDENTITY)? == identity, "the connection leads to another process")?;
        let status = scene.settle()?;
        let is_kept = status.timeline == timeline && status.serving() == Some(primary.as_str());
        ensure(is_kept, format!("a blackout caused an election: {}", status.json))?;
        println!(
            "    blackout, carrier {carrier:?}: no writes for {} ms",
            scene.writer.outage_since(start).as_millis()
        );
    }
    Ok(())
}

/// The old primary has withdrawn the address, and stays frozen while its successor serves.
fn cut_off(scene: &mut Scene) -> TestResult {
    let (old, start) = (scene.primary()?, Moment::now());
    scene.cluster.network().cut(&old)?;
    scene.replaced(&old, "suspended and cut off", start)?;
    ensure(connect(scene)?.value("SELECT pg_is_in_recovery()")? == "f", "the virtual IP leads to a standby")?;
    let mut frozen = processes::inside(&scene.cluster.network().namespace(&old))?;
    frozen.retain(|pid| freezer::is_frozen(*pid));
    ensure(!frozen.is_empty(), format!("no process is frozen on {old}"))?;
    scene.cluster.network().heal(&old)?;
    scene.settle()?;
    ensure(!frozen.into_iter().any(processes::is_alive), format!("the old primary is still alive on {old}"))
}

/// Connects from the switch to the virtual IP.
fn connect(scene: &Scene) -> Result<Session, HarnessError> {
    let switch = scene.cluster.network().switch();
    wait::until(PATIENCE, "a server at the virtual IP", || {
        Session::open_from(&switch, ADDRESS, &Login::default()).map_err(|error| error.to_string())
    })
}
