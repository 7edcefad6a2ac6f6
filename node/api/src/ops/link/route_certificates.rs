//! Returns the certificates of routes to an ingress node.

use std::time::Duration;

use muster_auth::api_error::ApiError;
use muster_cluster::secrets::certificates::{self, MAX_PER_REQUEST};
use muster_core::id::{Revision, SecretName};
use muster_proto::v1;

use crate::ops::{CallContext, Operations};

/// How long a member waits for the caller's revision, before another one is tried.
const CATCH_UP: Duration = Duration::from_millis(1500);

impl Operations {
    pub(super) async fn route_certificates(
        &self,
        context: &CallContext,
        request: &v1::GetSecretsRequest,
    ) -> Result<v1::GetSecretsReply, ApiError> {
        let node = context.node()?;
        if !self.state().is_in_raft(self.handles.me) {
            return Err(self.not_leader());
        }
        if request.certificates.len() > MAX_PER_REQUEST {
            return Err(ApiError::Invalid(format!(
                "request at most {MAX_PER_REQUEST} certificates at a time"
            )));
        }
        let names: Result<Vec<_>, _> =
            request.certificates.iter().map(|name| SecretName::stored(name)).collect();
        let names = names.map_err(|error| ApiError::Invalid(error.to_string()))?;
        let state = self.state_at(&context.within(CATCH_UP), Revision(request.generation)).await?;
        let values = certificates::open_for(&state, &self.handles.keyring, node, &names)?;
        let secrets = values
            .iter()
            .map(|(name, value)| v1::SecretValue { name: name.to_string(), value: value.to_vec().into() });
        Ok(v1::GetSecretsReply { secrets: secrets.collect() })
    }
}
