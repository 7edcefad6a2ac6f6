//! The campaign's log, with the time since the start on each line.

use crate::wait::{Moment, millis};

/// The log of a campaign. Lines are also printed immediately if `verbose` is set.
#[derive(Debug)]
pub struct Story {
    begun: Moment,
    verbose: bool,
    lines: Vec<String>,
}

impl Story {
    #[must_use]
    pub fn new(verbose: bool) -> Self {
        Self { begun: Moment::now(), verbose, lines: Vec::new() }
    }

    /// Logs an event at the current time.
    pub fn log(&mut self, message: &str) {
        self.log_at(Moment::now(), message);
    }

    /// Logs an event at the given time.
    #[allow(clippy::print_stdout, reason = "the story is printed")]
    pub fn log_at(&mut self, when: Moment, message: &str) {
        let line = format!("{:>9.3} s  {message}", millis(when.since(self.begun)) / 1000.0);
        if self.verbose {
            println!("{line}");
        }
        self.lines.push(line);
    }

    /// The last lines.
    #[must_use]
    pub fn tail(&self, lines: usize) -> String {
        self.lines[self.lines.len().saturating_sub(lines)..].join("\n")
    }
}
