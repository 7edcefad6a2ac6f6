//! `snapshot schedule`.

use std::time::Duration;

use muster_proto::v1 as pb;
use muster_view::state::{BackupState, HasState};
use tokio::time::{Instant, sleep};

use super::public_keys;
use crate::cli::snapshot::ScheduleArgs;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::progress::Progress;
use crate::run::Run;
use crate::time_format::as_ms;

/// How often the result of the first snapshot is requested.
const POLL: Duration = Duration::from_millis(200);

pub(super) async fn schedule(run: &mut Run, args: ScheduleArgs) -> Result<(), Failure> {
    let ScheduleArgs { every, keep, recipients, directory, command, off, detach } = args;
    let recipients = public_keys(recipients)?;
    let schedule = every.zip(keep).map(|(every, keep)| pb::BackupSchedule {
        recipients,
        every_ms: as_ms(every),
        keep,
        directory,
        command,
    });
    let mut reply =
        run.client.set_backup_schedule(pb::SetBackupScheduleRequest { request: None, schedule }).await?;
    if !off && !detach {
        let view = first_result(run).await?;
        if let Some(failure) = view.last_failure {
            let message = format!(
                "the schedule is set, but its latest snapshot failed on {} and will be retried: {}",
                failure.node, failure.message
            );
            return Err(Failure::Backup { message, exit: Exit::Failed });
        }
        match view.last_good {
            _ if view.schedule.is_none() => {
                reply.warnings.push("the schedule has been removed again".to_owned())
            }
            _ if view.state() == BackupState::Held => {
                reply.warnings.push("no snapshot is written before 'musterctl recover finish'".to_owned());
            }
            Some(last) => {
                reply.message += &format!("; the latest snapshot is {}, made by {}", last.location, last.node)
            }
            None => {}
        }
    }
    run.acted(reply, "backup schedule", "")
}

/// Waits until the schedule has succeeded or failed once, or cannot run.
async fn first_result(run: &mut Run) -> Result<pb::BackupsView, Failure> {
    let waiting_for = vec!["the first snapshot (see 'musterctl snapshot status')".to_owned()];
    let progress = Progress::new(run.out.draws_progress());
    progress.show(&waiting_for);
    loop {
        let view = run.client.get_backups(pb::GetBackupsRequest { stale: false }).await?;
        let has_result = view.last_scheduled_ms > 0 || view.last_failure.is_some();
        if has_result || view.schedule.is_none() || view.state() == BackupState::Held {
            return Ok(view);
        }
        if Instant::now() + 2 * POLL >= run.client.deadline() {
            return Err(Failure::TimedOut { limit: run.client.limit(), waiting_for, goes_on: true });
        }
        sleep(POLL).await;
    }
}
