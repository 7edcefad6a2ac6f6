//! The log process (`muster-log`), a helper that writes a task's output to its log. It may block on disk I/O; the init must not.
//!
//! One thread moves output from the task's pipe to a second pipe without blocking, and drops and counts whatever does not fit. The
//! other thread writes to the disk. A slow disk therefore never blocks the task. A task can block on its output only by stopping
//! this process with a signal.
//!
//! This must be a process, not a thread of the init. The kernel kills a PID namespace when the *last* thread of its PID 1 exits,
//! and a thread that is blocked on a stalled disk cannot exit, even on SIGKILL. The task would outlive its lease for as long as the
//! stall lasts. A separate process also keeps this work from running at the guard's priority.

use std::io;
use std::net::Shutdown;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::sync::atomic::{AtomicU64, Ordering};

use nix::errno::Errno;
use nix::fcntl::OFlag;
use nix::sys::socket::{MsgFlags, recv};
use nix::unistd::Pid;

use crate::clock;
use crate::kernel::{self, Fork};
use crate::launch::Launch;
use crate::log_file::RotatedFile;
use crate::memory;
use crate::protocol::{LogLines, LogSpec};
use crate::{priority, reaping, title};

/// The size of the buffer for output that is waiting to be written, in bytes.
const WAITING_BYTES: i32 = 256 * 1024;
const CHUNK_BYTES: usize = 8192;
/// The limit on reads when draining the task's pipe. It exceeds the pipe's capacity unless that was raised.
const LAST_CHUNKS: usize = 64;
/// The delay before restarting the process, in nanoseconds. If each new process died at once, the init would otherwise fork in a
/// loop at the guard's priority.
const AGAIN_AFTER_NS: u64 = 100_000_000;
/// Ample for two small buffers.
const STACK_BYTES: usize = 128 * 1024;

/// The init's handle to a task's output pipe and its log process.
pub(crate) struct Output {
    spec: LogSpec,
    lines: LogLines,
    name: String,
    nice: i32,
    from_task: OwnedFd,
    process: Option<LogProcess>,
    /// When to restart the process after it has died or failed to start.
    again_at_ns: Option<u64>,
    /// Whether the task has ended, and the process was asked to flush and report its drop counts.
    ending: bool,
    dropped_bytes: u64,
}

struct LogProcess {
    /// `None` once the process has exited.
    pid: Option<Pid>,
    /// The init shuts down its write side to ask the process to exit. The process then sends the number of bytes that it dropped
    /// and, unless the disk stalls, the number that it failed to write.
    wire: UnixStream,
}

impl Output {
    /// Starts the log process. `from_task` is the read end of the task's output pipe.
    pub(crate) fn begin(spec: &LogSpec, launch: &Launch, from_task: OwnedFd) -> nix::Result<Self> {
        kernel::set_nonblocking(from_task.as_fd())?;
        let nice = launch.ordinary.nice;
        let mut output = Self {
            spec: spec.clone(),
            lines: launch.spec.log_lines.clone(),
            name: launch.name.clone(),
            nice,
            from_task,
            process: None,
            again_at_ns: None,
            ending: false,
            dropped_bytes: 0,
        };
        output.start(false);
        Ok(output)
    }

    /// Returns the time at which [`Self::advance`] must next be called.
    pub(crate) const fn due_ns(&self) -> Option<u64> {
        self.again_at_ns
    }

    /// Reads a drop count from the exiting process if `has_drop_count` is set, and restarts the process if a restart is due.
    pub(crate) fn advance(&mut self, has_drop_count: bool) {
        if has_drop_count {
            self.receive();
        }
        if self.again_at_ns.is_some_and(|at_ns| at_ns <= clock::now().boottime_ns) {
            self.start(true);
        }
    }

    /// Asks the process to write its remaining output and exit, because the task has ended.
    pub(crate) fn end(&mut self) {
        self.ending = true;
        self.again_at_ns = None;
        if let Some(process) = &self.process {
            // The process may have exited already.
            let _ended = process.wire.shutdown(Shutdown::Write);
        }
    }

    /// Returns the descriptor on which the drop counts arrive, or -1 before [`Self::end`] and after the last count.
    pub(crate) fn drop_count_fd(&self) -> i32 {
        match &self.process {
            Some(process) if self.ending => process.wire.as_raw_fd(),
            _ => -1,
        }
    }

    /// Returns the PID of the process while it is running.
    pub(crate) fn pid(&self) -> Option<Pid> {
        self.process.as_ref().and_then(|process| process.pid)
    }

    /// Returns the number of bytes known to be lost.
    pub(crate) const fn dropped_bytes(&self) -> u64 {
        self.dropped_bytes
    }

