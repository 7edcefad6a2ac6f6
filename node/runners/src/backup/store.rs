//! A host's own requests to the store. The agent has no privileges, so it passes them to `muster use-store` under the guard.

mod probe;
mod state;

use std::io::{self, Write};
use std::path::Path;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use muster_core::repository::Access;
use muster_core::spec::PostgresSpec;
use muster_core::time::Timestamp;
use nix::sys::resource::{Resource, setrlimit};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::pgbackrest::{self, PgBackRest};
use crate::replica::backend::Error;
use crate::replica::process;
use crate::task_clock;

/// The subcommand of `muster` that performs a request.
pub const SUBCOMMAND: &str = "use-store";
/// The time limit of a probe. It exceeds pgBackRest's retries, so that the cause is known.
pub const PROBE_TIME: Duration = Duration::from_secs(45);
/// The time limit of the other requests. A repeated deletion continues the previous one.
const TRANSFER_TIME: Duration = Duration::from_secs(600);

/// A request. `access` is that to the cluster's state, except for a deletion.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Request {
    /// Tests the programs and the store (B1).
    Probe {
        access: Access,
        /// Random letters and digits, the same for all hosts.
        token: String,
        /// The first host writes the token to a directory store, and the others must find it.
        is_first: bool,
        /// The databases to back up. Those that are not installed on this host are skipped.
        postgres: Vec<PostgresSpec>,
    },
    /// On the first host: removes the token, and after a failure the cluster's directory if it is empty.
    EndProbe { access: Access, token: String, has_passed: bool },
    /// Adds a backup of the state, and expires old ones.
    SaveState { access: Access, incarnation: u64, revision: u64, time: Timestamp, file: StateFile },
    /// Reads the latest state of the highest incarnation. A read-only key is enough.
    FetchState {
        access: Access,
        /// Whether an earlier state may replace a damaged one.
        #[serde(default)]
        accept_loss: bool,
    },
    /// Deletes all objects of a lineage.
    DeleteLineage { access: Access },
}

/// The result of a [`Request`].
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Response {
    Done,
    State(StateFile),
}

/// An encrypted backup file.
#[derive(Clone, Debug)]
pub struct StateFile(pub Vec<u8>);

impl Serialize for StateFile {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&STANDARD.encode(&self.0))
    }
}

impl<'de> Deserialize<'de> for StateFile {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        STANDARD.decode(String::deserialize(deserializer)?).map(Self).map_err(serde::de::Error::custom)
    }
}

impl Request {
    #[must_use]
    pub fn access(&self) -> &Access {
        match self {
            Self::Probe { access, .. }
            | Self::EndProbe { access, .. }
            | Self::SaveState { access, .. }
            | Self::FetchState { access, .. }
            | Self::DeleteLineage { access } => access,
        }
    }

    /// The time after which [`perform`] fails.
    #[must_use]
    pub fn limit(&self) -> Duration {
        if matches!(self, Self::Probe { .. } | Self::EndProbe { .. }) { PROBE_TIME } else { TRANSFER_TIME }
    }
}

/// Performs a request in this process.
///
/// # Errors
/// The cause and the remedy, without credentials.
pub async fn perform(request: &Request) -> Result<Response, String> {
    let work = async {
        match request {
            Request::Probe { access, token, is_first, postgres } => {
                probe::run(access, token, *is_first, postgres).await?
            }
            Request::EndProbe { access, token, has_passed } => probe::end(access, token, *has_passed).await?,
            Request::SaveState { access, incarnation, revision, time, file } => {
                state::save(access, (*incarnation, *revision), *time, file).await?;
            }
            Request::FetchState { access, accept_loss } => {
                return state::fetch(access, *accept_loss).await.map(Response::State);
            }
            Request::DeleteLineage { access } => delete(access).await?,
        }
        Ok(Response::Done)
    };

    within(request.limit(), work).await.map_err(|error| super::redact(request.access(), &error.to_string()))
}

async fn within<T>(limit: Duration, work: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
    task_clock::timeout(limit, work).await.map_err(|_| {
        Error::Failed(format!(
            "the store has not responded within {} s; check it and the network",
            limit.as_secs()
        ))
    })?
}

async fn delete(access: &Access) -> Result<(), Error> {
    super::check_mounted(access).await?;

    // A path with fewer parts than `CLUSTER/SERVICE/LINEAGE` would name the state, or all lineages of a service.
    let (service, lineage) = match access.path.rsplit_once('/') {
        Some((service, lineage)) if service.contains('/') => (service, lineage),
        Some(_) | None => return Err(Error::Failed(format!("{} is not a lineage", access.path))),
    };
    let program = PgBackRest::new(&Access { path: service.to_owned(), ..access.clone() })?;
    let mut command = program.command_without_stanza("repo-rm");
    pgbackrest::success(process::run(command.args(["--recurse", lineage]), TRANSFER_TIME).await?).map(drop)
}

/// Receives one request from the agent that listens on `socket`, and responds.
///
/// # Errors
/// If the agent is gone, or has sent something else.
pub fn run(socket: &Path) -> io::Result<()> {
    let (mut agent, json) = crate::exchange::receive(socket)?;
    let request = serde_json::from_slice(&json).map_err(|_| io::ErrorKind::InvalidData)?;
    drop(json);

    // The limit also covers the children, which can open a `MemoryFile` only if this process is dumpable.
    setrlimit(Resource::RLIMIT_CORE, 0, 0)?;
    nix::sys::prctl::set_dumpable(true)?;

    let response = super::block_on(perform(&request))?;
    agent.write_all(&serde_json::to_vec(&response)?)
}
