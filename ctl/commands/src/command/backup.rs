//! `backup`: manages the backup repository.

mod enable;
pub(super) mod kit;

use muster_proto::v1 as pb;

use super::{Run, snapshot};
use crate::cli::backup::BackupVerb;
use crate::cli::snapshot::SnapshotVerb;
use crate::console;
use crate::exit::Exit;
use crate::failure::Failure;

/// Runs a subcommand.
///
/// # Errors
/// As for any call; [`Failure::Backup`] for files.
pub async fn backup(run: &mut Run, verb: BackupVerb) -> Result<Exit, Failure> {
    match verb {
        BackupVerb::Enable(args) => enable::enable(run, &args).await?,
        BackupVerb::Disable => {
            let reply = run.client.disable_backups().await?;
            run.acted(reply, "cluster", "backups are disabled; the existing ones are kept")?;
        }
        BackupVerb::DismissGap { service } => {
            let request = pb::DismissGapRequest { request: None, service: service.clone() };
            let reply = run.client.dismiss_gap(request).await?;
            run.acted(reply, &service, &format!("the gap in the archive of service {service} is dismissed"))?;
        }
        BackupVerb::Snapshot(SnapshotVerb::Status) if !shows_snapshots(run).await => {
            let backups = run.client.data_backups(run.stale).await?;
            run.out.show(&backups)?;
        }
        BackupVerb::Snapshot(verb) => return snapshot::snapshot(run, verb).await,
    }
    Ok(Exit::Done)
}

/// Only an admin may read the schedule of snapshots, and the HTTP API has a separate route for it. If the role is unknown, the
/// next call reports the error.
async fn shows_snapshots(run: &mut Run) -> bool {
    let is_admin = |caller: pb::CallerView| caller.role() == pb::UserRole::Admin;
    !console::is_captured() && run.client.get_caller(pb::GetCallerRequest {}).await.ok().is_none_or(is_admin)
}
