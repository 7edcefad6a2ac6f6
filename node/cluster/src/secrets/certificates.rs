//! Delivers the certificates of routes, with their private keys, to ingress nodes (INGRESS.md I12).
//! Registry logins, which a node also needs without a placement, are delivered in the same way.

use std::collections::BTreeMap;
use std::time::Duration;

use muster_core::id::{NodeId, SecretName};
use muster_core::state::State;
use muster_proto::v1;
use zeroize::Zeroizing;

use super::{Keyring, MAX_VALUE_BYTES, SecretError, open};
use crate::peers::{MAX_MESSAGE_BYTES, Peers, sender};
use muster_auth::api_error::ApiError;

/// The most certificates in one request. The reply fills at most a quarter of a message.
pub const MAX_PER_REQUEST: usize = MAX_MESSAGE_BYTES / 4 / MAX_VALUE_BYTES;
/// The time limit of a request. The member may have to catch up first.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);

/// PEM texts by the names of their secrets.
pub type Values = BTreeMap<SecretName, Zeroizing<Vec<u8>>>;

/// Decrypts certificates for `node`. A damaged value is returned empty, so that it does not withhold the others.
///
/// # Errors
/// If [`State::certificates_for`] does not include one of them, or this node lacks a key.
pub fn open_for(
    state: &State,
    keyring: &Keyring,
    node: NodeId,
    names: &[SecretName],
) -> Result<Values, ApiError> {
    let allowed = state.certificates_for(node);
    let mut values = Values::new();
    for name in names {
        let is_permitted = allowed.contains(name) || state.may_pull_with(node, name);
        let secret = if is_permitted { state.secrets.get(name) } else { None };
        let Some(secret) = secret else {
            let caller = format!("node {}", state.name_of(node));
            return Err(ApiError::NotAllowed {
                caller,
                needs: "an ingress node and a route with this certificate, or a service for this node with this registry login",
            });
        };

        let value = match open(state, keyring, name, secret) {
            Err(SecretError::Seal { .. }) => Zeroizing::default(),
            opened => opened?,
        };
        values.insert(name.clone(), value);
    }
    Ok(values)
}

/// Returns at most [`MAX_PER_REQUEST`] certificates, each at least as new as in `state`. A member of Raft decrypts them itself if
/// it has the keys; otherwise the members are asked in turn.
///
/// # Errors
/// The cause of the last failure.
pub async fn fetch(
    state: &State,
    keyring: &Keyring,
    peers: &Peers,
    me: NodeId,
    names: &[SecretName],
) -> Result<Values, String> {
    let mut cause = "no member of the control plane responds".to_owned();
    if state.is_in_raft(me) {
        match open_for(state, keyring, me, names) {
            Ok(values) => return Ok(values),
            Err(error) => cause = error.to_string(),
        }
    }
    let request = v1::GetSecretsRequest {
        sender: Some(sender(state, me)),
        generation: state.revision.0,
        certificates: names.iter().map(ToString::to_string).collect(),
        ..Default::default()
    };
    for member in state.members_besides(me) {
        let Ok(mut link) = peers.link(member) else { continue };
        match tokio::time::timeout(REQUEST_TIMEOUT, link.get_secrets(request.clone())).await {
            Ok(Ok(reply)) => {
                let values: Values = reply
                    .into_inner()
                    .secrets
                    .into_iter()
                    .filter_map(|it| {
                        Some((SecretName::stored(&it.name).ok()?, Zeroizing::new(it.value.to_vec())))
                    })
                    .collect();
                if names.iter().all(|name| values.contains_key(name)) {
                    return Ok(values);
                }
            }
            Ok(Err(status)) => status.message().clone_into(&mut cause),
            Err(_) => {}
        }
    }
    Err(cause)
}
