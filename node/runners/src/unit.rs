//! Runs a systemd unit as systemd would: executes its commands in order, and cleans up its remaining processes at the
//! end.

mod ending;
mod host;

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::time::Duration;

use muster_core::spec::delegate;
use muster_guard::protocol::ExitHow;
use muster_guard::within;
use muster_unit_ocf::unit::run_plan::{Kind, Line};
use muster_unit_ocf::unit::{RunPlan, load, values};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::foreground::children::{Children, News};
use crate::foreground::environment::ProcessEnvironment;
use crate::foreground::reloads::Reloads;
use crate::foreground::{ForegroundError, after, describe_exit, failed, status_of};
use crate::signal::signal_number;
use crate::task_clock::{self, Instant};
use muster_base::notify;

/// If this variable is set, the sandbox settings of the unit are ignored.
pub const WITHOUT_SANDBOX: &str = "MUSTER_UNIT_WITHOUT_SANDBOX";
/// This variable is set in a run of a job, which must end with its program and report that program's status.
const JOB_RUN: &str = "MUSTER_RUN";
/// The polling interval for the PID file of a forking program.
const PID_FILE_PAUSE: Duration = Duration::from_millis(10);

/// Runs the unit until it exits or this process is asked to stop. `log` receives messages for operators.
///
/// # Errors
/// [`ForegroundError`].
pub fn run(name: &str, log: fn(&str)) -> Result<(), ForegroundError> {
    let is_sandboxed = std::env::var_os(WITHOUT_SANDBOX).is_none();
    let unread = |source| ForegroundError::NoUnit { unit: name.to_owned(), source };
    let found = load::find(name).map_err(unread)?;
    let unfit = |source| ForegroundError::Unfit { unit: name.to_owned(), source };
    let mut work = RunPlan::read_with(&found, values::of_this_host(), is_sandboxed).map_err(unfit)?;
    let is_job = std::env::var_os(JOB_RUN).is_some();
    work.remain_after_exit &= !is_job;
    if let Some((call, to)) = work.commands().find_map(|command| delegate::delegated_call(&command)) {
        return Err(ForegroundError::HandsOver { unit: name.to_owned(), call, to });
    }
    if !work.left_out.is_empty() {
        log(&format!("{} runs without these settings: {}", work.name, work.ignored_summary()));
    }
    host::check_mounts(&work).map_err(ForegroundError::NotUp)?;
    let children = Children::begin().map_err(failed("monitor child processes"))?;
    let reloads = Reloads::listen(log);
    let environment =
        ProcessEnvironment::make(&work, &children.notify_socket.name).map_err(ForegroundError::NotUp)?;
    let mut life = Life {
        work,
        children,
        reloads,
        environment,
        log,
        is_job,
        main: None,
        end: None,
        stops: false,
        requested_deadline: None,
    };
    let outcome = life.live().map_err(failed("monitor child processes"))?;
    match outcome {
        Outcome::Stopped if is_job => {
            Err(ForegroundError::Ended(status_of(ExitHow::Signal(nix::libc::SIGTERM))))
        }
        Outcome::Stopped => Ok(()),
        Outcome::Skipped(why) => {
            log(&format!("{why}; the unit is skipped"));
            Ok(())
        }
        Outcome::Ended(how) if life.is_clean(how) => Ok(()),
        Outcome::Ended(how) => {
            log(&format!("the main process {}", describe_exit(how)));
            Err(ForegroundError::Ended(status_of(how)))
        }
        Outcome::NotUp(why) => Err(ForegroundError::NotUp(why)),
    }
}

/// The outcome of a unit.
enum Outcome {
    /// It was asked to stop.
    Stopped,
    /// Its main process exited on its own.
    Ended(ExitHow),
    /// Its `ExecCondition` is not met.
    Skipped(String),
    /// It failed to start.
    NotUp(String),
}

