//! Stops a unit: runs its stop commands, and limits how long its remaining processes may take to exit.

use std::io;
use std::time::Duration;

use muster_guard::protocol::ExitHow;
use muster_guard::within;
use muster_unit_ocf::unit::RunPlan;
use muster_unit_ocf::unit::run_plan::{KillMode, Line};
use nix::sys::signal::{Signal, kill};
use tokio::time::Instant;

use super::{Halt, Life, signal_of};
use crate::foreground::after;
use crate::foreground::children::News;
use crate::signal::signal_number;

/// Ends that are none of a program's faults, as systemd sees it.
const CLEAN_SIGNALS: [Signal; 4] = [Signal::SIGHUP, Signal::SIGINT, Signal::SIGTERM, Signal::SIGPIPE];

impl Life {
    /// Runs the commands of a stop. What fails is told: the rest is done all the same.
    pub(super) fn run_all(
        &mut self,
        lines: fn(&RunPlan) -> &Vec<Line>,
        time: Option<Duration>,
    ) -> io::Result<()> {
        for line in lines(&self.work).clone() {
            match self.complete(&line, time) {
                Err(Halt::Failed(why)) => (self.said)(&why),
                Err(Halt::System(error)) => return Err(error),
                Ok(()) | Err(Halt::Stop) => {}
            }
        }
        Ok(())
    }

    /// Asks what is left to end, and gives it its time.
    pub(super) fn end_all(&mut self) -> io::Result<()> {
        let signal = signal_of(&self.work.kill_signal).unwrap_or(Signal::SIGTERM);
        // One that somebody stopped has to go on to hear the first.
        for signal in [signal, Signal::SIGCONT] {
            match (self.work.kill_mode, self.main) {
                (KillMode::All, _) => within::signal_all(signal),
                (KillMode::Main, Some(main)) => {
                    // It may have ended just now.
                    let _ended = kill(main, signal);
                }
                (KillMode::Main, None) | (KillMode::Nobody, _) => {}
            }
        }
        let deadline = after(self.work.stop_timeout);
        let waits = |life: &Self| match life.work.kill_mode {
            // 'ExecStop' has asked them, where the signal does not.
            KillMode::All | KillMode::Nobody => life.children.are_left(),
            // Its parent may be another one, who does not tell of its end.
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
                Ok(()) | Err(Halt::Stop | Halt::Failed(_)) => {}
            }
        }
        Ok(())
    }

    /// Whether this end is a good one.
    pub(super) fn is_clean(&self, how: ExitHow) -> bool {
        let is_named = |word: &String| match how {
            ExitHow::Code(status) => word.parse() == Ok(status),
            ExitHow::Signal(signal) => word.starts_with("SIG") && signal_number(word) == Some(signal),
        };
        let is_usual = match how {
            ExitHow::Code(status) => status == 0,
            ExitHow::Signal(signal) => CLEAN_SIGNALS.iter().any(|clean| *clean as i32 == signal),
        };
        is_usual || self.work.success.iter().any(is_named)
    }
}
