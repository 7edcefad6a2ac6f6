//! Waits for files that are replaced while their tasks keep running.

use muster_core::spec::ServiceSpec;
use muster_proto::v1 as pb;
use muster_view::state::{FileState, HasState};
use tokio::time::{Instant, sleep};

use super::service::output::with_current_output;
use super::{Verdict, pause_after};
use crate::failure::Failure;
use crate::progress::Progress;
use crate::run::Run;

/// Waits until all hosts have the files of these services as of `revision`.
///
/// # Errors
/// The message of a host on which a file failed, or [`Failure::TimedOut`].
pub async fn until_current<'a>(
    run: &mut Run,
    specs: impl Iterator<Item = &'a ServiceSpec>,
    revision: u64,
) -> Result<(), Failure> {
    for spec in specs.filter(|spec| spec.files().any(|file| file.is_live())) {
        run.has_progressed();
        until_service_is_current(run, spec, revision).await?;
    }
    Ok(())
}

async fn until_service_is_current(run: &mut Run, spec: &ServiceSpec, revision: u64) -> Result<(), Failure> {
    let progress = Progress::new(run.out.draws_progress());
    let request = pb::ListFilesRequest { service: spec.name.to_string(), revision, local_only: false };
    let mut missing = Vec::new();
    for look in 0.. {
        match run.client.list_files(request.clone()).await.map(|reply| evaluate(spec, &reply)) {
            Ok(Verdict::Done) => return Ok(()),
            Ok(Verdict::Waiting(pending)) => missing = pending,
            Err(failure) if failure.is_unanswered() && run.client.is_worth_waiting() => {
                if missing.is_empty() {
                    missing.push(format!("the hosts of {} to report their files ({failure})", spec.name));
                }
            }
            Ok(Verdict::Over(failure)) | Err(failure) => return Err(failure),
        }
        progress.show(&missing);
        let pause = pause_after(look);
        if Instant::now() + pause >= run.client.deadline() {
            break;
        }
        sleep(pause).await;
    }
    let failure = Failure::TimedOut { limit: run.client.limit(), waiting_for: missing, goes_on: true };
    Err(with_current_output(run, failure, &[request.service]).await)
}

/// Ignores the files whose changes restart the task; the rollout accounts for those.
fn evaluate(spec: &ServiceSpec, reply: &pb::ListFilesReply) -> Verdict {
    let is_live = |status: &&pb::FileStatus| {
        let tasks = spec.tasks.iter().filter(|task| task.name.as_str() == status.task);
        tasks.flat_map(|task| &task.files).any(|file| file.path == status.path && file.is_live())
    };
    let verdict = |file: &pb::FileStatus| {
        let place = format!("file {} of {} on {}", file.path, file.instance, file.node);
        match file.state() {
            FileState::Current => Verdict::Done,
            FileState::Failed => Verdict::Over(Failure::Ended {
                message: format!("{place} failed: {}", file.message),
                hint: Some(format!(
                    "correct the file and apply it again, or run 'musterctl service rollback {0}'; \
                     'musterctl service files {0}' shows all hosts",
                    spec.name
                )),
            }),
            _ if file.message.is_empty() => Verdict::Waiting(vec![place]),
            FileState::Pending | FileState::Unknown(_) => {
                Verdict::Waiting(vec![format!("{place}: {}", file.message)])
            }
        }
    };
    let unheard = |node| Verdict::Waiting(vec![format!("{node} to report the files of {}", spec.name)]);
    Verdict::all(reply.files.iter().filter(is_live).map(verdict).chain(reply.unheard.iter().map(unheard)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn outcome(files: &[(&str, &str)], unheard: &[&str]) -> String {
        let text = "[[service]]\nname = \"web\"\n[[service.task]]\nname = \"main\"\n\
                    [service.task.exec]\ncommand = [\"/bin/a\"]\n\
                    [[service.task.files]]\npath = \"live\"\ncontent = \"1\"\non_change = \"none\"\n\
                    [[service.task.files]]\npath = \"fixed\"\ncontent = \"2\"\n";
        let spec = crate::file::parse_bytes("web.toml", text.as_bytes()).unwrap().remove(0).spec;
        let file = |&(path, state): &(&str, &str)| pb::FileStatus {
            node: "n1".into(),
            instance: "web/0".into(),
            task: "main".into(),
            path: path.into(),
            state: state.into(),
            message: "why".into(),
            ..Default::default()
        };
        let unheard = unheard.iter().map(ToString::to_string).collect();
        match evaluate(&spec, &pb::ListFilesReply { files: files.iter().map(file).collect(), unheard }) {
            Verdict::Done => "done".to_owned(),
            Verdict::Waiting(missing) => missing.join("; "),
            Verdict::Over(failure) => failure.to_string(),
        }
    }

    #[test]
    fn every_host_must_report_its_live_files_as_current() {
        assert_eq!(outcome(&[("live", "current"), ("fixed", "pending")], &[]), "done");
        assert_eq!(outcome(&[("live", "pending")], &[]), "file live of web/0 on n1: why");
        assert_eq!(outcome(&[("live", "current")], &["n2"]), "n2 to report the files of web");
        assert_eq!(outcome(&[("live", "failed")], &["n2"]), "file live of web/0 on n1 failed: why");
    }
}