/// Why the wait for a command was aborted.
enum Halt {
    Stop,
    Failed(String),
    /// An `ExecCondition` is not met.
    Skip(String),
    /// The `ExecStart` of a job's oneshot unit failed.
    Exited(ExitHow),
    System(io::Error),
}

impl From<io::Error> for Halt {
    fn from(error: io::Error) -> Self {
        Self::System(error)
    }
}

struct Life {
    work: RunPlan,
    children: Children,
    reloads: Reloads,
    environment: ProcessEnvironment,
    log: fn(&str),
    is_job: bool,
    main: Option<Pid>,
    /// How the main process exited.
    end: Option<ExitHow>,
    /// Whether a stop is in progress; further stop requests are then ignored.
    stops: bool,
    /// The extended deadline that the unit has requested.
    requested_deadline: Option<Instant>,
}

impl Life {
    fn live(&mut self) -> io::Result<Outcome> {
        let started = self.activate();
        let is_up = started.is_ok();
        if is_up {
            host::notice(&self.work.name, "started");
        }
        let outcome = match started.and_then(|()| self.wait_for_exit()) {
            Ok(how) => Outcome::Ended(how),
            Err(Halt::Exited(how)) => {
                // The program ran, so this is its result and not a failed start.
                notify::ready();
                self.end = Some(how);
                Outcome::Ended(how)
            }
            Err(Halt::Stop) => Outcome::Stopped,
            Err(Halt::Failed(why)) => Outcome::NotUp(why),
            Err(Halt::Skip(why)) => Outcome::Skipped(why),
            Err(Halt::System(error)) => return Err(error),
        };
        self.stops = true;
        self.requested_deadline = None;
        self.export_result(&outcome);
        if is_up {
            self.run_all(|work| &work.stop, self.work.stop_timeout)?;
        }
        self.end_all()?;
        self.export_result(&outcome);
        self.run_all(|work| &work.after_stop, self.work.stop_timeout)?;
        self.children.kill_all()?;
        if is_up {
            host::notice(&self.work.name, "no longer runs");
        }
        Ok(outcome)
    }

    fn activate(&mut self) -> Result<(), Halt> {
        let time = self.work.start_timeout;
        for line in self.work.before.clone() {
            self.complete(&line, time)?;
        }
        if let Some(path) = &self.work.pid_file {
            // The file names a process of an earlier run.
            let _missing = fs::remove_file(path);
        }
        let deadline = after(time);
        for line in self.work.start.clone() {
            match self.work.kind {
                Kind::Simple | Kind::Notify => self.main = Some(self.start(&line, io::stdout().as_fd())?),
                Kind::Forking | Kind::Oneshot => self.complete(&line, time)?,
            }
        }
        match self.work.kind {
            Kind::Simple | Kind::Oneshot => {}
            Kind::Notify => self.until_ready(deadline)?,
            Kind::Forking => self.find_main(deadline)?,
        }
        for line in self.work.after.clone() {
            self.complete(&line, time)?;
        }
        notify::ready();
        Ok(())
    }

    /// Waits until the unit exits.
    fn wait_for_exit(&mut self) -> Result<ExitHow, Halt> {
        loop {
            let is_over = self.work.kind == Kind::Oneshot || !self.children.are_left();
            let end = self.end.or(is_over.then_some(ExitHow::Code(0)));
            if let Some(how) = end.filter(|how| !(self.work.remain_after_exit && self.is_clean(*how))) {
                return Ok(how);
            }
            if let Some(reload) = self.reloads.take() {
                match self.reload() {
                    Ok(()) => reload.finish(&Ok(())),
                    Err(Halt::Failed(why)) => reload.finish(&Err(why)),
                    Err(halt) => return Err(halt),
                }
                // The main process may have exited meanwhile.
                continue;
            }
            let news = self.children.next_or_readable(None, self.reloads.socket())?;
            self.take(news)?;
        }
    }

    /// Waits for the next event, at most until `deadline`.
    fn next(&self, deadline: Option<Instant>) -> io::Result<News> {
        self.children.next(self.extended(deadline))
    }

