//! A database of 2 GB: failover, rejoin and a full copy. Long form only.

use std::time::Duration;

use muster_harness::Cluster;
use muster_harness::wait::{self, Moment};

use super::scene::Scene;
use super::support::{Keys, Replication, ensure};
use crate::stage::TestResult;

/// Each batch adds about 110 MB.
const BATCHES: u64 = 20;
const BATCH_ROWS: u64 = 100_000;
/// The limit of a step that copies the whole database.
const COPY_TIMEOUT: Duration = Duration::from_secs(600);

pub fn two_gigabytes(cluster: &mut Cluster) -> TestResult {
    let mut scene = Scene::open(cluster, &Keys::default())?;
    let old = scene.primary()?;
    scene.sql(&old, "CREATE TABLE bulk (id int, filler text)")?;
    for _ in 0..BATCHES {
        scene.sql(
            &old,
            &format!(
                "INSERT INTO bulk SELECT n, repeat(md5(n::text), 31) FROM generate_series(1, {BATCH_ROWS}) n"
            ),
        )?;
    }
    let size = scene.sql(&old, "SELECT pg_database_size('postgres') / 1000000")?;
    ensure(size.parse::<u64>().is_ok_and(|size| size >= 2000), format!("the database has only {size} MB"))?;
    scene.settle()?;

    let start = Moment::now();
    scene.crash(&old)?;
    scene.replaced(&old, &format!("host crashed with {size} MB and a lease of 3 s"), start)?;
    let start = Moment::now();
    scene.start(&old)?;
    until_complete(&scene, &old, "rejoin", start)?;

    let (start, kept) = (Moment::now(), scene.db.old_data(&old).len());
    scene.command("reinit", &["--node", &old, "--timeout", "10m"])?;
    until_complete(&scene, &old, "reinit", start)?;
    ensure(scene.db.old_data(&old).len() == kept + 1, "reinit did not keep the old data")
}

/// Waits until all standbys are in sync, prints the time since `start`, and checks the data on `node`.
fn until_complete(scene: &Scene, node: &str, event: &str, start: Moment) -> TestResult {
    wait::until(COPY_TIMEOUT, &format!("the {event} of {node}"), || {
        wait::pass(Duration::from_millis(200));
        let status = Replication::read(scene.cluster)?;
        if status.is_healthy() { Ok(()) } else { Err(status.json.to_string()) }
    })?;
    println!("    {event} of {node}: {} ms", start.elapsed().as_millis());
    scene.db.until_sql(
        scene.cluster,
        node,
        "SELECT count(*) FROM bulk",
        &(BATCHES * BATCH_ROWS).to_string(),
    )?;
    scene.verify()
}
