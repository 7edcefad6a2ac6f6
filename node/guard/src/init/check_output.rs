//! The output of health checks. The last lines of a failed check go to the task's log, without the task's secrets.
//!
//! Nothing here may block, because the same process is the backstop at lease expiry.

use std::os::fd::{AsFd, AsRawFd, OwnedFd};

use muster_core::redact::redact;
use nix::errno::Errno;
use nix::fcntl::{OFlag, open};
use nix::sys::stat::{Mode, fchmod};
use nix::unistd::pipe2;

use crate::protocol::EnvText;
use crate::{clock, kernel};

/// The last bytes of a check's output that are kept.
const KEPT_BYTES: usize = 512;
/// The last lines of a failed check that are logged.
const LOGGED_LINES: usize = 3;
const CHUNK_BYTES: usize = 8192;
/// The reads in one turn. Together they empty a pipe of the default size.
const CHUNKS_PER_TURN: usize = 8;
/// Checks that fail this soon after the task's start are not logged, in nanoseconds. Most starts have some.
const QUIET_NS: u64 = 1_000_000_000;
/// The pause between two checks that are logged, in nanoseconds.
const LOG_PAUSE_NS: u64 = 5_000_000_000;

/// The end of one check's standard output and error.
#[derive(Default)]
pub(super) struct Capture {
    /// `None` once all writers have closed it.
    pipe: Option<OwnedFd>,
    tail: Vec<u8>,
}

impl Capture {
    /// Returns the capture, and the end of its pipe to which the check writes.
    pub(super) fn open() -> nix::Result<(Self, OwnedFd)> {
        let (reading, writing) = pipe2(OFlag::O_CLOEXEC)?;
        kernel::set_nonblocking(reading.as_fd())?;
        // The task's user may open it again as `/dev/stderr`.
        fchmod(&writing, Mode::from_bits_truncate(0o666))?;
        Ok((Self { pipe: Some(reading), tail: Vec::new() }, writing))
    }

    /// Returns the descriptor that becomes readable with more output, or -1.
    pub(super) fn fd(&self) -> i32 {
        self.pipe.as_ref().map_or(-1, AsRawFd::as_raw_fd)
    }

    /// Reads the available output.
    pub(super) fn read(&mut self) {
        let mut chunk = [0; CHUNK_BYTES];
        for _ in 0..CHUNKS_PER_TURN {
            let Some(pipe) = &self.pipe else { return };
            match nix::unistd::read(pipe, &mut chunk) {
                Err(Errno::EAGAIN | Errno::EINTR) => return,
                Ok(0) | Err(_) => self.pipe = None,
                Ok(count) => {
                    self.tail.extend_from_slice(&chunk[count.saturating_sub(KEPT_BYTES)..count]);
                    self.tail.drain(..self.tail.len().saturating_sub(KEPT_BYTES));
                }
            }
        }
    }

    pub(super) fn finish(mut self) -> String {
        self.read();
        String::from_utf8_lossy(&self.tail).into_owned()
    }
}

/// Writes the output of failed checks to the task's log.
#[derive(Default)]
pub(super) struct FailureLog {
    /// The read end of the task's output pipe. A write end would keep the log process from seeing the end of the output.
    task_output: Option<OwnedFd>,
    next_ns: u64,
}

impl FailureLog {
    pub(super) fn new(task_output: Option<OwnedFd>) -> Self {
        Self { task_output, next_ns: clock::now().boottime_ns.saturating_add(QUIET_NS) }
    }

    pub(super) fn record(&mut self, output: &str, secrets: &[EnvText]) {
        let now_ns = clock::now().boottime_ns;
        let Some(pipe) = &self.task_output else { return };
        if now_ns < self.next_ns || output.trim().is_empty() {
            return;
        }
        self.next_ns = now_ns.saturating_add(LOG_PAUSE_NS);

        // The start of a truncated output may be the end of a secret, which would not be recognised.
        let is_truncated = output.len() >= KEPT_BYTES;
        let output = output.trim_start_matches(|c: char| is_truncated && !c.is_whitespace());
        let output = redact(output, secrets.iter().map(EnvText::as_str));
        let lines: Vec<&str> = output.lines().filter(|line| !line.trim().is_empty()).collect();
        let last = &lines[lines.len().saturating_sub(LOGGED_LINES)..];
        let text: String = last.iter().flat_map(|line| ["[health check] ", line, "\n"]).collect();

        // The new descriptor has its own flags, so the task's writes stay blocking. A text this short is written atomically.
        let path = format!("/proc/self/fd/{}", pipe.as_raw_fd());
        let flags = OFlag::O_WRONLY | OFlag::O_NONBLOCK | OFlag::O_CLOEXEC;
        if let Ok(writing) = open(path.as_str(), flags, Mode::empty()) {
            let _dropped = nix::unistd::write(&writing, text.as_bytes());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_end_of_a_long_output_is_kept_and_logged_once() {
        let (mut capture, writing) = Capture::open().unwrap();
        for number in 0..20_000 {
            nix::unistd::write(&writing, format!("line {number}\n").as_bytes()).unwrap();
            capture.read();
        }
        let output = capture.finish();
        assert_eq!(output.len(), KEPT_BYTES);

        let (logged, _task) = Capture::open().unwrap();
        let task_output = logged.pipe.as_ref().map(|pipe| pipe.try_clone().unwrap());
        let mut log = FailureLog { task_output, next_ns: 0 };
        log.record(&output, &["19998".into()]);
        log.record("too soon", &[]);
        let expected = "[health check] line 19997\n[health check] line ***\n[health check] line 19999\n";
        assert_eq!(logged.finish(), expected);
    }
}
