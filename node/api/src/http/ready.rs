//! `/v1/services/NAME/ready`: lets a load balancer find the nodes that run a ready instance of a service.

use axum::extract::{Path, State};
use axum::http::StatusCode;
use muster_core::id::{NodeId, ServiceName};
use muster_core::state::State as ClusterState;
use muster_core::state::endpoint::{Endpoint, Readiness};
use muster_core::state::slot::InstanceState;

use super::leader::{Reply, find_service, unavailable, valid_session};
use crate::handles::Handles;

pub(super) async fn ready(State(handles): State<Handles>, Path(name): Path<String>) -> Reply {
    match check(&handles, &name).await {
        Ok(()) => (StatusCode::OK, format!("{}\n", handles.name)),
        Err(reply) => reply,
    }
}

async fn check(handles: &Handles, name: &str) -> Result<(), Reply> {
    let state = handles.published.state.borrow().clone();
    let spec = &find_service(&state, name)?.spec;
    let endpoint = local_endpoint(&state, &spec.name, handles.me)
        .ok_or_else(|| unavailable("the service has no instance on this node"))?;
    require_ready(&endpoint)?;
    // Without a quorum, the state does not learn of a failure.
    let is_running = handles.agent.local_instances().iter().any(|local| {
        (&local.slot, local.generation, local.state)
            == (endpoint.slot, endpoint.generation, InstanceState::Running)
    });
    if !is_running {
        return Err(unavailable("the instance on this node is not running"));
    }
    if spec.mode.needs_lease() {
        valid_session(handles).await?;
    }
    Ok(())
}

/// Fails if this node's instance has named ports and is not ready, so that the routes for roles agree with DNS and the balancer.
pub(super) fn check_endpoint(state: &ClusterState, service: &ServiceName, me: NodeId) -> Result<(), Reply> {
    let endpoint = local_endpoint(state, service, me).filter(|endpoint| !endpoint.ports.is_empty());
    endpoint.as_ref().map_or(Ok(()), require_ready)
}

/// Returns an instance on this node, preferably a ready one.
fn local_endpoint<'a>(state: &'a ClusterState, service: &'a ServiceName, me: NodeId) -> Option<Endpoint<'a>> {
    state.endpoints(service).filter(|endpoint| endpoint.node.id == me).max_by_key(is_ready)
}

/// A load balancer that checks this node has its own address for it.
fn is_ready(endpoint: &Endpoint<'_>) -> bool {
    endpoint.is_ready() || endpoint.readiness == Readiness::NoAddress
}

fn require_ready(endpoint: &Endpoint<'_>) -> Result<(), Reply> {
    if is_ready(endpoint) {
        return Ok(());
    }
    Err(unavailable(&format!("the instance on this node is not ready: {}", endpoint.readiness.as_str())))
}
