//! `service restore`: begins, rolls back or finishes the restore of a service's data. The cluster does the work, so the command
//! can be interrupted and repeated.

use muster_core::problem::kind;
use muster_proto::v1 as pb;
use muster_view::data_backup::{DataBackups, DataRestore, ServiceBackup, ServiceRestored};
use muster_view::outcome::Outcome;
use muster_view::state::{DataRestoreStage as Stage, HasState, ReplicaState, ReplicationState, ServiceState};
use pb::restore_service_request::Act;

use super::specs;
use crate::cli::backup::RestoreArgs;
use crate::command::backup::kit;
use crate::command::{Run, find_service};
use crate::exit::Exit;
use crate::failure::Failure;
use crate::render::data_backup::{next_steps, restore_text};
use crate::time_format::iso;
use crate::wait::service::Running;
use crate::wait::{Verdict, backups};

/// `service restore`.
pub async fn restore(run: &mut Run, args: &RestoreArgs) -> Result<Exit, Failure> {
    let request =
        pb::RestoreServiceRequest { request: None, service: args.service.clone(), act: Some(act(args)?) };
    let name = args.copy.as_ref().unwrap_or(&args.service);
    let before = run.client.data_backups(false).await?;
    confirm(run, args, &before).await?;
    run.wait_at_most(backups::STORE_TIME);
    let reply = run.client.restore_service(request).await?;
    let mut outcome = Outcome::new(reply.outcome.unwrap_or_default(), name, "");
    let is_start = !args.rollback && !args.finish;
    let mut now = run.client.data_backups(false).await?;
    if is_start && !outcome.changed {
        outcome.warnings.extend(restore_of(&before, name).and_then(not_repeated));
    }
    // The wait may never end, if the data of that restore was lost since.
    outcome.warnings.iter().for_each(|warning| run.out.warn(warning));
    let shown_warnings = outcome.warnings.len();

    if !args.detach && !args.finish {
        let revision = restore_of(&now, name).map(|it| it.revision);
        let (after, status) = follow(run, name, revision, args.rollback).await?;
        now = after;
        let undone = status.problems.iter().filter(|problem| problem.kind == kind::RELEASE_UNDONE);
        outcome.warnings.extend(undone.map(|problem| problem.message.clone()));
        if is_start && find_service(&status, name)?.state() == ServiceState::Stopped {
            outcome.warnings.push(format!("service {name} is stopped; run 'musterctl service start {name}'"));
        }
    }
    let restore = restore_of(&now, name).cloned();
    if let Some(restore) = &restore {
        outcome.message = match restore.stage {
            Stage::Finished if args.finish && outcome.changed => {
                format!("the restore of service {name} is finished, and its hosts delete the unused data")
            }
            _ if args.finish => format!("service {name} keeps no unused data (nothing to do)"),
            _ => format!("service {name} {}", restore_text(restore)),
        };
    }
    outcome.warnings.iter().skip(shown_warnings).for_each(|warning| run.out.warn(warning));
    let file = reply.copy.map(|spec| specs::to_file([&specs::to_spec(spec)?])).transpose()?;
    let result = ServiceRestored { outcome, restore, file };
    if let Some(file) = &result.file {
        run.out.show_file(&result, file)?;
        run.out.note(&result.outcome.message);
    } else {
        run.out.show_outcome(&result)?;
    }
    result.restore.iter().flat_map(next_steps).for_each(|step| run.out.note(&step));
    Ok(Exit::Done)
}

fn act(args: &RestoreArgs) -> Result<Act, Failure> {
    let kit = args.kit.as_deref().map(kit::read).transpose()?;
    Ok(match (args.rollback, args.finish) {
        (true, _) => Act::Rollback(true),
        (_, true) if args.accept_loss => Act::FinishAcceptingLoss(true),
        (_, true) => Act::Finish(true),
        _ => Act::Start(pb::StartServiceRestore {
            to_ms: args.to.map(|to| to.0),
            accept_loss: args.accept_loss,
            copy_name: args.copy.clone().unwrap_or_default(),
            kit: kit.map(|kit| pb::SecretText { text: kit.print().to_string() }),
        }),
    })
}

fn restore_of<'a>(backups: &'a DataBackups, name: &str) -> Option<&'a DataRestore> {
    backups.restores.iter().find(|restore| restore.service == name)
}

/// Asks before data is replaced or deleted. No answer is needed to follow a restore that is in progress.
async fn confirm(run: &mut Run, args: &RestoreArgs, backups: &DataBackups) -> Result<(), Failure> {
    let name = &args.service;
    let to = args.to.map(|to| iso(to.0));
    if args.copy.is_some() || args.rollback {
        return Ok(());
    } else if backups.services.iter().all(|it| it.service != *name) {
        find_service(&run.client.get_status(false).await?, name)?;
    }
    let last = restore_of(backups, name).filter(|last| args.finish || last.to == to);
    run.confirm(match (args.finish, last.map(|last| &last.stage)) {
        (true, None | Some(Stage::Finished | Stage::Failed)) | (false, Some(Stage::Preparing | Stage::Stopping | Stage::Restored)) => return Ok(()),
        (true, _) if args.accept_loss => format!(
            "the unused data of service {name} will be deleted on every host; it may be the only copy that works, until another restore has succeeded"
        ),
        (true, Some(Stage::Reverting | Stage::RolledBack)) => {
            format!("the restored data of service {name} will be deleted on every host, with all writes to it")
        }
        (true, _) => format!("the data that service {name} had before its restore will be deleted on every host, after which no rollback is possible"),
        (false, _) => format!(
            "service {name} will restart with the data of {}, without any later writes (its present data is kept for a rollback)",
            describe_data(backups.services.iter().find(|it| it.service == *name), args)
        ),
    })
}

