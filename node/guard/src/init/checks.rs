//! A task's health checks, and the commands of operators, run by a process beside the init: an init that forked them itself
//! could be kept from killing. The same process hears whether the task says that it is ready, and keeps its file systems
//! mounted. It also kills the task at its deadline if the init cannot run ([`super::backstop`]).
//!
//! To fork, a process takes a lock of each file that it maps, libc's among them, and whoever holds one of these may
//! wait long for a processor (`docs/decisions/0022`). An init has to be awake when its deadline comes.

use std::os::fd::{AsFd, AsRawFd, OwnedFd};

use nix::errno::Errno;
use nix::fcntl::{OFlag, open};
use nix::sys::signal::{SigSet, Signal, kill};
use nix::sys::signalfd::{SfdFlags, SignalFd};
use nix::sys::stat::Mode;
use nix::unistd::{Pid, pipe2};

use super::backstop::Backstop;
use super::child::Command;
use super::exec_session;
use super::readiness::{self, Readiness};
use crate::clock;
use crate::kernel::{self, Fork};
use crate::launch::Launch;
use crate::link::{self, FromInit, ToInit};
use crate::memory;
use crate::protocol::ExitHow;
use crate::title;

/// Health checks of one task that may run at once; a further one is reported as timed out.
const CHECKS_MAX: usize = 8;
const WIRE_FD: i32 = 3;
const READINESS_FD: i32 = 4;

/// How long the process may take, beyond a check's own time, to tell what came of it, in nanoseconds.
const SLACK_NS: u64 = 1_000_000_000;

/// A process that ended while the task needs it is replaced after this time, in nanoseconds: whatever ends one may end the
/// next at once.
const AGAIN_AFTER_NS: u64 = 100_000_000;

/// The checks as the init sees them.
#[derive(Default)]
pub(super) struct Checks {
    process: Option<Process>,
    /// Number, and when it is given up.
    under_way: Vec<(u64, u64)>,
    /// Whether the task has said that it is ready.
    is_ready: bool,
    /// When a process is started in the place of one that ended while the task needs it.
    again_at_ns: Option<u64>,
    /// The page that holds the task's deadline, which each new process receives.
    timer_page: Option<OwnedFd>,
}

/// The process that runs them.
struct Process {
    pid: Pid,
    wire: OwnedFd,
}

impl Checks {
    /// Starts the process that runs them, unless there is one.
    pub(super) fn prepare(&mut self, launch: &Launch) {
        if self.process.is_none() {
            // What fails now is tried again by the next check.
            self.process = start(launch).ok();
            self.send_deadline();
        }
    }

    /// Tells the process that the deadline is on this page or, without one, that it has come nearer.
    pub(super) fn note_deadline(&mut self, page: Option<&OwnedFd>) {
        if let Some(page) = page {
            self.timer_page = page.try_clone().ok();
        }
        self.send_deadline();
    }

    fn send_deadline(&self) {
        let (Some(process), Some(page)) = (&self.process, &self.timer_page) else { return };
        let Ok(message) = serde_json::to_vec(&ToInit::Deadline) else { return };
        // A process that cannot be told has ended, or has unread messages that wake it.
        let _awake = link::send_fds(process.wire.as_fd(), &message, &[page.as_fd()]);
    }

    /// Whether the task needs the process, whoever asks for checks.
    pub(super) fn are_needed_by(&self, launch: &Launch) -> bool {
        (launch.spec.notify && !self.is_ready) || !launch.spec.mounts.is_empty()
    }

    /// Has a check run. False when it can't be.
    pub(super) fn begin(&mut self, launch: &Launch, id: u64, argv: Vec<String>, timeout_ms: u64) -> bool {
        if self.under_way.len() >= CHECKS_MAX {
            return false;
        }
        let told = self.tell(launch, &ToInit::Check { id, argv, timeout_ms });
        if told {
            let time_ns = timeout_ms.saturating_mul(1_000_000).saturating_add(SLACK_NS);
            self.under_way.push((id, clock::now().boottime_ns.saturating_add(time_ns)));
        }
        told
    }

