//! Arguments of `backup` and `service restore`.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use clap_complete::ArgValueCandidates;
use muster_core::time::Timestamp;

use super::snapshot::SnapshotVerb;
use crate::complete;
use crate::time_format::parse_zoned;

/// Subcommands.
#[derive(Debug, Subcommand)]
pub enum BackupVerb {
    /// Back up the cluster state and the data of all services to an S3 bucket or a directory
    Enable(EnableArgs),
    /// Stop taking backups; existing ones are kept and can be restored
    #[command(after_help = "To resume, run 'musterctl backup enable' with the same URL and kit.

Example:
  musterctl backup disable")]
    Disable,
    /// Confirm that a base backup follows the gap in a database's own WAL archive
    #[command(
        after_help = "This applies to a database with its own archive_command, whose base backups Muster cannot list. Take
the base backup first.

Example:
  musterctl backup dismiss-gap orders-db"
    )]
    DismissGap {
        /// Service name
        #[arg(add = ArgValueCandidates::new(complete::services))]
        service: String,
    },
    /// `status`, and the subcommands for files with the cluster state.
    #[command(flatten)]
    Snapshot(SnapshotVerb),
}

/// Arguments of `backup enable`.
#[derive(Debug, Args)]
#[command(
    after_help = "Every host tests the store first. The command then writes the recovery kit, and returns once each backup has
passed a restore test. Each PostgreSQL service restarts its instances, with one switchover.

The keys of an S3 store come from AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or else from an existing kit or a
prompt. Repeat the command with the same kit to keep waiting, or to change those keys.

Examples:
  musterctl backup enable https://s3.example.com/bucket --kit site.kit
  musterctl backup enable https://s3.example.com/bucket/prod --region eu-central-1 --kit site.kit
  musterctl backup enable /mnt/backups/muster --kit site.kit"
)]
pub struct EnableArgs {
    /// An existing bucket with an optional path, or a directory that every host has mounted
    pub url: String,
    /// Recovery kit to create or to reuse; keep it secret and outside the cluster
    #[arg(long, value_name = "FILE")]
    pub kit: PathBuf,
    /// S3 region [default: that of an existing kit, or us-east-1]
    #[arg(long)]
    pub region: Option<String>,
    /// CA certificates that verify the store [default: those of an existing kit, or of each host]
    #[arg(long, value_name = "FILE")]
    pub ca_file: Option<PathBuf>,
    /// Do not wait for the first backups and restore tests
    #[arg(long)]
    pub detach: bool,
}

/// Arguments of `service restore`.
#[derive(Debug, Args)]
#[command(
    after_help = "The data is restored beside the running service, which stops only for the switch. The previous data stays until
--finish. The cluster continues if this command is interrupted; run it again to keep waiting.

'musterctl backup status' shows the possible times. Volumes and dumps return to their latest backup up to that time.

Examples:
  musterctl service restore db --to '2026-03-01 12:00+01'
  musterctl service restore db --rollback     return to the previous data
  musterctl service restore db --finish       delete the data that is not in use
  musterctl service restore db --to 2026-03-01T11:00:00Z --as db-copy > db-copy.toml
  musterctl service restore db --as db-staging --kit prod.kit"
)]
pub struct RestoreArgs {
    /// Service name
    #[arg(add = ArgValueCandidates::new(complete::services))]
    pub service: String,
    /// Time to return to, with its zone, such as 2026-03-01T11:00:00Z [default: the latest data]
    #[arg(long, value_name = "TIME", value_parser = parse_zoned)]
    pub to: Option<Timestamp>,
    /// Create a copy with this name, and leave the service unchanged
    #[arg(long = "as", value_name = "NAME", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub copy: Option<String>,
    /// Recovery kit of another cluster, from whose backups the copy is made
    #[arg(long, value_name = "FILE", requires = "copy")]
    pub kit: Option<PathBuf>,
    /// Restore up to a gap in the WAL archive, or an earlier backup than a damaged one; with --finish, delete the unused
    /// data although the service does not run
    #[arg(long)]
    pub accept_loss: bool,
    /// Cancel the restore, or return to the previous data without the writes since the restore
    #[arg(long, conflicts_with_all = ["to", "copy", "kit", "accept_loss", "finish"])]
    pub rollback: bool,
    /// Delete the data that is not in use, on every host (asks for confirmation)
    #[arg(long, conflicts_with_all = ["to", "copy", "kit"])]
    pub finish: bool,
    /// Do not wait for the result
    #[arg(long)]
    pub detach: bool,
}
