//! Completes the short forms in an `apply`, and creates the secrets that it declares as generated.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use muster_auth::api_error::ApiError;
use muster_core::id::{Revision, SecretName};
use muster_core::spec::ServiceSpec;
use muster_core::state::State;
use muster_core::state::completion::Generated;
use muster_core::state::secret::Secret;
use muster_proto::v1;

use super::forward::CallKind;
use super::{CallContext, OpResult, Operations};

/// The random bytes of a generated secret. In hexadecimal they fit every password limit, and exceed the 50 characters that
/// Django expects of its key.
const GENERATED_BYTES: usize = 32;

impl Operations {
    /// Completes the specs of a request, and returns the secrets that must be generated for them.
    pub(super) async fn complete_specs(
        &self,
        context: &CallContext,
        messages: &mut Vec<v1::ServiceSpec>,
    ) -> OpResult<BTreeMap<SecretName, Generated>> {
        let has_short_form =
            messages.iter().flat_map(|spec| &spec.tasks).any(|task| task.shorthand.is_some());
        if !has_short_form {
            return Ok(BTreeMap::new());
        }

        // An outdated state could lack a service or a secret, whose values would then be chosen again.
        let newest = Revision(self.newest_revision(context).await?);
        let state = self.state_at_or_lagging(context, newest).await?;

        let decoded: Result<Vec<ServiceSpec>, _> =
            messages.drain(..).map(muster_wire::spec_from_proto).collect();
        let mut specs = decoded.map_err(|error| ApiError::of_invalid_spec(&error))?;
        let installed = muster_base::blocking::run(installed_postgres).await.unwrap_or_default();
        let missing = state.complete(&mut specs, &installed).map_err(ApiError::from)?;
        *messages = specs.iter().map(muster_wire::spec_to_proto).collect();
        Ok(missing)
    }

    /// Creates secrets with random values. One that a concurrent `apply` has just created keeps its value.
    pub(super) async fn generate_secrets(
        &self,
        context: &CallContext,
        secrets: &BTreeMap<SecretName, Generated>,
    ) -> OpResult<()> {
        for (name, content) in secrets {
            let value = generate(*content).map_err(ApiError::Internal)?;
            let request = v1::PutSecretRequest {
                name: name.to_string(),
                value: value.into_bytes().into(),
                create: true,
                request: None,
            };
            let creating = self.on_leader(context, CallKind::Write, request, |_, request| {
                self.put_secret_on_leader(context, request)
            });
            if let Err(error) = Box::pin(creating).await {
                let newest = Revision(self.newest_revision(context).await?);
                if !self.state_at_or_lagging(context, newest).await?.secrets.contains_key(name) {
                    return Err(error);
                }
            }
        }
        Ok(())
    }
}

fn generate(content: Generated) -> Result<String, String> {
    match content {
        Generated::Password => {
            let mut random = [0; GENERATED_BYTES];
            getrandom::fill(&mut random).map_err(|error| error.to_string())?;
            Ok(hex::encode(random.as_slice()))
        }
        Generated::PrivateKey => {
            muster_tls::KeyPair::generate().map(|key| key.to_pem()).map_err(|error| error.to_string())
        }
    }
}

/// The major versions of the PostgreSQL server packages on this host. A client package has a directory too.
fn installed_postgres() -> BTreeSet<u32> {
    let directories = std::fs::read_dir("/usr/lib/postgresql").into_iter().flatten().flatten();
    let servers = directories.filter(|directory| directory.path().join("bin/postgres").exists());
    servers.filter_map(|directory| directory.file_name().to_str()?.parse().ok()).collect()
}

/// The state in which the secrets that `apply` would generate already exist.
pub(super) fn with_secrets(state: &State, secrets: BTreeMap<SecretName, Generated>) -> State {
    let mut state = state.clone();
    for name in secrets.into_keys() {
        let secret = Secret::placeholder(state.revision, state.now);
        state.secrets.insert(name, Arc::new(secret));
    }
    state
}
