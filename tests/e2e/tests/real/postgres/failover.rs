//! Failures of the primary, of its host, and of several hosts.

use muster_harness::wait::{self, Moment};
use muster_harness::{Cluster, HarnessError, address, processes};
use muster_test_support::PATIENCE;
use nix::sys::signal::Signal;

use super::scene::{Scene, rounds};
use super::support::{Keys, Login, Session, ensure};
use crate::stage::TestResult;

/// The virtual IP of the primary.
const ADDRESS: &str = "10.77.0.50";
/// The service name under which the hosts stamp while they have the address.
const STAMPS: &str = "address";

pub fn primary_fails(cluster: &mut Cluster) -> TestResult {
    let rest = format!(
        "[[service.task]]\nname = \"address\"\nonly = \"primary\"\n[service.task.vip]\naddress = \"{ADDRESS}\"\n"
    );
    let ip = ADDRESS.parse().map_err(|_| HarnessError::broken("the virtual IP is invalid"))?;
    let _stamping = address::stamp(cluster, STAMPS, ip);
    let mut scene = Scene::open(cluster, &Keys { rest, ..Keys::default() })?;
    address_reaches_primary(&scene)?;
    for _ in 0..rounds() {
        for fault in [crashed, cut_off, frozen, postmaster_killed] {
            let old = scene.primary()?;
            fault(&mut scene, &old)?;
            scene.settle()?;
            address_reaches_primary(&scene)?;
        }
    }
    Ok(())
}

fn crashed(scene: &mut Scene, old: &str) -> TestResult {
    let start = Moment::now();
    scene.crash(old)?;
    scene.replaced(old, "host crashed", start)?;
    address_reaches_primary(scene)?;
    scene.start(old)
}

fn cut_off(scene: &mut Scene, old: &str) -> TestResult {
    let start = Moment::now();
    scene.cluster.network().cut(old)?;
    scene.replaced(old, "host cut off", start)?;
    address_reaches_primary(scene)?;
    scene.cluster.network().heal(old)
}

fn frozen(scene: &mut Scene, old: &str) -> TestResult {
    let start = Moment::now();
    scene.cluster.host(old)?.freeze()?;
    scene.replaced(old, "host frozen", start)?;
    address_reaches_primary(scene)?;
    scene.cluster.host(old)?.thaw()
}

/// The old primary may win the election, so this waits for a new timeline instead of another node.
fn postmaster_killed(scene: &mut Scene, old: &str) -> TestResult {
    let timeline = scene.settle()?.timeline;
    let all = processes::inside(&scene.cluster.network().namespace(old))?;
    let is_postmaster =
        |pid: &_| processes::arguments(*pid).next().is_some_and(|name| name.ends_with("/postgres"));
    let postmaster = all.into_iter().find(is_postmaster);
    let postmaster = postmaster.ok_or_else(|| HarnessError::broken(format!("{old} has no postmaster")))?;
    let start = Moment::now();
    processes::signal(postmaster, Signal::SIGKILL);
    let new = scene.db.until(scene.cluster, "a new timeline", |status| {
        status.serving().filter(|_| status.timeline > timeline).map(str::to_owned)
    })?;
    scene.verify()?;
    println!(
        "    postmaster killed: {old} -> {new}, no writes for {} ms",
        scene.writer.outage_since(start).as_millis()
    );
    Ok(())
}

/// A client on the switch reaches a writable server through the address, which two hosts have never had at once.
fn address_reaches_primary(scene: &Scene) -> TestResult {
    let switch = scene.cluster.network().switch();
    let in_recovery = wait::until(PATIENCE, "a server at the virtual IP", || {
        let session = Session::open_from(&switch, ADDRESS, &Login::default());
        session
            .and_then(|mut session| session.value("SELECT pg_is_in_recovery()"))
            .map_err(|error| error.to_string())
    })?;
    ensure(in_recovery == "f", "the virtual IP leads to a standby")?;
    scene.cluster.stamps().running(STAMPS, PATIENCE)?;
    scene.cluster.stamps().check_no_overlap(STAMPS)
}

pub fn several_hosts_fail(cluster: &mut Cluster) -> TestResult {
    let mut scene = Scene::open(cluster, &Keys::default())?;
    for _ in 0..rounds() {
        two_failovers(&mut scene)?;
        all_hosts_restart(&mut scene)?;
    }
    Ok(())
}

/// The second primary fails before the first one has rejoined, so the last standby must wait for one of them.
fn two_failovers(scene: &mut Scene) -> TestResult {
    let (first, start) = (scene.primary()?, Moment::now());
    scene.crash(&first)?;
    let second = scene.replaced(&first, "first of two failovers", start)?;
    let start = Moment::now();
    scene.crash(&second)?;
    scene.start(&first)?;
    scene.replaced(&second, "second of two failovers", start)?;
    scene.start(&second)?;
    scene.settle().map(drop)
}

fn all_hosts_restart(scene: &mut Scene) -> TestResult {
    let (nodes, timeline, start) = (scene.cluster.others(&[]), scene.settle()?.timeline, Moment::now());
    nodes.iter().try_for_each(|node| scene.crash(node))?;
    nodes.iter().try_for_each(|node| scene.start(node))?;
    scene.verify()?;
    println!("    all hosts restarted: no writes for {} ms", scene.writer.outage_since(start).as_millis());
    ensure(scene.settle()?.timeline > timeline, "a server became the primary again without an election")
}
