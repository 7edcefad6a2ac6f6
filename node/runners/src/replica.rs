//! The main process of a replicated task. It runs the database server as its child, and carries out the directives that the
//! agent derives from the replicated state. It continues with its last directive while the agent is away.

pub mod backend;
pub mod channel;
pub mod data_dir;
mod data_size;
mod device;
mod disk;
pub mod external;
mod lost_peers;
pub(crate) mod parked;
pub mod postgres;
pub mod probes;
pub mod process;
mod process_tree;
pub mod role;
mod supervisor;

use std::path::PathBuf;
use std::time::Duration;

use muster_core::spec::{PostgresSpec, RoleSpec};
use serde::{Deserialize, Serialize};

use backend::Error;
use postgres::certificates::Signer;

/// The environment variable that holds the [`Config`] as JSON.
pub const CONFIG_VARIABLE: &str = "MUSTER_REPLICA";
/// The environment variable that holds the password of PostgreSQL's replication role.
pub const PASSWORD_VARIABLE: &str = "MUSTER_REPLICATION_PASSWORD";
/// The environment variable that holds the password of PostgreSQL's superuser, if it has one.
pub const SUPERUSER_PASSWORD_VARIABLE: &str = "MUSTER_SUPERUSER_PASSWORD";
/// The environment variable that holds the key of the CA for PostgreSQL's certificates.
pub const TLS_AUTHORITY_VARIABLE: &str = "MUSTER_TLS_AUTHORITY";

/// The settings that are fixed for one run.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Config {
    /// The name of the abstract socket on which the runner listens.
    pub socket: String,
    /// The only user, besides root, whose directives are accepted.
    pub agent_user: u32,
    /// The data directory, with the node's name filled in.
    pub data: PathBuf,
    /// The service's `stop_timeout`.
    pub stop_timeout: Duration,
    /// The database.
    pub database: Database,
}

/// The kind of database.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Database {
    /// The `postgres` driver. The current settings arrive with each directive.
    Postgres(Box<PostgresSpec>),
    /// An `exec` task with `role` commands.
    Role {
        /// The commands.
        role: Box<RoleSpec>,
        /// The server's command.
        command: Vec<String>,
        /// The signal that stops the server.
        stop_signal: i32,
        /// The environment variables that hold secrets.
        #[serde(default)]
        secret_variables: Vec<String>,
    },
}

/// Writes a line to the task's log.
pub fn log_line(line: impl std::fmt::Display) {
    use std::io::Write;
    // A full or closed log must not end the database. One write keeps the line apart from the server's.
    let _unwritten = std::io::stderr().write_all(format!("muster: {line}\n").as_bytes());
}

/// Runs until the task is stopped.
///
/// # Errors
/// The reason why the server cannot continue.
pub fn run(signer: &'static dyn Signer) -> Result<(), Error> {
    let text = std::env::var(CONFIG_VARIABLE)
        .map_err(|error| Error::Fatal(format!("{CONFIG_VARIABLE}: {error}")))?;
    let config: Config =
        serde_json::from_str(&text).map_err(|error| Error::Fatal(format!("{CONFIG_VARIABLE}: {error}")))?;
    // This thread runs the supervisor, whose file operations block if the disk hangs. The worker then still serves the agent.
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build();
    let runtime = runtime.map_err(|error| Error::Fatal(format!("cannot start: {error}")))?;
    runtime.spawn(lost_peers::watch());
    let result = runtime.block_on(async {
        match &config.database {
            Database::Postgres(spec) => {
                let backend = postgres::Postgres::new(&config, spec, signer)?;
                supervisor::run(backend, &config, spec.keep_old_data).await
            }
            Database::Role { role, command, stop_signal, secret_variables } => {
                let secrets = secret_variables.iter().filter_map(|name| std::env::var(name).ok()).collect();
                let backend = role::RoleCommands::new(&config, role, command, *stop_signal, secrets)?;
                supervisor::run(backend, &config, role.keep_old_data).await
            }
        }
    });
    // The removal of old data may still be running.
    runtime.shutdown_background();
    result
}
