//! Shared code of the PostgreSQL cases: a promotable service on the hosts of the harness.
//!
//! ```text
//! let db = Database::prepare(cluster)?;
//! db.apply(cluster, &Keys::default())?;
//! db.healthy(cluster)?;
//! let writer = Writer::start(cluster, &db)?;
//! cluster.host(&db.primary(cluster)?)?.crash()?;
//! writer.progress()?;
//! writer.verify(cluster, &db)?;
//! ```
//!
//! Each host has its own System V IPC namespace, `/dev/shm` and socket directory, so killed servers leave nothing behind.

mod sql;
mod status;
mod writer;

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use muster_harness::{Cluster, Ctl, HarnessError, Host, wait};
use muster_test_support::PATIENCE;
use nix::unistd::User;

pub use sql::{Login, Session};
pub use status::Replication;
pub use writer::Writer;

use crate::stage::{Stage, TestResult};

/// The name of the service.
pub const SERVICE: &str = "db";
/// The name of the secret with the replication password.
pub const SECRET: &str = "db-replication";
/// The value of that secret.
pub const PASSWORD: &str = "correct-horse-battery-staple";
/// The port of the servers.
pub const PORT: u16 = 5432;
/// Lets the superuser connect from the test network without a password.
pub const TRUST: &str = "host all postgres 10.77.0.0/24 trust";
/// Directories that hosts must not share.
const VOLATILE: [&str; 2] = ["/dev/shm", "/run/postgresql"];
/// Parameters that keep the servers and their data directories small.
const SMALL: [(&str, &str); 3] =
    [("shared_buffers", "16MB"), ("max_connections", "30"), ("min_wal_size", "32MB")];
/// Lines of each task log that a failed wait shows.
const LOG_LINES: usize = 30;

/// The directory of PostgreSQL's programs: `MUSTER_TEST_POSTGRES_BIN`, or that of Debian 12.
pub fn bin() -> PathBuf {
    std::env::var_os("MUSTER_TEST_POSTGRES_BIN")
        .map_or_else(|| "/usr/lib/postgresql/15/bin".into(), PathBuf::from)
}

/// A stage whose cases are skipped if PostgreSQL is not installed.
pub fn stage(stage: &Stage) -> Stage {
    stage.needing(&[&bin().join("postgres").display().to_string()])
}

/// Fails with `problem` unless `condition` holds.
pub fn ensure(condition: bool, problem: impl Into<String>) -> TestResult {
    if condition { Ok(()) } else { Err(HarnessError::broken(problem)) }
}

/// Additions to the service file, as lines of TOML.
#[derive(Clone, Debug, Default)]
pub struct Keys {
    /// Keys of `[[service]]`, such as `count`, optionally followed by its tables.
    pub service: String,
    /// Keys of `[service.task.postgres]`. `bin` and `hba` replace the defaults.
    pub postgres: String,
    /// Keys of `[service.task.postgres.parameters]`, which replace the defaults of the same name.
    pub parameters: String,
    /// Further tables and tasks.
    pub rest: String,
}

/// The service [`SERVICE`].
#[derive(Debug)]
pub struct Database {
    root: PathBuf,
}

impl Database {
    /// Forms the cluster and creates the secret and the parents of the data directories, but no service.
    pub fn prepare(cluster: &mut Cluster) -> Result<Self, HarnessError> {
        let db = Self { root: cluster.dir().join("postgres") };
        std::fs::set_permissions(cluster.dir(), std::fs::Permissions::from_mode(0o755))
            .map_err(HarnessError::io("opening the test directory to the user postgres"))?;
        create_owned(&db.root)?;
        cluster.hosts_mut().iter_mut().try_for_each(|host| db.prepare_host(host))?;
        cluster.form()?;
        let file = cluster.hosts()[0].write("password", PASSWORD)?.display().to_string();
        cluster.ctl(&["secret", "create", SECRET, "--from-file", &file]).succeeds()?;
        Ok(db)
    }

    /// Prepares a host for an instance. Hosts that are added later need this before they join.
    pub fn prepare_host(&self, host: &mut Host) -> TestResult {
        create_owned(&self.home(host.name()))?;
        let mut present = VOLATILE.into_iter().filter(|directory| Path::new(directory).is_dir());
        present.try_for_each(|directory| host.mount_volatile(directory))
    }

    /// A directory that the user postgres owns and all hosts share.
    pub fn root(&self) -> &Path {
        &self.root
    }

    /// The parent of a node's data directory.
    pub fn home(&self, node: &str) -> PathBuf {
        self.root().join(node)
    }

    /// A node's data directory.
    pub fn data(&self, node: &str) -> PathBuf {
        self.home(node).join("data")
    }

    /// The old data directories that were kept on a node.
    pub fn old_data(&self, node: &str) -> Vec<PathBuf> {
        let entries = std::fs::read_dir(self.home(node)).into_iter().flatten().flatten();
        let is_old = |path: &PathBuf| *path != self.data(node) && path.join("PG_VERSION").exists();
        entries.map(|entry| entry.path()).filter(is_old).collect()
    }

