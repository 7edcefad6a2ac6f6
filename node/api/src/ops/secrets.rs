//! Operations on secrets. Operators write the values, and only the nodes that start tasks can read them.

mod passwords;

use std::time::Duration;

use muster_core::command::{Command, PutSecret, SecretWrite};
use muster_core::id::{Generation, RequestId, Revision, SecretKeyId, SecretName, TaskName};
use muster_core::refusal::Refusal;
use muster_core::spec::ServiceSpec;
use muster_core::state::State;
use muster_core::state::apply::Reply;
use muster_core::state::service::Service;
use muster_proto::v1;

use super::forward::CallKind;
use super::{CallContext, OpResult, Operations, convert, routes};
use muster_auth::api_error::ApiError;
use muster_cluster::secrets::{self, MAX_VALUE_BYTES, SecretError};

/// How long a write waits for a key rotation. If the rotation takes longer, the write may be refused and must be sent again.
const ROTATION_WAIT: Duration = Duration::from_secs(2);
/// How long a member waits for the entry that placed the instance, before another one is tried.
const CATCH_UP: Duration = Duration::from_millis(1500);

/// All secrets, without their values.
fn list(state: &State) -> v1::ListSecretsReply {
    let secrets = state.user_secrets().map(|(name, secret)| v1::SecretView {
        name: name.to_string(),
        revision: secret.revision.0,
        created_ms: secret.created.0,
        changed_ms: secret.changed.0,
        used_by: used_by(state, name),
        dependents: state.dependents_of_secret(name),
    });
    let keys = state.secret_keys.iter().filter(|key| key.counts).count();
    v1::ListSecretsReply {
        secrets: secrets.collect(),
        key: state.sealing_key().map(|key| key.id.to_string()).unwrap_or_default(),
        keys: u32::try_from(keys).unwrap_or(u32::MAX),
    }
}

fn used_by(state: &State, name: &SecretName) -> Vec<String> {
    state.users_of_secret(name).map(ToString::to_string).collect()
}

fn secret_name(name: &str) -> Result<SecretName, ApiError> {
    SecretName::new(name).map_err(|error| ApiError::Invalid(error.to_string()))
}

impl Operations {
    /// Lists the secrets, without their values.
    pub(crate) async fn list_secrets(
        &self,
        context: &CallContext,
        request: v1::ListSecretsRequest,
    ) -> OpResult<v1::ListSecretsReply> {
        let kind = CallKind::Read { stale: request.stale };
        self.on_leader(context, kind, request, |state, _| async move { Ok(list(&state)) }).await
    }

    /// Creates or updates a secret.
    pub(crate) async fn put_secret(
        &self,
        context: &CallContext,
        request: v1::PutSecretRequest,
    ) -> OpResult<v1::PutSecretReply> {
        context.summarize(&request);
        self.on_leader(context, CallKind::Write, request, |_, request| {
            self.put_secret_on_leader(context, request)
        })
        .await
    }

    /// On the leader: encrypts the value. Only the ciphertext is proposed.
    pub(super) async fn put_secret_on_leader(
        &self,
        context: &CallContext,
        request: v1::PutSecretRequest,
    ) -> Result<v1::PutSecretReply, ApiError> {
        let name = secret_name(&request.name)?;
        check_value(&name, &request.value)?;
        let state = self.state();
        routes::checks::new_value(&state, &name, &request.value, self.handles.proposer.now(&state))?;
        passwords::check_value(&state, &name, &request.value)?;
        let id = convert::request_id(request.request);
        // An unchanged value passes through the log too, so that a delayed copy of the request cannot undo a later change.
        let how = match request.create {
            true => SecretWrite::Create,
            false if self.has_value(&state, &name, &request.value) => SecretWrite::KEEP,
            false => SecretWrite::Set,
        };
        if matches!(how, SecretWrite::Set) {
            passwords::check_change(&state, &name)?;
        }
        let reply = self.write_secret(context, id, &name, &request.value, how).await?;
        let state = self.state_at(context, reply.revision).await?;
        if !reply.changed {
            let revision = state.secrets.get(&name).map_or(reply.revision, |secret| secret.revision).0;
            return Ok(v1::PutSecretReply { revision, unchanged: true, ..Default::default() });
        }
        // A job reads the value at each attempt, and cannot be restarted. Ingress nodes load a certificate by themselves.
        let needs_restart = |service: &Service| {
            let reloads = passwords::is_reloaded(&state, service, &name);
            let in_task = |spec: &ServiceSpec| {
                spec.secrets().filter(|used| **used == name).count()
                    > if reloads { passwords::uses(spec, &name) } else { 0 }
            };
            service.job.is_none()
                && (in_task(&service.spec) || service.fallback().is_some_and(|old| in_task(old.spec)))
        };
        let services =
            state.services.iter().filter(|(_, service)| needs_restart(service)).map(|(name, _)| name);
        let rotating =
            state.services.values().filter(|service| passwords::is_reloaded(&state, service, &name));
        Ok(v1::PutSecretReply {
            revision: reply.revision.0,
            used_by: services.map(ToString::to_string).collect(),
            rotated_by: rotating.map(|service| service.spec.name.to_string()).collect(),
            unchanged: false,
            locked_out: passwords::locked_out(&state, &name),
        })
    }

