//! Fetches the last output of a failing service. It uses the logs call, so the caller needs the role that reads logs.

use std::time::Duration;

use muster_proto::v1 as pb;
use muster_view::service::{Instance, Service};
use muster_view::state::{InstanceState, RolloutState, ServiceState};
use tokio::time::timeout;

use crate::failure::Failure;
use crate::output::plain;
use crate::run::Run;

/// The number of lines shown, and the characters of each.
const LINES: u16 = 10;
const LINE_CHARS: usize = 500;
/// The clock of an instance's host may be this far behind that of the leader, which has recorded the placement.
const CLOCK_TOLERANCE_MS: u64 = 100;
/// The longest wait for the lines. A host that does not respond must not delay the error.
const FETCH_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns the last lines that a failing service wrote, with a heading. `None` if it is not failing, wrote nothing, or the
/// caller may not read logs.
pub async fn last_output(run: &mut Run, service: &Service) -> Option<String> {
    if is_failing(service) { fetch(run, service).await } else { None }
}

fn has_failed(instance: &Instance) -> bool {
    instance.crash_loop || instance.state == InstanceState::Failed
}

fn is_failing(service: &Service) -> bool {
    service.paused().is_some()
        || service.state == ServiceState::Crashing
        || service.instances.iter().any(has_failed)
}

/// The instance whose output most probably explains a failure. That of an earlier version would mislead.
fn suspect(service: &Service) -> Option<&Instance> {
    let is_unready = |instance: &&Instance| {
        matches!(instance.state, InstanceState::Starting | InstanceState::Unhealthy | InstanceState::Stopping)
    };
    let instances = || service.instances.iter().filter(|instance| !instance.outdated);
    instances().find(|instance| has_failed(instance)).or_else(|| instances().find(is_unready))
}

/// The request for the lines that explain a failure, and the node that has written them, if only one can have.
fn logs_request(service: &Service) -> Option<(pb::LogsRequest, Option<String>)> {
    let request = pb::LogsRequest { tail: LINES.into(), ..Default::default() };
    // While a new version waits for a release command, no instance of it has written anything.
    if let Some(release) = &service.release {
        return Some((pb::LogsRequest { service: release.job.clone()?, run: release.run?, ..request }, None));
    }

    let rollout = service.rollout_status.clone().unwrap_or_default();
    let suspect = suspect(service);
    let index = suspect.and_then(|instance| instance.id.rsplit_once('/')?.1.parse().ok());
    let (index, node, since_ms) = match (rollout.failure, suspect) {
        (Some(failure), _) => (Some(failure.index), Some(failure.node), failure.placed_ms),
        // It may have written the cause on an earlier node.
        (None, Some(instance)) if has_failed(instance) => (index, None, rollout.began_ms),
        (None, Some(instance)) => (index, instance.node.clone(), instance.placed_ms),
        // Only instances of an earlier version can have written anything.
        (None, None) if rollout.began_ms > 0 && rollout.outdated > 0 => return None,
        (None, None) => (None, None, rollout.began_ms),
    };

    let since_ms = since_ms.saturating_sub(CLOCK_TOLERANCE_MS);
    Some((
        pb::LogsRequest { service: service.name.clone(), index, since_ms, all_hosts: true, ..request },
        node,
    ))
}

async fn fetch(run: &mut Run, service: &Service) -> Option<String> {
    if service.job.is_some() {
        return None;
    }
    let (request, node) = logs_request(service)?;
    let mut client = run.client.another();
    let mut lines = Vec::new();
    client.set_limit(FETCH_TIMEOUT);
    let read = async {
        let mut stream = client.logs(request).await.ok()?;
        while let Some(line) = stream.next(&mut client).await.ok()? {
            lines.push(line);
        }
        Some(())
    };
    // The lines that arrived before an error or the timeout are still useful.
    timeout(FETCH_TIMEOUT, read).await.ok();
    lines.retain(|line| node.as_ref().is_none_or(|node| line.node == *node));
    describe(&lines)
}

/// Adds to the error that ended a wait the last output of the first service that it names and that does not run properly.
pub async fn with_output(run: &mut Run, failure: Failure, services: Vec<pb::ServiceStatus>) -> Failure {
    with_output_of(run, failure, services, &[]).await
}

/// The same, but only for one of `subjects`, unless that is empty.
pub async fn with_output_of(
    run: &mut Run,
    failure: Failure,
    services: Vec<pb::ServiceStatus>,
    subjects: &[String],
) -> Failure {
    let candidates = candidates(&failure, &failure.to_string(), services, subjects);
    add_output(run, failure, candidates).await
}

