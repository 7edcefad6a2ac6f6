//! Assertions on the output and the exit status of commands.

use muster_harness::HarnessError;
use muster_harness::tool::Finished;

use crate::stage::TestResult;

/// Checks the exit status and the output of a program that has already run. For `musterctl`, see [`muster_harness::Ctl`].
pub fn check_output(finished: &Finished, status: i32, words: &[&str]) -> TestResult {
    finished.check(status, words)
}

/// Fails with [`HarnessError::safety`] unless `holds`.
pub fn ensure_safe(holds: bool, otherwise: impl std::fmt::Display) -> TestResult {
    if holds { Ok(()) } else { Err(HarnessError::safety(otherwise)) }
}

/// Runs a command that lasts until its timeout, which `ask` receives and which is therefore short. On a busy machine it can expire
/// before the expected response, and the command is then repeated with a longer one.
pub fn until_timeout(
    is_expected: impl Fn(&Finished) -> bool,
    ask: impl Fn(&str) -> Result<Finished, HarnessError>,
) -> Result<Finished, HarnessError> {
    let first = ask("2s")?;
    if first.is_transient_failure() && !is_expected(&first) { ask("20s") } else { Ok(first) }
}

/// Like [`check_output`], for a program whose status and output were collected separately.
pub fn check_captured(command: &str, actual: i32, text: &str, status: i32, words: &[&str]) -> TestResult {
    Finished { command: command.to_owned(), status: actual, stdout: text.to_owned(), stderr: String::new() }
        .check(status, words)
}
