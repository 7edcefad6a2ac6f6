//! Restores the schema of the old version into the trial server, as `pg_upgrade` will after it has stopped the database.

use std::fs::File;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::time::Duration;

use postgres_protocol::escape::escape_literal;
use tokio::process::Command;

use super::trial::Trial;
use crate::replica::backend::Error;
use crate::replica::postgres::{Layout, tools};
use crate::replica::process;

/// The time limit of the dump, and of the restore.
const STEP_TIME: Duration = Duration::from_secs(3600);
/// The dump fails instead of waiting longer for a table's lock, because it holds the locks of other tables meanwhile.
const LOCK_WAIT: &str = "--lock-wait-timeout=10000";
const DUMP: &str = "schema.sql";
/// These override the settings of the server, its databases and the superuser.
const OPTIONS: &str =
    "-c statement_timeout=0 -c default_transaction_read_only=off -c client_min_messages=error";
/// The parameters that are set for the two databases that `initdb` creates. Unlike `pg_upgrade`, `pg_dumpall` omits them.
const OMITTED_SETTINGS: &str = "SELECT datname, split_part(entry, '=', 1) AS name FROM pg_db_role_setting \
    JOIN pg_database d ON d.oid = setdatabase, unnest(setconfig) entry WHERE datname IN ('postgres', 'template1') AND entry !~ '^[^=]*[.]'";

/// The trial server must be running, and empty.
pub(super) async fn run(old: &Layout, trial: &Trial) -> Result<(), Error> {
    for setting in old.session().rows(OMITTED_SETTINGS).await? {
        let database = setting.text("datname");
        let name = setting.text("name");
        let query = format!("SELECT current_setting({}, true) IS NULL AS is_unknown", escape_literal(name));
        if trial.layout.session().row(&query).await?.is_true("is_unknown") {
            return Err(Error::Failed(format!(
                "database {database:?} sets {name:?}, which PostgreSQL {} does not know; reset it",
                trial.version
            )));
        }
    }

    let mut dump = client(trial, "pg_dumpall", old);
    dump.args([
        "--schema-only",
        "--binary-upgrade",
        "--quote-all-identifiers",
        "--no-tablespaces",
        "--no-role-passwords",
    ]);
    dump.args(["--no-sync", LOCK_WAIT, "--file", DUMP]);
    process::run(&mut dump, STEP_TIME).await?.success("pg_dumpall")?;

    let mut restore = client(trial, "psql", &trial.layout);
    restore.args([
        "--no-psqlrc",
        "--quiet",
        "--set=ON_ERROR_STOP=1",
        "--set=VERBOSITY=terse",
        "--output=/dev/null",
    ]);
    let output = process::run(restore.args(["--dbname=postgres", "--file", DUMP]), STEP_TIME).await?;
    if output.status.success() {
        return Ok(());
    }

    let Some((line, cause)) = output.stderr.lines().rev().find_map(parse_error) else {
        return output.success("psql").map(drop);
    };
    Err(Error::Failed(format!(
        "PostgreSQL {} cannot restore {}: {cause}; change or drop that object",
        trial.version,
        object_at(&trial.layout.state.join(DUMP), line)
    )))
}

/// A program of the new version that connects to a local server.
fn client(trial: &Trial, name: &str, server: &Layout) -> Command {
    let mut command = tools::tool(&trial.layout, name);
    command.current_dir(&trial.layout.state).env("PGOPTIONS", OPTIONS);
    command.args(["--no-password", "--username", &server.user]).arg(format!("--port={}", server.spec.port));
    command.arg("--host").arg(&server.socket_dir);
    command
}

/// The line number and the text of a message `psql:FILE:LINE: SEVERITY:  TEXT`.
fn parse_error(message: &str) -> Option<(usize, &str)> {
    let (line, rest) =
        message.strip_prefix("psql:")?.strip_prefix(DUMP)?.strip_prefix(':')?.split_once(": ")?;
    Some((line.parse().ok()?, rest.split_once(":  ").map_or(rest, |(_, text)| text)))
}

/// Names the object at a line of the dump, from the comments before it. The statement is not quoted: it may contain a password.
fn object_at(dump: &Path, line: usize) -> String {
    let mut database = None;
    let mut object = None;
    for bytes in
        File::open(dump).into_iter().flat_map(|file| BufReader::new(file).split(b'\n')).take(line).flatten()
    {
        let text = String::from_utf8_lossy(&bytes);
        if let Some(name) = text.strip_prefix("-- Database ").and_then(|rest| rest.strip_suffix(" dump")) {
            database = Some(name.to_owned());
            object = None;
        } else if let Some((name, rest)) =
            text.strip_prefix("-- Name: ").and_then(|rest| rest.split_once("; Type: "))
        {
            let kind = rest.split(';').next().unwrap_or_default().to_lowercase();
            object = Some(format!("the {kind} {name:?}"));
        }
    }
    match (object, database) {
        (Some(object), Some(database)) => format!("{object} in database {database}"),
        (None, Some(database)) => format!("database {database}"),
        (_, None) => "a role or its settings".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn an_error_is_traced_to_its_object() {
        let dump = tempfile::NamedTempFile::new().unwrap();
        let text = "ALTER ROLE a;\n-- Database \"shop\" dump\n-- Name: v; Type: VIEW; Schema: public\nCREATE VIEW;\n-- Name: w; Type: TABLE;";
        std::fs::write(dump.path(), text).unwrap();
        assert_eq!(
            parse_error("psql:schema.sql:4: ERROR:  column a: does not exist"),
            Some((4, "column a: does not exist"))
        );
        assert_eq!(
            [1, 2, 4].map(|line| object_at(dump.path(), line)),
            ["a role or its settings", "database \"shop\"", "the view \"v\" in database \"shop\""]
        );
    }

    proptest! {
        #[test]
        fn a_parsed_cause_is_the_end_of_its_message(message in "(psql:schema.sql:)?[0-9é: E]{0,30}") {
            prop_assert!(parse_error(&message).is_none_or(|(_, cause)| message.ends_with(cause)));
        }
    }
}
