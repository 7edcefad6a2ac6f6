//! The shipped role commands, with real servers under write load.
//!
//! `MUSTER_TEST_REDIS_SERVER` selects another server program for the Redis cases, such as `valkey-server`.

mod engine;
mod load;
mod service;

use std::io::Write;
use std::os::unix::net::UnixStream;

use libtest_mimic::Trial;
use muster_harness::{Cluster, HarnessError, Host};
use muster_test_support::{PATIENCE, length};

use crate::expect::ensure_safe;
use crate::postgres::support::ensure;
use crate::stage::{Stage, TestResult};
use engine::Engine;
use load::Load;
use service::Service;

/// Rows that the load does not reach.
const UNUSED_ROWS: std::ops::Range<u64> = 1 << 40..(1 << 40) + 1;

pub fn trials(stage: &Stage) -> Vec<Trial> {
    let (redis, maria) =
        (stage.needing(&[&engine::redis_server()]), stage.needing(&[engine::MARIADB_SERVER]));
    let mut trials = vec![
        maria.own("roles::mariadb_keeps_acknowledged_commits", 3, |c| failovers(c, Engine::MariaDb)),
        redis.own("roles::redis_keeps_writes_confirmed_by_wait", 3, |c| failovers(c, Engine::Redis)),
    ];
    if length::is_long() {
        trials.extend([
            maria.own("roles::outages_of_mariadb", 3, |c| outages(c, Engine::MariaDb)),
            redis.own("roles::outages_of_redis", 3, |c| outages(c, Engine::Redis)),
            maria.own("roles::adoption_of_mariadb", 3, |c| adoption(c, Engine::MariaDb)),
            redis.own("roles::adoption_of_redis", 3, |c| adoption(c, Engine::Redis)),
        ]);
    }
    trials
}

/// Creates a new database and starts the load.
fn start(cluster: &mut Cluster, engine: Engine) -> Result<(Service, Load), HarnessError> {
    let service = Service::prepare(cluster, engine)?;
    service.apply(cluster, 1, "")?;
    let primary = service.primary_when(cluster, "standbys in sync, and passed probes", |status| {
        status.is_healthy() && status.json["failover_readiness"] == "ready"
    })?;
    engine.create_schema(cluster, &service.data(&primary))?;
    let load = Load::start(cluster, engine);
    load.progress(&primary)?;
    Ok((service, load))
}

fn failovers(cluster: &mut Cluster, engine: Engine) -> TestResult {
    let (service, load) = start(cluster, engine)?;
    for _ in 0..length::number("MUSTER_ROLE_ROUNDS", 1, 3) {
        write_on_a_standby(cluster, &service, &load, engine)?;
        crash(cluster, &service, &load, engine)?;
        switchover(cluster, &service, &load)?;
    }
    if engine == Engine::Redis {
        fill_connections(cluster, &service, &load)?;
    }
    // No restarted standby counts in the election, so the last primary must resume with every write.
    let before = service.healthy(cluster)?;
    service.command(cluster, "stop", &[])?;
    service.command(cluster, "start", &[])?;
    let after = service.verify(cluster, &load)?;
    ensure_safe(
        before == after,
        format!("{after} was promoted after a restart, not the last primary {before}"),
    )?;
    service.verify_all(cluster, load)
}

fn outages(cluster: &mut Cluster, engine: Engine) -> TestResult {
    let (service, load) = start(cluster, engine)?;
    partition(cluster, &service, &load, engine)?;
    service.command(cluster, "restart", &[])?;
    service.verify(cluster, &load)?;
    crash_all(cluster, &service, &load)?;
    service.verify_all(cluster, load)
}

/// An administrative statement adds records to a standby's own log, so its data must be replaced.
fn write_on_a_standby(cluster: &Cluster, service: &Service, load: &Load, engine: Engine) -> TestResult {
    let standby = cluster.others(&[&service.healthy(cluster)?]).swap_remove(0);
    let kept = service.old_directories(&standby);
    let statement = if engine == Engine::Redis { "REPLICAOF NO ONE" } else { "FLUSH TABLES" };
    engine.administer(cluster, &service.data(&standby), statement)?;
    service.primary_when(cluster, "a new copy on the standby", |status| {
        status.is_healthy() && service.old_directories(&standby).iter().any(|name| !kept.contains(name))
    })?;
    service.verify(cluster, load).map(drop)
}

