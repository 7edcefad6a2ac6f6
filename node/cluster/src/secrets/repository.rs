//! Decrypts the keys of a backup repository, and derives a task's access from them (B4).

use muster_core::id::{Generation, NodeId, SecretName, SlotId, TaskName};
use muster_core::repository::Keys;
use muster_core::state::State;
use zeroize::Zeroizing;

use super::{Keyring, open};

/// The keys in a managed secret.
///
/// # Errors
/// If the secret is missing, or cannot be read on this node.
pub fn keys(state: &State, keyring: &Keyring, name: &SecretName) -> Result<Keys, String> {
    const UNUSABLE: &str =
        "the repository's keys are missing or invalid; run 'musterctl backup enable' again";
    let json = open(state, keyring, name, state.secrets.get(name).ok_or(UNUSABLE)?);
    serde_json::from_slice(&json.map_err(|error| error.to_string())?).map_err(|_| UNUSABLE.to_owned())
}

/// The value that a task receives under the name [`SecretName::repository`]. A failure is only logged, because a database
/// must start without it.
#[must_use]
pub fn grant(
    state: &State,
    keyring: &Keyring,
    node: NodeId,
    slot: &SlotId,
    generation: Generation,
    task: &TaskName,
) -> Option<Zeroizing<String>> {
    let grant = state.repository_grant(node, slot, generation, task)?;
    let keys = keys(state, keyring, &grant.secret);
    let keys =
        keys.inspect_err(|error| tracing::warn!(instance = %slot, "no access to the repository: {error}"));
    serde_json::to_string(&grant.open(&keys.ok()?)).ok().map(Zeroizing::new)
}
