//! A task's init: PID 1 of the task's PID namespace. It is always Muster's code, never the user's command (LEASES.md R4).
//!
//! The process tree is guard → shim → init → reaper → command. The init keeps the guard's user and priority. It starts the task and
//! forwards signals. Three helper processes, [`reaper`], [`log`] and [`checks`], reap the task's processes, write its log and run
//! its health checks.
//! When the command exits, the init kills the task's remaining processes, except during a graceful stop ([`stopping`]).
//!
//! # Lease expiry
//!
//! An exclusive task must be dead before the host's lease expires, because the cluster may then start it on another host. Killing
//! therefore starts no later than the kill budget (K) before expiry. The shim holds a kernel timer for that purpose. At each lease
//! renewal, the guard postpones the timer and writes its expiry time T to the *timer page*, which it shares with the init. The
//! init's *kill time* is T − 5 ms. If the renewals stop, the first of these layers to act kills the task:
//!
//! 1. At the kill time, the init wakes on its own [`Alarm`] and reads the page again. If T has not been postponed, it sends SIGKILL
//!    to every other process in the PID namespace, and only then reports [`FromInit::Lapsed`].
//! 2. At T, the kernel sends SIGKILL to the shim. The init dies with its parent (`PR_SET_PDEATHSIG`), and the kernel kills a PID
//!    namespace when its PID 1 exits. The same chain runs if the guard crashes.
//! 3. At T + 5 ms, the health check process kills the task, in case the kernel is throttling the real-time guard, shim and init
//!    ([`backstop`]). Every task that can be bound to the lease has this process, even without health checks.
//! 4. K before the lease expires, which may precede 3, the guard marks the timer page as expired and sends [`ToInit::KillNow`]. It
//!    sends SIGKILL to an init that has not exited 5 ms after that message.
//!
//! Layers 1 to 3 work even if the guard hangs, but 2 and 3 rely on a PID namespace. The init acts before the kernel timer because
//! the chain of exits in 2 can block on locks that other processes hold. No layer sends the stop signal or allows the task's grace
//! period. However, a command with a release signal (a *holder*) has no PID namespace; it receives that signal, and the init waits
//! up to a second for it to exit before SIGKILL ([`Init::release_resource`]). If the init is killed first, the guard allows a second from
//! then. Once all exclusive tasks have exited and their clean-up has succeeded, the guard sends `Fenced` to the voters.
//!
//! To kill on time, the init blocks only in `poll` while the task runs. It leaves disk I/O, reaping and routine forks,
//! which wait for other processes, to its helpers.

mod alarm;
mod backstop;
mod calls;
mod check_output;
mod checks;
pub(crate) mod child;
pub(crate) mod directories;
pub(crate) mod env_file;
mod exec_session;
pub(crate) mod identity;
mod log;
pub(crate) mod namespace;
mod others;
pub(crate) mod program;
pub(crate) mod readiness;
mod reaper;
mod stopping;
mod terminal;
#[cfg(test)]
mod tests;

use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::time::Duration;

use nix::errno::Errno;
use nix::fcntl::OFlag;
use nix::sys::signal::{SigSet, Signal, kill};
use nix::sys::signalfd::{SfdFlags, SignalFd};
use nix::sys::wait::{WaitPidFlag, waitpid};
use nix::unistd::{Gid, Pid, Uid, pipe2};

use crate::clock;
use crate::kernel;
use crate::launch::{Isolation, Launch};
use crate::link::{self, FromInit, Received, ToInit};
use crate::memory;
use crate::priority;
use crate::protocol::ExitHow;
use crate::reaping;
use crate::stray;
use crate::timer_page::TimerView;
use crate::title;
use alarm::Alarm;
use checks::Checks;
use child::{Command, Failure};
use log::Output;
use reaper::Reaper;
use stopping::Ended;

const WIRE_FD: i32 = 3;
const LIFE_FD: i32 = 4;
/// The interval between kill attempts. Without a PID namespace, processes are found and killed individually, which may take several passes.
const KILL_AGAIN_AFTER: Duration = Duration::from_millis(5);

/// Runs the init and exits. `file` contains the [`Launch`], `wire` is the socket to the guard, `ids` is the guard's user and group,
/// and `life` is a socket that hangs up when the shim dies.
pub(crate) fn run(file: BorrowedFd<'_>, wire: BorrowedFd<'_>, ids: (Uid, Gid), life: BorrowedFd<'_>) -> ! {
    let code = match Init::begin(file, wire, ids, life) {
        Ok(mut init) => init.live(),
        // Set-up failed, so there may be no socket on which to report the error. The guard sees the hang-up.
        Err(_) => 1,
    };
    priority::leave_realtime();
    kernel::exit_now(code);
}