/// Names the time of the data that a restore will give. Only PostgreSQL can return to any time.
fn describe_data(backups: Option<&ServiceBackup>, args: &RestoreArgs) -> String {
    let is_continuous = backups.is_some_and(|it| it.method.as_deref() == Some("postgres"));
    let latest = backups.and_then(|it| it.last_backup.as_ref());
    let archived = backups.and_then(|it| it.restorable.as_ref());
    let data = match (args.to, latest, archived) {
        (Some(to), ..) if is_continuous => iso(to.0),
        (None, Some(_), Some(archived)) if is_continuous => {
            format!("the end of its WAL archive, which is known to reach {}", archived.until)
        }
        (to, Some(latest), _) if to.is_none_or(|to| latest.time_ms <= to.0) => {
            format!("its backup of {}", latest.time)
        }
        (Some(to), ..) => format!("its last backup before {}", iso(to.0)),
        (None, ..) => "its latest backup".to_owned(),
    };
    if args.accept_loss { format!("{data}, or with earlier data if that is damaged") } else { data }
}

/// The same command can mean a new restore days later, so its lack of an effect must be visible.
fn not_repeated(earlier: &DataRestore) -> Option<String> {
    let remedy = match earlier.stage {
        Stage::Restored => "check the data and use --rollback or --finish",
        Stage::Finished => "remove the copy",
        _ => return None,
    };
    Some(format!(
        "nothing was changed, because this restore was already requested at {}; to restore again, {remedy} first",
        earlier.since
    ))
}

/// Waits for the restore that was requested at `revision`, and then until the service serves.
async fn follow(
    run: &mut Run,
    name: &str,
    revision: Option<u64>,
    is_rollback: bool,
) -> Result<(DataBackups, pb::ClusterStatus), Failure> {
    let mut running = Running::new(vec![name.to_owned()]).or_stopped();
    let ended = |message, hint| Verdict::Over(Failure::Ended { message, hint });
    let replaced = || {
        let hint = format!("see 'musterctl service history {name}'");
        ended(format!("another request has changed the restore of service {name}"), Some(hint))
    };
    backups::until(run, |backups, status, now| {
        let Some(restore) = restore_of(backups, name).filter(|it| Some(it.revision) == revision) else {
            return replaced();
        };
        let progress = restore.progress.as_deref().unwrap_or_default();
        match (&restore.stage, is_rollback) {
            (Stage::Preparing, _) => Verdict::Waiting(vec![format!("the restore of {name}: {progress}")]),
            (Stage::Stopping | Stage::Reverting, _) => {
                Verdict::Waiting(vec![format!("{name} to switch its data")])
            }
            (Stage::Failed, false) => {
                ended(format!("service {name} {}", restore_text(restore)), Some(remedy(restore)))
            }
            (Stage::Restored, true) => ended(format!("service {name} was not rolled back: {progress}"), None),
            // The service may have been down before, which a cancellation does not change.
            (Stage::Failed, true) => Verdict::Done,
            (Stage::RolledBack, false) | (Stage::Unknown(_), _) => replaced(),
            (Stage::Restored | Stage::RolledBack | Stage::Finished, _) => {
                with_way_out(database_serves(status, name, running.evaluate(status, now)), restore)
            }
        }
    })
    .await
}

/// Narrows the verdict on all instances to the primary, because a standby's host may be gone.
fn database_serves(status: &pb::ClusterStatus, name: &str, all: Verdict) -> Verdict {
    let replication = find_service(status, name).ok().and_then(|service| service.replication.as_ref());
    match (replication, all) {
        (Some(now), _) if now.state() == ReplicationState::Serving => Verdict::Done,
        (Some(now), Verdict::Waiting(_)) => {
            let notable = now.instances.iter().filter_map(|replica| match replica.state() {
                _ if !replica.problem.is_empty() => {
                    Some(format!("{} ({})", replica.instance, replica.problem))
                }
                ReplicaState::Copying if !replica.message.is_empty() => {
                    Some(format!("{} ({})", replica.instance, replica.message))
                }
                _ => None,
            });
            Verdict::Waiting(notable.chain([format!("a primary of {name}: {}", now.obstacle)]).collect())
        }
        (_, all) => all,
    }
}

/// Names the next commands while a service does not serve after the switch of its data.
fn with_way_out(verdict: Verdict, restore: &DataRestore) -> Verdict {
    let Verdict::Waiting(mut conditions) = verdict else { return verdict };
    let name = &restore.service;
    let remedy = match restore.stage {
        Stage::Restored => format!("run 'musterctl service restore {name} --rollback'"),
        Stage::RolledBack => {
            format!("run 'musterctl service restore {name} --finish --accept-loss', and restore again")
        }
        _ => return Verdict::Waiting(conditions),
    };
    if let Some(last) = conditions.last_mut() {
        last.push_str(&format!(" (if it cannot start, {remedy})"));
    }
    Verdict::Waiting(conditions)
}

fn remedy(failed: &DataRestore) -> String {
    match failed.copy {
        true => format!(
            "repeat the restore, or remove the empty copy with 'musterctl service remove {}'",
            failed.service
        ),
        false => {
            "its data is unchanged; 'musterctl backup status' shows the times that can be restored".to_owned()
        }
    }
}