    /// Extends a deadline if the unit has requested that.
    fn extended(&self, deadline: Option<Instant>) -> Option<Instant> {
        deadline.map(|deadline| self.requested_deadline.map_or(deadline, |until| until.max(deadline)))
    }

    fn start(&self, line: &Line, output: BorrowedFd<'_>) -> Result<Pid, Halt> {
        let started = self.environment.start(line, self.main, output);
        started.map_err(|refusal| Halt::Failed(format!("{}: {refusal}", line.key)))
    }

    /// Runs a command to completion, and fails unless it succeeds.
    fn complete(&mut self, line: &Line, time: Option<Duration>) -> Result<(), Halt> {
        let started = self.start(line, io::stdout().as_fd());
        self.await_success(line, started, time)
    }

    /// Waits for a command, or handles its failure to start.
    fn await_success(
        &mut self,
        line: &Line,
        started: Result<Pid, Halt>,
        time: Option<Duration>,
    ) -> Result<(), Halt> {
        let is_main = line.key == "ExecStart" && self.work.kind == Kind::Oneshot;
        let why = match started {
            Ok(pid) => match self.until_ended(pid, after(time))? {
                Some(ExitHow::Code(0)) => return Ok(()),
                Some(how) if is_main && self.is_listed(how) => return Ok(()),
                Some(how) if is_main && self.is_job && !line.may_fail => return Err(Halt::Exited(how)),
                Some(how @ ExitHow::Code(1..=254)) if line.key == "ExecCondition" && !line.may_fail => {
                    return Err(Halt::Skip(format!("{}: {} {}", line.key, line.program, describe_exit(how))));
                }
                Some(how) => format!("{}: {} {}", line.key, line.program, describe_exit(how)),
                None => format!("{}: {} timed out and was killed", line.key, line.program),
            },
            Err(Halt::Failed(why)) => why,
            Err(halt) => return Err(halt),
        };
        if line.may_fail {
            return Ok(());
        }
        Err(Halt::Failed(why))
    }

    /// Returns how a process exited, or `None` if it timed out and was killed.
    fn until_ended(&mut self, pid: Pid, deadline: Option<Instant>) -> Result<Option<ExitHow>, Halt> {
        loop {
            match self.next(deadline)? {
                News::Ended(ended, how) if ended == pid => return Ok(Some(how)),
                News::Nothing => {
                    // Kill its whole session, because it is often a shell with children.
                    let _ended = kill(Pid::from_raw(-pid.as_raw()), Signal::SIGKILL);
                    return Ok(None);
                }
                news => self.take(news)?,
            }
        }
    }

    /// Handles the events that have the same meaning in every phase.
    fn take(&mut self, news: News) -> Result<(), Halt> {
        match news {
            News::Ended(pid, how) if Some(pid) == self.main => {
                // A process that replaces itself has written its successor's ID to the PID file.
                let successor = self.work.pid_file.as_deref().and_then(named_in).filter(|new| *new != pid);
                self.end = if successor.is_some() { None } else { Some(how) };
                self.main = successor;
            }
            News::Asked(Signal::SIGTERM) if !self.stops => return Err(Halt::Stop),
            News::Asked(Signal::SIGHUP) if !self.stops => self.reloads.signal(),
            News::Asked(signal) if !self.stops => {
                // It may have just exited.
                let _ended = self.main.map(|main| kill(main, signal));
            }
            News::Notified(text) => {
                let named =
                    text.lines().filter_map(|line| line.strip_prefix("MAINPID=")?.parse().ok()).next_back();
                self.main = named.and_then(process).or(self.main);
                self.requested_deadline = requested_deadline(&text).or(self.requested_deadline);
            }
            News::Ended(..) | News::Asked(_) | News::Readable | News::Nothing => {}
        }
        Ok(())
    }

