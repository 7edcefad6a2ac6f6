//! Backs up the snapshots of a service's volumes with restic, and restores their files for an import (B7, B12, B15).

use muster_base::clock;
use muster_core::repository::{DataSource, JobOrder, JobOutcome, SNAPSHOT_DIRECTORY, TakenBackup, Work};
use muster_core::time::Timestamp;
use muster_core::volume::staging::TEST;
use tokio::process::Command;

use super::fallback::restore_first;
use super::restic::{Restic, Uploaded};
use super::space;
use crate::replica::backend::{Error, Progress};
use crate::task_clock;
use crate::volume::{Staging, VolumeError};

/// The most passes over files that are in use. Each one reads only the files that have changed.
const LIVE_PASSES: u32 = 4;

pub(crate) async fn run(order: &JobOrder, progress: &Progress) -> Result<JobOutcome, Error> {
    let DataSource::Volumes(data) = &order.data else {
        return Err(Error::Failed(format!("the service {} has no volumes", order.service)));
    };
    let restic = Restic::new(&order.access)?.with_cache();
    let restorer =
        |id| Restorer { restic: &restic, staging: Staging::new(data, &order.service, id), progress };

    match &order.work {
        Work::Backup { keep, tested, is_independent, .. } => {
            // The snapshots were taken just before this program started.
            let time = clock::wall_now();
            restic.prepare(*is_independent).await?;

            // With relative paths, each volume is a directory at the top of the backup, with the attributes of its root.
            let source = |command: &mut Command| {
                command.current_dir(SNAPSHOT_DIRECTORY).args(data.volumes.iter().map(|(name, _)| name));
            };
            if !data.is_live {
                let uploaded = restic.upload(source, progress).await?;
                return restic.complete(uploaded, time, *keep, tested.as_deref()).await;
            }

            let (uploaded, changed) = upload_live_files(&restic, source, progress).await?;
            let mut outcome = restic.complete(uploaded, time, *keep, tested.as_deref()).await?;
            if let JobOutcome::BackedUp { problem, .. } = &mut outcome
                && changed > 0
            {
                problem.get_or_insert(format!(
"{changed} files kept changing during the backup, and may be inconsistent in it, because volumes without DRBD have no \
snapshots; install DRBD on two hosts, or keep such data in a managed database"
));
            }
            Ok(outcome)
        }
        Work::Test(backup) => restorer(TEST).test(backup).await,
        Work::Restore { data: id, to, accept_loss, .. } => restorer(id).restore(*to, *accept_loss).await,
    }
}

/// V18: uploads files that their service may be writing, until one pass finds none that has changed since the previous pass.
/// Returns the last upload, and the number of files that had changed.
async fn upload_live_files(
    restic: &Restic,
    source: impl Fn(&mut Command),
    progress: &Progress,
) -> Result<(Uploaded, u64), Error> {
    for pass in 1..LIVE_PASSES {
        // A pass fails if a file is deleted just before it is read.
        if let Ok(uploaded) = restic.upload(&source, progress).await
            && uploaded.files_changed == 0
            && (pass > 1 || uploaded.files_new == 0)
        {
            return Ok((uploaded, 0));
        }
    }
    let uploaded = restic.upload(&source, progress).await?;
    let changed = uploaded.files_changed;
    Ok((uploaded, changed))
}

struct Restorer<'a> {
    restic: &'a Restic,
    staging: Staging,
    progress: &'a Progress,
}

impl Restorer<'_> {
    async fn test(&self, backup: &TakenBackup) -> Result<JobOutcome, Error> {
        self.on_disk(Staging::delete).await?;
        if let Err(why) = space::check(&self.staging.path, backup.bytes) {
            return Ok(JobOutcome::Untested(why));
        }

        let begin = task_clock::now();
        let fetched = self.fetch(backup).await;
        let duration_ms = u64::try_from(begin.elapsed().as_millis()).unwrap_or(u64::MAX);

        let deleted = self.on_disk(Staging::delete).await;
        fetched.and(deleted)?;
        Ok(JobOutcome::Tested { label: backup.label.clone(), duration_ms })
    }

    async fn restore(&self, to: Option<Timestamp>, accept_loss: bool) -> Result<JobOutcome, Error> {
        // An import may already be reading the result of an earlier attempt.
        if let Some(point) = self.staging.completed() {
            return Ok(JobOutcome::Restored { point });
        }

        let candidates = self.restic.select(to, accept_loss).await?;
        restore_first(candidates, accept_loss, |backup| self.restore_backup(backup)).await
    }

    async fn restore_backup(&self, backup: TakenBackup) -> Result<JobOutcome, Error> {
        self.on_disk(Staging::delete).await?;

        let bytes = backup.bytes;
        let point = backup.time;
        let has_space = self.on_disk(move |staging| staging.check_space(bytes)).await;
        has_space.map_err(|error| Error::Full(error.to_string()))?;

        let prepare = async {
            self.fetch(&backup).await?;
            // Small files take more space than their sizes.
            self.on_disk(|staging| staging.check_space(0)).await?;
            self.on_disk(move |staging| staging.complete(point)).await
        };
        let prepared = prepare.await;

        if prepared.is_err() {
            let _repeated_by_the_agent = self.on_disk(Staging::delete).await;
        }
        prepared.map(|()| JobOutcome::Restored { point })
    }

    async fn fetch(&self, backup: &TakenBackup) -> Result<(), Error> {
        self.on_disk(Staging::create).await?;
        self.restic.restore(backup, &self.staging.path, &[], self.progress).await?;
        self.progress.send_replace(Some("checking that the files fit into the volumes".to_owned()));
        self.on_disk(Staging::fit_volumes).await
    }

    /// Runs a step on another thread, because it may visit every file.
    async fn on_disk(
        &self,
        step: impl FnOnce(&Staging) -> Result<(), VolumeError> + Send + 'static,
    ) -> Result<(), Error> {
        let staging = self.staging.clone();
        let ended =
            tokio::task::spawn_blocking(move || step(&staging).map_err(|error| error.to_string())).await;
        ended.unwrap_or_else(|error| Err(error.to_string())).map_err(Error::Failed)
    }
}
