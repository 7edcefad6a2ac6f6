//! Loads the state from which a cluster is recovered.

use std::path::Path;
use std::sync::Arc;

use muster_backup::{Backup, Kit};
use muster_cluster::raft::Position;
use muster_cluster::raft::offline::{self, KnownHosts, Replayed};
use muster_cluster::secrets::Keyring;
use muster_core::id::{SecretKeyId, SecretName};
use muster_core::refusal::Refusal;
use muster_core::state::{Cluster, State};
use muster_core::time::Timestamp;
use muster_storage::directory::DataDirectory;
use muster_storage::keys;
use muster_storage::seal::SealingKey;

use super::RecoverError;
use crate::command::CommandError;
use crate::node::NodeError;

/// The state of a backup or of this member.
pub(super) struct Source {
    /// The state, without secrets that cannot be decrypted.
    pub(super) state: State,
    pub(super) cluster: Cluster,
    /// The keys of the secrets.
    pub(super) keys: Vec<SealingKey>,
    /// The secrets whose key is missing.
    pub(super) lost_secrets: Vec<SecretName>,
    /// The last log entry. The term of a backup is unknown, and zero.
    pub(super) last: Position,
    /// The time up to which the state is known to be complete.
    pub(super) time: Timestamp,
    pub(super) known: KnownHosts,
    /// A short description for the operator.
    pub(super) description: String,
    /// The kit, if the services' data is restored too.
    pub(super) kit: Option<Kit>,
}

impl Source {
    pub(super) fn from_backup(file: &Path, key: &Path) -> Result<Self, RecoverError> {
        let name = file.file_name().unwrap_or_default().to_string_lossy();
        Self::from_decrypted(muster_backup::read(file, key)?, format!("backup {name}"))
    }

    pub(super) fn from_decrypted(backup: Backup, description: String) -> Result<Self, RecoverError> {
        let keys = backup.secret_keys.iter().filter_map(|(_, bytes)| SealingKey::from_bytes(bytes)).collect();
        let mut known = KnownHosts::default();
        known.add(&backup.state);
        let last = Position { term: 0, index: backup.state.revision.0 };
        let source = Self::new(Replayed { state: backup.state, last, known }, keys, description)?;
        Ok(Self { time: source.time.max(backup.created), ..source })
    }

    pub(super) fn from_member(directory: &DataDirectory) -> Result<Self, CommandError> {
        let no_log = || RecoverError::NoLog(directory.path().to_owned());
        let identity = directory.identity().ok_or_else(no_log)?;
        let replayed = replay(directory)?.ok_or_else(no_log)?;
        let keyring = Keyring::open(directory.path()).map_err(NodeError::from)?;
        let held = replayed.state.secret_keys.iter().filter_map(|key| keyring.get(key.id));
        let keys = held.filter_map(|key| SealingKey::from_bytes(key.bytes())).collect();
        Ok(Self::new(replayed, keys, format!("the log of {}", identity.node_name))?)
    }

    fn new(replayed: Replayed, keys: Vec<SealingKey>, description: String) -> Result<Self, RecoverError> {
        let Replayed { mut state, last, known } = replayed;
        let cluster = state.cluster.clone().ok_or(Refusal::NoCluster)?;
        // A key that no node has would keep every other node from becoming a voter.
        let is_held = |id: SecretKeyId| keys.iter().any(|key| key.fingerprint() == id.0);
        state.secret_keys.retain(|key| is_held(key.id));
        let lost = state.secrets.iter().filter(|(_, secret)| !is_held(secret.key));
        let lost_secrets: Vec<SecretName> = lost.map(|(name, _)| name.clone()).collect();
        for name in &lost_secrets {
            state.secrets.remove(name);
        }
        Ok(Self { time: state.now, state, cluster, keys, lost_secrets, last, known, description, kit: None })
    }

    /// The addresses of all hosts.
    pub(super) fn addresses(&self) -> Vec<String> {
        self.known.hosts.values().flatten().cloned().collect()
    }
}

/// Applies this host's whole log. A worker has none.
pub(super) fn replay(directory: &DataDirectory) -> Result<Option<Replayed>, NodeError> {
    if directory.identity().is_none() || !directory.raft().exists() {
        return Ok(None);
    }
    Ok(offline::replay(&directory.raft(), Arc::new(keys::storage_key(directory.path())?))?)
}

/// [`replay`] for a recovery that does not depend on this log.
pub(super) fn replay_if_readable(directory: &DataDirectory) -> Option<Replayed> {
    let warn = |error: &NodeError| {
        crate::command::note(&format!(
            "warning: continuing without the hosts and voters in this host's log: {error}"
        ));
    };
    replay(directory).inspect_err(warn).ok().flatten()
}