struct Init {
    launch: Launch,
    wire: OwnedFd,
    life: OwnedFd,
    signals: SignalFd,
    alarm: Alarm,
    /// The timer page, which sets the kill time. `None` until the guard sends it: shims without a timer have none.
    timer: Option<TimerView>,
    /// The command's standard input, until it is started.
    input: Option<OwnedFd>,
    reaper: Reaper,
    /// A pipe from the command's process, open until its exec. It delivers the error if the start fails, and EOF otherwise.
    starting: Option<OwnedFd>,
    /// Set once the main process has exited. The init may still wait for the other processes in a graceful stop, and for the log.
    ended: Option<Ended>,
    /// Whether a graceful stop is in progress.
    stopping: bool,
    /// The programs that still ran when the grace period expired or the command exited with status 0; see [`FromInit::Exited`].
    killed: Option<String>,
    /// Whether `/proc` belongs to the task's PID namespace.
    has_own_proc: bool,
    output: Option<Output>,
    checks: Checks,
}

/// The reason for leaving the event loop.
enum End {
    /// The command could not be started.
    Failed(Failure),
    /// The main process exited.
    Exited(ExitHow),
    /// The guard ordered an immediate kill, or the init could not read the timer page or the result of the exec.
    Killed,
    /// The kill time passed: the lease was not renewed in time, or the guard gave it up.
    Lapsed,
    /// The guard or the shim has exited, or the event loop failed.
    Abandoned,
}

impl Init {
    fn begin(
        file: BorrowedFd<'_>,
        wire: BorrowedFd<'_>,
        (uid, gid): (Uid, Gid),
        life: BorrowedFd<'_>,
    ) -> std::io::Result<Self> {
        // Set the parent-death signal first. `getppid` cannot detect an earlier death of the shim from inside a new PID namespace,
        // so `life` is checked for a hang-up below.
        kernel::die_with_parent(None)?;
        let launch = Launch::from_file(file.try_clone_to_owned()?)?;

        kernel::place_fd(wire, WIRE_FD)?;
        kernel::place_fd(life, LIFE_FD)?;
        kernel::close_from(LIFE_FD + 1, false);
        let wire = kernel::inherited(WIRE_FD);
        let life = kernel::inherited(LIFE_FD);
        if kernel::wait_readable(life.as_fd(), 0)? {
            kernel::exit_now(0);
        }

        nix::sys::prctl::set_name(c"muster-init")?;
        title::show(&format!("init {}", launch.name));

        kernel::default_signal_actions();
        reaping::let_children_release_themselves();
        let mut mask = SigSet::empty();
        mask.add(Signal::SIGCHLD);
        let signals = SignalFd::with_flags(&mask, SfdFlags::SFD_CLOEXEC | SfdFlags::SFD_NONBLOCK)?;
        SigSet::all().thread_set_mask()?;

        kernel::keep_priority_from_children()?;
        match launch.isolation {
            Isolation::Namespaces => {}
            Isolation::UserNamespace => namespace::map_identity(uid, gid)?,
            // Without a PID namespace, the task's orphans can be found only while they remain descendants of the init.
            Isolation::Nothing => nix::sys::prctl::set_child_subreaper(true)?,
        }

        Self::new(launch, wire, life, signals)
    }

    fn new(launch: Launch, wire: OwnedFd, life: OwnedFd, signals: SignalFd) -> std::io::Result<Self> {
        Ok(Self {
            launch,
            wire,
            life,
            signals,
            alarm: Alarm::new()?,
            timer: None,
            input: None,
            reaper: Reaper::default(),
            starting: None,
            ended: None,
            stopping: false,
            killed: None,
            has_own_proc: false,
            output: None,
            checks: Checks::default(),
        })
    }

