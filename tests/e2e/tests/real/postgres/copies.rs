//! Copies of the data that lag, diverge, run out of space or disappear.

use std::os::unix::fs::MetadataExt;

use muster_harness::wait::{self, Moment};
use muster_harness::{Cluster, HarnessError};
use muster_test_support::PATIENCE;

use super::scene::{Scene, rounds};
use super::support::{Keys, SERVICE, ensure};
use crate::expect::{check_output, ensure_safe};
use crate::stage::TestResult;

/// A value that only the diverged primary has.
const MARKER: &str = "written-after-the-standbys-were-lost";
/// The size of the file system that is filled. It has room for the data and for one old copy.
const DISK_OPTIONS: &str = "size=512m,uid=postgres,gid=postgres";

pub fn lagging_and_diverged(cluster: &mut Cluster) -> TestResult {
    let mut scene = Scene::open(cluster, &Keys::default())?;
    for round in 0..rounds() {
        lagging_standby(&mut scene)?;
        diverged_primary(&mut scene, &format!("diverged_{round}"))?;
    }
    Ok(())
}

/// The lagging standby is the one that would win among equals.
fn lagging_standby(scene: &mut Scene) -> TestResult {
    let (standbys, old) = (scene.settle()?.standbys(), scene.primary()?);
    let (behind, current) = (&standbys[0], &standbys[1]);
    scene.withhold_wal(behind)?;
    scene.verify()?;
    ensure(!scene.writer.missing_on(scene.cluster, behind)?.is_empty(), format!("{behind} does not lag"))?;
    let start = Moment::now();
    scene.crash(&old)?;
    // The crashed host's kernel would still deliver the WAL in its send queue.
    scene.cluster.network().cut(&old)?;
    scene.cluster.network().heal(behind)?;
    let new = scene.replaced(&old, "one standby lags", start)?;
    ensure_safe(new == *current, format!("{new} was promoted although {current} was ahead"))?;
    scene.cluster.network().heal(&old)?;
    scene.start(&old)
}

fn diverged_primary(scene: &mut Scene, table: &str) -> TestResult {
    let (standbys, old) = (scene.settle()?.standbys(), scene.primary()?);
    let data = scene.db.data(&old);
    let inode =
        || data.metadata().map(|metadata| metadata.ino()).map_err(HarnessError::io("the data directory"));
    let (before, start) = (inode()?, Moment::now());
    standbys.iter().try_for_each(|node| scene.withhold_wal(node))?;
    let create =
        format!("SET synchronous_commit = local; CREATE TABLE {table} AS SELECT '{MARKER}'::text AS marker");
    scene.sql(&old, &create)?;
    let file = scene.sql(&old, &format!("CHECKPOINT; SELECT pg_relation_filepath('{table}')"))?;
    scene.crash(&old)?;
    scene.cluster.network().cut(&old)?;
    standbys.iter().try_for_each(|node| scene.cluster.network().heal(node))?;
    scene.replaced(&old, "the primary has diverged", start)?;
    scene.cluster.network().heal(&old)?;
    scene.start(&old)?;
    scene.settle()?;

    let is_gone = scene.sql(&old, &format!("SELECT to_regclass('{table}') IS NULL"))?;
    ensure(is_gone == "t", format!("{old} still has the table that the new primary never received"))?;
    ensure(inode()? == before, format!("{old} was copied again instead of being rewound"))?;
    let kept = scene.db.old_data(&old);
    let has_marker = |directory: &std::path::PathBuf| {
        std::fs::read(directory.join(&file))
            .is_ok_and(|bytes| String::from_utf8_lossy(&bytes).contains(MARKER))
    };
    ensure(kept.iter().any(has_marker), format!("the diverged row is in none of {kept:?}"))?;
    scene.command("switchover", &["--to", &old])?;
    scene.verify()
}

pub fn full_and_wiped(cluster: &mut Cluster) -> TestResult {
    let mut scene = Scene::open(cluster, &Keys::default())?;
    for _ in 0..rounds() {
        wiped_standby(&mut scene)?;
    }
    full_disk(&mut scene)
}

/// The wiped standby may have been the only one with the last rows, so the other standby's response is not enough.
fn wiped_standby(scene: &mut Scene) -> TestResult {
    let (standbys, old) = (scene.settle()?.standbys(), scene.primary()?);
    let (wiped, intact) = (&standbys[0], &standbys[1]);
    scene.crash(wiped)?;
    std::fs::remove_dir_all(scene.db.data(wiped)).map_err(HarnessError::io("wiping a standby"))?;
    scene.verify()?;
    scene.crash(&old)?;
    let lost = Moment::now();
    scene.start(wiped)?;
    let missing = [format!("on {wiped} has no data"), format!("on {old} is lost")];
    let missing = missing.each_ref().map(String::as_str);
    scene.expect_no_promotion(&missing)?;
    scene.db.command(scene.cluster, "explain", &[]).prints(&missing)?;
    scene.cluster.ctl(&["check"]).exits(2, &[SERVICE, "primary"])?;
    scene.db.command(scene.cluster, "promote", &["--node", intact]).exits(107, &["--accept-loss"])?;
    scene.nothing_acknowledged(lost)?;

    scene.command("promote", &["--node", intact, "--accept-loss"])?;
    // It was the only standby that confirmed the last rows, so it happens to have all of them.
    scene.verify()?;
    scene.start(&old)?;
    scene.settle().map(drop)
}

/// A standby gets a small file system and becomes the primary. PostgreSQL exits when it cannot write its WAL.
fn full_disk(scene: &mut Scene) -> TestResult {
    let node = scene.settle()?.standbys().swap_remove(0);
    let home = scene.db.home(&node).display().to_string();
    scene.crash(&node)?;
    scene.run(&node, "mount", &["-t", "tmpfs", "-o", DISK_OPTIONS, "tmpfs", &home])?.success()?;
    scene.start(&node)?;
    scene.db.until_sql(scene.cluster, &node, "SELECT pg_is_in_recovery()", "t")?;
    scene.settle()?;
    scene.command("switchover", &["--to", &node])?;
    scene.settle()?;

    let (filler, start) = (format!("{home}/filler"), Moment::now());
    check_output(
        &scene.run(&node, "dd", &["if=/dev/zero", &format!("of={filler}"), "bs=1M"])?,
        1,
        &["No space left"],
    )?;
    wait::until(PATIENCE, "the primary to need a new WAL segment", || {
        let switched =
            scene.sql(&node, "SELECT pg_logical_emit_message(false, 'test', 'x'); SELECT pg_switch_wal()");
        switched.map_or(Ok(()), |position| Err(format!("it has reached {position}")))
    })?;
    scene.replaced(&node, "disk full", start)?;
    scene.run(&node, "rm", &[&filler])?.success()?;
    scene.settle().map(drop)
}
