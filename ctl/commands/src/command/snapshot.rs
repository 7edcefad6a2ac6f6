//! `snapshot`.

mod offline;
mod save;
mod schedule;

use std::io::ErrorKind;
use std::path::Path;

use muster_backup::Recipients;
use muster_proto::v1 as pb;
use muster_view::backup::BackupStatus;

use super::Run;
use crate::cli::backup::BackupVerb;
use crate::cli::snapshot::{RecipientArgs, SnapshotVerb};
use crate::cli::{Cli, Verb};
use crate::exit::Exit;
use crate::failure::Failure;
use crate::local;
use crate::output::Printer;

/// Runs a subcommand.
///
/// # Errors
/// As for any call; [`Failure::Backup`] for files.
pub async fn snapshot(run: &mut Run, verb: SnapshotVerb) -> Result<Exit, Failure> {
    match verb {
        SnapshotVerb::Save { file, recipients } => save::save(run, &file, public_keys(recipients)?).await?,
        SnapshotVerb::Schedule(args) => schedule::schedule(run, args).await?,
        SnapshotVerb::Status => {
            let view = run.client.get_backups(pb::GetBackupsRequest { stale: run.stale }).await?;
            run.out.show(&BackupStatus::from(view))?;
        }
        SnapshotVerb::Keygen { file } => offline::keygen(run.out, &file)?,
        SnapshotVerb::Inspect { file, key } => offline::inspect(run.out, &file, key.as_deref())?,
    }
    Ok(Exit::Done)
}

/// Runs the subcommands that need no cluster.
pub fn without_cluster(cli: &Cli, out: Printer) -> Option<Result<Exit, Failure>> {
    let (Verb::Snapshot { verb } | Verb::Backup { verb: BackupVerb::Snapshot(verb) }) = &cli.verb else {
        return None;
    };
    let result = match verb {
        SnapshotVerb::Keygen { file } => offline::keygen(out, file),
        SnapshotVerb::Inspect { file, key } => offline::inspect(out, file, key.as_deref()),
        SnapshotVerb::Save { .. } | SnapshotVerb::Schedule(_) | SnapshotVerb::Status => return None,
    };
    Some(result.map(|()| Exit::Done))
}

/// The public keys on the command line, if any. They are checked here, so that a private key never leaves this host.
fn public_keys(args: RecipientArgs) -> Result<Vec<String>, Failure> {
    let mut keys = args.recipient;
    for file in &args.recipients_file {
        let read = local::read_recipients(file)
            .map_err(|source| Failure::Io { doing: "reading the recipients", source })?;
        keys.extend(read.map_err(unusable)?);
    }
    if keys.is_empty() {
        return Ok(keys);
    }
    Recipients::parse(&keys).map(|keys| keys.to_strings()).map_err(|error| Failure::Usage(error.to_string()))
}

pub(super) fn unusable(error: impl std::fmt::Display) -> Failure {
    Failure::Backup { message: error.to_string(), exit: Exit::BadFile }
}

pub(super) fn cannot_write(file: &Path, error: &std::io::Error) -> Failure {
    let file = file.display();
    let (message, exit) = match error.kind() {
        ErrorKind::AlreadyExists => {
            (format!("{file} exists and was not replaced; use another name"), Exit::Exists)
        }
        ErrorKind::BrokenPipe => {
            (format!("cannot write {file}: {error}; check the program that reads it"), Exit::Failed)
        }
        _ => (
            format!("cannot write {file}: {error}; check the path, its permissions and the free space"),
            Exit::Failed,
        ),
    };
    Failure::Backup { message, exit }
}
