//! Administrators, applications and disks that misbehave.

use std::path::Path;

use muster_harness::wait::Moment;
use muster_harness::{Cluster, HarnessError, tool};

use super::scene::Scene;
use super::support::{Keys, Login, Session, TRUST, ensure};
use crate::stage::TestResult;

/// Leaves a transaction open that has more subtransactions than a snapshot can list.
const BATCH: &str = "BEGIN; DO $$ BEGIN FOR i IN 1..100 LOOP \
    BEGIN INSERT INTO batch VALUES (i); EXCEPTION WHEN unique_violation THEN NULL; END; END LOOP; END $$";

/// Debian's interpreter, which has `python3-psycopg2`.
pub const PYTHON: &str = "/usr/bin/python3";
/// A logical replication client that answers keepalives, but confirms only its first change.
const CONSUMER: &str = "import sys, psycopg2, psycopg2.extras as extras
cursor = psycopg2.connect(host=sys.argv[1], user='postgres', connection_factory=extras.LogicalReplicationConnection).cursor()
cursor.start_replication('cdc', decode=True, status_interval=1)
first = []
cursor.consume_stream(lambda change: first or first.append(cursor.send_feedback(flush_lsn=change.data_start)))";

fn until_problem(scene: &Scene, node: &str, text: &str) -> TestResult {
    scene.db.until(scene.cluster, &format!("{node} to report {text:?}"), |status| {
        status.on(node)?.json["problem"].as_str()?.contains(text).then_some(())
    })
}

pub fn promoted_by_hand_and_power_cut(cluster: &mut Cluster) -> TestResult {
    let mut scene = Scene::open(cluster, &Keys::default())?;
    promoted_by_hand(&mut scene)?;
    power_cut_in_a_batch(&mut scene)
}

/// The standby cannot reach the primary, so it still has its own timeline when the primary fails.
fn promoted_by_hand(scene: &mut Scene) -> TestResult {
    let (standby, old) = (scene.settle()?.standbys().swap_remove(0), scene.primary()?);
    scene.withhold_wal(&standby)?;
    scene.sql(&standby, "SELECT pg_promote(false)")?;
    scene.db.until(scene.cluster, "the position of the promoted standby to be unknown", |status| {
        let instance = status.on(&standby)?;
        (!instance.in_sync && instance.json["position"].is_null() && instance.json["problem"].is_string())
            .then_some(())
    })?;
    // The standby was writable until Muster noticed the promotion, and must not be any longer.
    scene.writer.excuse(&standby);
    scene.cluster.ctl(&["check"]).exits(2, &["could not fail over"])?;
    scene.verify()?;
    scene.crash(&old)?;
    scene.expect_no_promotion(&[&format!(
        "on {standby} has a position that is not on the recorded history"
    )])?;
    scene.cluster.network().heal(&standby)?;
    scene.start(&old)?;
    scene.settle().map(drop)
}

/// After their restart, the servers accept no connections as standbys.
fn power_cut_in_a_batch(scene: &mut Scene) -> TestResult {
    let (standbys, primary) = (scene.settle()?.standbys(), scene.primary()?);
    scene.sql(&primary, "CREATE TABLE batch (id int)")?;
    let mut batch = Session::open(scene.cluster, &primary, &Login::default())?;
    batch.rows(BATCH)?;
    let end = scene.sql(&primary, "CHECKPOINT; SELECT pg_current_wal_lsn()")?;
    for node in &standbys {
        scene.db.until_sql(
            scene.cluster,
            node,
            &format!("SELECT pg_last_wal_replay_lsn() >= '{end}'"),
            "t",
        )?;
        scene.sql(node, "CHECKPOINT")?;
    }
    let nodes = scene.cluster.others(&[]);
    nodes.iter().try_for_each(|node| scene.crash(node))?;
    nodes.iter().try_for_each(|node| scene.start(node))?;
    scene.settle()?;
    scene
        .db
        .command(scene.cluster, "logs", &["--tail", "5000"])
        .eventually_prints(&["reading its position with pg_waldump"])
}

pub fn replication_clients_and_full_connections(cluster: &mut Cluster) -> TestResult {
    let keys = Keys {
        postgres: format!("hba = [{:?}]\n", TRUST.replace("postgres", "all")),
        parameters: "wal_level = 'logical'\nwal_keep_size = '32MB'\n".to_owned(),
        ..Keys::default()
    };
    let mut scene = Scene::open(cluster, &keys)?;
    subscription(&scene)?;
    logical_client(&scene)?;
    full_connections(&scene)?;
    idle_standby(&mut scene)
}

fn subscription(scene: &Scene) -> TestResult {
    let primary = scene.primary()?;
    scene.sql(
        &primary,
        "CREATE SUBSCRIPTION feed CONNECTION 'host=/nonexistent' PUBLICATION orders WITH (connect = false)",
    )?;
    scene.sql(&primary, "ALTER SUBSCRIPTION feed ENABLE")?;
    until_problem(scene, &primary, "a failover loses them")?;
    scene.sql(&primary, "ALTER SUBSCRIPTION feed SET (synchronous_commit = on)")?;
    scene.db.until(scene.cluster, "the problem to end", |status| {
        status.on(&primary)?.json["problem"].is_null().then_some(())
    })?;
    scene.sql(&primary, "ALTER SUBSCRIPTION feed DISABLE").map(drop)
}

