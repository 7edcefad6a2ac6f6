//! The health check process (`muster-check`), a helper that the init forks inside the task's namespaces.
//!
//! It runs health checks and operators' commands, receives the task's readiness notification, and keeps the task's file systems
//! mounted. [`Checks`] is the init's handle to the process, and [`Runner`] is the process's event loop.
//!
//! The init must be able to kill the task as soon as its kill time passes, so it does not fork these commands itself. A fork takes a
//! lock on every mapped file, including libc, and the holder of such a lock may wait a long time for a CPU (`docs/decisions/0022`).
//!
//! The process is also the last resort at lease expiry (LEASES.md R4). It maps the same timer page as the init, and sends SIGKILL
//! to the task's processes 5 ms after the shim's timer, which is 10 ms after the init's kill time. It has ordinary priority, so it
//! still runs when the kernel throttles the real-time guard, shim and init ([`super::backstop`]). Every task that can be bound to
//! the lease has this process, even without health checks, but the backstop acts only in a PID namespace.

use std::os::fd::{AsFd, AsRawFd, OwnedFd};

use nix::errno::Errno;
use nix::fcntl::{FcntlArg, OFlag, fcntl, open};
use nix::sys::signal::{SigSet, Signal, kill};
use nix::sys::signalfd::{SfdFlags, SignalFd};
use nix::sys::stat::Mode;
use nix::unistd::{Pid, pipe2};

use super::backstop::Backstop;
use super::check_output::{Capture, FailureLog};
use super::child::Command;
use super::exec_session;
use super::readiness::{self, Readiness};
use crate::clock;
use crate::kernel::{self, Fork};
use crate::launch::Launch;
use crate::link::{self, FromInit, ToInit};
use crate::memory;
use crate::protocol::ExitHow;
use crate::{priority, reaping, title};

/// The maximum number of concurrent health checks per task. Any further check is reported as timed out.
const CHECKS_MAX: usize = 8;
const WIRE_FD: i32 = 3;
const READINESS_FD: i32 = 4;
const TASK_OUTPUT_FD: i32 = 5;

/// The time allowed beyond a check's timeout for the process to report the result, in nanoseconds.
const SLACK_NS: u64 = 1_000_000_000;

/// The delay before restarting a process that the task needs, in nanoseconds. It prevents a fork loop if each new process dies at once.
const AGAIN_AFTER_NS: u64 = 100_000_000;

/// The init's handle to the health check process and the checks in progress.
#[derive(Default)]
pub(super) struct Checks {
    process: Option<Process>,
    /// The ID of each check in progress, and the time at which the init stops waiting for its result.
    under_way: Vec<(u64, u64)>,
    /// Whether the task has reported readiness.
    is_ready: bool,
    /// Whether the init awaits the reply to [`ToInit::Flush`].
    is_flushing: bool,
    /// When to restart the process, if it exited while the task needs it.
    again_at_ns: Option<u64>,
    /// The timer page with the task's kill time. Each new process receives it.
    timer_page: Option<OwnedFd>,
    /// The read end of the task's output pipe, if it has a log.
    pub(super) task_output: Option<OwnedFd>,
}

/// The health check process, and the init's socket to it.
struct Process {
    pid: Pid,
    wire: OwnedFd,
}

impl Checks {
    /// Starts the process unless it is running, and sends it the timer page.
    pub(super) fn prepare(&mut self, launch: &Launch) {
        if self.process.is_none() {
            // After a failure, the next check tries again.
            self.process = start(launch, self.task_output.as_ref()).ok();
            self.send_deadline();
        }
    }

    /// Sends the process a new timer page. With `None`, wakes it because the kill time on the current page has moved earlier.
    pub(super) fn note_deadline(&mut self, page: Option<&OwnedFd>) {
        if let Some(page) = page {
            self.timer_page = page.try_clone().ok();
        }
        self.send_deadline();
    }

