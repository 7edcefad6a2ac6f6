//! Follows the restores of a rebuilt cluster, and reports each service's recovery point.

use std::time::Duration;

use muster_commands::exit::Exit;
use muster_commands::failure::Failure;
use muster_commands::output::Printer;
use muster_commands::render::setup::{RestoredService, SetupReport};
use muster_view::state::{BackupCondition, DataRestoreStage, ServiceState};
use serde_json::Value;

use super::facts::{Facts, Host, items, text, texts};
use super::failed;
use super::remote::Remote;

/// The wait ends if no restore reports progress for this long. The restores continue.
const STALL_TIMEOUT: Duration = Duration::from_secs(1800);
/// Each look opens an SSH connection.
const LOOK_EVERY: Duration = Duration::from_secs(2);

/// The state of all services with data.
#[derive(Debug, Default)]
struct Progress {
    /// One line for each restore that has not ended.
    running: Vec<String>,
    ended: Vec<RestoredService>,
}

/// Waits for the restores, and prints the report.
pub async fn follow(
    remote: Remote,
    out: Printer,
    member: &Host,
    mut report: SetupReport,
) -> Result<(), Failure> {
    report.restores = await_restores(remote, out, member).await?;
    let failures = report.restores.iter().filter_map(|it| Some((&it.service, it.failure.as_ref()?)));
    let failures: Vec<String> =
        failures.map(|(name, cause)| format!("service {name} was not restored: {cause}")).collect();
    out.show_outcome(&report)?;
    if failures.is_empty() {
        return Ok(());
    }
    Err(Failure::Setup {
        message: failures.join("\n"),
        hint: "the cluster runs; remove the cause, and run 'musterctl service restore NAME'",
        exit: Exit::Failed,
    })
}

/// Waits until the services that are not stopped run.
pub async fn await_services(remote: Remote, out: Printer, member: &Host) -> Result<(), Failure> {
    out.note("waiting for the services");
    let facts = remote.call(member, &["await_services"]).await.map_err(|cause| Failure::Setup {
        message: member.about(&format!("wait for the services: {cause}")),
        hint: "the cluster and its data are restored; see 'musterctl status'",
        exit: Exit::Failed,
    })?;
    texts(&facts.json("outcome").unwrap_or_default()["warnings"])
        .iter()
        .for_each(|warning| out.warn(warning));
    Ok(())
}

async fn await_restores(
    remote: Remote,
    out: Printer,
    member: &Host,
) -> Result<Vec<RestoredService>, Failure> {
    let mut shown = Vec::new();
    loop {
        let next = async {
            loop {
                let progress = poll_progress(remote, member).await?;
                if progress.running.is_empty() || progress.running != shown {
                    return Ok::<_, Failure>(progress);
                }
                tokio::time::sleep(LOOK_EVERY).await;
            }
        };
        let Ok(progress) = tokio::time::timeout(STALL_TIMEOUT, next).await else {
            shown.push(format!(
                "no progress for {} minutes; see 'musterctl status'",
                STALL_TIMEOUT.as_secs() / 60
            ));
            return Err(failed(shown));
        };
        let Progress { running, ended } = progress?;
        if running.is_empty() {
            return Ok(ended);
        }
        running.iter().filter(|line| !shown.contains(*line)).for_each(|line| out.note(line));
        shown = running;
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

/// A lost connection or an election does not end the wait.
async fn poll_progress(remote: Remote, member: &Host) -> Result<Progress, Failure> {
    let progress = match remote.try_call(member, &["restore_status"], &[]).await {
        Ok(facts) => progress(&facts),
        Err(error) if error.is_transient => None,
        Err(error) => return Err(failed(vec![member.about(&error.message)])),
    };
    Ok(progress.unwrap_or_else(|| Progress {
        running: vec![member.about("it does not report the restores; trying again")],
        ended: Vec::new(),
    }))
}

fn progress(facts: &Facts) -> Option<Progress> {
    let backups = facts.json("backups")?;
    let status = facts.json("status")?;
    let base = facts.json("recovery")?["base"].as_u64();
    let exists =
        |it: &&Value| it["condition"].as_str().map(BackupCondition::from) != Some(BackupCondition::Closed);
    let mut progress = Progress::default();
    for service in items(&backups["services"]).filter(exists).map(|it| text(&it["service"])) {
        // The saved state also has the restores of the old cluster.
        let restore = items(&backups["restores"])
            .find(|it| it["service"] == service && it["revision"].as_u64() >= base);
        let field = |name: &str| restore.and_then(|restore| restore[name].as_str());
        let (point, failure) = match field("stage").map(DataRestoreStage::from) {
            Some(DataRestoreStage::Preparing | DataRestoreStage::Stopping) => {
                progress.running.push(format!(
                    "restoring {service}: {}",
                    field("progress").unwrap_or("switching to the data")
                ));
                continue;
            }
            Some(DataRestoreStage::Failed) => (None, Some(field("progress").unwrap_or_default().to_owned())),
            _ => (field("point").map(str::to_owned), None),
        };
        let state =
            items(&status["services"]).find(|it| it["name"] == service).and_then(|it| it["state"].as_str());
        let stopped = state.map(ServiceState::from) == Some(ServiceState::Stopped);
        progress.ended.push(RestoredService { service, point, stopped, failure });
    }
    Some(progress)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_a_restore_of_the_new_cluster_gives_a_recovery_point() {
        let restores = [("old", 9, "finished"), ("new", 10, "finished"), ("bad", 10, "failed"), ("busy", 11, "preparing")].map(
            |(name, revision, stage)| json!({ "service": name, "revision": revision, "stage": stage, "point": "T", "progress": "P" }),
        );
        let backups = json!({ "services": restores, "restores": restores });
        let facts =
            Facts::parse(&format!("backups={backups}\nstatus={{}}\nrecovery={}", json!({ "base": 10 })));
        let Progress { running, ended } = progress(&facts).unwrap();
        assert_eq!(running, ["restoring busy: P"]);
        let ended: Vec<_> = ended.iter().map(|it| (it.point.as_deref(), it.failure.as_deref())).collect();
        assert_eq!(ended, [(None, None), (Some("T"), None), (None, Some("P"))]);
    }
}
