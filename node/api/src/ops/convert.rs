//! Converts request fields to the core's types, and checks that required fields and named objects exist.

use std::collections::BTreeSet;

use muster_core::id::{NodeName, RequestId, ServiceName, SlotId};
use muster_core::refusal::Refusal;
use muster_core::state::State;
use muster_core::state::node::Node;
use muster_proto::v1;

use muster_auth::api_error::ApiError;

/// The request id of a write. If the caller supplies none, a repeated write counts as a new write.
pub(super) fn request_id(request: Option<v1::RequestId>) -> RequestId {
    request.map(muster_wire::request_from_proto).unwrap_or_default()
}

/// Parses a service name.
pub(super) fn service_name(name: &str) -> Result<ServiceName, ApiError> {
    ServiceName::new(name).map_err(|error| ApiError::Invalid(error.to_string()))
}

/// Parses a node name.
pub(super) fn node_name(name: &str) -> Result<NodeName, ApiError> {
    NodeName::new(name).map_err(|error| ApiError::Invalid(error.to_string()))
}

/// The node of that name.
pub(super) fn node<'a>(state: &'a State, name: &str) -> Result<&'a Node, ApiError> {
    state.node_named(name).ok_or_else(|| Refusal::NoSuchNode(name.to_owned()).into())
}

/// Looks up a node whose name the caller may have omitted.
pub(super) fn optional_node<'a>(state: &'a State, name: &str) -> Result<Option<&'a Node>, ApiError> {
    if name.is_empty() { Ok(None) } else { node(state, name).map(Some) }
}

/// Resolves the requested slot. The index may be omitted if the service has only one.
pub(super) fn slot(state: &State, service: &str, index: Option<u64>) -> Result<SlotId, ApiError> {
    let name = service_name(service)?;
    if !state.services.contains_key(&name) {
        return Err(Refusal::NoSuchService(name).into());
    }
    // An instance of a promotable, pinned or bound service exists while it is not placed, because its data does.
    let members = state.replica_sets.get(&name).into_iter().flat_map(|set| set.members.keys().copied());
    let bound = state.homes_of(&name).into_iter().map(|(slot, _)| slot.index);
    let members = members.chain(state.pinned_indexes(&name)).chain(bound);
    let indexes: BTreeSet<u64> = state.slots_of(&name).map(|(id, _)| id.index).chain(members).collect();
    let slots: Vec<SlotId> =
        indexes.into_iter().map(|index| SlotId { service: name.clone(), index }).collect();
    match (index, slots.as_slice()) {
        (Some(index), all) => {
            let wanted = SlotId { service: name, index };
            if all.contains(&wanted) { Ok(wanted) } else { Err(Refusal::NoSuchInstance(wanted).into()) }
        }
        (None, [only]) => Ok(only.clone()),
        (None, []) => Err(Refusal::NoSuchInstance(SlotId { service: name, index: 0 }).into()),
        (None, all) => Err(ApiError::WhichInstance { service: service.to_owned(), instances: all.len() }),
    }
}

/// Like `slot`, but a promotable service without an index resolves to its primary.
pub(super) fn slot_or_primary(state: &State, service: &str, index: Option<u64>) -> Result<SlotId, ApiError> {
    let primary = state.replica_sets.get(&service_name(service)?).and_then(|set| set.primary());
    slot(state, service, index.or(primary.map(|primary| primary.member)))
}

/// Returns a required field.
pub(super) fn required<T>(value: Option<T>, field: &str) -> Result<T, ApiError> {
    value.ok_or_else(|| ApiError::Invalid(format!("{field} is missing")))
}

/// Generates a request id for this agent.
pub(super) fn own_request() -> Result<RequestId, ApiError> {
    let client = getrandom::u64().map_err(|error| ApiError::Internal(error.to_string()))?;
    Ok(RequestId { client: client.max(1), seq: 1 })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_request_of_an_agent_is_taken_for_a_retry_of_another() {
        assert_ne!(own_request().unwrap(), own_request().unwrap());
    }
}
