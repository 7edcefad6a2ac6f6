//! Creates an encrypted backup of a state, for `snapshot save` and for the schedule.

use muster_auth::api_error::ApiError;
use muster_backup::{Backup, Checksum, Recipients, WriteError};
use muster_cluster::secrets::{self, Keyring};
use muster_core::id::{NodeName, SecretName};
use muster_core::state::State;
use muster_core::state::backup::SavedBackup;
use muster_core::state::secret::Secret;
use muster_storage::seal::SealingKey;
use tokio::sync::Mutex;

use crate::handles::Handles;

/// Held while a backup is built, which takes a core and a second copy of the state.
static BUILDING: Mutex<()> = Mutex::const_new(());

/// An encrypted backup in memory.
pub struct Created {
    /// The file.
    pub file: Vec<u8>,
    /// Its description, without a location.
    pub saved: SavedBackup,
}

/// Creates a backup of a state that the caller has read after a read barrier.
///
/// # Errors
/// If a secret cannot be decrypted on this node, or the state is too large.
pub async fn create(handles: &Handles, state: &State, recipients: Recipients) -> Result<Created, ApiError> {
    let node = NodeName::new(&handles.name).map_err(|error| ApiError::Internal(error.to_string()))?;
    let held = state.secret_keys.iter().filter_map(|key| Some((key.id, handles.keyring.get(key.id)?)));
    let backup = Backup {
        state: state.clone(),
        secret_keys: held.map(|(id, key)| (id, key.bytes().to_vec().into())).collect(),
        created: handles.proposer.now(state),
        node: node.to_string(),
        version: muster_guard::version::get().to_owned(),
    };
    let keyring = handles.keyring.clone();
    let building = BUILDING.lock().await;
    let created = muster_base::blocking::run(move || {
        let _building = building;
        let file = muster_backup::encrypt(&backup, &recipients, |state, name, secret, key| {
            open_secret(&keyring, state, name, secret, key)
        })?;
        let digest = Checksum::of(&file);
        let saved = SavedBackup {
            time: backup.created,
            revision: backup.state.revision,
            node,
            location: String::new(),
            bytes: digest.bytes,
            checksum: digest.sha256,
            scheduled: false,
        };
        Ok(Created { file, saved })
    });
    created.await.map_err(|error| ApiError::Internal(error.to_string()))?.map_err(|error: WriteError| {
        match error {
            // A retry helps if a new leader is still fetching the key, or a rotation has just removed it.
            WriteError::Secret { .. } => ApiError::NoSecretKey(error.to_string()),
            _ => ApiError::Internal(format!("cannot make a snapshot: {error}")),
        }
    })
}

/// Decrypts a secret with the keyring, after checking that the backup holds the same key.
fn open_secret(
    keyring: &Keyring,
    state: &State,
    name: &SecretName,
    secret: &Secret,
    key: &[u8],
) -> Result<(), String> {
    if SealingKey::from_bytes(key).is_none_or(|key| key.fingerprint() != secret.key.0) {
        return Err(format!("the key {} does not match its fingerprint", secret.key));
    }
    secrets::open(state, keyring, name, secret).map(drop).map_err(|error| error.to_string())
}