    fn send_deadline(&self) {
        let Some(process) = &self.process else { return };
        let Some(page) = &self.timer_page else { return };
        let Ok(message) = serde_json::to_vec(&ToInit::Deadline) else { return };

        // If the send fails, the process has exited or has unread messages that will wake it.
        let _awake = link::send_fds(process.wire.as_fd(), &message, &[page.as_fd()]);
    }

    /// Whether the task needs the process even without checks: to receive its readiness notification, to keep its mounts busy,
    /// or as the backstop at lease expiry.
    pub(super) fn are_needed_by(&self, launch: &Launch) -> bool {
        self.awaits_readiness(launch) || !launch.spec.mounts.is_empty() || self.timer_page.is_some()
    }

    fn awaits_readiness(&self, launch: &Launch) -> bool {
        launch.spec.notify && !self.is_ready
    }

    /// Asks the process to run a check. Returns false if too many are in progress or the request cannot be sent.
    pub(super) fn begin(&mut self, launch: &Launch, id: u64, argv: Vec<String>, timeout_ms: u64) -> bool {
        if self.under_way.len() >= CHECKS_MAX {
            return false;
        }

        let is_sent = self.forward(launch, &ToInit::Check { id, argv, timeout_ms });
        if is_sent {
            let allowed_ns = timeout_ms.saturating_mul(1_000_000).saturating_add(SLACK_NS);
            let give_up_at_ns = clock::now().boottime_ns.saturating_add(allowed_ns);
            self.under_way.push((id, give_up_at_ns));
        }
        is_sent
    }

    /// Asks the process for a readiness notification that it has not forwarded yet. This neither blocks nor forks.
    pub(super) fn flush(&mut self, launch: &Launch) {
        if self.awaits_readiness(launch) {
            self.is_flushing = self.send(&ToInit::Flush);
        } else {
            self.is_flushing = false;
        }
    }

    pub(super) const fn is_flushing(&self) -> bool {
        self.is_flushing
    }

    pub(super) const fn end_flush(&mut self) {
        self.is_flushing = false;
    }

    /// Returns the PID of the process, if there is one.
    pub(super) fn pid(&self) -> Option<Pid> {
        self.process.as_ref().map(|process| process.pid)
    }

    /// Forwards a request from the guard to the process, starting it if necessary. Returns false if the request cannot be sent.
    pub(super) fn forward(&mut self, launch: &Launch, message: &ToInit) -> bool {
        self.prepare(launch);
        self.send(message)
    }

    /// Returns false if there is no process or the message cannot be sent.
    fn send(&self, message: &ToInit) -> bool {
        let Some(process) = &self.process else { return false };
        link::send_json(process.wire.as_fd(), message).is_ok()
    }

    /// Returns the descriptor that becomes readable when the process reports or exits, or -1 if there is no process.
    pub(super) fn wire_fd(&self) -> i32 {
        self.process.as_ref().map_or(-1, |process| process.wire.as_raw_fd())
    }

    /// Returns the time at which [`Self::advance`] must next be called.
    pub(super) fn due_ns(&self) -> Option<u64> {
        [self.give_up_at_ns(), self.again_at_ns].into_iter().flatten().min()
    }

    fn give_up_at_ns(&self) -> Option<u64> {
        self.under_way.iter().map(|(_, give_up_at_ns)| *give_up_at_ns).min()
    }

    /// Collects results, handles timeouts and restarts the process if needed. Returns the messages to send to the guard. `is_readable` is
    /// true if the socket is readable.
    pub(super) fn advance(&mut self, launch: &Launch, is_readable: bool) -> Vec<FromInit> {
        let mut reports = if is_readable { self.receive() } else { Vec::new() };

        if self.give_up_at_ns().is_some_and(|due_ns| due_ns <= clock::now().boottime_ns) {
            // The process is unresponsive, for example after SIGSTOP. The next check starts a new one.
            reports.append(&mut self.give_up());
        }

        if self.process.is_none() && self.are_needed_by(launch) {
            self.start_again(launch);
        } else {
            self.again_at_ns = None;
        }
        reports
    }

