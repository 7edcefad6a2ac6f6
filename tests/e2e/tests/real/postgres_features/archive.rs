//! WAL archiving across a failover, a point-in-time restore with PostgreSQL's own programs, and the adoption of its result.
//! Replication uses TLS throughout.

use std::path::Path;

use muster_harness::{Cluster, HarnessError, tool, wait};
use muster_test_support::PATIENCE;

use super::plain::{Plain, RUNUSER};
use super::{command, everywhere, until_problem};
use crate::expect::ensure_safe;
use crate::postgres::support::{Database, Keys, create_owned};
use crate::stage::TestResult;

pub const OPENSSL: &str = "/usr/bin/openssl";
const ROWS: &str = "SELECT string_agg(name, ' ' ORDER BY name) FROM steps";

pub fn restore(cluster: &mut Cluster) -> TestResult {
    let db = Database::prepare(cluster)?;
    let archive = db.root().join("archive");
    create_owned(&archive)?;
    create_certificate(&db)?;
    db.apply(cluster, &keys(&db, &archive))?;
    db.healthy(cluster)?;
    let first = db.primary(cluster)?;
    let encrypted = "SELECT count(*) FROM pg_stat_replication JOIN pg_stat_ssl USING (pid) \
        WHERE ssl AND application_name <> 'muster-probe'";
    db.until_sql(cluster, &first, encrypted, "2")?;
    db.sql(cluster, &first, "CREATE TABLE steps AS SELECT 'a' AS name")?;
    let backup = Plain { node: first.clone(), data: db.home(&first).join("backup") };
    let socket = format!("{}.muster", db.data(&first).display());
    backup.run(cluster, "pg_basebackup", &["-h", &socket, "-c", "fast", "--no-sync"])?;

    // The first primary fails before it has archived the segment with this row.
    let spawns_no_shell =
        "SELECT setting = '' OR context = 'postmaster' FROM pg_settings WHERE name = 'restore_command'";
    everywhere(cluster, &db, spawns_no_shell, "t")?;
    let outage = archive.join(format!("fails-on-{first}"));
    std::fs::write(&outage, "").map_err(HarnessError::io("breaking the archive"))?;
    db.sql(cluster, &first, "INSERT INTO steps VALUES ('b')")?;
    let unarchived = db.sql(cluster, &first, "SELECT pg_walfile_name(pg_switch_wal())")?;
    db.sql(cluster, &first, "INSERT INTO steps VALUES ('c')")?;
    until_problem(cluster, &db, &first, "archive_command fails")?;
    cluster.host(&first)?.crash()?;
    let second = db.successor(cluster, &first)?;
    cluster.host(&first)?.start()?;
    until_archived(&archive, &unarchived)?;
    let is_kept = "SELECT bool_and((pg_stat_file('pg_wal/' || left(name, 24), true)).size IS NOT NULL) \
                   FROM pg_ls_dir('pg_wal') name WHERE name LIKE '%.partial'";
    db.until_sql(cluster, &second, is_kept, "t")?;

    db.sql(cluster, &second, "INSERT INTO steps VALUES ('d')")?;
    let target = db.sql(cluster, &second, "SELECT clock_timestamp()")?;
    db.sql(cluster, &second, "DELETE FROM steps")?;
    until_archived(&archive, &db.sql(cluster, &second, "SELECT pg_walfile_name(pg_switch_wal())")?)?;
    db.healthy(cluster)?;
    command(cluster, &db, "remove", &[])?;
    recover(cluster, &db, &backup, &archive, &target)
}

fn create_certificate(db: &Database) -> TestResult {
    let root = db.root().display().to_string();
    let request = "req -x509 -nodes -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -subj /CN=db -days 1 -out tls.crt -keyout tls.key";
    let mut line = vec!["-u", "postgres", "--", "env", "-C", &root, OPENSSL];
    line.extend(request.split(' '));
    tool::run(RUNUSER, &line)?.success().map(drop)
}

/// Each node has its own working directory, by which the command can be made to fail on one of them.
fn keys(db: &Database, archive: &Path) -> Keys {
    let (root, archive) = (db.root().display(), archive.display());
    let postgres = format!(
        "archive_command = 'test ! -e {archive}/fails-on-$(basename $(dirname $PWD)) && cp %p {archive}/%f.$$ && mv {archive}/%f.$$ {archive}/%f'\n\
         restore_command = 'cp {archive}/%f %p'\n\
         tls = {{ certificate = '{root}/tls.crt', key = '{root}/tls.key', ca = '{root}/tls.crt' }}\n"
    );
    // This exceeds the default with which the base backup is restored.
    Keys { postgres, parameters: "max_connections = 120".to_owned(), ..Keys::default() }
}

fn until_archived(archive: &Path, name: &str) -> TestResult {
    wait::until(PATIENCE, &format!("{name} to be archived"), || {
        archive.join(name).exists().then_some(()).ok_or_else(|| "it is missing".to_owned())
    })
}

/// The steps of the manual.
fn recover(cluster: &mut Cluster, db: &Database, backup: &Plain, archive: &Path, target: &str) -> TestResult {
    for node in super::nodes(cluster) {
        wait::until(PATIENCE, &format!("the server on {node} to stop"), || {
            if db.data(&node).join("postmaster.pid").exists() { Err("it runs".to_owned()) } else { Ok(()) }
        })?;
        std::fs::remove_dir_all(db.data(&node)).map_err(HarnessError::io("removing the data"))?;
    }
    let restored = Plain::of(db, &backup.node);
    std::fs::rename(&backup.data, &restored.data).map_err(HarnessError::io("moving the backup"))?;
    let recovery = format!(
        "restore_command = 'cp {}/%f %p'\nrecovery_target_time = '{target}'\nrecovery_target_action = promote",
        archive.display()
    );
    restored.append("postgresql.auto.conf", &recovery)?;
    restored.append("recovery.signal", "")?;
    restored.start(cluster)?;
    db.until_sql(cluster, &restored.node, "SELECT pg_is_in_recovery()", "f")?;
    let rows = db.sql(cluster, &restored.node, ROWS)?;
    ensure_safe(rows == "a b c d", format!("the restore has the rows {rows:?}"))?;
    restored.stop(cluster)?;

    let archive = db.root().join("new-archive");
    create_owned(&archive)?;
    let mut keys = keys(db, &archive);
    keys.postgres += &format!("adopt = {:?}\n", restored.node);
    db.apply(cluster, &keys)?;
    db.healthy(cluster)?;
    db.sql(cluster, &restored.node, "INSERT INTO steps VALUES ('e')")?;
    everywhere(cluster, db, ROWS, "a b c d e")
}
