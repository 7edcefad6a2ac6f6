//! Writes the records of orders to the replicated state, and encrypts and decrypts their private keys.

use std::sync::Arc;
use std::time::Duration;

use muster_api::handles::Handles;
use muster_base::catch_up::{state_at, state_when};
use muster_base::clock;
use muster_base::submit::SubmitError;
use muster_cluster::proposer::SUBMIT_TIMEOUT;
use muster_cluster::secrets::{self, SecretError};
use muster_core::audit::Actor;
use muster_core::command::Command;
use muster_core::id::{RequestId, SecretKeyId, SecretName};
use muster_core::refusal::Refusal;
use muster_core::spec::route::Host;
use muster_core::state::State;
use muster_core::state::apply::Reply;
use muster_core::state::ingress::{IngressCommand, IngressRecord, Issued, PutIngressSecret};
use muster_tls::Certificate;
use tokio::time::sleep;

use super::failure::{Failure, FailureKind};

/// How long a certificate waits in memory for a quorum or a key. Another order would count against the CA's rate limits.
const STORE_TIMEOUT: Duration = Duration::from_secs(3600);
/// The pause between attempts to store it.
const STORE_PAUSE: Duration = Duration::from_millis(500);

/// The newest state that this node has applied. `published.state` is updated later, and may be older than the agenda.
pub(super) fn state(handles: &Handles) -> Arc<State> {
    handles.published.structural_changes.borrow().clone()
}

/// Submits a command with a request ID, so that a repeated attempt returns the first reply. Then waits for its state.
pub(super) async fn submit(handles: &Handles, command: Command) -> Result<Reply, SubmitError> {
    let actor = Actor::agent(&handles.name);
    let reply = handles.proposer.submit_for(&actor, RequestId::default(), command, SUBMIT_TIMEOUT).await?;
    // If the state is late, a command is at worst proposed again without effect.
    let _late = state_at(&mut handles.published.state.clone(), SUBMIT_TIMEOUT, reply.revision).await;
    Ok(reply)
}

/// Submits a command that the leader accepts from no other node.
pub(super) async fn submit_as_leader(
    handles: &Handles,
    command: IngressCommand,
) -> Result<Reply, SubmitError> {
    if handles.raft.leader() != Some(handles.me.0) {
        return Err(SubmitError::Unavailable("this node is no longer the leader".to_owned()));
    }
    submit(handles, Command::Ingress(command)).await
}

/// Checks that this node can encrypt a secret. Creates the cluster's first key if there is none.
pub(super) async fn prepare_key(handles: &Handles) -> Result<(), Failure> {
    let has_key = |state: &State| state.sealing_key().is_some();
    if !has_key(&state(handles)) {
        let _turn = handles.keyring.turn().write().await;
        let current = state(handles);
        if !has_key(&current) {
            let named: Vec<SecretKeyId> = current.secret_keys.iter().map(|key| key.id).collect();
            let keyring = handles.keyring.clone();
            let made = muster_base::blocking::run(move || keyring.make(&named)).await;
            let key = made.map_err(Failure::other)?.map_err(Failure::other)?;
            submit(handles, Command::OfferSecretKey { key }).await.map_err(Failure::other)?;
        }
        let stored = state_when(&mut handles.published.state.clone(), SUBMIT_TIMEOUT, has_key).await;
        stored.map_err(|_| Failure::other("a majority of the voters has not stored the secrets key yet"))?;
    }
    match state(handles).sealing_key().filter(|key| handles.keyring.get(key.id).is_none()) {
        Some(key) => Err(Failure::other(SecretError::NoKey(key.id))),
        None => Ok(()),
    }
}

/// Decrypts a secret and parses it. Returns `None` if it is missing or unreadable.
pub(super) fn read<T>(
    handles: &Handles,
    name: &SecretName,
    parse: impl FnOnce(&[u8]) -> Option<T>,
) -> Option<T> {
    let state = state(handles);
    parse(&secrets::open(&state, &handles.keyring, name, state.secrets.get(name)?).ok()?)
}

/// Decrypts a secret that a setting names.
pub(super) fn text(handles: &Handles, name: &SecretName) -> Result<String, Failure> {
    read(handles, name, |value| String::from_utf8(value.to_vec()).ok()).ok_or_else(|| {
        Failure::other(format!(
            "secret {name} is missing or unreadable; run 'musterctl secret set {name} --create'"
        ))
    })
}

/// The record and the certificate of a host's latest successful order.
pub(super) fn leaf(handles: &Handles, host: &Host) -> Option<(Issued, Certificate)> {
    let state = state(handles);
    let name = SecretName::of_certificate(host);
    let issued = state.ingress.hosts.get(host)?.certificate.clone()?;
    let pem = secrets::open(&state, &handles.keyring, &name, state.secrets.get(&name)?).ok()?;
    Some((issued, Certificate::from_pem(std::str::from_utf8(&pem).ok()?).ok()?))
}

/// Stores a private key with its record, across key rotations and elections. Returns whether the state has changed.
pub(super) async fn put(handles: &Handles, record: IngressRecord, value: &[u8]) -> Result<bool, Failure> {
    let deadline = clock::monotonic() + STORE_TIMEOUT;
    loop {
        match try_put(handles, &record, value).await {
            Err(failure) if failure.kind == FailureKind::Unavailable && clock::monotonic() < deadline => {
                tracing::debug!(secret = %record.secret_name(), %failure, "cannot store a key yet");
                sleep(STORE_PAUSE).await;
            }
            result => return result,
        }
    }
}

async fn try_put(handles: &Handles, record: &IngressRecord, value: &[u8]) -> Result<bool, Failure> {
    let retry = |error: &dyn std::fmt::Display| Failure::new(FailureKind::Unavailable, error);
    let put = {
        let state = state(handles);
        let key = state.sealing_key().ok_or_else(|| retry(&Refusal::StaleSecretKey))?.id;
        let sealing = handles.keyring.get(key).ok_or_else(|| retry(&SecretError::NoKey(key)))?;
        let sealed = secrets::seal(&state, (key, &sealing), &record.secret_name(), value);
        PutIngressSecret { record: record.clone(), key, sealed: sealed.map_err(Failure::other)? }
    };
    match submit(handles, Command::PutIngressSecret(put)).await {
        Ok(reply) => Ok(reply.changed),
        Err(error @ (SubmitError::Unavailable(_) | SubmitError::Refused(Refusal::StaleSecretKey))) => {
            Err(retry(&error))
        }
        Err(error) => Err(Failure::other(error)),
    }
}