    /// On the leader: encrypts a value with the current key, and submits it.
    pub(super) async fn write_secret(
        &self,
        context: &CallContext,
        id: RequestId,
        name: &SecretName,
        value: &[u8],
        how: SecretWrite,
    ) -> Result<Reply, ApiError> {
        if self.state().sealing_key().is_none() {
            self.make_first_key(context).await?;
        }
        let _turn = tokio::time::timeout(ROTATION_WAIT, self.handles.keyring.turn().read()).await;
        let key = self.state().sealing_key().ok_or(Refusal::StaleSecretKey)?.id;
        let sealing = self.handles.keyring.get(key).ok_or(SecretError::NoKey(key))?;
        let sealed = secrets::seal(&self.state(), (key, &sealing), name, value)?;
        let put = PutSecret { name: name.clone(), key, sealed, how };
        self.submit(context, id, Command::PutSecret(put)).await
    }

    /// Whether a secret has this value. Only operators get the result, and they can read every secret through a service.
    /// A value that cannot be decrypted counts as different, so that it can be replaced.
    fn has_value(&self, state: &State, name: &SecretName, value: &[u8]) -> bool {
        let opened =
            state.secrets.get(name).map(|secret| secrets::open(state, &self.handles.keyring, name, secret));
        opened.is_some_and(|opened| opened.is_ok_and(|stored| stored.as_slice() == value))
    }

    /// Removes a secret.
    pub(crate) async fn remove_secret(
        &self,
        context: &CallContext,
        request: v1::RemoveSecretRequest,
    ) -> OpResult<v1::ActReply> {
        context.summarize(&request);
        let name = secret_name(&request.name)?;
        let done = format!("secret {name} was removed");
        let command = Command::RemoveSecret { name, forced: request.force };
        Ok(self.act(context, request.request, command, done, "nothing to change").await?)
    }

    /// Re-encrypts all secrets with a new key.
    pub(crate) async fn rotate_secret_key(
        &self,
        context: &CallContext,
        request: v1::RotateSecretKeyRequest,
    ) -> OpResult<v1::ActReply> {
        context.summarize(&request);
        self.on_leader(context, CallKind::Write, request, |_, request| {
            self.rotate_secret_key_on_leader(context, request)
        })
        .await
    }

    /// On the leader: generates a new key, and waits until all values are encrypted with it.
    async fn rotate_secret_key_on_leader(
        &self,
        context: &CallContext,
        request: v1::RotateSecretKeyRequest,
    ) -> Result<v1::ActReply, ApiError> {
        let _turn = self.handles.keyring.turn().write().await;
        let key = self.offer_key(context, convert::request_id(request.request)).await?;
        let all_done = |state: &State| {
            state.sealing_key().is_some_and(|newest| newest.id == key)
                && state.secrets.values().all(|secret| secret.key == key)
        };
        let state =
            self.state_when(context, "all secrets to be encrypted with the new key", all_done).await?;
        let message = format!("{} secrets are encrypted with key {key}", state.secrets.len());
        let revision = state.revision.0;
        let changed = true;
        Ok(v1::ActReply { revision, changed, message, ..Default::default() })
    }

    /// Concurrent callers share one key: the later caller finds that it already exists.
    async fn make_first_key(&self, context: &CallContext) -> Result<(), ApiError> {
        let _turn = self.handles.keyring.turn().write().await;
        let counts = |state: &State| state.sealing_key().is_some();
        if !counts(&self.state()) {
            self.offer_key(context, convert::own_request()?).await?;
            self.state_when(context, "a majority of voters to store the secrets key", counts).await?;
        }
        Ok(())
    }