    /// Restarts the process once it has been missing for [`AGAIN_AFTER_NS`].
    fn start_again(&mut self, launch: &Launch) {
        let now_ns = clock::now().boottime_ns;
        let after_pause_ns = now_ns.saturating_add(AGAIN_AFTER_NS);
        let again_at_ns = *self.again_at_ns.get_or_insert(after_pause_ns);
        if now_ns < again_at_ns {
            return;
        }

        self.prepare(launch);
        self.again_at_ns = if self.process.is_some() { None } else { Some(after_pause_ns) };
    }

    /// Reads all queued messages of the process, and returns those that are meant for the guard.
    fn receive(&mut self) -> Vec<FromInit> {
        let mut reports = Vec::new();
        while let Some(process) = &self.process {
            match link::receive(&process.wire, false) {
                Ok(Some(message)) => match message.parse() {
                    Some(checked @ FromInit::Checked { id, .. }) => {
                        self.under_way.retain(|(known, _)| *known != id);
                        reports.push(checked);
                    }
                    Some(FromInit::Flushed) => self.end_flush(),
                    Some(FromInit::Ready) => {
                        self.is_ready = true;
                        reports.push(FromInit::Ready);
                    }
                    _ => {}
                },
                Err(Errno::EAGAIN) => break,
                Err(Errno::EINTR) => {}
                // The process has exited, for example because the task killed every process that it can see. The next check starts
                // a new one.
                Ok(None) | Err(_) => reports.append(&mut self.give_up()),
            }
        }
        reports
    }

    /// Kills the process, and returns a timeout result for each check in progress.
    pub(super) fn give_up(&mut self) -> Vec<FromInit> {
        self.end_flush();
        if let Some(process) = self.process.take() {
            reaping::signal_child(process.pid, Signal::SIGKILL);
        }

        self.under_way
            .drain(..)
            .map(|(id, _)| FromInit::Checked { id, how: None, output: String::new() })
            .collect()
    }
}

fn start(launch: &Launch, task_output: Option<&OwnedFd>) -> nix::Result<Process> {
    let (ours, theirs) = link::pair()?;
    // Open the socket before the fork, so that it exists before the command starts.
    let listening = match launch.spec.env.get(readiness::VARIABLE) {
        Some(name) if launch.spec.notify => Some(readiness::open(name.as_str())?),
        _ => None,
    };

    match reaping::fork_helper()? {
        Fork::Parent(pid) => Ok(Process { pid, wire: ours }),
        Fork::Child => {
            drop(ours);
            priority::make_ordinary(launch.ordinary.nice);
            let outcome = live(launch, theirs, listening, task_output);
            kernel::exit_now(i32::from(outcome.is_err()));
        }
    }
}

/// The main function of the health check process.
fn live(
    launch: &Launch,
    wire: OwnedFd,
    listening: Option<OwnedFd>,
    task_output: Option<&OwnedFd>,
) -> nix::Result<()> {
    kernel::die_with_parent(None)?;
    let Descriptors { wire, readiness, task_output } = Descriptors::keep_only(wire, listening, task_output)?;

    nix::sys::prctl::set_name(c"muster-check")?;
    title::show(&format!("check {}", launch.name));

    let mut mask = SigSet::empty();
    mask.add(Signal::SIGCHLD);
    let signals = SignalFd::with_flags(&mask, SfdFlags::SFD_CLOEXEC | SfdFlags::SFD_NONBLOCK)?;
    memory::release_program_pages();

    // Keep the mounts busy. A host shutdown unmounts idle file systems while the task still runs, and the task would then write to
    // the underlying directory. `O_PATH` opens nothing in the file system itself.
    let hold = |path: &String| open(path.as_str(), OFlag::O_PATH | OFlag::O_CLOEXEC, Mode::empty()).ok();
    let _mounted: Vec<OwnedFd> = launch.spec.mounts.iter().filter_map(hold).collect();

    let mut runner = Runner {
        launch,
        wire,
        signals,
        readiness,
        running: Vec::new(),
        exec_sessions: Vec::new(),
        backstop: None,
        failures: FailureLog::new(task_output),
    };
    while runner.turn()? {}
    Ok(())
}

