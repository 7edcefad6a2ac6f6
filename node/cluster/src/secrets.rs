//! Encrypts secrets and delivers them to the nodes that start tasks.
//!
//! ```text
//!   operator ─ value ─▶ leader ─ sealed ─▶ log, state, snapshots        Keyring: one file on each member of Raft
//!                                             │ (never to workers)        ▲            │
//!   Keeper: fetches keys that the state names ┼───────────────────────────┘            │ opens
//!                                             ▼                                        ▼
//!   node that is to run the task ◀─ value, over mutual TLS ─ a member ─ checked by State::secrets_for
//! ```
//!
//! **Architecture invariant:** a key exists only in the keyring file, in members' memory and on connections between
//! members. A plaintext value exists only on the wire and in the memory of members and of the node that starts the
//! task. The certificates of routes also go to ingress nodes.

pub mod certificates;
pub mod fetch;
pub mod keeper;
pub mod keyring;
pub mod repository;

use muster_core::command::SealedValue;
use muster_core::id::{ClusterId, SecretKeyId, SecretName};
use muster_core::refusal::Refusal;
use muster_core::state::State;
use muster_core::state::secret::Secret;
use zeroize::Zeroizing;

pub use self::keyring::{Keyring, KeyringError};
use muster_auth::api_error::ApiError;
use muster_storage::seal::{SealError, SealingKey};

/// The largest value, in bytes.
pub const MAX_VALUE_BYTES: usize = 32 * 1024;

const PLACE: &[u8] = b"muster secret 1";

/// Why a value can't be read here.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SecretError {
    /// The cluster has not been created yet.
    #[error("there is no cluster yet")]
    NoCluster,
    /// This node has not fetched the key yet.
    #[error("this node does not have the key {0} yet")]
    NoKey(SecretKeyId),
    /// Encryption or decryption failed.
    #[error("secret {name}: {source}")]
    Seal { name: SecretName, source: SealError },
}

impl From<SecretError> for ApiError {
    fn from(error: SecretError) -> Self {
        match error {
            SecretError::NoCluster => Self::Refused(Refusal::NoCluster),
            SecretError::NoKey(_) | SecretError::Seal { .. } => Self::NoSecretKey(error.to_string()),
        }
    }
}

/// The associated data of an encrypted value, so that it cannot be decrypted under another name, key or cluster.
fn place(cluster: ClusterId, key: SecretKeyId, name: &SecretName) -> Vec<u8> {
    [PLACE, &cluster.0.to_be_bytes(), &key.0, name.encrypted_for().as_bytes()].concat()
}

fn cluster(state: &State) -> Result<ClusterId, SecretError> {
    state.cluster.as_ref().map(|cluster| cluster.id).ok_or(SecretError::NoCluster)
}

/// Encrypts a value.
///
/// # Errors
/// [`SecretError`].
pub fn seal(
    state: &State,
    (id, key): (SecretKeyId, &SealingKey),
    name: &SecretName,
    value: &[u8],
) -> Result<SealedValue, SecretError> {
    let sealed = key.seal(&place(cluster(state)?, id, name), value);
    let sealed = sealed.map_err(|source| SecretError::Seal { name: name.clone(), source })?;
    Ok(SealedValue(sealed.into()))
}

/// Decrypts a value.
///
/// # Errors
/// [`SecretError`].
pub fn open(
    state: &State,
    keyring: &Keyring,
    name: &SecretName,
    secret: &Secret,
) -> Result<Zeroizing<Vec<u8>>, SecretError> {
    let key = keyring.get(secret.key).ok_or(SecretError::NoKey(secret.key))?;
    open_with(state, &key, name, secret)
}

/// Like [`open`], with a key that need not be in this node's keyring.
///
/// # Errors
/// [`SecretError`].
pub fn open_with(
    state: &State,
    key: &SealingKey,
    name: &SecretName,
    secret: &Secret,
) -> Result<Zeroizing<Vec<u8>>, SecretError> {
    let opened = key.open(&place(cluster(state)?, secret.key, name), &secret.sealed.0);
    opened.map_err(|source| SecretError::Seal { name: name.clone(), source })
}
