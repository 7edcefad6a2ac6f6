//! The balancer's log, on standard error. The guard adds the time to each line.

use std::fmt::Arguments;
use std::io::Write;
use std::time::{Duration, Instant};

/// Clients can cause log lines, so their rate is limited.
const MAX_LINES: u32 = 100;
const PERIOD: Duration = Duration::from_secs(10);

pub(crate) struct Log {
    period_start: Instant,
    lines: u32,
}

impl Log {
    pub fn new(now: Instant) -> Self {
        Self { period_start: now, lines: 0 }
    }

    pub fn write(&mut self, now: Instant, message: Arguments<'_>) {
        if now.saturating_duration_since(self.period_start) >= PERIOD {
            *self = Self::new(now);
        }
        self.lines = self.lines.saturating_add(1);
        let line = match self.lines {
            lines if lines < MAX_LINES => format!("{message}\n"),
            MAX_LINES => format!("too many messages; omitting them for up to {PERIOD:?}\n"),
            _ => return,
        };
        // A closed log is no reason to stop serving.
        std::io::stderr().write_all(line.as_bytes()).ok();
    }
}