/// A primary at its connection limit is reported as full, and not as unresponsive.
fn fill_connections(cluster: &Cluster, service: &Service, load: &Load) -> TestResult {
    let primary = service.healthy(cluster)?;
    let socket = service.data(&primary).join("muster.sock");
    let mut admin = UnixStream::connect(socket).map_err(HarnessError::io("connecting to Redis"))?;
    admin.set_write_timeout(Some(PATIENCE)).map_err(HarnessError::io("setting a timeout"))?;
    let mut set_limit = |limit: u32| {
        let login = format!("*2\r\n$4\r\nAUTH\r\n${}\r\n{}\r\n", engine::PASSWORD.len(), engine::PASSWORD);
        write!(admin, "{login}CONFIG SET maxclients {limit}\r\n")
            .map_err(HarnessError::io("setting maxclients"))
    };
    set_limit(1)?;
    service.primary_when(cluster, "the report of the limit", |status| {
        status.on(&primary).is_some_and(|it| {
            it.json["problem"]
                .as_str()
                .is_some_and(|text| text.starts_with("the server has reached maxclients"))
        })
    })?;
    set_limit(100)?;
    service.verify(cluster, load).map(drop)
}

/// One standby is cut off from the primary first, so that only the other one has the latest writes.
fn crash(cluster: &mut Cluster, service: &Service, load: &Load, engine: Engine) -> TestResult {
    let old = service.healthy(cluster)?;
    let behind = cluster.others(&[&old]).swap_remove(0);
    service.block_replication(cluster, &behind)?;
    if engine == Engine::MariaDb {
        // A backup on the other standby blocks its replay.
        let current = cluster.others(&[&old, &behind]).swap_remove(0);
        engine.lock_tables(cluster, &service.data(&current))?;
    }
    load.progress(&old)?;
    cluster.host(&old)?.crash()?;
    let new = service.successor(cluster, &old).and_then(|new| {
        ensure_safe(new != behind, format!("{behind} was promoted although it lacks writes"))?;
        Ok(new)
    })?;
    cluster.network().heal(&behind)?;
    load.progress(&new)?;
    cluster.host(&old)?.start()?;
    service.verify(cluster, load).map(drop)
}

fn switchover(cluster: &Cluster, service: &Service, load: &Load) -> TestResult {
    let target = cluster.others(&[&service.healthy(cluster)?]).swap_remove(0);
    service.command(cluster, "switchover", &["--to", &target])?;
    let new = service.verify(cluster, load)?;
    ensure(new == target, format!("the switchover to {target} promoted {new}"))
}

/// Clients still reach the primary, which has lost its standbys and the other agents.
fn partition(cluster: &Cluster, service: &Service, load: &Load, engine: Engine) -> TestResult {
    let old = service.healthy(cluster)?;
    // Replication is cut first, so that the primary is sure to have a write that no standby has.
    cluster.others(&[&old]).iter().try_for_each(|other| service.block_replication(cluster, other))?;
    let written = engine.write(&cluster.network().switch(), &cluster.network().address(&old)?, UNUSED_ROWS);
    ensure_safe(written.is_empty(), format!("{old} confirmed a write that no standby has received"))?;
    cluster.others(&[&old]).iter().try_for_each(|other| cluster.network().separate(&old, other))?;
    let new = service.successor(cluster, &old)?;
    cluster.others(&[&old]).iter().try_for_each(|other| cluster.network().heal(other))?;
    load.progress(&new)?;
    cluster.network().heal(&old)?;
    service.verify(cluster, load)?;
    ensure(!service.old_directories(&old).is_empty(), format!("the diverged data of {old} was not kept"))
}

fn crash_all(cluster: &mut Cluster, service: &Service, load: &Load) -> TestResult {
    cluster.hosts_mut().iter_mut().try_for_each(Host::crash)?;
    cluster.hosts_mut().iter_mut().try_for_each(Host::start)?;
    cluster.wait_until_healthy()?;
    service.verify(cluster, load).map(drop)
}

/// The quorum begins with the primary alone, so this also runs `promote` and `follow` again with a new quorum.
fn adoption(cluster: &mut Cluster, engine: Engine) -> TestResult {
    let service = Service::prepare(cluster, engine)?;
    let source = cluster.hosts()[1].name().to_owned();
    engine.create_existing_data(cluster, &service.data(&source))?;
    let adopt = format!("adopt = {source:?}");
    service.apply(cluster, 1, &adopt)?;
    let primary = service.healthy(cluster)?;
    ensure(primary == source, format!("{primary} is the first primary, not {source}"))?;
    engine.create_schema(cluster, &service.data(&primary))?;
    let load = Load::start(cluster, engine);
    load.expect(engine::EXISTING_ROW);
    service.verify(cluster, &load)?;
    if engine == Engine::MariaDb {
        service.apply(cluster, 2, &adopt)?;
        service.primary_when(cluster, "the refusal of two confirmations", |status| {
            status.json.to_string().contains("read-only until confirmed_by is 0 or 1")
        })?;
        let written =
            engine.write(&cluster.network().switch(), &cluster.network().address(&source)?, UNUSED_ROWS);
        ensure_safe(written.is_empty(), "MariaDB acknowledged a commit with confirmed_by = 2")?;
        service.apply(cluster, 1, &adopt)?;
        service.verify(cluster, &load)?;
    }
    cluster.host(&source)?.crash()?;
    let new = service.successor(cluster, &source)?;
    load.progress(&new)?;
    load.check(cluster, &new)
}
