//! Runs a provider's commands and interprets their output.
//!
//! ```text
//!   read            exit 0, and "mine VERSION" or "other VERSION"; the version is optional, and so is a line "target NAME..."
//!   take VERSION    exit 0: written; exit 75: conflict
//!   any failure     the reason is the last line of the error output; "retry-after SECONDS" delays the next call
//! ```

use std::time::Duration;

use super::machine::{Call, Outcome};
use super::targets::Targets;
use crate::replica::process;

/// The exit status of a `take` whose version is outdated (`EX_TEMPFAIL`).
const CONFLICT: i32 = 75;
/// The longest version.
const MAX_VERSION_BYTES: usize = 256;
/// The longest quoted output. The message of a problem also has to hold the names and the remedy.
const MAX_REASON_CHARS: usize = 200;

/// The scripts are part of the program, so a host never lacks one or has one of another release.
const SCRIPTS: [(&str, &str); 4] = [
    ("aws-eip", include_str!("../../../../deploy/providers/aws-eip")),
    ("aws-route", include_str!("../../../../deploy/providers/aws-route")),
    ("hetzner", include_str!("../../../../deploy/providers/hetzner")),
    ("nsupdate", include_str!("../../../../deploy/providers/nsupdate")),
];

/// A built-in script or a program of the host.
pub(super) struct Provider<'a> {
    pub name: &'a str,
    pub timeout: Duration,
    /// The values that are removed from its messages.
    pub secrets: Vec<String>,
}

impl Provider<'_> {
    /// Runs one call. All its processes are killed at the time limit.
    pub async fn call(&self, call: &Call, targets: &mut Targets) -> Outcome {
        let script = SCRIPTS.iter().find(|(name, _)| *name == self.name);
        let mut command = process::command(if script.is_some() { "/bin/sh" } else { self.name });
        command.args(script.into_iter().flat_map(|(name, text)| ["-c", *text, *name]));
        match call {
            Call::Read => command.arg("read"),
            Call::Take(version) => command.args(["take", version.as_str()]),
        };
        // The inner limit is never reached. This one gives the better message.
        match tokio::time::timeout(self.timeout, process::run(&mut command, 2 * self.timeout)).await {
            Ok(Ok(output)) => {
                let (stdout, names) =
                    output.stdout.split_once("\ntarget ").unwrap_or((output.stdout.as_str(), ""));
                let outcome = self.interpret(call, output.status.code(), stdout, &output.stderr);
                if matches!(outcome, Outcome::Read { .. })
                    && let Err(target) = targets.lock(names)
                {
                    let cause = format!(
                        "another claim on this host uses {target}; give each its own target in claim.hosts"
                    );
                    return self.failed(call, &cause, "");
                }
                outcome
            }
            Ok(Err(error)) => self.failed(call, &error.to_string(), ""),
            Err(_) => self.failed(call, &format!("no result within {:?}", self.timeout), ""),
        }
    }

    fn interpret(&self, call: &Call, status: Option<i32>, stdout: &str, stderr: &str) -> Outcome {
        match (call, status) {
            (Call::Read, Some(0)) => parse_read(stdout).unwrap_or_else(|| {
                self.failed(call, &format!("expected \"mine\" or \"other\" and a version, not: {stdout}"), "")
            }),
            (Call::Take(_), Some(0)) => Outcome::Written,
            (Call::Take(_), Some(CONFLICT)) => Outcome::Conflict,
            (_, status) => {
                // Before it is split, because a secret can have several lines.
                let stderr = self.redact(stderr);
                let silent =
                    status.map_or("killed by a signal".to_owned(), |code| format!("exit status {code}"));
                self.failed(
                    call,
                    stderr.lines().rfind(|line| !line.trim().is_empty()).unwrap_or(&silent),
                    stdout,
                )
            }
        }
    }

    fn failed(&self, call: &Call, cause: &str, stdout: &str) -> Outcome {
        let verb = if *call == Call::Read { "read" } else { "take" };
        let cause = self.redact(cause).replace(char::is_control, " ");
        let cause: String = cause.trim().chars().take(MAX_REASON_CHARS).collect();
        let seconds = stdout.lines().find_map(|line| line.strip_prefix("retry-after ")?.trim().parse().ok());
        Outcome::Failed {
            reason: format!("{verb}: {cause}"),
            retry_after: Duration::from_secs(seconds.unwrap_or(0)),
        }
    }

    fn redact(&self, text: &str) -> String {
        let mut secrets: Vec<&str> =
            self.secrets.iter().map(|it| it.trim()).filter(|it| !it.is_empty()).collect();
        // One secret may contain another.
        secrets.sort_by_key(|secret| std::cmp::Reverse(secret.len()));
        secrets.into_iter().fold(text.to_owned(), |text, secret| text.replace(secret, "***"))
    }
}

