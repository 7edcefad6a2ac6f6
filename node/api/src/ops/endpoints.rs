//! Lists the endpoints of services.

use std::sync::Arc;

use muster_auth::api_error::ApiError;
use muster_base::blocking;
use muster_core::id::Revision;
use muster_core::refusal::Refusal;
use muster_core::state::State;
use muster_proto::v1;

use super::view::service_endpoints;
use super::{CallContext, OpResult, Operations, convert};

impl Operations {
    /// Returns the endpoints of one service, or of all services that have named ports.
    ///
    /// The leader only supplies its revision, so that clients that poll put little load on it.
    pub(crate) async fn list_endpoints(
        &self,
        context: &CallContext,
        request: v1::ListEndpointsRequest,
    ) -> OpResult<v1::ListEndpointsReply> {
        let state = self.state_for_endpoints(context, request.stale).await?;
        let listed = blocking::run(move || list(&state, &request.service)).await;
        Ok(listed.unwrap_or_else(|error| Err(ApiError::Internal(error.to_string())))?)
    }

    async fn state_for_endpoints(&self, context: &CallContext, stale: bool) -> OpResult<Arc<State>> {
        if stale {
            return Ok(self.state());
        }
        let newest = Revision(self.newest_revision(context).await?);
        Ok(self.state_at_or_lagging(context, newest).await?)
    }
}

fn list(state: &State, name: &str) -> Result<v1::ListEndpointsReply, ApiError> {
    let services = if name.is_empty() {
        let with_ports = state.services.values().filter(|service| !service.spec.named_ports.is_empty());
        with_ports.map(|service| service_endpoints(state, &service.spec)).collect()
    } else {
        let name = convert::service_name(name)?;
        let service = state.services.get(&name).ok_or_else(|| Refusal::NoSuchService(name.clone()))?;
        vec![service_endpoints(state, &service.spec)]
    };
    Ok(v1::ListEndpointsReply { revision: state.revision.0, services })
}
