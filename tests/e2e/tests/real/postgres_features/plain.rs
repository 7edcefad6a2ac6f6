//! PostgreSQL without Muster, as an administrator runs it on a host.

use std::io::Write;
use std::path::{Path, PathBuf};

use muster_harness::{Cluster, HarnessError};

use crate::postgres::support::{Database, TRUST, bin};
use crate::stage::TestResult;

pub const RUNUSER: &str = "/usr/sbin/runuser";

/// A data directory on one host.
pub struct Plain {
    pub node: String,
    pub data: PathBuf,
}

impl Plain {
    /// The directory that the service uses on that node.
    pub fn of(db: &Database, node: &str) -> Self {
        Self { node: node.to_owned(), data: db.data(node) }
    }

    /// Runs one of PostgreSQL's programs on the directory, as the user postgres.
    pub fn run(&self, cluster: &mut Cluster, program: &str, args: &[&str]) -> TestResult {
        let (program, data) = (bin().join(program).display().to_string(), self.data.display().to_string());
        let line = [&["-u", "postgres", "--", "env", "-C", "/", &program, "-D", &data], args].concat();
        cluster.host(&self.node)?.machine().run(Path::new(RUNUSER), &line)?.success().map(drop)
    }

    /// Appends lines to a file in the directory.
    pub fn append(&self, name: &str, lines: &str) -> TestResult {
        let file = std::fs::OpenOptions::new().append(true).create(true).open(self.data.join(name));
        file.and_then(|mut file| writeln!(file, "{lines}"))
            .map_err(HarnessError::io(format!("writing {name}")))
    }

    /// Starts the server, which accepts the test's clients.
    pub fn start(&self, cluster: &mut Cluster) -> TestResult {
        self.append("pg_hba.conf", TRUST)?;
        let log = self.data.with_extension("log");
        let options = "-c listen_addresses=* -c unix_socket_directories= -c shared_buffers=16MB";
        self.run(cluster, "pg_ctl", &["start", "-l", &log.display().to_string(), "-o", options]).map_err(
            |error| {
                HarnessError::broken(format!(
                    "{error}\n{}",
                    std::fs::read_to_string(&log).unwrap_or_default()
                ))
            },
        )
    }

    pub fn stop(&self, cluster: &mut Cluster) -> TestResult {
        self.run(cluster, "pg_ctl", &["stop"])
    }
}
