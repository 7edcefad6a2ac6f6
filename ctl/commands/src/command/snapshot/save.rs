//! `snapshot save`.

use std::fs::OpenOptions;
use std::io::{self, IsTerminal, Write};
use std::path::Path;

use muster_backup::IfExists;
use muster_proto::v1 as pb;
use muster_view::backup::SnapshotSaved;

use super::cannot_write;
use crate::console;
use crate::failure::Failure;
use crate::local;
use crate::output::View;
use crate::output_path::OutputPath;
use crate::progress::Progress;
use crate::run::Run;

pub(super) async fn save(run: &mut Run, file: &Path, recipients: Vec<String>) -> Result<(), Failure> {
    let destination = OutputPath::of(file);
    check_destination(run, file, &destination)?;
    let progress = Progress::new(run.out.draws_progress());
    progress.show(&["the leader to encrypt and send the snapshot".to_owned()]);
    let download = run.client.download_snapshot(pb::SaveSnapshotRequest { recipients }).await?;
    drop(progress);
    if console::is_captured() {
        // It is not recorded as good, because the server cannot know whether the download is stored.
        return console::write(&download.file)
            .map_err(|source| Failure::Io { doing: "sending the snapshot", source });
    }
    let location = write(&destination, &download.file).map_err(|error| cannot_write(file, &error))?;
    let backup = pb::SavedBackup { location, ..download.backup };
    let recorded = if download.recordable {
        record(run, backup.clone()).await
    } else {
        run.out.note("the cluster records snapshots only once all of its agents are upgraded");
        false
    };
    let saved = SnapshotSaved { backup: backup.into(), recorded };
    if destination == OutputPath::Stdout {
        run.out.note(saved.table(&run.out.screen()).trim_end());
        return Ok(());
    }
    run.out.show_outcome(&saved)
}

fn check_destination(run: &mut Run, file: &Path, destination: &OutputPath) -> Result<(), Failure> {
    match destination {
        _ if run.stale => Err(Failure::Usage(
            "a snapshot needs a quorum, so --stale cannot be used; without a quorum, run 'muster recover' on \
             a surviving voter"
                .to_owned(),
        )),
        OutputPath::Stdout if !console::is_captured() && io::stdout().is_terminal() => {
            Err(Failure::Usage("a snapshot is binary; redirect stdout or name a file".to_owned()))
        }
        OutputPath::File { path, .. } if local::is_dir(path) => {
            Err(Failure::Usage(format!("{} is a directory; name a file in it", file.display())))
        }
        OutputPath::File { exists: true, .. } => {
            run.confirm(format!("{} exists and will be replaced", file.display()))?;
            // The time at the prompt does not count.
            run.client.set_limit(run.client.limit());
            Ok(())
        }
        OutputPath::Stdout | OutputPath::Stream(_) | OutputPath::File { .. } => Ok(()),
    }
}

/// Returns the location to record.
fn write(destination: &OutputPath, file: &[u8]) -> io::Result<String> {
    match destination {
        OutputPath::Stdout => {
            let mut stdout = io::stdout().lock();
            stdout.write_all(file).and_then(|()| stdout.flush())?;
            Ok("standard output".to_owned())
        }
        OutputPath::Stream(path) => {
            local::open_with(OpenOptions::new().append(true), path)?.write_all(file)?;
            Ok(path.display().to_string())
        }
        OutputPath::File { path, exists } => {
            local::store(path, file, if *exists { IfExists::Replace } else { IfExists::Fail })?;
            Ok(path.display().to_string())
        }
    }
}

/// The snapshot is good even if this fails.
async fn record(run: &mut Run, backup: pb::SavedBackup) -> bool {
    // A slow reader of stdout may have used up the time limit.
    run.client.set_limit(run.client.limit());
    let recorded =
        run.client.record_backup(pb::RecordBackupRequest { request: None, backup: Some(backup) }).await;
    recorded
        .inspect_err(|error| {
            run.out.warn(&format!("the snapshot was saved, but the cluster has not recorded it: {error}"))
        })
        .is_ok()
}