    fn receive(&mut self) {
        let Some(process) = &self.process else { return };
        let mut count = [0; 8];
        if nix::unistd::read(&process.wire, &mut count) == Ok(count.len()) {
            self.dropped_bytes += u64::from_be_bytes(count);
        } else {
            self.process = None;
        }
    }

    /// Called when a child has exited. If it was the log process and it failed, schedules a restart, because the output still needs
    /// a reader. The task may have killed every process that it can see, or the host may have run out of resources.
    pub(crate) fn check_process(&mut self) {
        let Some(process) = &mut self.process else { return };
        if process.pid.take_if(|pid| !reaping::is_running(*pid)).is_none() {
            return;
        }

        // The process sends its drop counts and exits once all writers have closed the pipe. They are read when the task ends.
        let peeked = recv(process.wire.as_raw_fd(), &mut [0], MsgFlags::MSG_PEEK | MsgFlags::MSG_DONTWAIT);
        let is_done = peeked == Ok(1);
        if !is_done && !self.ending {
            self.process = None;
            self.start_later();
        }
    }

    fn start(&mut self, again: bool) {
        self.again_at_ns = None;
        self.process = LogProcess::start(self, again).ok();
        if self.process.is_none() {
            self.drain_pipe();
            self.start_later();
        }
    }

    fn start_later(&mut self) {
        self.again_at_ns = Some(clock::now().boottime_ns.saturating_add(AGAIN_AFTER_NS));
    }

    /// Drains the pipe, so that the task does not block even if no log process can be started.
    fn drain_pipe(&mut self) {
        let mut chunk = [0; CHUNK_BYTES];
        for _ in 0..LAST_CHUNKS {
            let Ok(count @ 1..) = nix::unistd::read(&self.from_task, &mut chunk) else { return };
            self.dropped_bytes += count as u64;
        }
    }
}

impl LogProcess {
    fn start(output: &Output, again: bool) -> io::Result<Self> {
        let (wire, theirs) = UnixStream::pair()?;
        match reaping::fork_helper()? {
            Fork::Parent(pid) => Ok(Self { pid: Some(pid), wire }),
            Fork::Child => {
                priority::make_ordinary(output.nice);
                title::show(&format!("log {}", output.name));
                let log = (&output.spec, &output.lines);
                let code = i32::from(live(log, output.from_task.as_fd(), theirs, again).is_err());
                kernel::exit_now(code);
            }
        }
    }
}

/// The main function of the log process. All disk I/O happens here, including opening the file.
fn live(
    (spec, lines): (&LogSpec, &LogLines),
    from_task: BorrowedFd<'_>,
    wire: UnixStream,
    again: bool,
) -> io::Result<()> {
    kernel::die_with_parent(None)?;
    kernel::place_fd(from_task, 0)?;
    kernel::place_fd(wire.as_fd(), 1)?;
    std::mem::forget(wire);
    // In particular, close the init's socket to the guard: its hang-up tells the guard that the init has exited.
    kernel::close_from(2, false);
    nix::sys::prctl::set_name(c"muster-log")?;
    let from_task = kernel::inherited(0);
    let wire = kernel::inherited(1);
    let (waiting, to_disk) = nix::unistd::pipe2(OFlag::O_CLOEXEC)?;
    // Keep the default size on failure: an unprivileged user may have reached the limit on pipe memory.
    let _smaller = nix::fcntl::fcntl(&to_disk, nix::fcntl::FcntlArg::F_SETPIPE_SZ(WAITING_BYTES));
    kernel::set_nonblocking(to_disk.as_fd())?;
    if again {
        nix::unistd::write(&to_disk, b"\n[muster: the log process was killed; output may be missing]\n")?;
    }
    memory::release_program_pages();
    let mut file = RotatedFile::new(spec, lines)?;
    let unwritten = AtomicU64::new(0);
    let relay = Relay { from_task, wire: &wire, to_disk, dropped_now: 0, dropped: 0 };
    let send_count = |bytes: u64| nix::unistd::write(&wire, &bytes.to_be_bytes());
    std::thread::scope(|scope| {
        let write = || file.write_all_from(&waiting, &unwritten);
        std::thread::Builder::new().stack_size(STACK_BYTES).spawn_scoped(scope, write)?;
        let dropped = relay.run()?;
        send_count(dropped).map_err(io::Error::from)
    })?;
    send_count(unwritten.load(Ordering::Relaxed))?;
    Ok(())
}

/// Moves output from the task to the writer thread.
struct Relay<'a> {
    from_task: OwnedFd,
    wire: &'a OwnedFd,
    to_disk: OwnedFd,
    /// The bytes dropped since the last notice about dropped output.
    dropped_now: u64,
    dropped: u64,
}