    /// Sets up the namespaces, runs the task, waits for its processes and reports the result to the guard. Returns the init's exit status.
    fn live(&mut self) -> i32 {
        if let Some(holder) = self.launch.mounts_of
            && let Err(error) = namespace::take_mounts_of(holder, self.launch.isolation)
        {
            let errno = error.raw_os_error().unwrap_or(libc::EIO);
            self.send(&FromInit::Failed { step: "attach the task's mounts".to_owned(), errno });
            return 0;
        }

        let proc_warning = namespace::own_proc(self.launch.isolation);
        self.has_own_proc = proc_warning.is_none();
        let pid_warning = namespace::randomize_first_pid(self.launch.isolation);

        // Before it permits the start, the guard checks the lease again and records this init for crash recovery.
        self.send(&FromInit::Hello {
            notes: [proc_warning, pid_warning].into_iter().flatten().collect(),
            takes_deadline: true,
            takes_stop: true,
            takes_calls: true,
            has_reaper: true,
        });
        if self.wait_for_go().is_none() {
            return 0;
        }

        let end = match self.start_main() {
            Ok(()) => self.run_to_the_end(),
            Err(failure) => End::Failed(failure),
        };
        let how = match end {
            End::Failed(Failure { step, errno }) => {
                self.send(&FromInit::Failed { step, errno: errno as i32 });
                return 0;
            }
            End::Abandoned => return 0,
            End::Exited(how) => how,
            End::Killed => ExitHow::Signal(Signal::SIGKILL as i32),
            End::Lapsed => {
                self.send(&FromInit::Lapsed);
                ExitHow::Signal(Signal::SIGKILL as i32)
            }
        };

        // The kill is over. The init's own exit removes a directory in `/proc` too, even if the guard kills it first.
        priority::leave_realtime();
        let unfinished_checks = self.checks.give_up();
        // The children release themselves, so this only waits until none is left.
        while !matches!(waitpid(None, Some(WaitPidFlag::__WALL)), Err(Errno::ECHILD)) {}

        for result in &unfinished_checks {
            self.send(result);
        }
        let log_dropped_bytes = self.output.as_ref().map_or(0, Output::dropped_bytes);
        let killed = self.killed.take();
        self.send(&FromInit::Exited { how, log_dropped_bytes, killed });
        0
    }

    /// Runs the event loop, then sends SIGKILL to all remaining processes of the task, whatever ended the loop.
    fn run_to_the_end(&mut self) -> End {
        let end = loop {
            match self.turn() {
                Ok(None) => {}
                Ok(Some(end)) => break end,
                Err(_) => break End::Abandoned,
            }
        };

        self.release_resource();
        // Only without a PID namespace can the reaper have real-time priority.
        if self.launch.isolation == Isolation::Nothing {
            self.reaper.prepare_for_kill();
        }

        // Kill before reporting to the guard: a report takes time, and the remaining processes may no longer run.
        while !self.signal_all(Some(Signal::SIGKILL)) {
            std::thread::sleep(KILL_AGAIN_AFTER);
        }
        end
    }

    /// Sends a message to the guard. Errors are ignored: if the guard has exited, this process is about to be killed.
    fn send(&self, message: &FromInit) {
        let _guard_gone = link::send_json(self.wire.as_fd(), message);
    }

    /// Waits for the guard's permission to start the command. Returns `None` if the command must not be started.
    fn wait_for_go(&mut self) -> Option<()> {
        loop {
            let message = match link::receive(&self.wire, true) {
                Ok(Some(message)) => message,
                Err(Errno::EINTR) => continue,
                Ok(None) | Err(_) => return None,
            };

            match message.parse()? {
                ToInit::Go => return Some(()),
                ToInit::Kill | ToInit::KillNow => return None,
                ToInit::Deadline => self.take_timer(&message)?,
                ToInit::Input => self.input = Some(message.fds.into_iter().next()?),
                ToInit::Signal { .. }
                | ToInit::Stop { .. }
                | ToInit::SignalAll { .. }
                | ToInit::Run { .. }
                | ToInit::Check { .. }
                | ToInit::Flush => {}
            }
        }
    }

    /// Handles [`ToInit::Deadline`]: maps the timer page if one is attached, and notifies the health check process. A message
    /// without a page means that the kill time has moved earlier; it only wakes the event loop, which reads the page in every
    /// iteration.
    ///
    /// Returns `None` if no page is mapped afterwards. The task must not run then, because the init cannot enforce the lease.
    fn take_timer(&mut self, message: &Received) -> Option<()> {
        let page = message.fds.first();
        if let Some(page) = page {
            self.timer = TimerView::map(page).ok();
        }
        self.checks.note_deadline(page);

        self.timer.is_some().then_some(())
    }

