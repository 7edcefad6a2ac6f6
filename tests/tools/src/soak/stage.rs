//! The interface of a soak stage.

use std::panic::{AssertUnwindSafe, catch_unwind};

use super::report::Section;
use muster_harness::wait::Moment;

/// The CPU requirements of a stage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Place {
    /// Checks time bounds. These stages run one at a time at normal priority, without CPU-bound stages unless that is requested.
    Foreground,
    /// Is CPU-bound. These stages run one at a time, on the CPU time that the others leave.
    Background,
    /// Only observes. These stages run alongside the others for the whole time.
    Throughout,
}

/// The conditions that end a stage.
pub struct Limit<'a> {
    /// The deadline.
    pub end: Moment,
    /// Whether Ctrl-C was pressed.
    pub is_interrupted: &'a (dyn Fn() -> bool + Sync),
}

impl Limit<'_> {
    #[must_use]
    pub fn is_over(&self) -> bool {
        Moment::now() >= self.end || (self.is_interrupted)()
    }
}

/// One kind of long test.
pub trait Stage: Send {
    /// Its name in the table and on the command line.
    fn name(&self) -> String;

    /// Its CPU requirements.
    fn place(&self) -> Place;

    /// Its share of the time, relative to the other stages with the same place.
    fn share(&self) -> u32 {
        1
    }

    /// The reason why it cannot run here, if any.
    fn skip_reason(&self) -> Option<String> {
        None
    }

    /// Runs until the limit. The first row of the section counts the work that was done.
    fn run(&mut self, limit: &Limit<'_>) -> Section;
}

/// Runs a stage. If it cannot run or panics, its section reports that.
pub fn play(mut stage: Box<dyn Stage>, limit: &Limit<'_>) -> Section {
    let name = stage.name();
    if let Some(skip_reason) = stage.skip_reason() {
        return match muster_test_support::skip(&format!("{name}: {skip_reason}")) {
            Ok(()) => Section::skipped(&name, &skip_reason),
            Err(why) => Section::broken(&name, &why),
        };
    }
    let result = catch_unwind(AssertUnwindSafe(|| stage.run(limit)));
    let mut section = result.unwrap_or_else(|_| Section::broken(&name, "the stage panicked"));
    if section.is_idle() && !(limit.is_interrupted)() {
        section.violations.push("nothing was run, so nothing is shown".to_owned());
    }
    section
}
