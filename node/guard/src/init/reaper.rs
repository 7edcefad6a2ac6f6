//! The reaper (`muster-reap`): the parent of the task's command, which also adopts the task's orphans.
//!
//! The init has real-time priority and must not reap ([`crate::reaping`]). The reaper does so at ordinary priority, and sends the
//! init the command's exit status. It has no part in the kill at lease expiry: the init signals the task's processes itself.
//!
//! If the reaper is killed, for example by `kill -9 -1` in the task, its children become the init's, and the task keeps running.
//! The exit status then comes from `SIGCHLD`. The kernel merges that signal if several children exit at once, and a command whose
//! status is lost in this way is reported as killed.

use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};

use nix::errno::Errno;
use nix::sys::signal::Signal;
use nix::sys::signalfd::SignalFd;
use nix::sys::wait::{Id, WaitPidFlag, waitid};
use nix::unistd::Pid;
use serde::{Deserialize, Serialize};

use super::child::Command;
use crate::kernel::{self, Fork};
use crate::launch::Isolation;
use crate::protocol::ExitHow;
use crate::{clock, link, memory, priority, reaping, title};

const WIRE_FD: i32 = 3;
/// The time that the reaper gets to report the command's exit, in nanoseconds.
const REPORT_WITHIN_NS: u64 = 1_000_000_000;

/// A message to the init.
#[derive(Debug, Serialize, Deserialize)]
enum Report {
    /// From the command's process, before it runs any code of the task. Its pidfd is attached.
    Forked { pid: i32 },
    /// The command has exited.
    Exited { how: ExitHow, is_last: bool },
    /// The last of the task's other processes has exited.
    Empty,
}

/// The init's handle to the reaper and to the command.
#[derive(Default)]
pub(super) struct Reaper {
    /// `None` once the reaper has exited.
    pid: Option<Pid>,
    /// `None` after a hang-up.
    wire: Option<OwnedFd>,
    /// The command, from its fork until its exit is known.
    main: Option<Main>,
    /// The command's exit status, until the init takes it.
    exit: Option<ExitHow>,
    /// Whether the reaper has reported that no process of the task remains.
    is_empty: bool,
}

struct Main {
    pid: Pid,
    pidfd: OwnedFd,
    /// The exit status in a `SIGCHLD`, which the init receives only if the reaper has died.
    signalled: Option<ExitHow>,
    /// When the reaper's report is overdue. Set once the pidfd has shown the exit.
    overdue_at_ns: Option<u64>,
}

impl Main {
    const fn new(pid: Pid, pidfd: OwnedFd) -> Self {
        Self { pid, pidfd, signalled: None, overdue_at_ns: None }
    }
}

impl Reaper {
    /// Forks the reaper, which forks the command. Errors up to and including the exec are written to `failure`.
    pub(super) fn start(command: &Command<'_>, failure: BorrowedFd<'_>) -> nix::Result<Self> {
        let (ours, theirs) = link::pair()?;
        let init = Pid::this();
        // Without a PID namespace, the death of the init reaches the command only through that of the reaper.
        let is_urgent = command.launch.isolation == Isolation::Nothing && priority::is_realtime(init);

        match reaping::fork_helper()? {
            Fork::Parent(pid) => Ok(Self { pid: Some(pid), wire: Some(ours), ..Self::default() }),
            Fork::Child => {
                let main = fork_command(command, init, theirs.as_fd(), failure);
                let ended = main.and_then(|main| {
                    // The init awaits the end of the exec pipe, and the guard that of the init's socket.
                    let wire = kernel::keep_only(theirs, WIRE_FD)?;
                    reap_all(main, &wire, is_urgent, command.launch.ordinary.nice)
                });
                kernel::exit_now(i32::from(ended.is_err()));
            }
        }
    }

    /// A handle to a command that is a child of the caller, as after the death of the reaper.
    #[cfg(test)]
    pub(super) fn adopting(pid: Pid) -> Self {
        let main = Main::new(pid, kernel::pidfd_open(pid).unwrap());
        Self { main: Some(main), ..Self::default() }
    }

    /// The PID of the reaper while it runs.
    pub(super) const fn pid(&self) -> Option<Pid> {
        self.pid
    }

    /// The descriptor that becomes readable when [`Self::receive`] must be called, or -1.
    pub(super) fn wire_fd(&self) -> i32 {
        self.wire.as_ref().map_or(-1, AsRawFd::as_raw_fd)
    }

