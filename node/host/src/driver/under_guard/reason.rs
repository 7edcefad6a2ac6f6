//! The reason why a task could not start, taken from its log.
//!
//! Muster's own programs that hold a container, a mount, a unit, a resource agent or an address report the class of a failure by
//! their exit status, and its cause in their last line. The cause becomes part of the replicated state, so it is short, has no control
//! characters and none of the task's secrets, and is never the output of the user's program.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use futures::StreamExt;
use muster_core::spec::driver::LOG_REFERENCE;
use muster_guard::protocol::EnvText;
use muster_runners::foreground::NOT_UP_CONTEXT;

use crate::driver::{SecretValues, TaskId};
use crate::task_logs::{LogQuery, Past, read_logs};

/// The prefix of the last line that `muster` writes when it fails.
const ERROR: &str = "error: ";
/// Contexts that only repeat that the start failed.
const CONTEXTS: [&str; 6] = [
    NOT_UP_CONTEXT,
    "failed to create task for container: ",
    "failed to create shim task: ",
    "OCI runtime create failed: ",
    "runc create failed: ",
    "unable to start container process: ",
];
/// The OCF standard's way for an agent to give the cluster manager a reason.
const OCF_REASON: &str = "ocf-exit-reason:";
/// An error can span several lines, and a resource agent's stop may write some after its reason.
const LINES: usize = 12;
/// The next step of the instance waits for the log, and its disk may hang.
const READ_TIME: Duration = Duration::from_secs(1);
/// Engines put the cause at the end of a chain of contexts, so a longer text loses its middle.
const HEAD_CHARS: usize = 100;
const TAIL_CHARS: usize = 250;
/// The value of `NAME=VALUE` is hidden if the name contains one of these.
const CREDENTIALS: [&str; 5] = ["pass", "pwd", "secret", "token", "key"];
/// Settings of a unit whose whole value is hidden. An error quotes one as `KEY=VALUE: reason`.
const PRIVATE_SETTINGS: [&str; 3] = ["Environment=", "SetCredential", "Exec"];

/// Whether this description of an exit status leaves the cause to the log.
#[must_use]
pub fn is_in_log(description: &str) -> bool {
    description.contains(LOG_REFERENCE)
}

/// The description with the cause in place of its reference to the log; `None` if the log has no cause.
pub(super) async fn explain(
    data_dir: &Path,
    id: TaskId,
    description: &str,
    secrets: &SecretValues,
) -> Option<String> {
    let query = LogQuery {
        service: id.slot.service,
        index: Some(id.slot.index),
        task: Some(id.task),
        after: BTreeMap::new(),
        tail: Some(LINES),
        since_ms: 0,
        follow: None,
        attempt: None,
    };
    let lines = read_logs(data_dir, query, || Past::All).filter_map(|line| async { Some(line.ok()?.line) });
    let lines: Vec<String> = tokio::time::timeout(READ_TIME, lines.collect()).await.ok()?;
    let secrets: Vec<&str> = secrets.values().map(EnvText::as_str).collect();
    explained(description, &lines, &secrets)
}

fn explained(description: &str, lines: &[String], secrets: &[&str]) -> Option<String> {
    let summary = description.split_once(LOG_REFERENCE)?.0;
    let summary = summary.strip_suffix(" see ").unwrap_or(summary).trim_end_matches([':', ';', '(', ' ']);
    let (before, error) = lines.split_at(lines.iter().rposition(|line| line.starts_with(ERROR))?);
    let error = error.join(" ");
    let error = error.strip_prefix(ERROR)?;
    let error = error.strip_prefix(description).map_or(error, |rest| rest.trim_start_matches([':', ' ']));
    let mut cause = CONTEXTS.iter().fold(error.to_owned(), |text, context| text.replace(context, ""));
    let mut this_run = before.iter().rev().take_while(|line| !line.starts_with(ERROR));
    if let Some(reason) = this_run.find_map(|line| line.strip_prefix(OCF_REASON)) {
        cause = format!("{cause}: {reason}");
    }
    let cause = muster_template::redact(&without_private_setting(&cause), secrets.iter().copied());
    let cause = shortened(&cleaned(&cause));
    Some(if cause.contains(summary) { cause } else { format!("{summary}: {cause}") })
}

/// Hides the value of a quoted unit setting that may hold a password.
fn without_private_setting(text: &str) -> String {
    let is_private = |at: &usize| {
        let key = text[..=*at].rsplit([' ', '\t']).next().unwrap_or_default();
        PRIVATE_SETTINGS.iter().any(|name| key.starts_with(name))
    };
    let Some(at) = text.match_indices('=').map(|(at, _)| at).find(is_private) else { return text.to_owned() };
    let reason = text[at..].find(": ").map_or("", |end| &text[at + end..]);
    format!("{}=***{reason}", &text[..at])
}

