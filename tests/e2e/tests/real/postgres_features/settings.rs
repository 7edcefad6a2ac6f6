//! Changes of the service file under write load: reloads, invalid values, rolling restarts and a minor upgrade.

use muster_harness::{Cluster, HarnessError, tool};
use muster_test_support::length;
use serde_json::json;

use super::{command, everywhere, has_problem, nodes, until_problem};
use crate::postgres::support::{
    Database, Keys, Login, PASSWORD, SECRET, Session, TRUST, Writer, bin, ensure,
};
use crate::stage::TestResult;

/// Requires a password for the database `template1`, which no other client of the tests uses.
const WITH_PASSWORD: &str = "host template1 all 10.77.0.0/24 scram-sha-256";

pub fn change(cluster: &mut Cluster) -> TestResult {
    let db = Database::prepare(cluster)?;
    db.apply(cluster, &Keys::default())?;
    db.healthy(cluster)?;
    let writer = Writer::start(cluster, &db)?;
    let started = start_times(cluster, &db)?;
    reload(cluster, &db)?;
    restore_quorum(cluster, &db)?;
    apply_invalid(cluster, &db)?;
    ensure(start_times(cluster, &db)? == started, "a reload restarted a server")?;
    restart_with_invalid(cluster, &db)?;
    writer.verify(cluster, &db)?;
    for round in 0..length::number("MUSTER_POSTGRES_ROUNDS", 1, 4) {
        resize(cluster, &db, if round % 2 == 0 { (40, 32) } else { (25, 128) })?;
        writer.verify(cluster, &db)?;
    }
    upgrade(cluster, &db)?;
    writer.verify(cluster, &db)
}

fn keys(parameters: &str, hba: &[&str]) -> Keys {
    let hba = [hba, &[TRUST]].concat();
    Keys { parameters: parameters.to_owned(), postgres: format!("hba = {hba:?}\n"), ..Keys::default() }
}

fn start_times(cluster: &Cluster, db: &Database) -> Result<Vec<String>, HarnessError> {
    nodes(cluster).iter().map(|node| db.sql(cluster, node, "SELECT pg_postmaster_start_time()")).collect()
}

fn can_log_in(cluster: &Cluster, node: &str, password: Option<&str>) -> bool {
    Session::open(cluster, node, &Login { database: "template1", password, ..Login::default() }).is_ok()
}

fn reload(cluster: &Cluster, db: &Database) -> TestResult {
    let primary = db.primary(cluster)?;
    ensure(can_log_in(cluster, &primary, None), "the first hba line is not in effect")?;
    db.apply(cluster, &keys("work_mem = '7MB'\n\"app.note\" = \"it's a \\\\ # test\"", &[WITH_PASSWORD]))?;
    everywhere(cluster, db, "SHOW work_mem", "7MB")?;
    everywhere(cluster, db, "SHOW app.note", r"it's a \ # test")?;
    ensure(
        !nodes(cluster).iter().any(|node| can_log_in(cluster, node, None)),
        "the new hba line is not in effect",
    )
}

/// `ALTER SYSTEM` cannot turn synchronous replication off permanently.
fn restore_quorum(cluster: &Cluster, db: &Database) -> TestResult {
    let primary = db.primary(cluster)?;
    let names = db.sql(cluster, &primary, "SHOW synchronous_standby_names")?;
    db.sql(cluster, &primary, "ALTER SYSTEM SET synchronous_standby_names = ''")?;
    db.sql(cluster, &primary, "SELECT pg_reload_conf()")?;
    let overrides = "SELECT count(*) FROM pg_file_settings WHERE sourcefile LIKE '%auto.conf'";
    db.until_sql(cluster, &primary, overrides, "0")?;
    db.until_sql(cluster, &primary, "SHOW synchronous_standby_names", &names)
}

fn apply_invalid(cluster: &Cluster, db: &Database) -> TestResult {
    let primary = db.primary(cluster)?;
    db.apply(cluster, &keys("work_mem = 'much'", &["host all all 10.77.0.0/24 guess"]))?;
    nodes(cluster).iter().try_for_each(|node| until_problem(cluster, db, node, "\"work_mem\": \"much\""))?;
    until_problem(cluster, db, &primary, "invalid authentication method \"guess\"")?;
    everywhere(cluster, db, "SHOW work_mem", "7MB")?;
    ensure(!can_log_in(cluster, &primary, None), "an invalid hba line replaced the valid ones")
}

