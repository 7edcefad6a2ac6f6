//! Verifies that the disk of the Raft log accepts writes and has space. An idle cluster would not notice otherwise.

use std::fs::File;
use std::io::{self, Write};
use std::path::Path;
use std::time::Duration;

use muster_core::problem::{Problem, kind};

use super::{Findings, HUNG_AFTER, Inspection, Monitor, off_thread, record};
use muster_storage::directory::{HEADROOM_BYTES, is_short_of_space};
use muster_storage::reserve::Reserve;

/// The interval between two test writes.
const INTERVAL: Duration = Duration::from_secs(5);
/// The file that is written.
const FILE: &str = "disk-probe";

/// The free space on the disk.
enum Space {
    Enough,
    Low,
    /// The log has used a part of its reserve, or has none.
    Full,
}

impl Monitor {
    pub(super) async fn watch_disk(&self, findings: &Findings) {
        let name = &self.name;
        let shown = self.raft_dir.display();
        loop {
            let on_hang = || {
                let message = format!(
                    "the disk of {name} is hung: a write to {shown} has not completed within {} s; check the device and \
                     the kernel log",
                    HUNG_AFTER.as_secs()
                );
                record(findings, Inspection::Disk, vec![Problem::new(kind::DISK_HUNG, message)]);
            };
            let directory = self.raft_dir.clone();
            let probed = off_thread(move || write(&directory).map(|()| space(&directory)), on_hang).await;
            let problem = match probed.and_then(|written| written) {
                Ok(Space::Enough) => None,
                Ok(Space::Full) => Some(Problem::new(
                    kind::DISK_LOW,
                    format!(
                        "the disk of {name} is full under {shown}; its agent exits when the space reserved for the \
                         Raft log is used up; free some space now"
                    ),
                )),
                Ok(Space::Low) => Some(Problem::new(
                    kind::DISK_LOW,
                    format!(
                        "{name} has less than {} MiB free under {shown}; free some space",
                        HEADROOM_BYTES >> 20
                    ),
                )),
                Err(error) => {
                    Some(Problem::new(kind::DISK_FAILED, format!("{name} cannot write to {shown}: {error}")))
                }
            };
            record(findings, Inspection::Disk, problem.into_iter().collect());
            tokio::time::sleep(INTERVAL).await;
        }
    }
}

fn write(directory: &Path) -> io::Result<()> {
    let mut file = File::options().write(true).create(true).truncate(false).open(directory.join(FILE))?;
    file.write_all(b"Muster rewrites this file to test the disk.\n")?;
    file.sync_data()
}

/// Allocates the log's reserve if possible, and classifies the remaining space.
fn space(directory: &Path) -> Space {
    let is_full = Reserve::new(directory).replenish().unwrap_or_else(|error| {
        tracing::debug!(%error, "cannot reserve disk space for the log");
        error.kind() == io::ErrorKind::StorageFull
    });
    match (is_full, is_short_of_space(directory)) {
        (true, _) => Space::Full,
        (false, true) => Space::Low,
        (false, false) => Space::Enough,
    }
}
