//! Writes scheduled backups while this node leads.

mod command;
mod directory;
mod name;

use std::sync::Arc;
use std::time::Duration;

use muster_api::backup::{Created, FIRST_RETRY, create, next_due, shortened};
use muster_api::handles::Handles;
use muster_api::subprocess::Threads;
use muster_backup::Recipients;
use muster_base::clock;
use muster_base::submit::Submit;
use muster_core::backoff::Backoff;
use muster_core::command::Command;
use muster_core::id::NodeName;
use muster_core::state::State;
use muster_core::state::backup::{
    BackupCommand, BackupDestination, BackupSchedule, FailedBackup, SavedBackup,
};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use self::name::BackupNames;

/// How often the schedule and the leadership are checked.
const POLL: Duration = Duration::from_millis(500);
/// The delay after a failure doubles from [`FIRST_RETRY`] to this.
const LONGEST_RETRY: Duration = Duration::from_secs(300);
/// How long a quorum may take to confirm the leadership.
const BARRIER_TIMEOUT: Duration = Duration::from_secs(2);

/// A schedule. It is compared by identity, because a schedule that is set again after another one starts afresh.
type Scheduled = Arc<BackupSchedule>;

/// Runs until `stop`.
pub async fn run(handles: Handles, stop: CancellationToken) {
    let mut task = BackupTask { handles, threads: Threads::default(), pace: None, examined: None };
    let running = async {
        loop {
            sleep(POLL).await;
            task.examine_directory().await;
            task.back_up_if_due().await;
        }
    };
    stop.run_until_cancelled(running).await;
}

struct BackupTask {
    handles: Handles,
    threads: Threads,
    pace: Option<Pace>,
    /// The schedule whose directory this node has found to be persistent.
    examined: Option<Scheduled>,
}

/// This node's own limit on the rate of attempts. It holds even if their results cannot be recorded, when retention would
/// otherwise replace all backups within seconds.
struct Pace {
    schedule: Scheduled,
    not_before: Instant,
    /// The delay after the next failure.
    retry: Duration,
}

/// A backup that has reached its destination.
struct Stored {
    saved: SavedBackup,
    /// Why older backups could not be removed.
    retention_failure: Option<String>,
}

impl BackupTask {
    /// Reports a schedule that counts as working although its backups do not last, without waiting for the next one. An older
    /// version, or a leader with other mounts, may have written them.
    async fn examine_directory(&mut self) {
        let state = self.handles.published.state.borrow().clone();
        let Some((scheduled, _)) = &state.backups.schedule else { return };
        let BackupDestination::Directory(path) = &scheduled.destination else { return };

        let counts_as_working =
            state.backups.last_scheduled.is_some() && state.backups.last_failure.is_none();
        if !counts_as_working
            || self.handles.raft.leader() != Some(self.handles.me.0)
            || self.examined.as_ref().is_some_and(|examined| Arc::ptr_eq(examined, scheduled))
        {
            return;
        }

        let mut states = self.handles.published.state.clone();
        let replaced = async { drop(states.wait_for(|state| !is_current(state, scheduled)).await) };
        let finding = tokio::select! {
            biased;
            () = replaced => return,
            finding = directory::examine(&mut self.threads, path) => finding,
        };

        match finding {
            Some(why) => self.record_failure(why).await,
            None => self.examined = Some(Arc::clone(scheduled)),
        }
    }

    async fn back_up_if_due(&mut self) {
        if self.due().is_none() {
            return;
        }

        // A new leader may not have applied its predecessor's last result yet.
        let confirmed = timeout(BARRIER_TIMEOUT, self.handles.raft.read_barrier()).await;
        let Ok(Ok(())) = confirmed else { return };
        let Some((state, scheduled)) = self.due() else { return };

        let began = clock::monotonic();
        let mut states = self.handles.published.state.clone();
        let replaced = async { drop(states.wait_for(|state| !is_current(state, &scheduled)).await) };
        let result = tokio::select! {
            biased;
            // The result would be taken for that of the new schedule.
            () = replaced => return,
            result = self.back_up(&state, &scheduled) => result,
        };

        self.set_pace(scheduled, result.is_ok().then_some(began));
        match result {
            Ok(Stored { saved, retention_failure }) => {
                tracing::info!(
                    location = saved.location,
                    bytes = saved.bytes,
                    "a scheduled snapshot was saved"
                );
                self.record(BackupCommand::Saved(Arc::new(saved))).await;
                if let Some(message) = retention_failure {
                    self.record_failure(message).await;
                }
            }
            Err(message) => self.record_failure(message).await,
        }
    }

