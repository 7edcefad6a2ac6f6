//! Validates the keys of a repository, and stores them as a managed secret.

use muster_auth::api_error::ApiError;
use muster_cluster::secrets;
use muster_core::command::SecretWrite;
use muster_core::id::SecretName;
use muster_core::repository::{Keys, Location, Redacted, Store};
use muster_core::state::State;
use muster_proto::v1;
use zeroize::Zeroizing;

use super::cannot_enable;
use crate::ops::{CallContext, Operations, convert};

/// The longest key or password. Those of S3 providers have at most 128 bytes.
const MAX_KEY_BYTES: usize = 1024;

/// Returns a valid location, and the keys of the store without any password.
pub(super) fn parse_store(store: Option<v1::StoreSettings>) -> Result<(Location, Keys), ApiError> {
    let v1::StoreSettings { url, region, ca, access_key, secret_key } = convert::required(store, "store")?;
    let location = Location { url: url.trim_end_matches('/').to_owned(), region, ca };
    let keys = match location.store().map_err(cannot_enable)? {
        Store::Directory(_) => Keys::default(),
        Store::S3 { .. } => Keys {
            access_key: parse_key("the access key", access_key)?,
            secret_key: parse_key("the secret key", secret_key)?,
            ..Keys::default()
        },
    };
    Ok((location, keys))
}

/// Accepts only text that keeps its value as one line of a configuration file.
pub(super) fn parse_key(name: &str, key: Option<v1::SecretText>) -> Result<Redacted, ApiError> {
    let text = key.unwrap_or_default().text;
    if !(1..=MAX_KEY_BYTES).contains(&text.len()) || text.contains(char::is_control) || text.trim() != text {
        return Err(cannot_enable(format!(
            "{name} is invalid; use one line of 1 to {MAX_KEY_BYTES} bytes, without spaces at either end"
        )));
    }
    Ok(Redacted(text))
}

/// Returns 256 random bits in hexadecimal.
pub(super) fn random_text() -> Result<String, ApiError> {
    let mut bytes = [0; blake3::OUT_LEN];
    getrandom::fill(&mut bytes).map_err(|error| ApiError::Internal(error.to_string()))?;
    Ok(blake3::Hash::from_bytes(bytes).to_string())
}

/// Adds the lineage key to the given keys. Returns `None` if the result is already stored.
///
/// A kit keeps its lineage key, because existing backups are encrypted with it. A new kit gets a new one, so that the
/// previous kit cannot decrypt later backups.
pub(super) fn updated(
    stored: Option<&Keys>,
    given: Keys,
    is_same_repository: bool,
) -> Result<Option<Keys>, ApiError> {
    let lineage_key = match stored.filter(|stored| stored.state_password == given.state_password) {
        Some(stored) => stored.lineage_key.clone(),
        None if is_same_repository => {
            return Err(cannot_enable(
                "the kit's state password is not the one that the cluster has; use an unmodified copy of the latest \
                 kit, or run 'musterctl backup disable' and enable backups with a new kit",
            ));
        }
        None => Redacted(random_text()?),
    };
    Ok(Some(Keys { lineage_key, ..given }).filter(|keys| Some(keys) != stored))
}

/// Decodes the value of a repository's secret. The parser's message is dropped, because it may quote the value.
pub(super) fn decode(value: &[u8]) -> Result<Keys, ApiError> {
    serde_json::from_slice(value)
        .map_err(|_| ApiError::Internal("the stored keys of the backup repository are invalid".to_owned()))
}

impl Operations {
    /// The keys of this cluster's repository.
    pub(super) fn stored_keys(&self, state: &State) -> Result<Option<Keys>, ApiError> {
        let name = SecretName::repository();
        let Some(secret) = state.secrets.get(&name) else { return Ok(None) };
        decode(&secrets::open(state, &self.handles.keyring, &name, secret)?).map(Some)
    }

    /// Writes keys, and waits until the local state has them.
    pub(super) async fn store_keys(
        &self,
        context: &CallContext,
        name: &SecretName,
        keys: &Keys,
    ) -> Result<(), ApiError> {
        let value = serde_json::to_vec(keys).map_err(|error| ApiError::Internal(error.to_string()))?;
        let how =
            if self.state().secrets.contains_key(name) { SecretWrite::Set } else { SecretWrite::Create };
        let reply =
            self.write_secret(context, convert::own_request()?, name, &Zeroizing::new(value), how).await?;
        self.state_at(context, reply.revision).await.map(drop)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn given(secret_key: &str, state_password: &str) -> Keys {
        let (secret_key, state_password) = (Redacted(secret_key.into()), Redacted(state_password.into()));
        Keys { secret_key, state_password, ..Keys::default() }
    }

    #[test]
    fn only_a_new_kit_changes_the_lineage_key() {
        let first = updated(None, given("a", "kit"), false).unwrap().unwrap();
        for is_same in [true, false] {
            assert_eq!(updated(Some(&first), given("a", "kit"), is_same).unwrap(), None);
            let rotated = updated(Some(&first), given("b", "kit"), is_same).unwrap();
            assert_eq!(rotated, Some(Keys { secret_key: Redacted("b".into()), ..first.clone() }));
        }
        let replaced = updated(Some(&first), given("a", "new kit"), false).unwrap().unwrap();
        assert_ne!(replaced.lineage_key, first.lineage_key);
        assert!(updated(Some(&first), given("a", "edited kit"), true).is_err());
        assert!(updated(None, given("a", "kit"), true).is_err());
    }

    #[test]
    fn a_key_is_one_line_and_is_never_printed() {
        let key = |text: &str| Some(v1::SecretText { text: text.to_owned() });
        assert!(parse_key("the key", key("hunter2/+=")).is_ok());
        for text in ["", "hunter2\nx=y", "hunter2\r", "hunter2\0", " hunter2", &"hunter2".repeat(200)] {
            let error = parse_key("the key", key(text)).unwrap_err();
            assert!(!format!("{error} {:?}", key(text)).contains("hunter2"));
        }
    }
}