/// The services whose output may be shown, in the order in which `text` names them. An error is about the first subject that it
/// names; others appear in it as dependencies or as users of a port.
fn candidates(
    failure: &Failure,
    text: &str,
    mut services: Vec<pb::ServiceStatus>,
    subjects: &[String],
) -> Vec<pb::ServiceStatus> {
    services.retain(|it| {
        mention(text, &it.name).is_some() && (subjects.is_empty() || subjects.contains(&it.name))
    });
    services.sort_by_key(|service| mention(text, &service.name));
    if !subjects.is_empty() && matches!(failure, Failure::Ended { .. }) {
        services.truncate(1);
    }
    services
}

/// The same for a wait that does not read the status. The services in `subjects` count as named.
pub async fn with_current_output(run: &mut Run, failure: Failure, subjects: &[String]) -> Failure {
    let mut client = run.client.another();
    client.set_limit(FETCH_TIMEOUT);
    let Ok(Ok(status)) = Box::pin(timeout(FETCH_TIMEOUT, client.get_status(false))).await else {
        return failure;
    };
    let text = format!("{failure} {}", subjects.join(" "));
    let candidates = candidates(&failure, &text, status.services, subjects);
    add_output(run, failure, candidates).await
}

async fn add_output(run: &mut Run, mut failure: Failure, candidates: Vec<pb::ServiceStatus>) -> Failure {
    let end = match &mut failure {
        Failure::Ended { message, .. } => Some(message),
        Failure::TimedOut { waiting_for, .. } => waiting_for.last_mut(),
        _ => None,
    };
    if let Some(end) = end
        && let Some(service) = candidates.into_iter().map(Service::from).find(is_in_doubt)
        && let Some(output) = Box::pin(fetch(run, &service)).await
    {
        // The error code follows the message, and must not read as part of the task's last line.
        *end = format!("{end}\n{output}\nend of output");
    }
    failure
}

/// The position of the first word of a text that names a service or one of its instances.
fn mention(text: &str, service: &str) -> Option<usize> {
    text.split([' ', '/', ',', ';', ':']).position(|word| word == service)
}

/// Whether the output of a service may explain why a wait failed. An instance that runs now may have just been restarted.
fn is_in_doubt(service: &Service) -> bool {
    is_failing(service)
        || service.release.is_some()
        || suspect(service).is_some()
        || service.instances.iter().any(|instance| instance.restarts > 0)
        || service.rollout_status.as_ref().is_some_and(|rollout| rollout.state == RolloutState::Reverted)
}

/// Formats the last lines of the instance and node that wrote most recently.
fn describe(lines: &[pb::LogLine]) -> Option<String> {
    let newest = lines.iter().max_by_key(|line| line.time_ms)?;
    let mut own: Vec<_> =
        lines.iter().filter(|l| l.node == newest.node && l.instance == newest.instance).collect();
    own.sort_by_key(|line| line.time_ms);
    let mut text = format!("last output of {} on {}:", newest.instance, newest.node);
    for line in own.iter().skip(own.len().saturating_sub(LINES.into())) {
        let whole = plain::without_colours(&String::from_utf8_lossy(&line.line));
        let shown: String = whole.trim_end().chars().take(LINE_CHARS).collect();
        let cut = if shown.len() < whole.trim_end().len() { " [truncated]" } else { "" };
        text.push_str(&format!("\n  {} | {}{cut}", line.task, plain::one_line(&shown)));
    }
    Some(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_service_is_named_by_itself_or_by_an_instance() {
        let texts = ["waiting for web/0 on n1", "the rollout of web is paused", "waiting for web-2/0 on n1"];
        assert_eq!(texts.map(|text| mention(text, "web").is_some()), [true, true, false]);
    }

    #[test]
    fn a_service_that_an_error_only_mentions_is_not_shown() {
        let message = "service web cannot be placed on any node: port 80 is used by api".to_owned();
        let failure = Failure::Ended { message: message.clone(), hint: None };
        let services =
            ["api", "web"].map(|name| pb::ServiceStatus { name: name.into(), ..Default::default() });
        for subjects in [vec!["web".to_owned()], vec!["api".to_owned(), "web".to_owned()]] {
            assert_eq!(candidates(&failure, &message, services.to_vec(), &subjects), services[1..]);
        }
    }

    #[test]
    fn only_the_newest_attempt_is_shown() {
        let line = |node: &str, time_ms, text: &str| pb::LogLine {
            node: node.to_owned(),
            instance: "web/0".to_owned(),
            task: "main".to_owned(),
            line: text.to_owned().into(),
            time_ms,
            ..Default::default()
        };
        let lines = [
            line("n2", 5, "starting"),
            line("n2", 6, "\x1b[1;31mno\x1b[0m such file"),
            line("n1", 2, "earlier"),
        ];
        let expected = "last output of web/0 on n2:\n  main | starting\n  main | no such file";
        assert_eq!(describe(&lines).as_deref(), Some(expected));
        assert_eq!(describe(&[]), None);
    }
}
