//! Records this node's last contact with a quorum, which dates the start of an outage in which all voters restart.
//!
//! The record is the modification time of an empty file. It needs no sync, and a power failure cannot damage it.

use std::fs::OpenOptions;
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use muster_base::{blocking, clock};
use muster_cluster::raft::RaftHandle;
use muster_core::time::Timestamp;
use tokio::sync::watch;

const FILE: &str = "contact";
/// The interval between two records, and so the precision of the date.
const INTERVAL: Duration = Duration::from_secs(5);
/// After this many new records, a leader has dated the outage that preceded the agent's start.
const RECORDS_UNTIL_RECOVERED: u64 = 6;

/// Returns the record in the Raft directory, if there is one.
pub(super) fn read(directory: &Path) -> Option<Timestamp> {
    let modified = directory.join(FILE).metadata().ok()?.modified().ok()?;
    Some(Timestamp(0).plus(modified.duration_since(UNIX_EPOCH).ok()?))
}

fn write(directory: &Path, at: Timestamp) -> io::Result<()> {
    let file = OpenOptions::new().append(true).create(true).mode(0o600).open(directory.join(FILE))?;
    file.set_modified(UNIX_EPOCH + Duration::from_millis(at.0))
}

/// Keeps the record up to date, and withdraws the `previous` one when it is obsolete.
pub(super) async fn keep(directory: PathBuf, raft: RaftHandle, previous: watch::Sender<Option<Timestamp>>) {
    let mut records = 0;
    loop {
        tokio::time::sleep(INTERVAL).await;
        let Some(age) = raft.since_leader_contact().filter(|age| *age < INTERVAL) else { continue };
        records += 1;
        if records == RECORDS_UNTIL_RECOVERED {
            previous.send_replace(None);
        }
        let directory = directory.clone();
        let at = clock::wall_now().minus(age);
        // The monitor reports a full or failed disk.
        let _written = blocking::run(move || write(&directory, at)).await;
    }
}
