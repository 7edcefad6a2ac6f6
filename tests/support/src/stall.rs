//! Repeats a test with a real lease once if it failed and the machine stalled for long enough to expire the lease.
//!
//! Muster must stop exclusive services after such a stall, so a test that expects them to keep running fails without a defect. No
//! other failure is repeated.

use std::fmt::Display;
use std::io::Write;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use crate::{Metronome, cpu_users};

/// The lease of the default timing profile. No test that is repeated has a shorter one.
const LEASE: Duration = Duration::from_secs(1);
/// The longest stall that this lease always survives: its duration less one heartbeat period and the kill budget.
const LEASE_MARGIN: Duration = Duration::from_millis(900);
/// Marks a failure that is never repeated. It is text, so that it survives panics and the wrapping of errors.
const SAFETY: &str = "SAFETY VIOLATION: ";

/// Returns the message for a failure that no stall excuses: two holders, a task that outlives its lease, or a lost write.
#[must_use]
pub fn safety_violation(detail: impl Display) -> String {
    format!("{SAFETY}{detail}")
}

/// Runs a test, and runs it a second time if it failed, the machine stalled for longer than the lease's margin, and the
/// failure is not a [`safety_violation`]. A repetition prints a line that starts with `REPEATED AFTER A STALL: `, and names
/// the processes that held the CPUs.
///
/// # Errors
/// Returns the message of the last run's error or panic.
pub fn repeat_after_stall(name: &str, test: impl FnMut() -> Result<(), String>) -> Result<(), String> {
    cpu_users::start();
    let metronome = Metronome::start();
    let worst_stall = move || {
        let (length, start) = metronome.worst_stall(LEASE);
        (length, cpu_users::describe(start, start + length.max(LEASE)))
    };
    // The test runner may have printed a test's name without a line break.
    let report = |text: String| drop(std::io::stderr().write_all(format!("\n{text}\n").as_bytes()));
    repeat_if_stalled(name, test, worst_stall, report)
}

fn repeat_if_stalled(
    name: &str,
    mut test: impl FnMut() -> Result<(), String>,
    worst_stall: impl FnOnce() -> (Duration, String),
    report: impl FnOnce(String),
) -> Result<(), String> {
    let Err(failure) = run(&mut test) else { return Ok(()) };
    let (stall, cause) = worst_stall();
    if stall <= LEASE_MARGIN || failure.contains(SAFETY) {
        return Err(failure);
    }
    let stall_ms = stall.as_millis();
    report(format!(
        "REPEATED AFTER A STALL: {name} ({stall_ms} ms; {cause}). The first run failed with:\n{failure}"
    ));
    run(&mut test)
}

fn run(test: impl FnOnce() -> Result<(), String>) -> Result<(), String> {
    catch_unwind(AssertUnwindSafe(test)).unwrap_or_else(|panic| {
        let message = panic.downcast_ref::<String>().map(String::as_str).or(panic.downcast_ref().copied());
        Err(format!("test panicked: {}", message.unwrap_or_default()))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns whether the test passed, and how often it ran. `outcome` receives the number of the run.
    fn play(stall: Duration, outcome: impl Fn(u32) -> Result<(), String>) -> (bool, u32) {
        let (mut runs, mut reported) = (0, None);
        let test = || {
            runs += 1;
            outcome(runs)
        };
        let result =
            repeat_if_stalled("case", test, || (stall, "busy".to_owned()), |text| reported = Some(text));
        assert_eq!(
            reported.is_some_and(|text| text.starts_with("REPEATED AFTER A STALL: case (1000 ms; busy)")),
            runs > 1
        );
        (result.is_ok(), runs)
    }

    #[test]
    fn a_failure_is_repeated_once_and_only_after_a_stall() {
        let fails_once = |run| if run == 1 { Err("late".to_owned()) } else { Ok(()) };
        assert_eq!(play(LEASE, |_| Ok(())), (true, 1));
        assert_eq!(play(LEASE_MARGIN, fails_once), (false, 1));
        assert_eq!(play(LEASE, fails_once), (true, 2));
        assert_eq!(play(LEASE, |_| panic!("late")), (false, 2));
    }

    #[test]
    fn a_safety_violation_is_never_repeated() {
        assert_eq!(play(LEASE, |_| Err(format!("step 3: {}", safety_violation("two")))), (false, 1));
        assert_eq!(play(LEASE, |_| panic!("{}", safety_violation("two"))), (false, 1));
    }
}
