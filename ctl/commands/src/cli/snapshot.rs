//! Arguments of `snapshot`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{ArgGroup, Args, Subcommand};

use crate::time_format::parse_duration;

/// Subcommands.
#[derive(Debug, Subcommand)]
pub enum SnapshotVerb {
    /// Show the times to which each service can be restored, and the snapshots of the cluster state
    Status,
    /// Generate a key pair for snapshots and print its public key; needs no cluster
    #[command(
        after_help = "The file holds the private key, in the format of age-keygen. Keep it outside the cluster: without it no
snapshot can be restored. An existing file is never replaced.

Example:
  musterctl snapshot keygen backup.key > backup.pub"
    )]
    Keygen {
        /// File to create, or - for stdout
        file: PathBuf,
    },
    /// Save an encrypted snapshot of the cluster state, including its secrets and its CA
    #[command(
        after_help = "The file appears only when it is complete, with mode 0600. Replacing a file needs confirmation.

Examples:
  musterctl snapshot save prod.age --recipients-file backup.pub
  musterctl snapshot save prod.age              encrypt to the recipients of the schedule
  musterctl snapshot save - | ssh vault 'cat > prod.age'"
    )]
    Save {
        /// File to write, or - for stdout
        file: PathBuf,
        /// The public keys.
        #[command(flatten)]
        recipients: RecipientArgs,
    },
    /// Verify a snapshot and summarize its content; needs no cluster
    #[command(
        after_help = "The exit status is 78 if the file is truncated, corrupt or encrypted to another key.

Examples:
  musterctl snapshot inspect prod.age --key backup.key
  musterctl snapshot inspect prod.age           check only the header and the length"
    )]
    Inspect {
        /// The snapshot, or - for stdin
        file: PathBuf,
        /// File with the private key; without it the content cannot be verified
        #[arg(long, value_name = "FILE")]
        key: Option<PathBuf>,
    },
    /// Set or remove the schedule on which the leader writes snapshots
    #[command(
        after_help = "The leader writes the first snapshot at once, and this command waits for the result. Any voter can be the
leader, so the directory or the program must exist on all of them.

A command receives the snapshot on stdin, its file name in MUSTER_BACKUP_NAME and the number to keep in
MUSTER_BACKUP_KEEP. It must finish within 10 minutes, and it removes old snapshots itself.

Examples:
  musterctl snapshot schedule --every 1h --keep 48 --recipients-file backup.pub --directory /mnt/backups/muster
  musterctl snapshot schedule --every 1h --keep 48 --command /usr/local/bin/upload-backup --bucket prod
  musterctl snapshot schedule --off"
    )]
    Schedule(ScheduleArgs),
}

/// The public keys to which snapshots are encrypted.
#[derive(Debug, Args)]
pub struct RecipientArgs {
    /// Public key to encrypt to (age1...); may be repeated [default: the recipients of the schedule]
    #[arg(long, value_name = "KEY")]
    pub recipient: Vec<String>,
    /// File with one public key per line; may be repeated
    #[arg(long, value_name = "FILE")]
    pub recipients_file: Vec<PathBuf>,
}

/// Arguments of `snapshot schedule`.
#[derive(Debug, Args)]
#[command(group(ArgGroup::new("destination").required(true).args(["directory", "command", "off"])))]
pub struct ScheduleArgs {
    /// Interval between snapshots, from 1s to 366d
    #[arg(long, value_name = "DURATION", value_parser = parse_duration, required_unless_present = "off")]
    pub every: Option<Duration>,
    /// Number of snapshots to keep, from 1 to 10000
    #[arg(long, value_name = "COUNT", required_unless_present = "off")]
    pub keep: Option<u32>,
    /// The public keys.
    #[command(flatten)]
    pub recipients: RecipientArgs,
    /// Existing directory on the leader's host, as an absolute path
    #[arg(long, value_name = "DIRECTORY")]
    pub directory: Option<String>,
    /// Program and arguments to run on the leader's host, without a shell; takes the rest of the command line
    #[arg(long, value_name = "PROGRAM", num_args = 1.., allow_hyphen_values = true)]
    pub command: Vec<String>,
    /// Remove the schedule; existing snapshots are kept
    #[arg(long, conflicts_with_all = ["every", "keep", "recipient", "recipients_file", "detach"])]
    pub off: bool,
    /// Do not wait for the first snapshot
    #[arg(long)]
    pub detach: bool,
}
