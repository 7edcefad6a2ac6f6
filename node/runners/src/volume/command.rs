//! The subcommands of `muster volume`.

use std::io::Write;
use std::path::{Path, PathBuf};

use muster_core::id::ServiceName;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::protocol::{Change, CopyName, Provision, Provisioned, SOCKET};
use super::record::Record;
use super::{VolumeError, converge, handler, holder, pool, snapshot};
use crate::exchange;

/// A program for volumes.
#[derive(Clone, Debug, clap::Subcommand)]
pub enum Command {
    /// Create, grow and delete copies in the pool
    Pool {
        /// Socket on which the agent provides the request
        socket: PathBuf,
    },
    /// Change a DRBD resource
    Step {
        /// Socket on which the agent provides the request
        socket: PathBuf,
    },
    /// Promote and mount a volume, or mount a snapshot
    Hold(holder::Order),
    /// Demote a copy after its last holder has exited
    Release {
        /// Service
        #[arg(value_parser = service_name)]
        service: ServiceName,
    },
    /// Delete the snapshots of a job
    ReleaseSnapshots {
        /// Service that owns the volumes
        #[arg(value_parser = service_name)]
        service: ServiceName,
        /// Job
        #[arg(value_parser = service_name)]
        job: ServiceName,
    },
    /// Ask the cluster for permission to write without the other copy (called by DRBD)
    FencePeer {
        /// Service
        #[arg(value_parser = service_name)]
        service: ServiceName,
    },
}

pub(super) fn service_name(text: &str) -> Result<ServiceName, String> {
    ServiceName::new(text).map_err(|error| error.to_string())
}

/// Runs a program and returns its exit status. `log` receives the lines for the task's log.
///
/// # Errors
/// [`VolumeError`].
pub fn run(command: &Command, log: fn(&str)) -> Result<u8, VolumeError> {
    match command {
        Command::Pool { socket } => answer(socket, |request| provision(&request)),
        Command::Step { socket } => answer(socket, |change: Change| {
            converge::change(&change, &socket.with_file_name(SOCKET)).map_err(|error| error.0)
        }),
        Command::Hold(order) => order.run(log),
        Command::Release { service } => converge::release(service),
        Command::ReleaseSnapshots { service, job } => {
            // A failure would keep the job from running on any host. The next inspection of the pool deletes them instead.
            let remove = |record: Record| snapshot::remove_for_job(&record.pool, job);
            if let Err(error) = Record::read(service)
                .and_then(|record| record.filter(|record| !record.is_local).map_or(Ok(()), remove))
            {
                log(&format!("cannot delete the snapshots of {job}: {error}"));
            }
            Ok(())
        }
        Command::FencePeer { service } => return handler::run(service),
    }
    .map(|()| 0)
}

fn provision(request: &Provision) -> Provisioned {
    let mut result = pool::provision(request);
    let is_replicated = |name: &CopyName| request.copies.iter().any(|it| it.name == *name && !it.is_local);
    for copy in result.copies.iter_mut().filter(|copy| copy.obstacle.is_none() && is_replicated(&copy.name)) {
        copy.obstacle = handler::inspect(&copy.name).err().map(pool::message);
        copy.error = copy.error.take().or_else(|| copy.obstacle.clone());
    }
    result
}

fn answer<Q: DeserializeOwned, A: Serialize>(
    socket: &Path,
    work: impl FnOnce(Q) -> A,
) -> Result<(), VolumeError> {
    let answered = exchange::receive(socket).and_then(|(mut agent, request)| {
        agent.write_all(&serde_json::to_vec(&work(serde_json::from_slice(&request)?))?)
    });
    answered.map_err(VolumeError::io(socket.display()))
}