    /// The process that runs them.
    pub(super) fn pid(&self) -> Option<Pid> {
        self.process.as_ref().map(|process| process.pid)
    }

    /// Has the process do what the guard wants beside the task. False when it can't be told.
    pub(super) fn tell(&mut self, launch: &Launch, message: &ToInit) -> bool {
        self.prepare(launch);
        let process = self.process.as_ref();
        process.is_some_and(|process| link::send_json(process.wire.as_fd(), message).is_ok())
    }

    /// Readable when something came of a check.
    pub(super) fn wire_fd(&self) -> i32 {
        self.process.as_ref().map_or(-1, |process| process.wire.as_raw_fd())
    }

    /// When [`Self::tend`] has something to do.
    pub(super) fn due_ns(&self) -> Option<u64> {
        self.give_up_at_ns().into_iter().chain(self.again_at_ns).min()
    }

    fn give_up_at_ns(&self) -> Option<u64> {
        self.under_way.iter().map(|(_, give_up_at_ns)| *give_up_at_ns).min()
    }

    /// What the guard has to know since the last time; `heard` when the wire is readable.
    pub(super) fn tend(&mut self, launch: &Launch, heard: bool) -> Vec<FromInit> {
        let mut news = if heard { self.hear() } else { Vec::new() };
        if self.give_up_at_ns().is_some_and(|due_ns| due_ns <= clock::now().boottime_ns) {
            // Somebody stopped the process. The next check starts another one.
            news.append(&mut self.give_up());
        }
        if self.process.is_none() && self.are_needed_by(launch) {
            self.start_again(launch);
        } else {
            self.again_at_ns = None;
        }
        news
    }

    fn start_again(&mut self, launch: &Launch) {
        let now_ns = clock::now().boottime_ns;
        let again_at_ns = now_ns.saturating_add(AGAIN_AFTER_NS);
        if *self.again_at_ns.get_or_insert(again_at_ns) <= now_ns {
            self.prepare(launch);
            self.again_at_ns = Some(again_at_ns).filter(|_| self.process.is_none());
        }
    }

    fn hear(&mut self) -> Vec<FromInit> {
        let mut news = Vec::new();
        while let Some(process) = &self.process {
            match link::receive(&process.wire, false) {
                Ok(Some(message)) => match message.parse() {
                    Some(FromInit::Checked { id, how }) => {
                        self.under_way.retain(|(known, _)| *known != id);
                        news.push(FromInit::Checked { id, how });
                    }
                    Some(FromInit::Ready) => {
                        self.is_ready = true;
                        news.push(FromInit::Ready);
                    }
                    _ => {}
                },
                Err(Errno::EAGAIN) => break,
                Err(Errno::EINTR) => {}
                // Somebody killed the process, the task perhaps with all else that it can see. The next check starts
                // another one.
                Ok(None) | Err(_) => news.append(&mut self.give_up()),
            }
        }
        news
    }

    /// No check comes to an end any more.
    pub(super) fn give_up(&mut self) -> Vec<FromInit> {
        if let Some(process) = self.process.take() {
            // Not reaped yet, so the number is still its own.
            let _ended = kill(process.pid, Signal::SIGKILL);
        }
        self.under_way.drain(..).map(|(id, _)| FromInit::Checked { id, how: None }).collect()
    }
}

fn start(launch: &Launch) -> nix::Result<Process> {
    let (ours, theirs) = link::pair()?;
    let name = launch.spec.env.get(readiness::VARIABLE).filter(|_| launch.spec.notify);
    // Opened here, so that it is there before the task is.
    let listening = name.map(|name| readiness::open(name.as_str())).transpose()?;
    match kernel::fork_helper()? {
        Fork::Parent(pid) => Ok(Process { pid, wire: ours }),
        Fork::Child => {
            drop(ours);
            // Refused without privileges if it is negative.
            let _refused = kernel::set_ordinary_priority(launch.ordinary.nice);
            kernel::exit_now(i32::from(live(launch, theirs, listening).is_err()));
        }
    }
}

