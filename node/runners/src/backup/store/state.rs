//! The backups of the cluster's state: one restic snapshot for each backup file (B5).

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::fs::File;
use std::time::Duration;

use muster_base::subprocess::{Keep, Leftovers};
use muster_core::repository::Access;
use muster_core::time::Timestamp;

use super::{StateFile, within};
use crate::backup::check_mounted;
use crate::backup::fallback::restore_first;
use crate::backup::memory_file::MemoryFile;
use crate::backup::restic::{self, Meter, Restic, Snapshot};
use crate::replica::backend::Error;
use crate::replica::process::{self, Output};

const FILE_NAME: &str = "state.age";
/// The time limit of the first request, after which a store that hangs is reported.
const OPEN_TIME: Duration = Duration::from_secs(40);
/// This many of the latest backups are kept, and the last one of each of [`KEPT_DAYS`] days.
const KEPT_LATEST: usize = 24;
const KEPT_DAYS: usize = 14;
/// Backups expire in batches, because that locks the repository.
const EXPIRY_BATCH: usize = 24;
const DAY_MS: u64 = 24 * 3600 * 1000;
/// The largest backup file, with a margin for its encryption.
const MAX_FILE_BYTES: usize = (1 << 30) + (1 << 20);

/// The incarnation and the revision of a state. Unlike times, they order the backups of different leaders.
type Version = (u64, u64);

fn version(snapshot: &Snapshot) -> Option<Version> {
    let incarnation = snapshot.hostname.parse().ok()?;
    Some((incarnation, snapshot.number("revision")?))
}

pub(super) async fn save(
    access: &Access,
    own: Version,
    time: Timestamp,
    file: &StateFile,
) -> Result<(), Error> {
    check_mounted(access).await?;
    let restic = Restic::new(access)?;
    let earlier = within(OPEN_TIME, restic.open()).await?;

    // Unlike a pipe, a file cannot end early, so the snapshot is complete at once.
    let input = MemoryFile::new(&file.0)?;
    let (incarnation, revision) = own;
    let tags = format!("{},revision={revision}", restic::tags(time, file.0.len() as u64));
    let mut command = restic.command("backup");
    command.args(["--stdin", "--stdin-filename", FILE_NAME]);
    command.args(["--host", &incarnation.to_string(), "--tag", &tags]);
    command.stdin(File::open(input.path()).map_err(Error::io("open", input.path()))?);
    let saved = restic::transfer(command, Meter::None).await;

    let expired = expired(&earlier, own);
    if saved.is_err() || expired.len() >= EXPIRY_BATCH {
        // Only stale locks are removed, because a former leader may still be writing.
        let unlocked = within(OPEN_TIME, restic.run("unlock", &[])).await;
        if saved.is_ok() && unlocked.is_ok() {
            let _repeated_by_the_next_backup = restic.forget(&expired).await;
        }
    }
    saved?;

    // B22: the kit restores the state of the highest incarnation.
    if earlier.iter().filter_map(version).any(|(other, _)| other > incarnation) {
        return Err(Error::Failed(
            "another cluster was rebuilt from these backups, and the recovery kit now restores that one; if it was \
             abandoned, run 'musterctl backup disable', and enable backups with another URL and a new kit"
                .to_owned(),
        ));
    }
    Ok(())
}

/// A cluster never removes the backups of its successor.
fn expired(all: &[Snapshot], own: Version) -> Vec<&str> {
    let mut older: Vec<_> =
        all.iter().filter(|snapshot| version(snapshot).is_some_and(|version| version <= own)).collect();
    older.sort_by_key(|snapshot| Reverse(version(snapshot)));

    let mut kept_days = BTreeSet::new();
    let mut expired = Vec::new();
    for (index, snapshot) in older.into_iter().enumerate() {
        // The latest come first, so the first one of a day is that day's last backup.
        let day = snapshot.number("time").map(|time| time / DAY_MS);
        if kept_days.len() < KEPT_DAYS && !kept_days.contains(&day) {
            kept_days.insert(day);
        } else if index >= KEPT_LATEST {
            expired.push(snapshot.id.as_str());
        }
    }
    expired
}

pub(super) async fn fetch(access: &Access, accept_loss: bool) -> Result<StateFile, Error> {
    check_mounted(access).await?;
    let restic = Restic::new(access)?;
    let all = within(OPEN_TIME, restic.restorable_snapshots(accept_loss)).await?;

    let mut candidates: Vec<_> = all.iter().filter(|snapshot| version(snapshot).is_some()).collect();
    candidates.sort_by_key(|snapshot| Reverse(version(snapshot)));
    if candidates.is_empty() {
        return Err(Error::Failed(format!(
            "{} has no backup in {}; check the recovery kit",
            access.location.url, access.path
        )));
    }

    restore_first(candidates, accept_loss, |snapshot| download(&restic, &snapshot.id)).await
}

async fn download(restic: &Restic, id: &str) -> Result<StateFile, Error> {
    let dump = process::spawn(restic.reader("dump").args([id, FILE_NAME]))?;
    let ended = dump.finish(&[], Keep::First(MAX_FILE_BYTES), Leftovers::Await, std::future::pending()).await;
    let ended = ended.map_err(|error| Error::Failed(format!("cannot wait for restic: {error}")))?;

    let stderr = String::from_utf8_lossy(&ended.stderr).into_owned();
    restic::success(Output { status: ended.status.unwrap_or_default(), stdout: String::new(), stderr })?;
    Ok(StateFile(ended.stdout))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_latest_and_daily_backups_stay_and_so_do_those_of_a_successor() {
        let hourly = |hour: u64| {
            let tags = [format!("revision={hour}"), format!("time={}", hour * DAY_MS / 24)];
            serde_json::from_value(serde_json::json!({"id": hour.to_string(), "hostname": "2", "tags": tags}))
                .unwrap()
        };
        let all: Vec<Snapshot> = (0..480).map(hourly).collect();
        let gone = expired(&all, (2, 480));
        let kept: Vec<_> = (0..480).filter(|hour| !gone.contains(&hour.to_string().as_str())).collect();
        assert_eq!(kept, (167..456).step_by(24).chain(456..480).collect::<Vec<_>>());
        assert!(expired(&all, (1, 9000)).is_empty());
    }
}
