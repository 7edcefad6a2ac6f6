//! Operations on backups.

mod condition;
mod create;
mod save;
mod volatile;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use muster_auth::api_error::ApiError;
use muster_auth::note::CallSummary;
use muster_backup::Recipients;
use muster_core::command::Command;
use muster_core::refusal::Refusal;
use muster_core::scheduler::span;
use muster_core::state::State;
use muster_core::state::backup::{
    BackupCommand, BackupDestination, BackupSchedule, MAX_RESULT_BYTES, SavedBackup,
};
use muster_core::time::Timestamp;
use muster_proto::v1;

pub(super) use self::condition::problems;
pub use self::condition::{FIRST_RETRY, next_due};
pub use self::create::{Created, create};
pub use self::volatile::volatility;
use super::call_summary::Summarize;
use super::forward::CallKind;
use super::{CallContext, OpResult, Operations, convert};

/// How long the examination of a backup directory may delay a new schedule. After that, the first backup examines it.
const DIRECTORY_CHECK_LIMIT: Duration = Duration::from_secs(2);
/// The longest interval between scheduled backups.
const MAX_INTERVAL: Duration = Duration::from_secs(366 * 24 * 3600);
/// The length of a SHA-256 checksum in hexadecimal.
const CHECKSUM_DIGITS: usize = 64;

impl Operations {
    /// Returns the backup schedule and the latest results.
    pub(crate) async fn get_backups(
        &self,
        context: &CallContext,
        request: v1::GetBackupsRequest,
    ) -> OpResult<v1::BackupsView> {
        let kind = CallKind::Read { stale: request.stale };
        self.on_leader(context, kind, request, |state, _| async move {
            let data = self.data_backups(Arc::clone(&state), String::new()).await?;
            Ok(view(&state, self.handles.proposer.now(&state), data))
        })
        .await
    }

    /// Sets or removes the backup schedule.
    pub(crate) async fn set_backup_schedule(
        &self,
        context: &CallContext,
        request: v1::SetBackupScheduleRequest,
    ) -> OpResult<v1::ActReply> {
        context.summarize(&request);

        self.on_leader(context, CallKind::Write, request, |state, request| async move {
            let schedule = request.schedule.map(|wire| self.checked_schedule(&state, wire)).transpose()?;
            if let Some(BackupDestination::Directory(path)) = schedule.as_ref().map(|it| &it.destination) {
                self.check_is_persistent(path).await?;
            }
            let (done, unchanged) = match &schedule {
                Some(schedule) => (
                    format!("snapshots are scheduled every {}", span(schedule.every)),
                    "the snapshot schedule is unchanged",
                ),
                None => ("the snapshot schedule was removed".to_owned(), "there is no snapshot schedule"),
            };
            let command = Command::Backup(BackupCommand::SetSchedule(schedule));
            self.act(context, request.request, command, done, unchanged).await
        })
        .await
    }

    /// Records that a client has stored a backup completely.
    pub(crate) async fn record_backup(
        &self,
        context: &CallContext,
        request: v1::RecordBackupRequest,
    ) -> OpResult<v1::ActReply> {
        context.summarize(&request);
        self.on_leader(context, CallKind::Write, request, |state, request| async move {
            let saved = muster_wire::saved_backup_from_proto(convert::required(request.backup, "backup")?)?;
            check_saved(&state, &saved)?;
            let saved = SavedBackup {
                // A time in the future would hide that later backups are missing.
                time: saved.time.min(self.handles.proposer.now(&state)),
                location: shortened(format!("{} (by {})", saved.location, context.actor.name)),
                scheduled: false,
                ..SavedBackup::clone(&saved)
            };
            let command = Command::Backup(BackupCommand::Saved(Arc::new(saved)));
            self.act(
                context,
                request.request,
                command,
                "the snapshot is recorded",
                "the snapshot is recorded",
            )
            .await
        })
        .await
    }

    /// Refuses a directory whose backups would be deleted. Each leader also examines its own view before it writes a backup.
    async fn check_is_persistent(&self, path: &str) -> Result<(), Refusal> {
        let directory = PathBuf::from(path);
        let mut threads = self.backup_threads.lock().await;
        match threads.run(path, DIRECTORY_CHECK_LIMIT, move || volatility(&directory)).await {
            Ok(Some(why)) if path.starts_with('/') => {
                Err(Refusal::InvalidSetting { object: "snapshot schedule", why })
            }
            Ok(_) | Err(_) => Ok(()),
        }
    }