    /// Forks the log and health check processes, then the reaper. After this, the init forks only to replace a helper that was
    /// killed, or to serve checks that the task's spec did not announce.
    fn start_main(&mut self) -> Result<(), Failure> {
        let pipe = || pipe2(OFlag::O_CLOEXEC).map_err(Failure::at("create a pipe"));

        let mut output_writer = None;
        if let Some(spec) = &self.launch.spec.log {
            let (from_task, to_log) = pipe()?;
            output_writer = Some(to_log);
            self.checks.task_output = from_task.try_clone().ok();
            let output =
                Output::begin(spec, &self.launch, from_task).map_err(Failure::at("read the output"))?;
            self.output = Some(output);
        }

        // This comes first, because the health check process listens on the socket with this name.
        if self.launch.spec.notify {
            let name = readiness::new_name().map_err(Failure::at("set NOTIFY_SOCKET"))?;
            self.launch.spec.env.insert(readiness::VARIABLE.to_owned(), name.into());
        }
        if self.launch.spec.checks || self.checks.are_needed_by(&self.launch) {
            self.checks.prepare(&self.launch);
        }

        let (failure_reader, failure_writer) = pipe()?;
        if self.lease_is_over() {
            // The forks above may have blocked until after the kill time.
            return Err(Failure::at("start before the lease deadline")(Errno::ETIME));
        }

        let input = self.input.take();
        let command = Command {
            launch: &self.launch,
            argv: &self.launch.spec.argv,
            program: None,
            input: input.as_ref().map(AsFd::as_fd),
            output: output_writer.as_ref().map(AsFd::as_fd),
            wire: Some(self.wire.as_fd()),
            stdio: None,
        };
        self.reaper = Reaper::start(&command, failure_writer.as_fd()).map_err(Failure::at("fork"))?;
        self.starting = Some(failure_reader);
        Ok(())
    }

    /// Reads the result of the command's exec. Returns `None` if it succeeded.
    fn note_exec(&mut self) -> Option<End> {
        let pipe = self.starting.take()?;
        let mut message = [0; child::FAILURE_BYTES_MAX];
        let Ok(count) = nix::unistd::read(pipe, &mut message) else {
            // It is unknown whether the command is running, so kill it.
            return Some(End::Killed);
        };
        if let Some(failure) = Failure::parse(&message[..count]) {
            return Some(End::Failed(failure));
        }

        self.reaper.receive();
        if !self.reaper.has_forked() {
            // The reaper was killed, which closes the pipe too.
            return Some(End::Killed);
        }
        self.send(&FromInit::Started);

        memory::release_program_pages();
        kernel::lock_memory();
        // A dry run pages in the kill code, which then stays locked in memory: killing must not depend on the disk that holds the binary.
        self.signal_all(None);
        None
    }

    /// Runs one iteration of the event loop. Returns the reason if the task has ended or must be killed.
    ///
    /// The kill time is checked after every wake-up, before any other event. A renewal does not wake the init: the alarm fires
    /// at the old kill time, the timer page shows a later one, and the next iteration sets the alarm again.
    fn turn(&mut self) -> nix::Result<Option<End>> {
        self.alarm.set(self.next_wakeup_ns())?;

        // `poll` ignores a descriptor of -1.
        let fds = [
            self.signals.as_fd().as_raw_fd(),
            self.wire.as_raw_fd(),
            self.life.as_raw_fd(),
            self.starting.as_ref().map_or(-1, AsRawFd::as_raw_fd),
            self.checks.wire_fd(),
            self.output.as_ref().map_or(-1, Output::drop_count_fd),
            self.reaper.wire_fd(),
            self.reaper.main_exit_fd(),
            self.alarm.fd(),
        ];
        let mut entries = fds.map(|fd| libc::pollfd { fd, events: libc::POLLIN, revents: 0 });
        kernel::poll_for(&mut entries, None).map_err(|_| Errno::EIO)?;
        if self.lease_is_over() {
            return Ok(Some(End::Lapsed));
        }

        let [
            has_child_signal,
            has_guard_message,
            shim_has_died,
            has_exec_result,
            has_check_report,
            has_drop_count,
            has_reaper_report,
            main_has_exited,
            _alarm_has_fired,
        ] = entries.map(|entry| entry.revents != 0);
        if shim_has_died {
            return Ok(Some(End::Abandoned));
        }

        if main_has_exited {
            self.reaper.note_main_exit();
        }
        if has_reaper_report {
            self.reaper.receive();
        }
        if has_guard_message && let Some(end) = self.handle_message()? {
            return Ok(Some(end));
        }
        if has_exec_result && let Some(end) = self.note_exec() {
            return Ok(Some(end));
        }

        // The helpers have timeouts, so they are advanced even without an event.
        for report in self.checks.advance(&self.launch, has_check_report) {
            self.send(&report);
        }
        if let Some(output) = &mut self.output {
            output.advance(has_drop_count);
        }

        if has_child_signal {
            self.reaper.handle_child_signal(&self.signals)?;
            if let Some(output) = &mut self.output {
                output.check_process();
            }
        }
        self.kill_if_reaper_is_overdue();

        // An exit is never handled before the result of the exec.
        if self.starting.is_none() {
            self.note_exit();
        }
        Ok(self.exited())
    }