/// The life of the process that runs the checks.
fn live(launch: &Launch, wire: OwnedFd, listening: Option<OwnedFd>) -> nix::Result<()> {
    kernel::die_with_parent(None)?;
    kernel::place_fd(wire.as_fd(), WIRE_FD)?;
    let readiness = match &listening {
        Some(socket) => {
            kernel::place_fd(socket.as_fd(), READINESS_FD)?;
            Some(Readiness::at(kernel::inherited(READINESS_FD)))
        }
        None => None,
    };
    std::mem::forget((wire, listening));
    // Above all what tells the guard that the init lives.
    kernel::close_from(if readiness.is_some() { READINESS_FD } else { WIRE_FD } + 1, false);
    nix::sys::prctl::set_name(c"muster-check")?;
    title::show(&format!("check {}", launch.name));
    let mut mask = SigSet::empty();
    mask.add(Signal::SIGCHLD);
    let signals = SignalFd::with_flags(&mask, SfdFlags::SFD_CLOEXEC | SfdFlags::SFD_NONBLOCK)?;
    memory::give_back_program();
    // A shutdown unmounts what is not in use, while the task goes on and would write into the directory below. Nothing of
    // the file system itself is opened.
    let hold = |path: &String| open(path.as_str(), OFlag::O_PATH | OFlag::O_CLOEXEC, Mode::empty()).ok();
    let _mounted: Vec<OwnedFd> = launch.spec.mounts.iter().filter_map(hold).collect();
    let wire = kernel::inherited(WIRE_FD);
    let mut runner = Runner {
        launch,
        wire,
        signals,
        readiness,
        running: Vec::new(),
        exec_sessions: Vec::new(),
        backstop: None,
    };
    while runner.turn()? {}
    Ok(())
}

struct Running {
    id: u64,
    pid: Pid,
    deadline_ns: u64,
}

struct Runner<'a> {
    launch: &'a Launch,
    wire: OwnedFd,
    signals: SignalFd,
    readiness: Option<Readiness>,
    running: Vec<Running>,
    /// Who watches over the commands of operators.
    exec_sessions: Vec<Pid>,
    backstop: Option<Backstop>,
}