    fn until_ready(&mut self, deadline: Option<Instant>) -> Result<(), Halt> {
        loop {
            let news = self.next(deadline)?;
            let is_ready =
                matches!(&news, News::Notified(text) if text.lines().any(|line| line == "READY=1"));
            if news == News::Nothing {
                return Err(Halt::Failed("it did not report readiness in time".to_owned()));
            }
            self.take(news)?;
            match self.end {
                _ if is_ready => return Ok(()),
                Some(how) => {
                    return Err(Halt::Failed(format!("it {} before it was ready", describe_exit(how))));
                }
                None => {}
            }
        }
    }

    /// Finds the main process of a forking unit: the one in its PID file, or else its only process.
    fn find_main(&mut self, deadline: Option<Instant>) -> Result<(), Halt> {
        let Some(path) = self.work.pid_file.clone() else {
            let only = <[Pid; 1]>::try_from(within::children()).ok().map(|[only]| only);
            self.main = if self.work.guess_main_pid { only } else { None };
            return Ok(());
        };
        loop {
            self.main = named_in(&path);
            if self.main.is_some() {
                return Ok(());
            }
            if !self.children.are_left() {
                return Err(Halt::Failed(format!("it exited before writing {path}")));
            }
            if self.extended(deadline).is_some_and(|deadline| task_clock::now() >= deadline) {
                return Err(Halt::Failed(format!("it did not write its process id to {path} in time")));
            }
            let news = self.children.next(after(Some(PID_FILE_PAUSE)))?;
            self.take(news)?;
        }
    }

    /// Fails with [`Halt::Failed`] if the reload does; the unit keeps running.
    fn reload(&mut self) -> Result<(), Halt> {
        let signal = self.work.reload_signal.as_deref().and_then(signal_of);
        if let Some(signal) = signal
            && let Some(main) = self.main
        {
            // It may have just exited.
            let _ended = kill(main, signal);
            // With Type=notify-reload the program sends READY=1 again when it has reloaded.
            return self.until_ready(after(self.work.start_timeout));
        }

        if self.work.reload.is_empty() {
            return Err(Halt::Failed(
                "the unit had no ExecReload when it started: restart the service".to_owned(),
            ));
        }
        for line in self.work.reload.clone() {
            let started = self.start(&line, self.children.relay.begin());
            self.await_success(&line, started, self.work.start_timeout).map_err(|halt| match halt {
                Halt::Failed(why) => Halt::Failed(self.children.relay.explain(why)),
                halt => halt,
            })?;
        }

        match self.end.filter(|how| !(self.work.remain_after_exit && self.is_clean(*how))) {
            Some(how) => Err(Halt::Failed(format!("the main process {}", describe_exit(how)))),
            None => Ok(()),
        }
    }
}

/// The process that the first line of a PID file names, if it exists. `PostgreSQL` writes further lines.
fn named_in(path: &str) -> Option<Pid> {
    process(fs::read_to_string(path).ok()?.lines().next()?.trim().parse().ok()?)
}

/// The process that a unit names, if it exists. To `kill`, a number below 1 means many processes.
fn process(pid: i32) -> Option<Pid> {
    Some(Pid::from_raw(pid)).filter(|pid| pid.as_raw() > 1 && kill(*pid, None).is_ok())
}

/// The deadline that a notification message requests.
fn requested_deadline(message: &str) -> Option<Instant> {
    let mut asked =
        message.lines().filter_map(|line| line.strip_prefix("EXTEND_TIMEOUT_USEC=")?.parse().ok());
    after(asked.next_back().map(Duration::from_micros))
}

fn signal_of(name: &str) -> Option<Signal> {
    Signal::try_from(signal_number(name)?).ok()
}

/// The names in a unit's `StateDirectory=`; `None` if this host lacks the unit, or cannot run it.
#[must_use]
pub fn state_directories(name: &str) -> Option<BTreeSet<String>> {
    let plan = RunPlan::read_with(&load::find(name).ok()?, values::of_this_host(), false).ok()?;
    let state = plan.directories.into_iter().filter(|directory| directory.variable == "STATE_DIRECTORY");
    Some(state.map(|directory| directory.name).collect())
}
