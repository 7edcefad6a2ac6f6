//! Reads the repository of another cluster with its recovery kit (B16).

use std::collections::BTreeSet;
use std::fmt::Display;

use muster_auth::api_error::ApiError;
use muster_backup::Kit;
use muster_base::blocking;
use muster_cluster::secrets;
use muster_core::id::SecretName;
use muster_core::refusal::Refusal;
use muster_core::repository::{DataBackups, Keys, Location, Redacted};
use muster_core::spec::ServiceSpec;
use muster_core::state::State;
use muster_runners::backup::store::{Request, Response};
use muster_storage::seal::SealingKey;

use super::keys;
use crate::ops::{CallContext, Operations};

/// The part of another cluster's state that a restore needs.
pub(super) struct ForeignRepository {
    pub location: Location,
    pub backups: DataBackups,
    /// The lineage key, and the store's keys from the kit, which may be read-only.
    pub keys: Keys,
}

impl Operations {
    /// Fetches and decrypts the latest state in the repository of a kit.
    pub(super) async fn read_foreign(
        &self,
        context: &CallContext,
        kit: &str,
        accept_loss: bool,
    ) -> Result<ForeignRepository, ApiError> {
        let kit = Kit::read_from(kit.as_bytes(), "in the request")
            .map_err(|error| Refusal::Backup(error.to_string()))?;
        let fetch = Request::FetchState { access: kit.state_access(), accept_loss };
        let response = self.use_store(context, &fetch).await;
        let Response::State(file) = response.map_err(|why| unreadable(&kit, why))? else {
            return Err(ApiError::Internal("the store has returned no state".to_owned()));
        };
        blocking::run(move || decrypt(&kit, &file.0))
            .await
            .map_err(|error| ApiError::Internal(error.to_string()))?
    }
}

fn decrypt(kit: &Kit, file: &[u8]) -> Result<ForeignRepository, ApiError> {
    let (_, backup) =
        muster_backup::decrypt(file, &kit.private_keys()).map_err(|why| unreadable(kit, why))?;
    let lacks_keys =
        || unreadable(kit, "it lacks the repository's keys; see 'musterctl backup status' in that cluster");
    let name = SecretName::repository();
    let secret = backup.state.secrets.get(&name).ok_or_else(lacks_keys)?;
    let key = backup.secret_keys.iter().find(|(id, _)| *id == secret.key);
    let key = key.and_then(|(_, bytes)| SealingKey::from_bytes(bytes)).ok_or_else(lacks_keys)?;
    let value = secrets::open_with(&backup.state, &key, &name, secret).map_err(|why| unreadable(kit, why))?;
    Ok(ForeignRepository {
        location: kit.location.clone(),
        keys: Keys { state_password: Redacted::default(), ..kit.keys(keys::decode(&value)?.lineage_key) },
        backups: backup.state.data_backups,
    })
}

fn unreadable(kit: &Kit, why: impl Display) -> Refusal {
    Refusal::Backup(format!(
        "cannot read the state of cluster {} from {}: {why}",
        kit.cluster, kit.location.url
    ))
}

/// Checks that this cluster has the secrets of a copy.
///
/// The other cluster's values are never imported, because they would give this cluster's operators access to the original.
pub(super) fn check_secrets(state: &State, copy: &ServiceSpec) -> Result<(), String> {
    let missing = copy.secrets().filter(|name| !state.secrets.contains_key(*name));
    let missing: BTreeSet<&str> = missing.map(SecretName::as_str).collect();
    if missing.is_empty() {
        return Ok(());
    }
    let names = Vec::from_iter(missing).join(", ");
    Err(format!(
        "the copy needs secrets that this cluster lacks: {names}; create each with 'musterctl secret create NAME'"
    ))
}
