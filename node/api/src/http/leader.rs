//! `/v1/services/NAME/leader`: lets a load balancer find the node that runs an exclusive service or a primary.

use axum::extract::{Path, State};
use axum::http::StatusCode;
use muster_core::id::{NodeId, ServiceName, SessionId};
use muster_core::spec::Mode;
use muster_core::state::State as ClusterState;
use muster_core::state::service::Service;
use muster_core::state::slot::Placement;
use muster_guard::protocol::LeasePhase;

use super::ready::check_endpoint;
use crate::handles::Handles;

pub(super) type Reply = (StatusCode, String);

const INVALID_LEASE: &str = "the lease of this node's guard is not valid";

pub(super) async fn leader(State(handles): State<Handles>, Path(name): Path<String>) -> Reply {
    match check(&handles, &name).await {
        Ok(()) => (StatusCode::OK, format!("{}\n", handles.name)),
        Err(reply) => reply,
    }
}

async fn check(handles: &Handles, name: &str) -> Result<(), Reply> {
    let state = handles.published.state.borrow().clone();
    let service = find_service(&state, name)?;
    let session = if service.spec.mode.is_promotable() {
        primary_session(handles, &service.spec.name)?
    } else {
        local_session(&state, service, handles.me)?
    };
    check_endpoint(&state, &service.spec.name, handles.me)?;
    if valid_session(handles).await? == session { Ok(()) } else { Err(unavailable(INVALID_LEASE)) }
}

pub(super) fn find_service<'a>(state: &'a ClusterState, name: &str) -> Result<&'a Service, Reply> {
    let service = ServiceName::new(name).ok().and_then(|name| state.services.get(&name));
    service.map(AsRef::as_ref).ok_or_else(|| (StatusCode::NOT_FOUND, format!("there is no service {name}\n")))
}

/// Asks the guard for the session of its lease: the response must not outlive the lease.
pub(super) async fn valid_session(handles: &Handles) -> Result<SessionId, Reply> {
    let lease = handles.agent.status().await.lease;
    let valid = lease.filter(|lease| lease.phase == LeasePhase::Valid && lease.remaining_ms > 0);
    valid.and_then(|lease| lease.session).ok_or_else(|| unavailable(INVALID_LEASE))
}

/// The session under which this node runs the primary, while clients may be sent to it.
fn primary_session(handles: &Handles, service: &ServiceName) -> Result<SessionId, Reply> {
    let instances = handles.agent.local_instances();
    let session = instances
        .iter()
        .filter(|local| local.slot.service == *service)
        .find_map(|local| local.primary_session);
    session.ok_or_else(|| unavailable("this node does not run a primary that accepts clients"))
}

/// The session under which this node runs the service, by its copy of the state.
fn local_session(state: &ClusterState, service: &Service, me: NodeId) -> Result<SessionId, Reply> {
    if service.spec.mode != Mode::Exclusive {
        return Err(unavailable("the service is not exclusive: it has no leader"));
    }
    let mut slots = state.slots_of(&service.spec.name);
    let Some(placement) = slots.next().and_then(|(_, slot)| slot.current()) else {
        return Err(unavailable("the service is not running on any node"));
    };

    match placement.session {
        Some(session) if placement.node == me && Placement::is_running(placement) => Ok(session),
        _ => Err(unavailable(&format!(
            "the service is not running on this node; it is placed on {}",
            state.name_of(placement.node)
        ))),
    }
}

pub(super) fn unavailable(why: &str) -> Reply {
    (StatusCode::SERVICE_UNAVAILABLE, format!("{why}\n"))
}