impl Relay<'_> {
    /// Runs until the task closes the pipe or the init asks for an exit. Returns the number of bytes dropped.
    fn run(mut self) -> io::Result<u64> {
        let fds = [self.from_task.as_raw_fd(), self.wire.as_raw_fd()];
        loop {
            let mut entries = fds.map(|fd| libc::pollfd { fd, events: libc::POLLIN, revents: 0 });
            kernel::poll_for(&mut entries, None)?;
            let ending = entries[1].revents != 0;
            // Bound the final drain: a leftover process of the task may write indefinitely.
            let chunks = if ending { LAST_CHUNKS } else { 1 };
            if !self.relay(chunks) || ending {
                return Ok(self.dropped);
            }
        }
    }

    /// Relays up to `chunks` reads. Returns false if the task has closed the pipe.
    fn relay(&mut self, chunks: usize) -> bool {
        let mut chunk = [0; CHUNK_BYTES];
        for _ in 0..chunks {
            match nix::unistd::read(&self.from_task, &mut chunk) {
                Ok(0) => return false,
                Ok(count) => self.pass_on(&chunk[..count]),
                Err(Errno::EINTR) => {}
                Err(_) => return true,
            }
        }
        true
    }

    fn pass_on(&mut self, output: &[u8]) {
        if self.dropped_now > 0 {
            let note = format!("\n[muster: {} bytes of output dropped]\n", self.dropped_now);
            // A write below `PIPE_BUF` is atomic.
            if nix::unistd::write(&self.to_disk, note.as_bytes()).is_ok() {
                self.dropped_now = 0;
            }
        }
        let passed = nix::unistd::write(&self.to_disk, output).unwrap_or(0);
        let lost = (output.len() - passed) as u64;
        self.dropped_now += lost;
        self.dropped += lost;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::{apart, launch};

    #[test]
    fn dropped_output_is_marked_at_the_gap() {
        let (from_task, _task) = nix::unistd::pipe().unwrap();
        let (wire, _init) = nix::unistd::pipe().unwrap();
        let (waiting, to_disk) = nix::unistd::pipe2(OFlag::O_NONBLOCK).unwrap();
        let mut relay = Relay { from_task, wire: &wire, to_disk, dropped_now: 0, dropped: 0 };
        let read = || {
            let mut all = Vec::new();
            let mut chunk = [0; CHUNK_BYTES];
            while let Ok(count @ 1..) = nix::unistd::read(&waiting, &mut chunk) {
                all.extend_from_slice(&chunk[..count]);
            }
            String::from_utf8(all).unwrap()
        };
        while relay.dropped == 0 {
            relay.pass_on(&[b'x'; 4096]);
        }
        relay.pass_on(&[b'x'; 4096]);
        assert!(!read().contains("dropped"));
        relay.pass_on(b"next\n");
        relay.pass_on(b"last\n");
        assert_eq!(read(), "\n[muster: 8192 bytes of output dropped]\nnext\nlast\n");
        assert_eq!(relay.dropped, 8192);
    }

    #[test]
    fn relay_exits_on_request_while_a_writer_is_open() {
        let ((from_task, _task), (wire, init)) =
            (nix::unistd::pipe2(OFlag::O_NONBLOCK).unwrap(), nix::unistd::pipe().unwrap());
        nix::unistd::write(&init, b"x").unwrap();
        assert_eq!(
            Relay { from_task, wire: &wire, to_disk: init, dropped_now: 0, dropped: 0 }.run().unwrap(),
            0
        );
    }

    #[test]
    fn output_without_a_process_is_dropped_and_a_process_that_is_done_is_not_replaced() {
        apart(|| {
            let ((from_task, task), (wire, theirs)) =
                (nix::unistd::pipe().unwrap(), UnixStream::pair().unwrap());
            nix::unistd::write(&task, b"three").unwrap();
            nix::sys::resource::setrlimit(nix::sys::resource::Resource::RLIMIT_NOFILE, 0, 0).unwrap();
            let spec = LogSpec { path: String::new(), max_bytes: 1, keep: 0 };
            let mut output = Output::begin(&spec, &launch(Default::default()), from_task).unwrap();
            assert_eq!((output.dropped_bytes(), output.again_at_ns.take().is_some()), (5, true));
            nix::unistd::write(&theirs, &[0; 8]).unwrap();
            output.process = Some(LogProcess { pid: Some(Pid::this()), wire });
            output.check_process();
            assert_eq!((output.pid(), output.due_ns()), (None, None));
        });
    }
}