/// The descriptors that the health check process keeps after its fork.
struct Descriptors {
    wire: OwnedFd,
    readiness: Option<Readiness>,
    task_output: Option<OwnedFd>,
}

impl Descriptors {
    /// Moves the descriptors to their fixed numbers, and closes all others except the standard streams.
    fn keep_only(
        wire: OwnedFd,
        listening: Option<OwnedFd>,
        task_output: Option<&OwnedFd>,
    ) -> nix::Result<Self> {
        // The pipe is placed last, and its current number may be one of those that are assigned before it.
        let output_copy =
            task_output.and_then(|pipe| fcntl(pipe, FcntlArg::F_DUPFD_CLOEXEC(TASK_OUTPUT_FD + 1)).ok());

        kernel::place_fd(wire.as_fd(), WIRE_FD)?;
        let readiness = match &listening {
            Some(socket) => {
                kernel::place_fd(socket.as_fd(), READINESS_FD)?;
                Some(Readiness::at(kernel::inherited(READINESS_FD)))
            }
            None => None,
        };
        // The original numbers are either reused or closed below, so `drop` must not close them.
        std::mem::forget((wire, listening));

        let task_output = match output_copy.map(kernel::inherited) {
            Some(pipe) => {
                kernel::place_fd(pipe.as_fd(), TASK_OUTPUT_FD)?;
                Some(kernel::inherited(TASK_OUTPUT_FD))
            }
            None => None,
        };

        // No copy of the init's socket to the guard may remain: its hang-up tells the guard that the init has exited.
        kernel::close_from(TASK_OUTPUT_FD + 1, false);
        if readiness.is_none() {
            let _was_not_open = nix::unistd::close(READINESS_FD);
        }
        if task_output.is_none() {
            let _was_not_open = nix::unistd::close(TASK_OUTPUT_FD);
        }

        Ok(Self { wire: kernel::inherited(WIRE_FD), readiness, task_output })
    }
}

struct Running {
    id: u64,
    pid: Pid,
    deadline_ns: u64,
    output: Capture,
}

/// The event loop of the health check process.
struct Runner<'a> {
    launch: &'a Launch,
    wire: OwnedFd,
    signals: SignalFd,
    readiness: Option<Readiness>,
    running: Vec<Running>,
    /// The watcher processes of operators' commands.
    exec_sessions: Vec<Pid>,
    backstop: Option<Backstop>,
    failures: FailureLog,
}