    /// Fills in the recipients, and performs the checks that `apply` cannot.
    fn checked_schedule(
        &self,
        state: &State,
        wire: v1::BackupSchedule,
    ) -> Result<Arc<BackupSchedule>, ApiError> {
        let mut schedule = Arc::unwrap_or_clone(muster_wire::schedule_from_proto(wire));
        schedule.recipients = recipients_or_scheduled(state, &schedule.recipients)?.to_strings();
        let why = match &schedule.destination {
            _ if schedule.every > MAX_INTERVAL => {
                format!("the interval is longer than {}", span(MAX_INTERVAL))
            }
            BackupDestination::Directory(path)
                if std::path::Path::new(path).starts_with(&self.handles.data_dir) =>
            {
                format!(
                    "{path} is inside the data directory, which a recovery replaces; use another directory"
                )
            }
            BackupDestination::Directory(_) | BackupDestination::Command(_) => return Ok(Arc::new(schedule)),
        };
        Err(Refusal::InvalidSetting { object: "snapshot schedule", why }.into())
    }
}

/// The given recipients, or else those of the schedule.
fn recipients_or_scheduled(state: &State, given: &[String]) -> Result<Recipients, ApiError> {
    let keys = match &state.backups.schedule {
        _ if !given.is_empty() => given,
        Some((schedule, _)) => schedule.recipients.as_slice(),
        None => {
            return Err(ApiError::Invalid(
                "no recipient was given, and there is no snapshot schedule that names one; add --recipient with a \
                 public key from 'musterctl snapshot keygen'"
                    .to_owned(),
            ));
        }
    };
    Recipients::parse(keys).map_err(|error| ApiError::Invalid(error.to_string()))
}

/// A revision in the future would keep later backups from replacing this one as the last good backup.
fn check_saved(state: &State, saved: &SavedBackup) -> Result<(), ApiError> {
    let checksum = &saved.checksum;
    let why = if saved.revision > state.revision {
        format!("its revision {} is after the cluster's revision {}", saved.revision, state.revision)
    } else if checksum.len() != CHECKSUM_DIGITS || !checksum.bytes().all(|digit| digit.is_ascii_hexdigit()) {
        "its checksum is not a SHA-256 checksum in hexadecimal".to_owned()
    } else {
        return Ok(());
    };
    Err(ApiError::Invalid(format!("cannot record the snapshot: {why}")))
}

/// Shortens a location or an error message to the length that the state accepts.
#[must_use]
pub fn shortened(mut text: String) -> String {
    const MARK: &str = "...";
    if text.len() > MAX_RESULT_BYTES {
        let end = (0..=MAX_RESULT_BYTES - MARK.len()).rev().find(|end| text.is_char_boundary(*end));
        text.truncate(end.unwrap_or_default());
        text.push_str(MARK);
    }
    text
}

fn view(state: &State, now: Timestamp, data: v1::DataBackupsView) -> v1::BackupsView {
    let backups = &state.backups;
    // After a failure the delay is known only to the leader's backup task.
    let next = if backups.last_failure.is_none() { next_due(state, now) } else { None };
    v1::BackupsView {
        state: condition::of(state, now).to_string(),
        schedule: backups.schedule.as_ref().map(|(schedule, _)| muster_wire::schedule_to_proto(schedule)),
        last_good: backups.last_good.as_deref().map(muster_wire::saved_backup_to_proto),
        last_failure: backups.last_failure.as_deref().map(muster_wire::failed_backup_to_proto),
        last_scheduled_ms: backups.last_scheduled.map_or(0, |time| time.0),
        next_ms: next.map_or(0, |time| time.0),
        now_ms: now.0,
        data: Some(data),
    }
}

impl Summarize for v1::SetBackupScheduleRequest {
    /// Without the command, whose arguments may hold a password.
    fn summary(&self) -> Option<CallSummary> {
        let target = self.schedule.as_ref().map_or_else(
            || "off".to_owned(),
            |schedule| format!("every={}s keep={}", schedule.every_ms / 1000, schedule.keep),
        );
        Some(CallSummary::new("snapshot schedule", target))
    }
}

impl Summarize for v1::RecordBackupRequest {
    fn summary(&self) -> Option<CallSummary> {
        let revision = self.backup.as_ref().map_or(0, |backup| backup.revision);
        Some(CallSummary::new("snapshot save", format!("record revision={revision}")))
    }
}