/// Kills a node's server without a shutdown checkpoint. Its task then exits, and is started again.
fn kill_server(cluster: &Cluster, db: &Database, node: &str) -> TestResult {
    // The process ID in the lock file is valid only in the task's PID namespace.
    let kill = "COPY (SELECT) TO PROGRAM 'kill -QUIT $(head -n 1 postmaster.pid); sleep 60'";
    let error = db.sql(cluster, node, kill).err().map(|error| error.to_string()).unwrap_or_default();
    ensure(error.contains("COPY"), format!("the server on {node} was not killed: {error}"))
}

/// The last valid settings also survive a restart of the task.
fn restart_with_invalid(cluster: &Cluster, db: &Database) -> TestResult {
    let standby = db.healthy(cluster)?.standbys().swap_remove(0);
    let started = db.sql(cluster, &standby, "SELECT pg_postmaster_start_time()")?;
    kill_server(cluster, db, &standby)?;
    let query = format!("SELECT current_setting('work_mem') WHERE pg_postmaster_start_time() > '{started}'");
    db.until_sql(cluster, &standby, &query, "7MB")?;
    ensure(!can_log_in(cluster, &standby, None), "the restart lost the valid hba lines")?;
    until_problem(cluster, db, &standby, "work_mem")?;
    db.apply(cluster, &Keys::default())?;
    let is_clear = |status: &_| !nodes(cluster).iter().any(|node| has_problem(status, node, "invalid"));
    db.until(cluster, "the problems to end", |status| (is_clear(status) && status.is_healthy()).then_some(()))
}

/// A standby must have at least the primary's value of both parameters. One is raised while the other is lowered.
fn resize(cluster: &Cluster, db: &Database, (connections, locks): (u32, u32)) -> TestResult {
    let parameters = format!("max_connections = {connections}\nmax_locks_per_transaction = {locks}");
    db.apply(cluster, &keys(&parameters, &[]))?;
    db.until(cluster, "the primary to wait for a restart", |status| {
        let pending = &status.on(status.serving()?)?.json["pending_restart"];
        (*pending == json!(["max_connections", "max_locks_per_transaction"])).then_some(())
    })?;
    command(cluster, db, "restart", &[])?;
    let primary = db.until(cluster, "a primary that waits for no restart", |status| {
        let primary = status.serving().filter(|_| status.is_healthy())?;
        (status.on(primary)?.json["pending_restart"] == json!([])).then(|| primary.to_owned())
    })?;
    let compare = |operator| {
        format!(
            "SELECT current_setting('max_connections')::int {operator} {connections} \
             AND current_setting('max_locks_per_transaction')::int {operator} {locks}"
        )
    };
    db.until_sql(cluster, &primary, &compare("="), "t")?;
    everywhere(cluster, db, &compare(">="), "t")
}

/// Changes `bin` and adds a superuser password, in one rolling update.
fn upgrade(cluster: &Cluster, db: &Database) -> TestResult {
    let link = db.root().join("bin").display().to_string();
    std::os::unix::fs::symlink(bin(), &link).map_err(HarnessError::io("linking the programs"))?;
    let mut keys = keys("", &[WITH_PASSWORD]);
    keys.postgres += &format!("bin = {link:?}\nsuperuser_password = {{ secret = {SECRET:?} }}\n");
    db.apply(cluster, &keys)?;
    let command_line = "SELECT encode(pg_read_binary_file('/proc/' || split_part(pg_read_file('postmaster.pid'), E'\\n', 1) || '/cmdline', 0, 4096), 'escape')";
    everywhere(cluster, db, &format!("SELECT starts_with(({command_line}), '{link}/postgres')"), "t")?;
    let status = db.healthy(cluster)?;
    let primary = status.serving().unwrap_or_default();
    everywhere(
        cluster,
        db,
        "SELECT rolpassword LIKE 'SCRAM-SHA-256$%' FROM pg_authid WHERE rolname = 'postgres'",
        "t",
    )?;
    ensure(can_log_in(cluster, primary, Some(PASSWORD)), "the superuser's password is refused")?;
    ensure(!can_log_in(cluster, primary, Some("wrong")), "a wrong password is accepted")?;
    let found = tool::run("grep", &["-rlF", "--exclude=pgpass", PASSWORD, &db.root().display().to_string()])?;
    ensure(found.stdout.is_empty(), format!("the password is stored in {}", found.stdout))
}