impl Runner<'_> {
    /// False when the init is gone, or the task was killed at its deadline.
    fn turn(&mut self) -> nix::Result<bool> {
        let ready = self.readiness.as_ref().map_or(-1, Readiness::fd);
        let deadline = self.backstop.as_mut().map_or(Ok(-1), Backstop::arm)?;
        let fds = [self.signals.as_fd().as_raw_fd(), self.wire.as_raw_fd(), ready, deadline];
        let mut entries = fds.map(|fd| libc::pollfd { fd, events: libc::POLLIN, revents: 0 });
        let now = clock::now();
        let next = self.running.iter().map(|check| clock::until(now, check.deadline_ns)).min();
        kernel::poll_for(&mut entries, next).map_err(|_| Errno::EIO)?;
        if self.backstop.as_ref().is_some_and(Backstop::kill_if_due) {
            return Ok(false);
        }
        let [signals, wire, ready, _] = entries.map(|entry| entry.revents != 0);
        if wire {
            match link::receive(&self.wire, false) {
                Ok(Some(message)) => match message.parse() {
                    Some(ToInit::Check { id, argv, timeout_ms }) => self.start(id, &argv, timeout_ms),
                    Some(ToInit::Deadline) if self.backstop.is_none() => {
                        let page = message.fds.first();
                        self.backstop = page.and_then(|page| Backstop::new(self.launch.isolation, page));
                    }
                    Some(ToInit::Run { socket }) => {
                        // Who can't be forked is missed by the agent.
                        self.exec_sessions.extend(exec_session::start(
                            self.launch,
                            &socket,
                            self.exec_sessions.len(),
                        ));
                    }
                    _ => {}
                },
                Err(Errno::EAGAIN | Errno::EINTR) => {}
                Ok(None) | Err(_) => return Ok(false),
            }
        }
        // First what has ended in time, however late it is seen.
        if signals {
            while self.signals.read_signal()?.is_some() {}
            self.reap()?;
        }
        self.end_late();
        // Last, because it may take long.
        if ready && self.readiness.as_mut().is_some_and(Readiness::hear) {
            // As below.
            let _init_gone = link::send_json(self.wire.as_fd(), &FromInit::Ready);
        }
        Ok(true)
    }

    fn tell(&self, id: u64, how: Option<ExitHow>) {
        // It can't be sent when the init is gone, and this process in a moment.
        let _init_gone = link::send_json(self.wire.as_fd(), &FromInit::Checked { id, how });
    }

    fn start(&mut self, id: u64, argv: &[String], timeout_ms: u64) {
        let command =
            Command { launch: self.launch, argv, program: None, output: None, wire: None, stdio: None };
        let started =
            pipe2(OFlag::O_CLOEXEC).ok().and_then(|(_, failing)| command.fork(failing.as_fd()).ok());
        match started {
            Some(pid) => {
                let now_ns = clock::now().boottime_ns;
                let deadline_ns = now_ns.saturating_add(timeout_ms.saturating_mul(1_000_000));
                self.running.push(Running { id, pid, deadline_ns });
            }
            None => self.tell(id, None),
        }
    }

    fn end_late(&mut self) {
        let now_ns = clock::now().boottime_ns;
        while let Some(index) = self.running.iter().position(|check| check.deadline_ns <= now_ns) {
            let late = self.running.swap_remove(index);
            // Its whole session: a check is often a shell with children.
            let _ended = kill(Pid::from_raw(-late.pid.as_raw()), Signal::SIGKILL);
            let _ended = kill(late.pid, Signal::SIGKILL);
            self.tell(late.id, None);
        }
    }

    fn reap(&mut self) -> nix::Result<()> {
        while let Some((pid, how)) = kernel::ended_child()? {
            self.exec_sessions.retain(|watcher| *watcher != pid);
            if let Some(index) = self.running.iter().position(|check| check.pid == pid) {
                let check = self.running.swap_remove(index);
                self.tell(check.id, Some(how));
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

    /// The test takes the place of an init that gets no CPU time: it kills nothing itself.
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
            checks.tend(&launch(TaskSpec::default()), false);
            assert_eq!((checks.due_ns(), checks.wire_fd()), (None, -1));
            checks.tend(&launch(TaskSpec { notify: true, ..Default::default() }), false);
            assert!(checks.pid().is_none() && checks.due_ns() >= Some(now_ns + AGAIN_AFTER_NS));
        });
    }

    #[test]
    fn a_check_that_was_answered_is_not_given_up_later() {
        let (wire, theirs) = link::pair().unwrap();
        let process = Some(Process { pid: idle(0), wire });
        let mut checks = Checks { process, under_way: vec![(1, 10), (2, 20)], ..Default::default() };
        link::send_json(theirs.as_fd(), &FromInit::Checked { id: 1, how: None }).unwrap();
        assert_eq!((checks.hear().len(), checks.due_ns()), (1, Some(20)));
    }

    #[test]
    fn the_process_sleeps_until_a_check_is_late_and_forgets_commands_that_ended() {
        apart(|| {
            let (launch, (wire, _init)) = (&launch(TaskSpec::default()), link::pair().unwrap());
            // As under a guard: always readable.
            nix::unistd::dup2_stdout(std::fs::File::open("/dev/null").unwrap()).unwrap();
            let (ends, stays, signals) = (idle(0), idle(0), SignalFd::new(&SigSet::empty()).unwrap());
            let running =
                vec![Running { id: 1, pid: ends, deadline_ns: clock::now().boottime_ns + 20_000_000 }];
            let mut runner = Runner {
                launch,
                wire,
                signals,
                readiness: None,
                running,
                exec_sessions: vec![ends, stays],
                backstop: None,
            };
            assert!(runner.turn().unwrap() && runner.running.is_empty() && ends_within(ends, SOON_MS));
            runner.reap().unwrap();
            assert_eq!(runner.exec_sessions, [stays]);
        });
    }
}
