//! The progress of a waiting command on stderr: a line that is updated in place on a terminal, and separate lines elsewhere.

use std::time::Duration;

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use tokio::time::Instant;

use crate::output::Printer;
use crate::output::plain::one_line;

/// How often the line is redrawn.
const TICK: Duration = Duration::from_millis(100);
/// Longer lists are summarised.
const SHOWN: usize = 3;
/// The least time between two updates of a log, and the most lines in one.
const LINE_INTERVAL: Duration = Duration::from_secs(2);
const MAX_LINES: usize = 20;

/// The changing line.
pub struct Progress {
    bar: ProgressBar,
}

impl Progress {
    /// Draws only if `visible`.
    pub fn new(visible: bool) -> Self {
        if !visible {
            return Self { bar: ProgressBar::hidden() };
        }
        let bar = ProgressBar::with_draw_target(None, ProgressDrawTarget::stderr());
        if let Ok(style) = ProgressStyle::with_template("{spinner} {elapsed} {wide_msg}") {
            bar.set_style(style);
        }
        bar.enable_steady_tick(TICK);
        Self { bar }
    }

    /// Shows the conditions that are not met yet.
    pub fn show(&self, waiting_for: &[String]) {
        let mut text = waiting_for.iter().take(SHOWN).cloned().collect::<Vec<_>>().join("; ");
        if waiting_for.len() > SHOWN {
            text.push_str(&format!("; and {} more", waiting_for.len() - SHOWN));
        }
        self.bar.set_message(format!("waiting for {}", one_line(&text)));
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.bar.finish_and_clear();
    }
}

/// Progress for a pipe or a CI log: one line for each new condition.
pub struct ProgressLog {
    printed: Vec<String>,
    next_line: Instant,
}

impl ProgressLog {
    /// Prints nothing before `delay` has passed, so that a short wait stays silent.
    pub fn after(delay: Duration) -> Self {
        Self { printed: Vec::new(), next_line: Instant::now() + delay }
    }

    /// Prints the conditions that are new, unless the progress line is drawn.
    pub fn show(&mut self, out: Printer, waiting_for: &[String]) {
        if out.draws_progress() || waiting_for == self.printed || Instant::now() < self.next_line {
            return;
        }
        let new = waiting_for.iter().filter(|condition| !self.printed.contains(condition));
        for condition in new.take(MAX_LINES) {
            out.note(&format!("waiting for {}", one_line(condition)));
        }
        self.printed = waiting_for.to_vec();
        self.next_line = Instant::now() + LINE_INTERVAL;
    }
}