    /// The state and its schedule, if this node leads and should write a backup now.
    fn due(&self) -> Option<(Arc<State>, Scheduled)> {
        let state = self.handles.published.state.borrow().clone();
        let (scheduled, _) = state.backups.schedule.clone()?;
        let now = self.handles.proposer.now(&state);
        if self.handles.raft.leader() != Some(self.handles.me.0) || next_due(&state, now)? > now {
            return None;
        }

        if let Some(pace) = &self.pace
            && Arc::ptr_eq(&pace.schedule, &scheduled)
            && clock::monotonic() < pace.not_before
        {
            return None;
        }
        Some((state, scheduled))
    }

    /// `succeeded` is the start of the attempt, unless it failed.
    fn set_pace(&mut self, schedule: Scheduled, succeeded: Option<Instant>) {
        let known = self.pace.take().filter(|pace| Arc::ptr_eq(&pace.schedule, &schedule));
        let retry = known.map_or(FIRST_RETRY, |pace| pace.retry);

        let (not_before, retry) = match succeeded {
            Some(began) => (began.checked_add(schedule.every).unwrap_or(began), FIRST_RETRY),
            None => (clock::monotonic() + retry, Backoff::new(FIRST_RETRY, LONGEST_RETRY).after(retry)),
        };
        self.pace = Some(Pace { schedule, not_before, retry });
    }

    async fn back_up(&mut self, state: &State, schedule: &BackupSchedule) -> Result<Stored, String> {
        let cluster = state.cluster.as_ref().ok_or("there is no cluster yet")?;
        let recipients = Recipients::parse(&schedule.recipients).map_err(|error| error.to_string())?;
        let created = create(&self.handles, state, recipients).await.map_err(|error| error.to_string())?;
        let Created { file, saved } = created;

        let names = BackupNames::of(cluster);
        let name = names.name(saved.time, saved.revision);
        let (location, retention_failure) = match &schedule.destination {
            BackupDestination::Directory(path) => {
                let location = std::path::Path::new(path).join(&name).display().to_string();
                let job = directory::Job { directory: path.into(), names, name, keep: schedule.keep, file };
                (location, directory::store(&mut self.threads, job).await?)
            }
            BackupDestination::Command(line) => {
                let environment = [
                    ("MUSTER_BACKUP_NAME", name.clone()),
                    ("MUSTER_BACKUP_PREFIX", names.prefix().to_owned()),
                    ("MUSTER_BACKUP_KEEP", schedule.keep.to_string()),
                    ("MUSTER_BACKUP_BYTES", saved.bytes.to_string()),
                    ("MUSTER_BACKUP_SHA256", saved.checksum.clone()),
                ];
                command::run(&mut self.threads, line, &environment, &file, command::TIME_LIMIT).await?;
                (format!("{name} (by the backup command)"), None)
            }
        };

        let saved = SavedBackup { location: shortened(location), scheduled: true, ..saved };
        Ok(Stored { saved, retention_failure })
    }

    async fn record_failure(&self, message: String) {
        tracing::warn!(error = message, "a scheduled snapshot failed");
        let Ok(node) = NodeName::new(&self.handles.name) else { return };
        let time = self.handles.proposer.now(&self.handles.published.state.borrow());
        let failed = FailedBackup { time, node, message: shortened(message) };
        self.record(BackupCommand::Failed(Arc::new(failed))).await;
    }

    async fn record(&self, result: BackupCommand) {
        if let Err(error) = self.handles.proposer.submit(Command::Backup(result)).await {
            tracing::warn!(%error, "cannot record the result of a scheduled snapshot");
        }
    }
}

fn is_current(state: &State, schedule: &Scheduled) -> bool {
    state.backups.schedule.as_ref().is_some_and(|(current, _)| Arc::ptr_eq(current, schedule))
}
