//! An existing database becomes a service; then its standbys are replaced, and its failover is paused.

use muster_harness::{Cluster, HarnessError};

use super::plain::Plain;
use super::{command, everywhere, nodes, until_problem};
use crate::postgres::support::{Database, Keys, Writer, create_owned, ensure};
use crate::stage::TestResult;

pub fn in_place(cluster: &mut Cluster) -> TestResult {
    let db = Database::prepare(cluster)?;
    let nodes = nodes(cluster);
    let (existing, foreign) = (Plain::of(&db, &nodes[1]), Plain::of(&db, &nodes[2]));
    create_owned(&foreign.data)?;
    foreign.append("precious", "not a database")?;
    // Before version 18, the default is without checksums.
    existing.run(cluster, "initdb", &["--no-sync", "--auth=trust"])?;
    existing.append("tuning.conf", "work_mem = '9MB'")?;
    existing.append("postgresql.conf", "include 'tuning.conf'")?;
    existing.start(cluster)?;
    db.sql(cluster, &existing.node, "CREATE TABLE old AS SELECT generate_series(1, 1000) AS id")?;
    db.sql(
        cluster,
        &existing.node,
        "CREATE UNLOGGED TABLE carts (id serial PRIMARY KEY); INSERT INTO carts DEFAULT VALUES",
    )?;

    let keys = Keys { postgres: format!("adopt = {:?}\n", existing.node), ..Keys::default() };
    db.apply(cluster, &keys)?;
    until_problem(cluster, &db, &existing.node, "another PostgreSQL server is running")?;
    db.sql(cluster, &existing.node, "INSERT INTO old VALUES (0)")?;
    existing.stop(cluster)?;
    ensure(db.primary(cluster)? == existing.node, "another node became the first primary")?;
    let writer = Writer::start(cluster, &db)?;
    db.until_sql(cluster, &existing.node, "SELECT count(*) FROM carts", "1")?;

    until_problem(cluster, &db, &foreign.node, "did not create or adopt")?;
    ensure(foreign.data.join("precious").exists(), "the foreign directory was changed")?;
    command(cluster, &db, "reinit", &["--node", &foreign.node])?;
    db.healthy(cluster)?;
    let beside =
        std::fs::read_dir(db.home(&foreign.node)).map_err(HarnessError::io("listing the old data"))?;
    ensure(
        beside.flatten().any(|entry| entry.path().join("precious").exists()),
        "the foreign files were deleted",
    )?;
    everywhere(cluster, &db, "SELECT count(*) || ' ' || current_setting('work_mem') FROM old", "1001 9MB")?;
    writer.verify(cluster, &db)?;

    pause(cluster, &db, &existing.node)?;
    // A standby has the table, without its rows.
    db.until_sql(cluster, &db.primary(cluster)?, "SELECT count(*) FROM carts", "0")?;
    writer.verify(cluster, &db)?;
    lose_wal(cluster, &db)?;
    writer.verify(cluster, &db)
}

/// While failover is paused, no standby replaces a failed primary.
fn pause(cluster: &mut Cluster, db: &Database, primary: &str) -> TestResult {
    command(cluster, db, "pause-failover", &[])?;
    cluster.host(primary)?.crash()?;
    db.until(cluster, "an election that only the pause holds up", |status| {
        let reason = status.json["obstacle"].as_str()?;
        (status.state == "electing" && reason.contains("automatic failover is paused")).then_some(())
    })?;
    command(cluster, db, "resume-failover", &[])?;
    db.successor(cluster, primary)?;
    cluster.host(primary)?.start()?;
    db.healthy(cluster).map(drop)
}

/// A standby is copied again when the primary has removed WAL that it needs.
fn lose_wal(cluster: &mut Cluster, db: &Database) -> TestResult {
    db.apply(cluster, &Keys { parameters: "wal_keep_size = 0".to_owned(), ..Keys::default() })?;
    let (primary, standby) = (db.primary(cluster)?, db.healthy(cluster)?.standbys().swap_remove(0));
    db.until_sql(cluster, &primary, "SHOW wal_keep_size", "0")?;
    // The slot of a rewind keeps WAL for a moment after its standby is in sync.
    db.until_sql(cluster, &primary, "SELECT count(*) FROM pg_replication_slots WHERE temporary", "0")?;
    let kept = db.old_data(&standby).len();
    cluster.host(&standby)?.crash()?;
    for _ in 0..2 {
        db.sql(cluster, &primary, "INSERT INTO old VALUES (0); SELECT pg_switch_wal()")?;
        db.sql(cluster, &primary, "CHECKPOINT")?;
    }
    cluster.host(&standby)?.start()?;
    db.until_sql(cluster, &standby, "SELECT count(*) FROM old", "1003")?;
    db.healthy(cluster)?;
    ensure(db.old_data(&standby).len() == kept + 1, "the standby's old data was not kept")
}
