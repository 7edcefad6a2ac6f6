//! Assertions on the output and the exit status of commands.

use std::time::Duration;

use muster_harness::api::is_final;
use muster_harness::tool::Finished;
use muster_harness::{HarnessError, wait};
use muster_test_support::PATIENCE;

use crate::stage::Played;

/// Checks that the command exited with `status` and that its output contains all of `words`, ignoring case.
pub fn says(finished: &Finished, status: i32, words: &[&str]) -> Played {
    let text = finished.text();
    said(&finished.command, finished.status, &text, status, words)
}

/// Fails with [`HarnessError::safety`] unless `holds`.
pub fn ensure_safe(holds: bool, otherwise: impl std::fmt::Display) -> Played {
    if holds { Ok(()) } else { Err(HarnessError::safety(otherwise)) }
}

/// Repeats a command until its output contains all of `words`. Other output and transient failures are retried, and any other
/// failure is fatal.
pub fn comes_to_say(
    limit: Duration,
    words: &[&str],
    ask: impl Fn() -> Result<Finished, HarnessError>,
) -> Played {
    first_output_with(limit, words, ask).map(drop)
}

/// Like [`comes_to_say`], but returns the matching output, because a second call could see a later state.
pub fn first_output_with(
    limit: Duration,
    words: &[&str],
    ask: impl Fn() -> Result<Finished, HarnessError>,
) -> Result<String, HarnessError> {
    wait::unless_wrong(limit, &format!("{words:?} to be said"), || {
        let finished = ask()?;
        let text = finished.text();
        if finished.met_an_obstacle() {
            return Ok(Err(text));
        }
        finished.success()?;
        let normal = normalized(&text);
        let is_said = words.iter().all(|word| normal.contains(&normalized(word)));
        Ok(if is_said { Ok(text) } else { Err(text) })
    })
}

/// Repeats a command only while it fails transiently, and returns its first other result.
pub fn first_response(ask: impl Fn() -> Result<Finished, HarnessError>) -> Result<Finished, HarnessError> {
    wait::unless_wrong(PATIENCE, "a response to the command", || {
        let finished = ask()?;
        Ok(if finished.met_an_obstacle() { Err(finished.text()) } else { Ok(finished) })
    })
}

/// Repeats an idempotent set-up call while its refusal is retryable.
pub fn set_up(call: impl Fn() -> Played) -> Played {
    wait::unless_wrong(PATIENCE, "a set-up call to be accepted", || match call() {
        Err(HarnessError::Refused { status, .. }) if !is_final(&status) => {
            Ok(Err(status.message().to_owned()))
        }
        outcome => outcome.map(Ok),
    })
}

/// Runs a command that lasts until its timeout, which `ask` receives and which is therefore short. On a busy machine it can expire
/// before the expected response, and the command is then repeated with a longer one.
pub fn until_timeout(
    is_expected: impl Fn(&Finished) -> bool,
    ask: impl Fn(&str) -> Result<Finished, HarnessError>,
) -> Result<Finished, HarnessError> {
    let first = ask("2s")?;
    if first.met_an_obstacle() && !is_expected(&first) { ask("20s") } else { Ok(first) }
}

/// Like [`says`], for a program whose status and output were collected separately.
pub fn said(command: &str, actual: i32, text: &str, status: i32, words: &[&str]) -> Played {
    let normal = normalized(text);
    let missing: Vec<_> = words.iter().filter(|word| !normal.contains(&normalized(word))).collect();
    if actual == status && missing.is_empty() {
        return Ok(());
    }
    Err(HarnessError::broken(format!(
        "{command}\n  ended with {actual} (expected {status}), and does not say {missing:?}:\n{}",
        text.trim()
    )))
}

/// Lower case, with each line break and the indentation after it replaced by a space: tables wrap their cells at positions that
/// depend on names such as that of a loop device.
fn normalized(text: &str) -> String {
    let mut lines = text.split('\n');
    let first = lines.next().unwrap_or_default().to_owned();
    lines.fold(first, |all, line| all + " " + line.trim_start()).to_lowercase()
}
