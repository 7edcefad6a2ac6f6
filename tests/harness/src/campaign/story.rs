//! The campaign's log, with the time since the start on each line.

use crate::wait::{Moment, millis};

/// The log of a campaign. Lines are also printed immediately if `told` is set.
#[derive(Debug)]
pub struct Story {
    begun: Moment,
    told: bool,
    lines: Vec<String>,
}

impl Story {
    #[must_use]
    pub fn new(told: bool) -> Self {
        Self { begun: Moment::now(), told, lines: Vec::new() }
    }

    /// Logs an event at the current time.
    pub fn tell(&mut self, what: &str) {
        self.tell_at(Moment::now(), what);
    }

    /// Logs an event at the given time.
    #[allow(clippy::print_stdout, reason = "the story is printed")]
    pub fn tell_at(&mut self, when: Moment, what: &str) {
        let line = format!("{:>9.3} s  {what}", millis(when.since(self.begun)) / 1000.0);
        if self.told {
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