/// One line without credentials, and without characters that a terminal obeys or that reorder text.
pub(crate) fn cleaned(text: &str) -> String {
    let is_gap = |c: char| {
        c.is_whitespace() || c.is_control() || matches!(c, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
    };
    let hidden = |option: &str| {
        let is_credential =
            |at: &usize| CREDENTIALS.iter().any(|word| option[..*at].to_lowercase().contains(word));
        if let Some(at) = option.match_indices('=').map(|(at, _)| at).find(is_credential) {
            return format!("{}=***", &option[..at]);
        }
        let url = option.split_once("://").and_then(|(scheme, rest)| Some((scheme, rest.rsplit_once('@')?)));
        match url.filter(|(_, (user, _))| !user.contains('/')) {
            Some((scheme, (_, host))) => format!("{scheme}://***@{host}"),
            None => option.to_owned(),
        }
    };
    let words = text.split(is_gap).filter(|word| !word.is_empty());
    words.map(|word| word.split(',').map(hidden).collect::<Vec<_>>().join(",")).collect::<Vec<_>>().join(" ")
}

pub(crate) fn shortened(text: &str) -> String {
    let count = text.chars().count();
    if count <= HEAD_CHARS + TAIL_CHARS {
        return text.to_owned();
    }
    let head = text.chars().take(HEAD_CHARS);
    let tail = text.chars().skip(count - TAIL_CHARS);
    head.chain(" ... ".chars()).chain(tail).collect()
}

#[cfg(test)]
mod tests {
    use muster_runners::foreground::ForegroundError;

    use super::*;

    fn message_for(summary: &str, log: &str) -> Option<String> {
        let lines: Vec<String> = log.lines().map(str::to_owned).collect();
        explained(&format!("{summary}: {LOG_REFERENCE} tells why"), &lines, &[])
    }

    #[test]
    fn log_reference_is_removed_with_its_lead_in() {
        let log = ["error: port in use".to_owned()];
        for reference in
            [format!("; see {LOG_REFERENCE} for the reason"), format!(" ({LOG_REFERENCE} shows why)")]
        {
            let text = explained(&format!("rejected{reference}"), &log, &[]);
            assert_eq!(text.unwrap(), "rejected: port in use");
        }
    }

    #[test]
    fn the_last_error_replaces_the_reference_to_the_log() {
        let log = "error: earlier\noutput of the program\nerror: podman: bind:\n  address in use";
        assert_eq!(message_for("refused", log).unwrap(), "refused: podman: bind: address in use");
        assert_eq!(
            message_for("a can't be run", "error: a can't be run: Type=dbus").unwrap(),
            "a can't be run: Type=dbus"
        );
        let repeated = format!("error: no mount: {LOG_REFERENCE} tells why: Invalid argument");
        assert_eq!(message_for("no mount", &repeated).unwrap(), "no mount: Invalid argument");
        assert_eq!(message_for("refused", "output of the program"), None);
    }

    #[test]
    fn a_resource_agent_gives_its_own_reason() {
        let failed = format!("error: {}", ForegroundError::NotUp("start exited with status 1".to_owned()));
        let log = format!("ocf-exit-reason:no such pool\nstopping\n{failed}");
        assert_eq!(
            message_for("no start", &log).unwrap(),
            "no start: start exited with status 1: no such pool"
        );
        assert_eq!(
            message_for("no start", &format!("{log}\n{failed}")).unwrap(),
            "no start: start exited with status 1"
        );
    }

    #[test]
    fn a_cause_has_none_of_the_secrets_of_the_task() {
        let log = ["ocf-exit-reason:bad word 'hunter2'".to_owned(), "error: start failed".to_owned()];
        let text = explained(&format!("no start: {LOG_REFERENCE} tells why"), &log, &["hunter2 x"]);
        assert_eq!(text.unwrap(), "no start: start failed: bad word '***'");
    }

    #[test]
    fn a_cause_is_short_and_has_no_credentials_or_control_characters() {
        let log = "error: -o user=me,Password=s3cret,ro\u{1b}[2J\u{202e}\u{9b}x";
        assert_eq!(message_for("refused", log).unwrap(), "refused: -o user=me,Password=***,ro [2J x");
        for (error, shown) in [
            ("a.service: SetCredential=db:s3cret: unsupported", "a.service: SetCredential=***: unsupported"),
            ("Environment=A=1 B=s3cret%z: unknown specifier", "Environment=***: unknown specifier"),
            ("ExecStart=/bin/db -p 's3cret: a quote is open", "ExecStart=***: a quote is open"),
            ("--opt=password=s3cret at https://me:s3cret@host/x", "--opt=password=*** at https://***@host/x"),
        ] {
            assert_eq!(
                message_for("refused", &format!("error: {error}")).unwrap(),
                format!("refused: {shown}")
            );
        }
        let long = message_for("refused", &format!("error: {} the cause", "ü".repeat(9000))).unwrap();
        assert!(long.chars().count() < 400 && long.ends_with(" the cause"), "{long}");
    }
}
