//! The container's main process. It runs in or below this process's PID namespace, so it can be signalled and its exit observed
//! without the engine.

use std::io;
use std::os::fd::AsRawFd;
use std::sync::Arc;

use muster_guard::pidfd::Process;
use nix::errno::Errno;
use nix::sys::signal::Signal;

/// The location of a container's main process.
pub enum Found {
    /// In the namespace of this process.
    Here(MainProcess),
    /// It has exited.
    Gone,
    /// In another namespace, where it would not be killed in time.
    Elsewhere,
}

/// A container's main process.
pub struct MainProcess {
    process: Arc<Process>,
}

impl MainProcess {
    /// Finds the process with this ID on the host. `is_nested`: it is expected one namespace below this process.
    pub fn find(number: i64, is_nested: bool) -> io::Result<Found> {
        let depth = numbers("self")?.len();
        let all = numbers(&number.to_string())?;
        if all.len() == depth + usize::from(is_nested)
            && let Some(own) = depth.checked_sub(1).and_then(|level| all.get(level))
            && let Ok(process) = Process::open(*own)
        {
            // Another process may have the same ID in this namespace.
            let about = std::fs::read_to_string(format!("/proc/self/fdinfo/{}", process.as_raw_fd()))?;
            if field(&about, "Pid:").and_then(|text| text.parse().ok()) == Some(number) {
                return Ok(Found::Here(Self { process: Arc::new(process) }));
            }
        }
        Ok(if numbers(&number.to_string())?.is_empty() { Found::Gone } else { Found::Elsewhere })
    }

    /// Waits for its exit.
    pub async fn until_its_end(&self) -> io::Result<()> {
        let process = Arc::clone(&self.process);
        tokio::task::spawn_blocking(move || process.wait_for_exit()).await.map_err(io::Error::other)?
    }

    /// Sends it a signal, and continues it if it is stopped.
    pub fn signal(&self, signal: Signal) -> io::Result<()> {
        self.send(signal)?;
        self.send(Signal::SIGCONT)
    }

    fn send(&self, signal: Signal) -> io::Result<()> {
        match self.process.signal(signal) {
            // It has just exited.
            Err(error) if error.raw_os_error() == Some(Errno::ESRCH as i32) => Ok(()),
            other => other,
        }
    }
}

/// The IDs of a process, one for each namespace that it is in; none if it is gone.
pub(super) fn numbers(process: &str) -> io::Result<Vec<i32>> {
    let status = match std::fs::read_to_string(format!("/proc/{process}/status")) {
        Err(error)
            if error.kind() == io::ErrorKind::NotFound
                || error.raw_os_error() == Some(Errno::ESRCH as i32) =>
        {
            return Ok(Vec::new());
        }
        status => status?,
    };
    Ok(field(&status, "NSpid:")
        .unwrap_or_default()
        .split_whitespace()
        .filter_map(|id| id.parse().ok())
        .collect())
}

fn field<'a>(text: &'a str, name: &str) -> Option<&'a str> {
    text.lines().find_map(|line| line.strip_prefix(name)).map(str::trim)
}
