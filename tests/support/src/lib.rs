//! Decides for all tests whether they may skip, how long they run and wait, and when they are repeated.
//!
//! The two settings are independent: `MUSTER_REQUIRE_ALL=1` turns every skip into a failure, and `MUSTER_LONG=1`
//! selects the long forms (see [`length`]).

mod cpu_users;
pub mod length;
mod metronome;
mod moment;
mod skips;
mod stall;
pub mod wait;

use std::time::Duration;

pub use metronome::Metronome;
pub use moment::Moment;
pub use skips::{noting_skip, skip, skip_or_panic};
pub use stall::{repeat_after_stall, safety_violation};

/// How long a test waits for something that must happen. Only a fault may reach it, so it is far above the time that a
/// busy machine needs.
///
/// It is not a limit that Muster promises. A test of such a limit, or one that must end before a timer of Muster
/// produces the same result, defines its own constant with the reason.
pub const PATIENCE: Duration = Duration::from_secs(60);

fn is_set(variable: &str) -> bool {
    std::env::var_os(variable).is_some_and(|value| value == "1")
}

/// Returns whether a missing prerequisite is a failure instead of a reason to skip.
#[must_use]
pub fn all_required() -> bool {
    is_set("MUSTER_REQUIRE_ALL")
}