/// A client that never confirms the end of the WAL does not hold up a switchover, and its slot does not fill the disk.
fn logical_client(scene: &Scene) -> TestResult {
    let (target, old) = (scene.settle()?.standbys().swap_remove(0), scene.primary()?);
    scene.sql(&old, "SELECT pg_create_logical_replication_slot('cdc', 'test_decoding')")?;
    let (namespace, address) = (scene.cluster.network().switch(), scene.cluster.network().address(&old)?);
    let (args, log) = (["-c", CONSUMER, &address], scene.cluster.dir().join("consumer.log"));
    let mut consumer = tool::spawn_inside(&namespace, Path::new(PYTHON), &args, &log)?;
    let switch_over = || {
        scene.db.until_sql(scene.cluster, &old, "SELECT active FROM pg_replication_slots", "t")?;
        scene.verify()?;
        scene.command("switchover", &["--to", &target])
    };
    let outcome = switch_over();
    // The client exits by itself only if the old primary has shut down.
    tool::end(&mut consumer)?;
    outcome?;
    scene.settle()?;
    let logs = scene.db.command(scene.cluster, "logs", &["--tail", "5000"]).output()?.text();
    ensure(!logs.contains("exceeded stop_timeout"), "the shutdown waited for the logical client")?;
    scene.db.until_sql(scene.cluster, &old, "SHOW max_slot_wal_keep_size", "32MB")?;
    scene.db.until_sql(scene.cluster, &target, "SHOW max_slot_wal_keep_size", "-1")
}

fn full_connections(scene: &Scene) -> TestResult {
    let (standby, primary) = (scene.settle()?.standbys().swap_remove(0), scene.primary()?);
    scene.sql(&primary, "CREATE ROLE app LOGIN")?;
    let login = Login { user: "app", ..Login::default() };
    let open = || Session::open(scene.cluster, &primary, &login).ok();
    let mut held: Vec<_> = std::iter::from_fn(open).take(100).collect();
    ensure((1..100).contains(&held.len()), format!("the primary accepted {} connections", held.len()))?;
    scene.db.until(scene.cluster, "the primary to report max_connections", |status| {
        // Another session may have ended since the refusal.
        held.extend(open());
        status.on(&primary)?.json["problem"].as_str()?.contains("has reached max_connections").then_some(())
    })?;
    let kept = scene.db.old_data(&standby).len();
    scene.command("reinit", &["--node", &standby])?;
    scene.db.healthy(scene.cluster)?;
    ensure(scene.db.old_data(&standby).len() == kept + 1, "the standby was not copied")
}

/// A standby that has the whole log receives nothing from an idle primary, and must still report its position.
fn idle_standby(scene: &mut Scene) -> TestResult {
    let (standby, primary) = (scene.settle()?.standbys().swap_remove(0), scene.primary()?);
    scene.writer.stop();
    let end = scene.sql(&primary, "CHECKPOINT; SELECT pg_current_wal_flush_lsn()")?;
    scene.db.until_sql(
        scene.cluster,
        &standby,
        &format!("SELECT pg_last_wal_replay_lsn() >= '{end}'"),
        "t",
    )?;
    scene.crash(&standby)?;
    scene.db.until(scene.cluster, "the standby to be lost", |status| {
        (status.on(&standby)?.state == "down").then_some(())
    })?;
    scene.start(&standby)?;
    let offset = |node: &str, status: &super::support::Replication| {
        status.on(node)?.json["position"]["lsn"].as_str().map(str::to_owned)
    };
    let reported = scene.db.until(scene.cluster, "the standby to stream", |status| {
        offset(&standby, status).filter(|_| status.is_healthy())
    })?;
    let is_current = scene.sql(&primary, &format!("SELECT '{reported}'::pg_lsn >= '{end}'"))?;
    ensure(is_current == "t", format!("the standby reports {reported}, although it has replayed {end}"))
}

/// Thaws the file system when a case ends, because its processes could not exit otherwise.
struct Frozen(std::fs::File);

impl Frozen {
    fn set(&self, option: &str) -> TestResult {
        let path = format!("/proc/{}/fd/{}", std::process::id(), std::os::fd::AsRawFd::as_raw_fd(&self.0));
        tool::run("fsfreeze", &[option, &path])?.success().map(drop)
    }
}

impl Drop for Frozen {
    fn drop(&mut self) {
        let _not_frozen = self.set("--unfreeze");
    }
}

pub fn hung_disk(cluster: &mut Cluster) -> TestResult {
    let mut scene = Scene::open(cluster, &Keys::default())?;
    let node = scene.settle()?.standbys().swap_remove(0);
    let (home, image) =
        (scene.db.home(&node).display().to_string(), scene.db.root().join("disk").display().to_string());
    scene.crash(&node)?;
    let mount = format!(
        "truncate -s 512M {image} && mkfs.ext4 -q {image} && mount -o loop {image} {home} && chown postgres: {home}"
    );
    scene.run(&node, "sh", &["-c", &mount])?.success()?;
    scene.start(&node)?;
    scene.db.until_sql(scene.cluster, &node, "SELECT pg_is_in_recovery()", "t")?;
    scene.settle()?;
    scene.command("switchover", &["--to", &node])?;
    scene.settle()?;

    let inside = scene.cluster.host(&node)?.machine().path(Path::new(&home));
    let frozen = Frozen(std::fs::File::open(inside).map_err(HarnessError::io("opening the mount point"))?);
    let start = Moment::now();
    frozen.set("--freeze")?;
    until_problem(&scene, &node, "completes no writes")?;
    scene.cluster.ctl(&["check"]).exits(2, &["completes no writes"])?;
    scene.replaced(&node, "hung disk", start)?;
    drop(frozen);
    scene.settle().map(drop)
}
