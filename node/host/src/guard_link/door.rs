//! Locates the guard for an agent.

use std::fmt::Debug;
use std::io;
use std::path::{Path, PathBuf};

use futures::FutureExt;
use futures::future::BoxFuture;
use muster_runners::replica::channel::Connection;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::UnixStream;

/// A connection to a guard.
pub trait GuardStream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> GuardStream for S {}

/// The connector to this host's guard.
pub trait GuardConnector: Debug + Send + Sync + 'static {
    /// Connects to the guard. The errors `NotFound` and `ConnectionRefused` mean that no guard is running.
    fn connect(&self) -> BoxFuture<'_, io::Result<Box<dyn GuardStream>>>;

    /// Starts a guard when none is running. Returns `false` if the agent is not responsible for that.
    ///
    /// # Errors
    /// If the guard cannot be started.
    fn start_guard(&self) -> io::Result<bool>;

    /// Connects to a runner that the guard has started, by the name of its socket.
    fn connect_runner<'a>(&'a self, socket: &'a str, pid: i32) -> BoxFuture<'a, io::Result<Connection>> {
        Connection::open(socket, pid).boxed()
    }

    /// The program that guards are started from; `None` where there are no real processes.
    fn program(&self) -> Option<&Path> {
        None
    }

    /// The directory that the agent and the guard share; `None` where there are no real processes.
    fn run_dir(&self) -> Option<&Path> {
        None
    }
}

/// The guard behind a socket of this host.
#[derive(Clone, Debug)]
pub struct LocalGuard {
    /// Holds `guard.sock`.
    pub run_dir: PathBuf,
    /// Passed to a guard that the agent starts.
    pub data_dir: PathBuf,
    /// The binary to start a guard from.
    pub guard_exe: PathBuf,
    /// Whether to start a guard when none is listening. Under systemd the guard has its own unit.
    pub autostart_guard: bool,
}

impl GuardConnector for LocalGuard {
    fn connect(&self) -> BoxFuture<'_, io::Result<Box<dyn GuardStream>>> {
        async {
            let stream = UnixStream::connect(self.run_dir.join("guard.sock")).await?;
            Ok(Box::new(stream) as Box<dyn GuardStream>)
        }
        .boxed()
    }

    fn start_guard(&self) -> io::Result<bool> {
        if self.autostart_guard {
            muster_guard::spawn_detached(&self.guard_exe, &self.run_dir, &self.data_dir)
                .map_err(|error| io::Error::other(format!("{}: {error}", self.guard_exe.display())))?;
        }
        Ok(self.autostart_guard)
    }

    fn program(&self) -> Option<&Path> {
        Some(&self.guard_exe)
    }

    fn run_dir(&self) -> Option<&Path> {
        Some(&self.run_dir)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn guard_is_spawned_only_with_autostart() {
        let directory = tempfile::tempdir().unwrap();
        let start = |autostart_guard| {
            let (run_dir, data_dir) = (directory.path().to_owned(), directory.path().to_owned());
            let guard_exe = directory.path().join("muster");
            LocalGuard { run_dir, data_dir, guard_exe, autostart_guard }.start_guard()
        };
        assert!(!start(false).unwrap());
        let error = start(true).unwrap_err().to_string();
        assert!(error.contains("/muster: "), "there is no such program: {error}");
    }
}
