//! Stops a unit: runs its stop commands, and limits how long its remaining processes may take to exit.

use std::io;
use std::time::Duration;

use muster_guard::protocol::ExitHow;
use muster_guard::within;
use muster_unit_ocf::unit::run_plan::{KillMode, Kind, Line};
use muster_unit_ocf::unit::{RunPlan, values};
use nix::sys::signal::{Signal, kill};

use super::{Halt, Life, Outcome, signal_of};
use crate::foreground::after;
use crate::foreground::children::News;
use crate::signal::signal_number;
use crate::task_clock::Instant;

/// The signals that systemd counts as a clean exit.
const CLEAN_SIGNALS: [Signal; 4] = [Signal::SIGHUP, Signal::SIGINT, Signal::SIGTERM, Signal::SIGPIPE];

impl Life {
    /// Runs the stop commands. A failure is logged, and the stop continues.
    pub(super) fn run_all(
        &mut self,
        lines: fn(&RunPlan) -> &Vec<Line>,
        time: Option<Duration>,
    ) -> io::Result<()> {
        for line in lines(&self.work).clone() {
            match self.complete(&line, time) {
                Err(Halt::Failed(why)) => (self.log)(&why),
                Err(Halt::System(error)) => return Err(error),
                Ok(()) | Err(Halt::Stop | Halt::Skip(_) | Halt::Exited(_)) => {}
            }
        }
        Ok(())
    }

    /// Signals the remaining processes to exit, and waits up to the stop timeout.
    pub(super) fn end_all(&mut self) -> io::Result<()> {
        let signal = signal_of(&self.work.kill_signal).unwrap_or(Signal::SIGTERM);
        // A stopped process needs SIGCONT in order to handle the first signal.
        for signal in [signal, Signal::SIGCONT] {
            match (self.work.kill_mode, self.main) {
                (KillMode::All, _) => within::signal_all(signal),
                (KillMode::Main, Some(main)) => {
                    // It may have just exited.
                    let _ended = kill(main, signal);
                }
                (KillMode::Main, None) | (KillMode::None, _) => {}
            }
        }
        let deadline = after(self.work.stop_timeout);
        let waits = |life: &Self| match life.work.kill_mode {
            // If no signal is sent, 'ExecStop' has asked them to exit.
            KillMode::All | KillMode::None => life.children.are_left(),
            // Its parent may be another process, in which case its exit is not reported here.
            KillMode::Main => life.main.is_some() && life.children.are_left(),
        };
        self.reap_while(waits, deadline)
    }

    fn reap_while(&mut self, waits: impl Fn(&Self) -> bool, deadline: Option<Instant>) -> io::Result<()> {
        while waits(self) {
            let news = self.next(deadline)?;
            if news == News::Nothing {
                return Ok(());
            }
            match self.take(news) {
                Err(Halt::System(error)) => return Err(error),
                Ok(()) | Err(Halt::Stop | Halt::Failed(_) | Halt::Skip(_) | Halt::Exited(_)) => {}
            }
        }
        Ok(())
    }

    /// Sets the variables that tell `ExecStop` and `ExecStopPost` how the unit ended.
    pub(super) fn export_result(&mut self, outcome: &Outcome) {
        let result = match (outcome, self.end.filter(|how| !self.is_clean(*how))) {
            (_, Some(ExitHow::Signal(_))) => "signal",
            (_, Some(ExitHow::Code(_))) | (Outcome::NotUp(_), None) => "exit-code",
            (Outcome::Skipped(_), None) => "exec-condition",
            (Outcome::Stopped | Outcome::Ended(_), None) => "success",
        };
        self.environment.set("SERVICE_RESULT", result);
        let ended = if let Outcome::Ended(how) = outcome { Some(*how) } else { self.end };
        let (code, status) = match ended {
            Some(ExitHow::Code(status)) => ("exited", status.to_string()),
            Some(ExitHow::Signal(number)) => {
                let name = Signal::try_from(number).map(|signal| signal.as_str().trim_start_matches("SIG"));
                ("killed", name.map_or_else(|_| number.to_string(), str::to_owned))
            }
            None => return,
        };
        self.environment.set("EXIT_CODE", code);
        self.environment.set("EXIT_STATUS", &status);
    }

    /// Whether `SuccessExitStatus` lists this exit.
    pub(super) fn is_listed(&self, how: ExitHow) -> bool {
        self.work.success.iter().any(|word| match (how, values::exit_status(word)) {
            (ExitHow::Code(status), listed) => listed == Some(status),
            (ExitHow::Signal(signal), listed) => listed.is_none() && signal_number(word) == Some(signal),
        })
    }

    /// Whether this exit of the main process counts as a success.
    pub(super) fn is_clean(&self, how: ExitHow) -> bool {
        let may_fail = self.work.kind != Kind::Forking && self.work.start.iter().all(|line| line.may_fail);
        let is_usual = match how {
            ExitHow::Code(status) => status == 0,
            ExitHow::Signal(signal) => {
                !self.is_job && CLEAN_SIGNALS.iter().any(|clean| *clean as i32 == signal)
            }
        };
        is_usual || may_fail || self.is_listed(how)
    }
}