    /// Generates a key, and offers it to the other members. Returns the newest offered key, which is a different one if this is a
    /// retry. Calls must not overlap, because generating a key discards any earlier key that has not been offered.
    async fn offer_key(&self, context: &CallContext, request: RequestId) -> Result<SecretKeyId, ApiError> {
        let keyring = self.handles.keyring.clone();
        let named: Vec<SecretKeyId> = self.state().secret_keys.iter().map(|key| key.id).collect();
        let made = muster_base::blocking::run(move || keyring.make(&named)).await;
        let made = made.map_err(|error| ApiError::Internal(error.to_string()))?;
        let key = made.map_err(|error| ApiError::Internal(muster_auth::api_error::with_causes(&error)))?;
        let reply = self.submit(context, request, Command::OfferSecretKey { key }).await?;
        let state = self.state_at(context, reply.revision).await?;
        Ok(state.secret_keys.last().map_or(key, |newest| newest.id))
    }

    /// Returns the secrets that a node needs to start a task. The replicated state alone decides on access.
    pub(super) async fn secrets_for(
        &self,
        context: &CallContext,
        request: v1::GetSecretsRequest,
    ) -> Result<v1::GetSecretsReply, ApiError> {
        let node = context.node()?;
        if !self.state().is_in_raft(self.handles.me) {
            return Err(self.not_leader());
        }
        let slot = muster_wire::slot_from_proto(request.slot, "get_secrets.slot")?;
        let task = TaskName::new(&request.task).map_err(|error| ApiError::Invalid(error.to_string()))?;
        let state = self
            .state_at(&context.within(CATCH_UP), Revision(request.generation.max(request.revision)))
            .await?;
        let mut found = Vec::new();
        let judged = state.secrets_for(node, &slot, Generation(request.generation), &task);
        let judged = judged.inspect_err(|refusal| tracing::warn!(%refusal, "rejected a request for secrets"));
        for (name, secret) in judged? {
            let value = secrets::open(&state, &self.handles.keyring, name, secret)?;
            let value = value.to_vec().into();
            found.push(v1::SecretValue { name: name.to_string(), value });
        }
        let generation = Generation(request.generation);
        if let Some(json) =
            secrets::repository::grant(&state, &self.handles.keyring, node, &slot, generation, &task)
        {
            let name = SecretName::repository().to_string();
            found.push(v1::SecretValue { name, value: json.as_bytes().to_vec().into() });
        }
        Ok(v1::GetSecretsReply { secrets: found })
    }

    /// Returns a key to another member.
    pub(super) fn secret_key_for(
        &self,
        context: &CallContext,
        request: &v1::GetSecretKeyRequest,
    ) -> Result<v1::GetSecretKeyReply, ApiError> {
        let node = context.node()?;
        let state = self.state();
        if !state.is_in_raft(node) {
            let needs = "the certificate of a Raft member";
            return Err(ApiError::NotAllowed { caller: format!("node {}", state.name_of(node)), needs });
        }
        let id = muster_wire::secret_key_id_from_bytes(&request.id)?;
        let key = self.handles.keyring.get(id).ok_or(SecretError::NoKey(id))?;
        Ok(v1::GetSecretKeyReply { key: key.bytes().to_vec().into() })
    }
}

/// Checks that the value can be used as an environment variable.
fn check_value(name: &SecretName, value: &[u8]) -> Result<(), ApiError> {
    let wrong = |problem: &str| Err(ApiError::Invalid(format!("the value of secret {name} {problem}")));
    if value.is_empty() {
        return wrong("is empty");
    }
    if value.len() > MAX_VALUE_BYTES {
        return wrong(&format!("has {} bytes, more than {MAX_VALUE_BYTES}", value.len()));
    }
    match std::str::from_utf8(value) {
        Ok(text) if text.contains('\0') => wrong("contains a NUL character"),
        Ok(_) => Ok(()),
        Err(_) => wrong("is not UTF-8 text; encode it, for example with base64"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_for_an_invalid_secret_omits_its_value() {
        let name = SecretName::new("a").unwrap();
        for value in [b"\xffhunter2".as_slice(), b"hunter2\0", &vec![b'h'; MAX_VALUE_BYTES + 1], b""] {
            let error = check_value(&name, value).unwrap_err().to_string();
            assert!(error.contains("secret a") && !error.contains("hunter2") && error.len() < 120, "{error}");
        }
        assert_eq!(check_value(&name, &vec![b'h'; MAX_VALUE_BYTES]), Ok(()));
    }
}
