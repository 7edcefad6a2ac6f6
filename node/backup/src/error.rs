//! Why a backup cannot be read or written. Each message contains its cause, so none has a `source`.

use std::io;
use std::path::PathBuf;

/// Why a backup file cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// The key file is unusable.
    #[error(transparent)]
    Key(#[from] KeyError),
    /// The backup is unusable.
    #[error("cannot use the backup {}: {cause}", file.display())]
    File {
        /// The backup.
        file: PathBuf,
        /// The cause and the remedy.
        cause: ReadError,
    },
}

/// A defect in a backup.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// The system refused to open or read it.
    #[error("{0}; check the path and its permissions")]
    Io(io::Error),
    /// It has no bytes.
    #[error("the file is empty; copy it again or use another backup")]
    Empty,
    /// It is not in the binary age format.
    #[error("it is not a binary age file; use a file from 'musterctl snapshot save' or from the schedule")]
    NotAge,
    /// It decrypts to something else.
    #[error(
        "it is an age file, but not a Muster backup; use a file from 'musterctl snapshot save' or from the schedule"
    )]
    NotBackup,
    /// It is not as long as a complete backup.
    #[error(
        "it is truncated, or bytes were added to it: no complete backup has this length; copy it again or use \
         another backup"
    )]
    Truncated,
    /// Its bytes were changed.
    #[error("it is corrupt: {0}; copy it again or use another backup")]
    Corrupt(String),
    /// None of the keys decrypts it.
    #[error(
        "it was not encrypted to the given key (public key {public_keys}); use the private key of one of its recipients"
    )]
    WrongKey {
        /// The public keys that were tried, abbreviated.
        public_keys: String,
    },
    /// A newer Muster wrote it.
    #[error(
        "it has {kind} {found}, but this version of Muster supports up to {supported}; use the version of Muster \
         that wrote it, or a newer one"
    )]
    NewerFormat {
        /// The kind of version.
        kind: &'static str,
        /// The version in the backup.
        found: u32,
        /// The highest supported version.
        supported: u32,
    },
    /// It exceeds a limit.
    #[error(
        "{part} is larger than the limit of {limit} bytes; Muster writes no such backup, so check the file name"
    )]
    TooLarge {
        /// The part that is too large.
        part: &'static str,
        /// The limit in bytes.
        limit: u64,
    },
}

/// Why a key or a key file is unusable. No message contains a private key.
#[derive(Debug, thiserror::Error)]
pub enum KeyError {
    /// A file of keys is unusable.
    #[error("cannot use the key file {}: {cause}", file.display())]
    File {
        /// The file.
        file: PathBuf,
        /// The cause and the remedy.
        cause: String,
    },
    /// The recipients are invalid.
    #[error("{0}")]
    Recipients(String),
}

/// Why a backup cannot be made.
#[derive(Debug, thiserror::Error)]
pub enum WriteError {
    /// The encoded state does not read back.
    #[error("the state cannot be read back from its backup, which is a bug in Muster: {0}")]
    ReadBack(ReadError),
    /// A secret cannot be decrypted with the keys in the backup.
    #[error(
        "secret {name} could not be restored from this backup: {cause}; set it again with 'musterctl secret set', or \
         remove it"
    )]
    Secret {
        /// The secret.
        name: String,
        /// The cause.
        cause: String,
    },
    /// The state exceeds a limit of the format.
    #[error("{part} is larger than the limit of {limit} bytes; remove unused services and secrets")]
    TooLarge {
        /// The part that is too large.
        part: &'static str,
        /// The limit in bytes.
        limit: u64,
    },
    /// The age library failed.
    #[error("cannot encrypt the backup: {0}")]
    Encrypt(String),
}