    /// The pidfd of the command, until its exit is known.
    pub(super) fn main(&self) -> Option<BorrowedFd<'_>> {
        self.main.as_ref().map(|main| main.pidfd.as_fd())
    }

    /// The descriptor that becomes readable when [`Self::note_main_exit`] must be called, or -1.
    pub(super) fn main_exit_fd(&self) -> i32 {
        // The pidfd stays readable after the exit, so it is polled only until that has been noted.
        match &self.main {
            Some(main) if main.overdue_at_ns.is_none() => main.pidfd.as_raw_fd(),
            _ => -1,
        }
    }

    /// Starts the time limit for the report of the command's exit.
    pub(super) fn note_main_exit(&mut self) {
        if let Some(main) = &mut self.main {
            main.overdue_at_ns = Some(clock::now().boottime_ns + REPORT_WITHIN_NS);
        }
    }

    pub(super) fn overdue_at_ns(&self) -> Option<u64> {
        self.main.as_ref()?.overdue_at_ns
    }

    /// Whether the command has been forked, provided that its exit status has not been taken.
    pub(super) const fn has_forked(&self) -> bool {
        self.main.is_some() || self.exit.is_some()
    }

    /// Sends a signal to the command unless it has exited.
    pub(super) fn signal_main(&self, signal: Signal) {
        if let Some(main) = self.main() {
            let _just_exited = kernel::pidfd_signal(main, signal);
        }
    }

    /// Returns the command's exit status, once.
    pub(super) const fn take_exit(&mut self) -> Option<ExitHow> {
        self.exit.take()
    }

    /// Whether any process of the task remains. `None` if the reaper has died without knowing.
    pub(super) const fn has_processes(&self) -> Option<bool> {
        if self.is_empty {
            return Some(false);
        }

        // The reaper runs until the task's last process has exited.
        if self.pid.is_some() { Some(true) } else { None }
    }

    /// Reads all queued reports.
    pub(super) fn receive(&mut self) {
        while let Some(wire) = &self.wire {
            match link::receive(wire, false) {
                Ok(Some(message)) => self.handle_report(message),
                Err(Errno::EAGAIN) => return,
                Err(Errno::EINTR) => {}
                Ok(None) | Err(_) => self.wire = None,
            }
        }
    }

    fn handle_report(&mut self, message: link::Received) {
        match message.parse() {
            Some(Report::Forked { pid }) => {
                let pidfd = message.fds.into_iter().next();
                self.main = pidfd.map(|pidfd| Main::new(Pid::from_raw(pid), pidfd));
            }
            Some(Report::Exited { how, is_last }) => {
                self.main = None;
                self.exit = Some(how);
                self.is_empty = is_last;
            }
            Some(Report::Empty) => self.is_empty = true,
            None => {}
        }
    }

    /// Consumes the pending `SIGCHLD`, and checks the reaper and, if that has died, the command.
    pub(super) fn handle_child_signal(&mut self, signals: &SignalFd) -> nix::Result<()> {
        self.receive();
        self.read_signals(signals)?;

        if let Some(reaper) = self.pid
            && reaping::is_running(reaper)
        {
            // A reaper that the task has stopped would never report an exit.
            reaping::signal_child(reaper, Signal::SIGCONT);
            return Ok(());
        }

        // The reaper may have sent a last report since the socket was read.
        self.pid = None;
        self.receive();

        if self.main.as_ref().is_some_and(|main| !reaping::is_running(main.pid)) {
            // The command may have exited after the signals were read.
            self.read_signals(signals)?;
            let signalled = self.main.take().and_then(|main| main.signalled);
            self.exit = Some(signalled.unwrap_or(ExitHow::Signal(libc::SIGKILL)));
        }
        Ok(())
    }

    fn read_signals(&mut self, signals: &SignalFd) -> nix::Result<()> {
        while let Some(signal) = signals.read_signal()? {
            let sender = Pid::from_raw(signal.ssi_pid.cast_signed());
            let Some(main) = &mut self.main else { continue };
            if main.pid != sender {
                continue;
            }

            match signal.ssi_code {
                libc::CLD_EXITED => main.signalled = Some(ExitHow::Code(signal.ssi_status)),
                libc::CLD_KILLED | libc::CLD_DUMPED => {
                    main.signalled = Some(ExitHow::Signal(signal.ssi_status));
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// Removes the reaper's real-time priority, if it has any. Must precede its kill, because an exiting process reaps its zombies.
    pub(super) fn prepare_for_kill(&self) {
        if let Some(reaper) = self.pid
            && reaping::is_running(reaper)
        {
            priority::lower(reaper);
        }
    }
}

/// Sets up the reaper's process and forks the command.
fn fork_command(
    command: &Command<'_>,
    init: Pid,
    wire: BorrowedFd<'_>,
    failure: BorrowedFd<'_>,
) -> nix::Result<Pid> {
    if !kernel::die_with_parent(Some(init))? {
        return Err(Errno::ESRCH);
    }
    nix::sys::prctl::set_child_subreaper(true)?;
    nix::sys::prctl::set_name(c"muster-reap")?;

    // The command reports its own fork, so the init can signal it before it has done anything.
    let report_fork = || {
        let pid = Pid::this();
        let report = serde_json::to_vec(&Report::Forked { pid: pid.as_raw() }).map_err(|_| Errno::EINVAL)?;
        link::send_fds(wire, &report, &[kernel::pidfd_open(pid)?.as_fd()])
    };
    let main = match command.fork_with(failure, report_fork) {
        Ok(main) => main,
        Err(failed) => {
            failed.write_to(failure);
            return Err(failed.errno);
        }
    };

    title::show(&format!("reap {}", command.launch.name));
    Ok(main)
}

/// Reaps until no process of the task remains. With `is_urgent`, the reaper has real-time priority while it sleeps.
fn reap_all(main: Pid, wire: &OwnedFd, is_urgent: bool, nice: i32) -> nix::Result<()> {
    memory::release_program_pages();

    // `None` once the command has been reaped, because another process may then get its PID.
    let mut main = Some(main);
    loop {
        if is_urgent {
            priority::raise_guard();
        }
        // Reaping needs ordinary priority, so this only waits. nix fails to decode a death by a real-time signal, so the result
        // is not used.
        let _has_exited = waitid(Id::All, WaitPidFlag::WEXITED | WaitPidFlag::WNOWAIT);
        priority::make_ordinary(nice);

        let mut exit = None;
        while let Some((pid, how)) = kernel::ended_child()? {
            if main == Some(pid) {
                main = None;
                exit = Some(how);
            }
        }

        let is_last = !reaping::has_children();
        match exit {
            Some(how) => link::send_json(wire.as_fd(), &Report::Exited { how, is_last })?,
            None if is_last => link::send_json(wire.as_fd(), &Report::Empty)?,
            None => {}
        }
        if is_last {
            return Ok(());
        }
    }
}