impl Runner<'_> {
    /// Runs one iteration, checking the kill deadline before any other event. Returns false if the init has exited, or if the
    /// deadline has passed and the task was killed.
    fn turn(&mut self) -> nix::Result<bool> {
        // `poll` ignores a descriptor of -1.
        let readiness_fd = self.readiness.as_ref().map_or(-1, Readiness::fd);
        let backstop_fd = match &mut self.backstop {
            Some(backstop) => backstop.arm()?,
            None => -1,
        };
        let own_fds = [self.signals.as_fd().as_raw_fd(), self.wire.as_raw_fd(), readiness_fd, backstop_fd];
        let output_fds = self.running.iter().map(|check| check.output.fd());
        let mut entries: Vec<_> = own_fds
            .into_iter()
            .chain(output_fds)
            .map(|fd| libc::pollfd { fd, events: libc::POLLIN, revents: 0 })
            .collect();

        let now = clock::now();
        let timeout = self.running.iter().map(|check| clock::until(now, check.deadline_ns)).min();
        kernel::poll_for(&mut entries, timeout).map_err(|_| Errno::EIO)?;
        if self.backstop.as_ref().is_some_and(Backstop::kill_if_due) {
            return Ok(false);
        }

        let has_child_signal = entries[0].revents != 0;
        let has_message = entries[1].revents != 0;
        let has_notification = entries[2].revents != 0;
        for check in &mut self.running {
            check.output.read();
        }

        let mut must_flush = false;
        if has_message {
            match link::receive(&self.wire, false) {
                Ok(Some(message)) => match message.parse() {
                    Some(ToInit::Check { id, argv, timeout_ms }) => self.start(id, &argv, timeout_ms),
                    // Later messages of this kind only wake the loop, which reads the page in every iteration.
                    Some(ToInit::Deadline) if self.backstop.is_none() => {
                        let page = message.fds.first();
                        self.backstop = page.and_then(|page| Backstop::new(self.launch.isolation, page));
                    }
                    Some(ToInit::Flush) => must_flush = true,
                    Some(ToInit::Run { socket }) => self.start_exec_session(&socket),
                    _ => {}
                },
                Err(Errno::EAGAIN | Errno::EINTR) => {}
                Ok(None) | Err(_) => return Ok(false),
            }
        }

        // Reap first, so that a check that exited in time is not reported as timed out when this process runs late.
        if has_child_signal {
            while self.signals.read_signal()?.is_some() {}
            self.reap()?;
        }
        self.end_late();

        // Handled last because it may block: see `readiness`.
        if has_notification || must_flush {
            self.forward_readiness();
        }
        if must_flush {
            self.send(&FromInit::Flushed);
        }
        Ok(true)
    }

    /// Sends a message to the init. Errors are ignored: if the init has exited, this process is about to be killed.
    fn send(&self, message: &FromInit) {
        let _init_gone = link::send_json(self.wire.as_fd(), message);
    }

    fn forward_readiness(&mut self) {
        let Some(readiness) = &mut self.readiness else { return };
        let is_ready = readiness.receive();
        if is_ready {
            self.send(&FromInit::Ready);
        }
    }

    fn start_exec_session(&mut self, socket: &str) {
        // If the fork fails, the agent notices that nothing connects to its socket.
        if let Some(watcher) = exec_session::start(self.launch, socket, self.exec_sessions.len()) {
            self.exec_sessions.push(watcher);
        }
    }

    /// Reports the end of a check. The output of a failed one goes to the task's log instead of into the report.
    fn send_result(&mut self, id: u64, how: Option<ExitHow>, output: Capture) {
        let mut output = output.finish();
        if how != Some(ExitHow::Code(0)) {
            self.failures.record(&output, &self.launch.spec.hidden);
            output.clear();
        }

        self.send(&FromInit::Checked { id, how, output });
    }

    fn start(&mut self, id: u64, argv: &[String], timeout_ms: u64) {
        // Without a pipe, the check still runs, and its output is discarded.
        let (output, output_writer) = match Capture::open() {
            Ok((capture, writer)) => (capture, Some(writer)),
            Err(_) => (Capture::default(), None),
        };
        let command = Command {
            launch: self.launch,
            argv,
            program: None,
            input: None,
            output: output_writer.as_ref().map(AsFd::as_fd),
            wire: None,
            stdio: None,
        };

        // The failure pipe is not read: a check that cannot be executed fails through its exit status.
        let started = match pipe2(OFlag::O_CLOEXEC) {
            Ok((_failure_reader, failure_writer)) => command.fork(failure_writer.as_fd()).ok(),
            Err(_) => None,
        };
        let Some(pid) = started else { return self.send_result(id, None, output) };

        let timeout_ns = timeout_ms.saturating_mul(1_000_000);
        let deadline_ns = clock::now().boottime_ns.saturating_add(timeout_ns);
        self.running.push(Running { id, pid, deadline_ns, output });
    }

    /// Kills the checks that have exceeded their timeout, and reports them as timed out.
    fn end_late(&mut self) {
        let now_ns = clock::now().boottime_ns;
        while let Some(index) = self.running.iter().position(|check| check.deadline_ns <= now_ns) {
            let late = self.running.swap_remove(index);

            // Kill the whole process group: a check is often a shell with children. The group exists only after its `setsid`.
            let _ended = kill(Pid::from_raw(-late.pid.as_raw()), Signal::SIGKILL);
            let _ended = kill(late.pid, Signal::SIGKILL);
            self.send_result(late.id, None, late.output);
        }
    }

    fn reap(&mut self) -> nix::Result<()> {
        while let Some((pid, how)) = kernel::ended_child()? {
            self.exec_sessions.retain(|watcher| *watcher != pid);
            if let Some(index) = self.running.iter().position(|check| check.pid == pid) {
                let check = self.running.swap_remove(index);
                self.send_result(check.id, Some(how), check.output);
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::{A_MOMENT_MS, SOON_MS, apart, as_init, as_root, ends_within, idle, launch};
    use crate::launch::Isolation;
    use crate::protocol::TaskSpec;
    use crate::timer_page::TimerPage;

    /// The test acts as an init that gets no CPU time: it kills nothing itself.
    #[test]
    fn the_process_kills_the_task_at_its_deadline_when_the_init_does_not() {
        as_root(|| {
            as_init(|| {
                let launch = Launch { isolation: Isolation::Namespaces, ..launch(TaskSpec::default()) };
                let (mut checks, page, task) = (Checks::default(), TimerPage::new().unwrap(), idle(0));
                page.set(u64::MAX / 4);
                checks.note_deadline(Some(&page.file().try_clone_to_owned().unwrap()));
                checks.prepare(&launch);
                assert!(!ends_within(task, A_MOMENT_MS), "the lease is valid");
                page.set(clock::now().boottime_ns + 50_000_000);
                checks.note_deadline(None);
                assert!(ends_within(task, SOON_MS));
            })
        });
    }

    #[test]
    fn a_process_that_the_task_needs_is_replaced_after_a_pause() {
        apart(|| {
            let (mut checks, now_ns) = (Checks::default(), clock::now().boottime_ns);
            checks.advance(&launch(TaskSpec::default()), false);
            assert_eq!((checks.due_ns(), checks.wire_fd()), (None, -1));
            checks.advance(&launch(TaskSpec { notify: true, ..Default::default() }), false);
            assert!(checks.pid().is_none() && checks.due_ns() >= Some(now_ns + AGAIN_AFTER_NS));
        });
    }

    #[test]
    fn the_process_of_a_task_with_a_deadline_is_replaced() {
        apart(|| {
            let (mut checks, page) = (Checks::default(), TimerPage::new().unwrap());
            checks.note_deadline(Some(&page.file().try_clone_to_owned().unwrap()));
            checks.advance(&launch(TaskSpec::default()), false);
            assert!(checks.due_ns().is_some());
        });
    }

    #[test]
    fn a_check_that_was_answered_is_not_given_up_later() {
        let (wire, theirs) = link::pair().unwrap();
        let process = Some(Process { pid: idle(0), wire });
        let mut checks = Checks { process, under_way: vec![(1, 10), (2, 20)], ..Default::default() };
        link::send_json(theirs.as_fd(), &FromInit::Checked { id: 1, how: None, output: String::new() })
            .unwrap();
        assert_eq!((checks.receive().len(), checks.due_ns()), (1, Some(20)));
    }

    #[test]
    fn runner_wakes_at_a_check_timeout_and_reaps_exec_sessions() {
        apart(|| {
            let (launch, (wire, _init)) = (&launch(TaskSpec::default()), link::pair().unwrap());
            // As under a guard, standard output is always readable.
            nix::unistd::dup2_stdout(std::fs::File::open("/dev/null").unwrap()).unwrap();
            let (ends, stays, signals) = (idle(0), idle(0), SignalFd::new(&SigSet::empty()).unwrap());
            let running = vec![Running {
                id: 1,
                pid: ends,
                deadline_ns: clock::now().boottime_ns + 20_000_000,
                output: Capture::default(),
            }];
            let mut runner = Runner {
                launch,
                wire,
                signals,
                readiness: None,
                running,
                exec_sessions: vec![ends, stays],
                backstop: None,
                failures: FailureLog::default(),
            };
            assert!(runner.turn().unwrap() && runner.running.is_empty() && ends_within(ends, SOON_MS));
            runner.reap().unwrap();
            assert_eq!(runner.exec_sessions, [stays]);
        });
    }
}
