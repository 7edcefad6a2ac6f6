//! Runs `musterctl`, waits for its response, and checks it.
//!
//! A command is repeated only if it failed transiently and certainly changed nothing. The first other response is final, so a
//! wrong result always fails. Only the `eventually_` methods wait for the result itself to change.

use std::time::Duration;

use muster_commands::failure::{ALREADY_APPLIED, MAY_BE_APPLIED, STILL_IN_PROGRESS};
use muster_test_support::PATIENCE;

use super::tool::Finished;
use super::{HarnessError, wait};

/// The exit status of a command that has used up its own time limit. Repeating it would extend that limit.
const TIMED_OUT: i32 = 124;
/// With these phrases, `musterctl` reports that a failed command has or may have changed something.
const AFTER_WRITE: [&str; 3] = [MAY_BE_APPLIED, ALREADY_APPLIED, STILL_IN_PROGRESS];
/// These commands exit with the status of another program, so their status does not prove that nothing has run.
const FOREIGN_STATUS: [&str; 2] = [" service exec ", " job run "];

/// A command that has not run yet. Words in its output are compared as by [`Finished::check`].
#[must_use = "the command runs only when its response is requested"]
pub struct Ctl<'a> {
    run: Box<dyn FnMut() -> Result<Finished, HarnessError> + 'a>,
    limit: Duration,
    is_once: bool,
}

impl<'a> Ctl<'a> {
    /// Creates a command from a function that makes one attempt with these arguments.
    pub fn new(args: &[&str], mut run: impl FnMut(&[&str]) -> Result<Finished, HarnessError> + 'a) -> Self {
        let args: Vec<String> = args.iter().map(|&arg| arg.to_owned()).collect();
        let run = Box::new(move || run(&args.iter().map(String::as_str).collect::<Vec<_>>()));
        Self { run, limit: PATIENCE, is_once: false }
    }

    /// Makes a single attempt. Use it if a transient failure is the subject of the case, or would break a promise of Muster.
    pub fn once(self) -> Self {
        Self { is_once: true, ..self }
    }

    /// Replaces [`PATIENCE`] with a limit that Muster promises.
    pub fn within(self, limit: Duration) -> Self {
        Self { limit, ..self }
    }

    /// Returns the response without checking its exit status.
    ///
    /// # Errors
    /// If the command cannot be started, or fails transiently until the limit.
    pub fn response(mut self) -> Result<Finished, HarnessError> {
        wait::try_until_with_backoff(self.limit, "a response to a command", || {
            let finished = (self.run)()?;
            let repeats = !self.is_once && finished.status != TIMED_OUT && is_repeatable(&finished);
            Ok(if repeats { Err(format!("{}: {}", finished.command, finished.text())) } else { Ok(finished) })
        })
    }

    /// Returns the response of a command that must succeed.
    ///
    /// # Errors
    /// If there is no response, or its exit status is not 0.
    pub fn output(self) -> Result<Finished, HarnessError> {
        self.response()?.success()
    }

    /// Checks that the command succeeds.
    ///
    /// # Errors
    /// As [`Ctl::output`].
    pub fn succeeds(self) -> Result<(), HarnessError> {
        self.output().map(drop)
    }

    /// Checks that the command succeeds and prints all of `words`.
    ///
    /// # Errors
    /// If there is no response, or a different one.
    pub fn prints(self, words: &[&str]) -> Result<(), HarnessError> {
        self.exits(0, words)
    }

    /// Checks that the command exits with `status` and prints all of `words`. A transient status requires [`Ctl::once`].
    ///
    /// # Errors
    /// If there is no response, or a different one.
    pub fn exits(self, status: i32, words: &[&str]) -> Result<(), HarnessError> {
        self.response()?.check(status, words)
    }

    /// Repeats a read until it prints all of `words`.
    ///
    /// # Errors
    /// As [`Ctl::eventually_exits`].
    pub fn eventually_prints(self, words: &[&str]) -> Result<(), HarnessError> {
        self.eventually_exits(0, words).map(drop)
    }

    /// Repeats a read until it exits with `status` and prints all of `words`. Returns that response, because another call could
    /// see a later state.
    ///
    /// # Errors
    /// After the limit, or at once after a failure that is not transient and has another status.
    pub fn eventually_exits(mut self, status: i32, words: &[&str]) -> Result<Finished, HarnessError> {
        wait::try_until_with_backoff(self.limit, &format!("a command to print {words:?}"), || {
            let finished = (self.run)()?;
            let may_change = [0, status].contains(&finished.status) || is_repeatable(&finished);
            match finished.check(status, words) {
                Ok(()) => Ok(Ok(finished)),
                Err(error) if may_change && !self.is_once => Ok(Err(error.to_string())),
                Err(error) => Err(error),
            }
        })
    }
}

fn is_repeatable(finished: &Finished) -> bool {
    finished.is_transient_failure()
        && !AFTER_WRITE.iter().any(|phrase| finished.contains(phrase))
        && !FOREIGN_STATUS.iter().any(|command| finished.command.contains(command))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A command whose first attempt has this result, and whose later ones print `done`.
    fn first_attempt<'a>(args: &[&str], status: i32, text: &'a str) -> Ctl<'a> {
        let mut first = Some((status, text));
        Ctl::new(args, move |args| {
            let (status, text) = first.take().unwrap_or((0, "done"));
            let command = format!("musterctl {}", args.join(" "));
            Ok(Finished { command, status, stdout: String::new(), stderr: text.to_owned() })
        })
    }

    #[test]
    fn a_transient_failure_is_repeated_unless_once_is_set() {
        assert!(first_attempt(&["status"], 75, "no leader").prints(&["done"]).is_ok());
        assert!(first_attempt(&["status"], 75, "no leader").once().exits(75, &["no leader"]).is_ok());
    }

    #[test]
    fn a_command_that_may_have_had_an_effect_is_not_repeated() {
        let unknown = format!("no quorum; {}", MAY_BE_APPLIED.replacen(' ', "\n  ", 1));
        assert!(first_attempt(&["drain"], 106, &unknown).succeeds().is_err());
        assert!(first_attempt(&["drain"], 106, &unknown).eventually_prints(&[]).is_err());
        assert!(first_attempt(&["service", "exec", "db"], 75, "").succeeds().is_err());
    }

    #[test]
    fn wrong_responses_and_timeouts_are_final() {
        for status in [0, 1, 107, TIMED_OUT] {
            assert!(first_attempt(&["status"], status, "other").prints(&["done"]).is_err(), "{status}");
        }
    }

    #[test]
    fn waiting_for_output_ends_at_a_rejection_or_the_limit() {
        assert!(first_attempt(&["status"], 0, "other").eventually_prints(&["done"]).is_ok());
        assert!(first_attempt(&["status"], 105, "other").eventually_prints(&["done"]).is_err());
        assert!(
            first_attempt(&["status"], 0, "").within(Duration::ZERO).eventually_prints(&["never"]).is_err()
        );
    }
}