    /// The text of the service file.
    pub fn file(&self, keys: &Keys) -> String {
        let default = |lines: &str, key: &str, value: String| {
            let is_set = lines.lines().any(|line| line.split('=').next().map(str::trim) == Some(key));
            if is_set { String::new() } else { format!("{key} = {value}\n") }
        };
        let Keys { service, postgres, parameters, rest } = keys;
        let bin = default(postgres, "bin", format!("\"{}\"", bin().display()));
        let hba = default(postgres, "hba", format!("[{TRUST:?}]"));
        let small = SMALL.map(|(name, value)| default(parameters, name, format!("{value:?}"))).concat();
        let data = self.data("${MUSTER_NODE}").display().to_string();
        format!(
            "[[service]]\nname = {SERVICE:?}\nmode = \"promotable\"\n{service}\n\
             [[service.task]]\nname = \"server\"\n\
             [service.task.postgres]\ndata = {data:?}\npassword = {{ secret = {SECRET:?} }}\n{bin}{hba}{postgres}\n\
             [service.task.postgres.parameters]\n{small}{parameters}\n{rest}\n"
        )
    }

    /// Applies the service without waiting for it.
    pub fn apply(&self, cluster: &Cluster, keys: &Keys) -> TestResult {
        cluster.api().apply(&self.file(keys))
    }

    /// The command `musterctl --yes service VERB db ARGS`.
    pub fn command<'a>(&self, cluster: &'a Cluster, verb: &str, args: &[&str]) -> Ctl<'a> {
        cluster.ctl(&[&["--yes", "service", verb, SERVICE], args].concat())
    }

    /// Waits until `look` accepts the replication status. After a timeout the error includes the status and the task logs.
    pub fn until<T>(
        &self,
        cluster: &Cluster,
        condition: &str,
        mut look: impl FnMut(&Replication) -> Option<T>,
    ) -> Result<T, HarnessError> {
        let result = wait::until_with_backoff(PATIENCE, condition, || {
            let seen = Replication::read(cluster)
                .and_then(|status| look(&status).ok_or_else(|| status.json.to_string()));
            // Each poll starts a process, which competes with the servers.
            seen.inspect_err(|_| wait::pass(Duration::from_millis(100)))
        });
        result.map_err(|error| self.with_logs(cluster, &error))
    }

    /// Waits until the service is serving, and returns the primary's node.
    pub fn primary(&self, cluster: &Cluster) -> Result<String, HarnessError> {
        self.until(cluster, "a primary", |status| status.serving().map(str::to_owned))
    }

    /// Waits until a node other than `old` is the serving primary, and returns it.
    pub fn successor(&self, cluster: &Cluster, old: &str) -> Result<String, HarnessError> {
        self.until(cluster, &format!("a primary other than {old}"), |status| {
            status.serving().filter(|node| *node != old).map(str::to_owned)
        })
    }

    /// Waits until the service is serving, every standby is in sync, and the declared `confirmed_by` is in force.
    pub fn healthy(&self, cluster: &Cluster) -> Result<Replication, HarnessError> {
        self.until(cluster, "a primary with all standbys in sync", |status| {
            status.is_healthy().then(|| status.clone())
        })
    }

    /// Runs statements as the superuser on one node; returns the first value of the last row, or an empty string.
    pub fn sql(&self, cluster: &Cluster, node: &str, statements: &str) -> Result<String, HarnessError> {
        let mut session = Session::open(cluster, node, &Login::default())?;
        session.value(statements)
    }

    /// Waits until `query` returns `expected` on one node.
    pub fn until_sql(&self, cluster: &Cluster, node: &str, query: &str, expected: &str) -> TestResult {
        let result = wait::until_with_backoff(
            PATIENCE,
            &format!("{query:?} to return {expected:?} on {node}"),
            || {
                let value = self.sql(cluster, node, query).map_err(|error| error.to_string());
                let seen = value.and_then(|value| if value == expected { Ok(()) } else { Err(value) });
                seen.inspect_err(|_| wait::pass(Duration::from_millis(50)))
            },
        );
        result.map_err(|error| self.with_logs(cluster, &error))
    }

    /// Adds the end of every host's task logs to an error.
    pub fn with_logs(&self, cluster: &Cluster, error: &HarnessError) -> HarnessError {
        let mut text = String::new();
        for host in cluster.hosts() {
            for path in task_logs(&host.data_dir().join("logs")) {
                let log = String::from_utf8_lossy(&std::fs::read(&path).unwrap_or_default()).into_owned();
                let lines: Vec<&str> = log.lines().collect();
                let tail = lines[lines.len().saturating_sub(LOG_LINES)..].join("\n");
                text += &format!("--- {}\n{tail}\n", path.display());
            }
        }
        HarnessError::broken(format!("{text}{error}"))
    }
}

/// The files below a host's log directory, except the log of the guard.
fn task_logs(directory: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path());
    entries
        .filter(|path| !path.ends_with("guard.log"))
        .flat_map(|path| if path.is_dir() { task_logs(&path) } else { vec![path] })
        .collect()
}

/// Creates a directory that belongs to the user postgres.
pub fn create_owned(directory: &Path) -> TestResult {
    let user = User::from_name("postgres").map_err(HarnessError::errno("looking up the user postgres"))?;
    let user = user.ok_or_else(|| HarnessError::broken("the user postgres does not exist"))?;
    std::fs::create_dir_all(directory)
        .and_then(|()| std::os::unix::fs::chown(directory, Some(user.uid.as_raw()), Some(user.gid.as_raw())))
        .map_err(HarnessError::io(format!("creating {}", directory.display())))
}
