//! The shipped HAProxy configuration, with a real HAProxy on the switch.

use std::collections::BTreeSet;
use std::path::Path;

use muster_harness::machine::Machine;
use muster_harness::wait::{self, Moment};
use muster_harness::{Cluster, HarnessError};
use muster_test_support::PATIENCE;

use super::scene::Scene;
use super::support::{Keys, Login, SERVICE, Session, ensure};
use crate::stage::TestResult;

pub const HAPROXY: &str = "/usr/sbin/haproxy";
const EXAMPLE: &str = "../../deploy/examples/haproxy-postgres.cfg";
/// The example's ports for the primary and for the standbys.
const WRITE_PORT: u16 = 5000;
const READ_PORT: u16 = 5001;
/// Enough consecutive connections for round robin to reach every server twice.
const CONNECTIONS: usize = 6;

pub fn haproxy(cluster: &mut Cluster) -> TestResult {
    let mut scene = Scene::open(cluster, &Keys::default())?;
    let _proxy = start(scene.cluster)?;
    let (standbys, old) = (scene.settle()?.standbys(), scene.primary()?);
    routes(&scene, WRITE_PORT, &[&old])?;
    routes(&scene, READ_PORT, &[&standbys[0], &standbys[1]])?;

    // This standby still receives and confirms WAL, but its queries would return old data.
    scene.sql(&standbys[0], "SELECT pg_wal_replay_pause()")?;
    scene.sql(&old, "SELECT pg_logical_emit_message(true, 'test', repeat('x', 20000000))")?;
    routes(&scene, READ_PORT, &[&standbys[1]])?;
    scene.sql(&standbys[0], "SELECT pg_wal_replay_resume()")?;
    routes(&scene, READ_PORT, &[&standbys[0], &standbys[1]])?;

    let start = Moment::now();
    scene.crash(&old)?;
    let new = scene.replaced(&old, "host crashed behind HAProxy", start)?;
    routes(&scene, WRITE_PORT, &[&new])?;
    routes(&scene, READ_PORT, &[&scene.cluster.others(&[&old, &new])[0]])
}

/// Runs HAProxy with the example, adapted to the test's addresses, until the result is dropped.
fn start(cluster: &Cluster) -> Result<Machine, HarnessError> {
    let example = Path::new(env!("CARGO_MANIFEST_DIR")).join(EXAMPLE);
    let text = std::fs::read_to_string(example).map_err(HarnessError::io(EXAMPLE))?;
    ensure(
        text.contains("10.0.0.1") && text.contains("orders-db"),
        "the example has other addresses or another service",
    )?;
    let (config, log) = (cluster.dir().join("haproxy.cfg"), cluster.dir().join("haproxy.log"));
    let text = text.replace("10.0.0.", "10.77.0.").replace("orders-db", SERVICE);
    std::fs::write(&config, text).map_err(HarnessError::io("writing haproxy.cfg"))?;
    let machine = Machine::boot(&cluster.network().switch(), 0, &log)?;
    machine.run(Path::new(HAPROXY), &["-D", "-f", &config.display().to_string()])?.success()?;
    Ok(machine)
}

/// Waits until connections to a port of the proxy reach exactly these nodes.
fn routes(scene: &Scene, port: u16, nodes: &[&str]) -> TestResult {
    let network = scene.cluster.network();
    let expected = nodes.iter().map(|node| network.address(node)).collect::<Result<BTreeSet<_>, _>>()?;
    let reached = || {
        let mut session =
            Session::open_from(&network.switch(), "127.0.0.1", &Login { port, ..Login::default() })?;
        session.value("SELECT host(inet_server_addr())")
    };
    wait::until_with_backoff(PATIENCE, &format!("port {port} of HAProxy to lead to {nodes:?}"), || {
        let seen = (0..CONNECTIONS).map(|_| reached()).collect::<Result<BTreeSet<_>, _>>();
        let seen = seen.map_err(|error| error.to_string())?;
        if seen == expected { Ok(()) } else { Err(format!("it leads to {seen:?}")) }
    })
}
