//! Runs short-lived programs of the operator, such as fence agents and hook commands, with limits on their time and output.

mod threads;

use std::io;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use muster_base::subprocess::{self, Keep, Leftovers};
use tokio::process::Command;

pub use self::threads::Threads;

/// The output that is kept of each stream. The rest is read and discarded.
const MAX_OUTPUT_BYTES: usize = 64 * 1024;
/// Shorter arguments and parts of a URL are not treated as credentials, because they occur in any text.
const MIN_CREDENTIAL_BYTES: usize = 8;
/// The end of the output that is quoted in a failure.
const MAX_QUOTED_BYTES: usize = 400;
/// The replacement of a secret in quoted output.
const REDACTED: &str = "[secret]";

/// A running program. Its process group is killed when it is dropped.
pub struct Process(subprocess::Process);

/// The result of a program.
pub struct Finished {
    /// The exit status; `None` after a timeout.
    pub status: Option<ExitStatus>,
    /// The end of the error output or, if that is empty, of the standard output, as one line.
    pub output: String,
}

impl Process {
    /// Starts a program in a process group of its own.
    ///
    /// # Errors
    /// If the program cannot be executed.
    pub fn spawn(mut command: Command) -> io::Result<Self> {
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        subprocess::Process::spawn(&mut command).map(Self)
    }

    /// Writes the parts of `input` to the program, waits at most `limit` for its exit, and kills its process group. `secrets`
    /// are removed from the output.
    ///
    /// # Errors
    /// If waiting fails.
    pub async fn finish(self, input: &[&str], limit: Duration, secrets: &[&str]) -> io::Result<Finished> {
        let keep = Keep::First(MAX_OUTPUT_BYTES);
        let expiry = tokio::time::sleep(limit);
        let ended = self.0.finish(input, keep, Leftovers::Kill, expiry).await?;
        let stdout = whole_lines(&ended.stdout);
        let stderr = whole_lines(&ended.stderr);
        let output = if stderr.trim_ascii().is_empty() { stdout } else { stderr };
        Ok(Finished { status: ended.status, output: quote(output, secrets) })
    }
}

/// The last line of output that was cut is incomplete, and could end with a part of a secret.
fn whole_lines(kept: &[u8]) -> &[u8] {
    if kept.len() < MAX_OUTPUT_BYTES {
        return kept;
    }
    &kept[..kept.iter().rposition(|byte| *byte == b'\n').unwrap_or(0)]
}

/// Whether a text is long enough to be a credential.
pub(crate) fn may_be_credential(text: &str) -> bool {
    text.len() >= MIN_CREDENTIAL_BYTES
}

/// Returns the texts to remove from the output of a program with these arguments: each argument, and the value of `KEY=VALUE`.
#[must_use]
pub fn credentials_in_arguments(arguments: &[String]) -> Vec<&str> {
    let values = arguments.iter().filter_map(|argument| Some(argument.split_once('=')?.1));
    arguments.iter().map(String::as_str).chain(values).filter(|text| may_be_credential(text)).collect()
}

/// Returns the end of `output` as one line without secrets and control characters.
#[must_use]
pub fn quote(output: &[u8], secrets: &[&str]) -> String {
    let mut text = String::from_utf8_lossy(output).into_owned();
    // Fence agents strip white space and quotes from a value. The longest goes first, because it may contain another secret.
    let mut secrets: Vec<&str> = secrets.iter().map(|secret| secret.trim().trim_matches('"')).collect();
    secrets.sort_by_key(|secret| std::cmp::Reverse(secret.len()));
    for secret in secrets.into_iter().filter(|secret| !secret.is_empty()) {
        text = text.replace(secret, REDACTED);
    }
    let words = text.split(|c: char| c.is_control() || c.is_whitespace()).filter(|word| !word.is_empty());
    let line = words.collect::<Vec<_>>().join(" ");
    match (line.len().saturating_sub(MAX_QUOTED_BYTES)..).find(|at| line.is_char_boundary(*at)) {
        Some(start @ 1..) => format!("... {}", &line[start..]),
        _ => line,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quoted_output_has_no_secrets_or_control_characters() {
        let output = b"login abc-def failed\r\n\x1b[2Jtried abc\n";
        assert_eq!(quote(output, &["abc", " \"abc-def\" "]), "login [secret] failed [2Jtried [secret]");
    }

    #[test]
    fn long_output_is_cut_at_a_character_boundary() {
        let quoted = quote(format!("{}end", "é".repeat(1000)).as_bytes(), &[]);
        assert!(
            quoted.starts_with("... é") && quoted.ends_with("end") && quoted.len() <= MAX_QUOTED_BYTES + 4
        );
    }

    #[test]
    fn a_line_that_exceeds_the_limit_is_dropped_whole() {
        let text = format!("first\n{}", "x".repeat(100_000));
        assert_eq!(whole_lines(&text.as_bytes()[..MAX_OUTPUT_BYTES]), b"first");
        assert_eq!(whole_lines(b"first\nx"), b"first\nx");
    }
}
