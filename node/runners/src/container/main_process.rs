//! The container's main process. It runs in this process's PID namespace, so it can be signalled and its exit observed
//! without the engine.

use std::io;
use std::os::fd::AsRawFd;
use std::sync::Arc;

use muster_guard::pidfd::Process;
use nix::errno::Errno;
use nix::sys::signal::Signal;

use super::signals::Signals;

/// Where the first process of a container is.
pub enum Found {
    /// In the namespace of this process.
    Here(MainProcess),
    /// It has ended.
    Gone,
    /// Where nothing would end it in time.
    Elsewhere,
}

/// That process.
pub struct MainProcess {
    process: Arc<Process>,
}

impl MainProcess {
    /// The process that has this number on the host.
    pub fn find(number: i64) -> io::Result<Found> {
        if let Some(own) = number_in_namespace(number)?
            && let Ok(process) = Process::open(own)
        {
            // Another one may have the same number in here.
            let about = std::fs::read_to_string(format!("/proc/self/fdinfo/{}", process.as_raw_fd()))?;
            if field(&about, "Pid:").and_then(|text| text.parse().ok()) == Some(number) {
                return Ok(Found::Here(Self { process: Arc::new(process) }));
            }
        }
        let is_there = number_in_namespace(number)?.is_some();
        Ok(if is_there { Found::Elsewhere } else { Found::Gone })
    }

    /// Waits for its end, and passes on to it what signals this process gets. `stop`: what asks it to stop.
    pub async fn until_its_end(&self, signals: &mut Signals, stop: Signal) -> io::Result<()> {
        let process = Arc::clone(&self.process);
        let mut end = tokio::task::spawn_blocking(move || process.until_its_end());
        loop {
            tokio::select! {
                ended = &mut end => return ended.map_err(io::Error::other)?,
                signal = signals.next() => {
                    let signal = if signal == Signal::SIGTERM { stop } else { signal };
                    self.send(signal)?;
                    // One that somebody stopped has to go on to hear it.
                    self.send(Signal::SIGCONT)?;
                }
            }
        }
    }

    fn send(&self, signal: Signal) -> io::Result<()> {
        match self.process.signal(signal) {
            // It has just ended.
            Err(error) if error.raw_os_error() == Some(Errno::ESRCH as i32) => Ok(()),
            other => other,
        }
    }
}

/// The last of the numbers that a process has, one for each namespace that it is in; none if it is gone.
pub(super) fn number_in_namespace(number: i64) -> io::Result<Option<i32>> {
    match std::fs::read_to_string(format!("/proc/{number}/status")) {
        Ok(status) => {
            Ok(field(&status, "NSpid:").and_then(|text| text.split_whitespace().last()?.parse().ok()))
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

fn field<'a>(text: &'a str, name: &str) -> Option<&'a str> {
    text.lines().find_map(|line| line.strip_prefix(name)).map(str::trim)
}