    /// Returns the next wake-up time on `CLOCK_BOOTTIME`: the kill time, or an earlier timeout.
    fn next_wakeup_ns(&self) -> Option<u64> {
        let due_ns = [
            self.checks.due_ns(),
            self.reaper_overdue_at_ns(),
            self.timer.as_ref().and_then(TimerView::init_kills_at_ns),
            self.output.as_ref().and_then(Output::due_ns),
            self.ended.as_ref().and_then(Ended::wait_until_ns),
        ];
        due_ns.into_iter().flatten().min()
    }

    /// Whether the kill time from the timer page has passed. Always false for a task that is not bound to the lease.
    fn lease_is_over(&self) -> bool {
        // The clock comes first. In the other order, a renewal during a stall between the two reads would be missed.
        let now_ns = clock::now().boottime_ns;
        let kill_at_ns = self.timer.as_ref().and_then(TimerView::init_kills_at_ns);
        kill_at_ns.is_some_and(|kill_at_ns| kill_at_ns <= now_ns)
    }

    /// Handles one message from the guard. Returns the reason if the task must be killed immediately.
    fn handle_message(&mut self) -> nix::Result<Option<End>> {
        let Some(message) = link::receive(&self.wire, false)? else { return Ok(Some(End::Abandoned)) };

        match message.parse() {
            // Before the exec the command has no signal handlers, so a signal would terminate it.
            Some(ToInit::Signal { .. } | ToInit::Stop { .. } | ToInit::SignalAll { .. })
                if self.starting.is_some() => {}
            Some(ToInit::Signal { signal }) => {
                if let Ok(signal) = Signal::try_from(signal) {
                    self.reaper.signal_main(signal);
                }
            }
            Some(ToInit::Stop { signal, whom }) => self.stop(signal, whom),
            Some(ToInit::SignalAll { signal }) => self.signal_task_processes(signal),
            Some(run @ ToInit::Run { .. }) => {
                // If forwarding fails, the agent notices that nothing connects to its socket.
                let _is_sent = self.checks.forward(&self.launch, &run);
            }
            // The command has not run yet, so there is no output to wait for.
            Some(ToInit::Kill) if self.starting.is_some() && !self.reaper.has_forked() => {
                return Ok(Some(End::Killed));
            }
            Some(ToInit::Kill) => {
                if self.stopping {
                    self.killed = self.left_over();
                }
                self.kill_main();
            }
            Some(ToInit::KillNow) => return Ok(Some(End::Killed)),
            Some(ToInit::Deadline) => {
                let can_enforce_lease = self.take_timer(&message).is_some();
                if !can_enforce_lease {
                    return Ok(Some(End::Killed));
                }
            }
            Some(ToInit::Check { id, argv, timeout_ms }) => {
                let has_begun = self.checks.begin(&self.launch, id, argv, timeout_ms);
                if !has_begun {
                    self.send(&FromInit::Checked { id, how: None, output: String::new() });
                }
            }
            Some(ToInit::Go | ToInit::Input | ToInit::Flush) | None => {}
        }
        Ok(None)
    }

    /// Handles the exit of the command, and that of the task's last process.
    fn note_exit(&mut self) {
        if let Some(how) = self.reaper.take_exit() {
            self.ended = Some(Ended::now(how));
            if how == ExitHow::Code(0) && !self.stopping {
                // A program that daemonized also exits with status 0. Only the processes that it leaves behind reveal the difference.
                self.killed = self.left_over();
            }
        }
        self.conclude();
    }

    /// Sends a signal to all other processes of the task. `None` is a dry run, which pages in the code that kills; both uses must
    /// therefore share this function. Returns false if processes may remain.
    #[inline(never)]
    fn signal_all(&self, signal: Option<Signal>) -> bool {
        if self.launch.isolation != Isolation::Nothing {
            // From PID 1, `kill(-1)` reaches every other process in the PID namespace. It takes no lock that is held for long.
            let _none_left = kill(Pid::from_raw(-1), signal);
            return true;
        }

        let is_dry_run = signal.is_none();
        is_dry_run || stray::kill_descendants(&[])
    }
}
