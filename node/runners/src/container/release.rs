//! The clean-up that the guard runs in the host's namespaces after a container task has ended.

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use hyper::Method;
use muster_guard::pidfd::Process;
use muster_guard::process_stat::ProcessStat;
use nix::sys::signal::Signal;
use serde::{Deserialize, Serialize};

use super::{HoldError, ask, bind_mount, failed, in_runtime, leftovers, order};
use crate::engine::{Engine, EngineError};

/// The variable that contains the [`Release`]. An earlier version of Muster ignores it, whereas an unknown argument would make the
/// clean-up fail for ever after a downgrade.
pub const VARIABLE: &str = "MUSTER_CONTAINER_RELEASE";
/// Contains the locks of networks and the PID files of containers.
pub(super) const RUN_DIRECTORY: &str = "/run/muster-containers";

/// The work of a clean-up besides the temporary bind mounts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Release {
    /// The task's engine.
    pub engine: order::Engine,
    /// The name of a container that runs outside its task's PID namespace, and must be killed.
    pub container: String,
}

pub(super) fn run_directory() -> io::Result<&'static Path> {
    DirBuilder::new().recursive(true).mode(0o700).create(RUN_DIRECTORY)?;
    Ok(Path::new(RUN_DIRECTORY))
}

/// Identifies the main process of a container outside its task's PID namespace, so that it can be killed without the engine.
/// The file is empty while the container is being started.
pub(super) struct PidFile(PathBuf);

impl PidFile {
    pub fn of(container: &str) -> Self {
        Self(Path::new(RUN_DIRECTORY).join(format!("{container}.pid")))
    }

    pub fn create(&self) -> io::Result<()> {
        run_directory()?;
        fs::write(&self.0, "")
    }

    /// Records a process by its ID on the host. The file stays empty if the process has exited.
    pub fn write(&self, pid: i64) -> io::Result<()> {
        start_time(pid).map_or(Ok(()), |start| fs::write(&self.0, format!("{pid} {start}")))
    }

    pub fn remove(&self) -> io::Result<()> {
        fs::remove_file(&self.0)
    }
}

fn start_time(pid: i64) -> Option<String> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    ProcessStat::parse(&stat)?.started_ticks().map(|ticks| ticks.to_string())
}

/// Kills the task's container if necessary, then removes the bind mounts in `folder`.
///
/// # Errors
/// When the container or a mount may be left.
pub fn run(folder: &Path) -> Result<(), HoldError> {
    let parse = |text: String| {
        serde_json::from_str::<Release>(&text).map_err(failed("read the clean-up's specification"))
    };
    let release = std::env::var(VARIABLE).ok().map(parse).transpose()?;
    let work = async {
        if let Some(Release { engine, container }) = release {
            kill(engine, &container).await?;
        }
        bind_mount::take_back(folder).map_err(failed("remove its temporary bind mounts"))?;
        Ok(0)
    };
    in_runtime(work).map(drop)
}

async fn kill(engine: order::Engine, name: &str) -> Result<(), HoldError> {
    let file = PidFile::of(name);
    let text = match fs::read_to_string(&file.0) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        text => text.map_err(failed("read the container's PID file"))?,
    };
    match text.split_once(' ').and_then(|(pid, start)| Some((pid.parse().ok()?, start))) {
        Some((pid, start)) => kill_process(pid, start).map_err(failed("kill the container"))?,
        // An engine that is not listening may have left the container running, so that is a failure too.
        None => kill_with_engine(engine, name).await?,
    }
    file.remove().map_err(failed("remove the container's PID file"))
}

/// The kernel kills all other processes of the container with its PID 1.
fn kill_process(pid: i32, start: &str) -> io::Result<()> {
    // Compared after it is opened: the ID may have been reused.
    let process = Process::open(pid);
    if start_time(pid.into()).as_deref() != Some(start) {
        return Ok(());
    }
    let process = process?;
    // It may have exited just now.
    let _exited = process.signal(Signal::SIGKILL);
    process.wait_for_exit()
}

async fn kill_with_engine(engine: order::Engine, name: &str) -> Result<(), EngineError> {
    let engine = Engine::find(engine.into()).await?;
    let id = leftovers::renamed(&engine, name).await?.unwrap_or_else(|| name.to_owned());
    // Podman's removal would wait for the stop timeout.
    let _not_running =
        ask(&engine, "killing the container", Method::POST, &format!("/containers/{id}/kill"), None).await;
    leftovers::remove(&engine, &id).await
}
