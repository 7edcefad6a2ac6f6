//! Commands that set the backup schedule and record results.

use std::sync::Arc;

use super::{Applied, Effect};
use crate::event::{Event, EventKind};
use crate::refusal::Refusal;
use crate::scheduler::span;
use crate::state::State;
use crate::state::backup::{BackupCommand, BackupSchedule, FailedBackup, MAX_RESULT_BYTES, SavedBackup};

const TOO_LONG: Refusal = Refusal::Limit { resource: "bytes in a backup result", limit: MAX_RESULT_BYTES };

impl State {
    pub(super) fn change_backups(&mut self, command: &BackupCommand, events: &mut Vec<Event>) -> Applied {
        match command {
            BackupCommand::SetSchedule(schedule) => self.set_backup_schedule(schedule.as_ref(), events),
            BackupCommand::Saved(saved) => self.record_backup(saved, events),
            BackupCommand::Failed(failed) => self.record_backup_failure(failed, events),
        }
    }

    fn set_backup_schedule(
        &mut self,
        schedule: Option<&Arc<BackupSchedule>>,
        events: &mut Vec<Event>,
    ) -> Applied {
        let known = self.backups.schedule.as_ref();
        if known.map(|(known, _)| known) == schedule {
            return Ok(Effect::NONE);
        }

        let message = match schedule {
            Some(schedule) => {
                schedule
                    .validate()
                    .map_err(|why| Refusal::InvalidSetting { object: "snapshot schedule", why })?;
                format!("snapshots are scheduled every {}", span(schedule.every))
            }
            None => "the snapshot schedule was removed".to_owned(),
        };

        let since = known.map_or(self.now, |(_, since)| *since);
        self.backups.schedule = schedule.map(|schedule| (Arc::clone(schedule), since));
        // A changed schedule is tried at once.
        self.backups.last_scheduled = None;
        self.backups.last_failure = None;

        events.push(self.event(EventKind::BackupScheduleChanged, message));
        Ok(Effect::CHANGED)
    }

    fn record_backup(&mut self, saved: &Arc<SavedBackup>, events: &mut Vec<Event>) -> Applied {
        if saved.location.len().max(saved.checksum.len()) > MAX_RESULT_BYTES {
            return Err(TOO_LONG);
        }

        if saved.scheduled {
            self.backups.last_scheduled = Some(saved.time);
            self.backups.last_failure = None;
        }
        if self.backups.last_good.as_ref().is_none_or(|last| last.revision <= saved.revision) {
            self.backups.last_good = Some(Arc::clone(saved));
        }

        let message = format!("a backup of revision {} was saved to {}", saved.revision, saved.location);
        let event = Event { node: Some(saved.node.clone()), ..self.event(EventKind::BackupSaved, message) };
        events.push(
            event
                .with("location", &saved.location)
                .with("bytes", saved.bytes)
                .with("checksum", &saved.checksum),
        );
        Ok(Effect::CHANGED)
    }

    fn record_backup_failure(&mut self, failed: &Arc<FailedBackup>, events: &mut Vec<Event>) -> Applied {
        if failed.message.len() > MAX_RESULT_BYTES {
            return Err(TOO_LONG);
        }

        self.backups.last_failure = Some(Arc::clone(failed));

        let message = format!("a scheduled snapshot failed on {}: {}", failed.node, failed.message);
        let event = Event { node: Some(failed.node.clone()), ..self.event(EventKind::BackupFailed, message) };
        events.push(event.with("error", &failed.message));
        Ok(Effect::CHANGED)
    }
}