/// Parses strictly: stray output must not be taken for a confirmation.
fn parse_read(stdout: &str) -> Option<Outcome> {
    let line = stdout.trim();
    let (owner, version) = line.split_once(' ').unwrap_or((line, ""));
    let is_version =
        version.len() <= MAX_VERSION_BYTES && version.bytes().all(|byte| byte.is_ascii_graphic());
    (is_version && matches!(owner, "mine" | "other"))
        .then(|| Outcome::Read { is_mine: owner == "mine", version: version.to_owned() })
}

#[cfg(test)]
mod tests {
    use muster_core::spec::driver::claim::BUILT_IN;
    use proptest::prelude::*;

    use super::*;

    fn provider() -> Provider<'static> {
        let secrets = ["s3cr3t\n", "s3cr3t-longer", "first\nsecond", ""].map(str::to_owned).into();
        Provider { name: "test", timeout: Duration::from_secs(1), secrets }
    }

    fn failed(reason: &str, seconds: u64) -> Outcome {
        Outcome::Failed { reason: reason.to_owned(), retry_after: Duration::from_secs(seconds) }
    }

    #[test]
    fn every_built_in_provider_has_a_script() {
        assert_eq!(SCRIPTS.map(|(name, _)| name), BUILT_IN.map(|known| known.name));
    }

    #[test]
    fn a_read_is_one_line_with_an_optional_version() {
        let read = |is_mine, version: &str| Some(Outcome::Read { is_mine, version: version.to_owned() });
        assert_eq!(parse_read("mine 7\n"), read(true, "7"));
        assert_eq!(parse_read("other\n"), read(false, ""));
        for wrong in ["", "mined", "mine 7 8", "mine\nother", "warning\nmine 7", "mine 7\nother 8"] {
            assert_eq!(parse_read(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn exit_statuses_are_interpreted() {
        let (provider, take) = (provider(), Call::Take("7".to_owned()));
        assert_eq!(provider.interpret(&take, Some(0), "text", "text"), Outcome::Written);
        assert_eq!(provider.interpret(&take, Some(CONFLICT), "", ""), Outcome::Conflict);
        assert_eq!(provider.interpret(&take, None, "", ""), failed("take: killed by a signal", 0));
        assert_eq!(
            provider.interpret(&Call::Read, Some(CONFLICT), "mine", ""),
            failed("read: exit status 75", 0)
        );
        let limited = provider.interpret(&take, Some(1), "retry-after 12\n", "first line\nHTTP 429\n\n");
        assert_eq!(limited, failed("take: HTTP 429", 12));
    }

    #[test]
    fn reasons_contain_no_secret() {
        let output = "sent s3cr3t-longer, s3cr3t and first\nsecond";
        assert_eq!(
            provider().interpret(&Call::Read, Some(1), "", output),
            failed("read: sent ***, *** and ***", 0)
        );
        let printed = format!("{:?}", provider().interpret(&Call::Read, Some(0), output, ""));
        assert!(printed.contains("sent ***, *** and ***"), "{printed}");
    }

    proptest! {
        #[test]
        fn any_output_gives_a_short_printable_result(
            status in proptest::option::of(0..2), stdout in "(mine |retry-after )?(?s:.{0,300})", stderr in "(?s:.{0,300})"
        ) {
            let text = match provider().interpret(&Call::Read, status, &stdout, &stderr) {
                Outcome::Read { version: text, .. } | Outcome::Failed { reason: text, .. } => text,
                other @ (Outcome::Written | Outcome::Conflict) => panic!("{other:?}"),
            };
            prop_assert!(text.chars().count() <= MAX_VERSION_BYTES && !text.contains(char::is_control));
        }
    }
}
