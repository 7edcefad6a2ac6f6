//! The backup file: the cluster state and the keys of its secrets, encrypted with [age](https://age-encryption.org/v1).
//!
//! The `format` module describes the plaintext. The cluster has only public keys, so it can check a backup before it
//! encrypts it, but not afterwards.

#![forbid(unsafe_code)]

mod checksum;
mod envelope;
mod error;
mod format;
mod keys;
mod kit;
mod reader;
mod store;
mod writer;

use muster_core::id::SecretKeyId;
use muster_core::state::State;
use muster_core::time::Timestamp;
use zeroize::Zeroizing;

pub use checksum::{Checksum, Digest};
pub use envelope::Envelope;
pub use error::{BackupError, KeyError, ReadError, WriteError};
pub use format::{FORMAT_VERSION, MAX_BACKUP_BYTES};
pub use keys::{KeyPair, PrivateKeys, Recipients, read_recipients_file};
pub use kit::{Kit, KitError};
pub use reader::{decrypt, examine, inspect, read};
pub use store::{IfExists, final_name_of_partial, store};
pub use writer::encrypt;

/// The content of a backup.
pub struct Backup {
    /// The state, with CA keys and sealed secrets. In a backup that was read, `cluster` is set and session keys are zero.
    pub state: State,
    /// The keys with which the secrets are sealed. A key that the state names but no secret uses may be absent.
    pub secret_keys: Vec<(SecretKeyId, Zeroizing<Vec<u8>>)>,
    /// When the state was read.
    pub created: Timestamp,
    /// The node that made the backup.
    pub node: String,
    /// The version of Muster that made the backup.
    pub version: String,
}

impl std::fmt::Debug for Backup {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Backup")
            .field("revision", &self.state.revision)
            .field("created", &self.created)
            .field("node", &self.node)
            .field("version", &self.version)
            .finish_non_exhaustive()
    }
}
