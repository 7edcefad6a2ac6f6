//! Converts node descriptions, roles, changes, tokens and the cluster's timing.

use bytes::Bytes;
use muster_core::command::{AddNode, Bootstrap, DrainOptions, NodeChange, NodeDescription, Role, TokenGrant};
use muster_core::id::{ClusterId, Incarnation};
use muster_core::spec::Resources;
use muster_core::time::{Timestamp, Timing};
use muster_proto::v1;
use std::time::Duration;

use crate::error::{DecodeError, fixed, known, node_name, required, to_ms};

/// Encodes the timing.
#[must_use]
pub fn timing_to_proto(timing: &Timing) -> v1::Timing {
    v1::Timing {
        heartbeat_ms: timing.heartbeat_ms,
        lease_ttl_ms: timing.lease_ttl_ms,
        kill_budget_ms: timing.kill_budget_ms,
        raft_heartbeat_ms: timing.raft_heartbeat_ms,
        raft_election_min_ms: timing.raft_election_min_ms,
        raft_election_max_ms: timing.raft_election_max_ms,
    }
}

/// Decodes the timing without validating it: see [`Timing::validated`].
#[must_use]
pub fn timing_from_proto(timing: &v1::Timing) -> Timing {
    Timing {
        heartbeat_ms: timing.heartbeat_ms,
        lease_ttl_ms: timing.lease_ttl_ms,
        kill_budget_ms: timing.kill_budget_ms,
        raft_heartbeat_ms: timing.raft_heartbeat_ms,
        raft_election_min_ms: timing.raft_election_min_ms,
        raft_election_max_ms: timing.raft_election_max_ms,
    }
}

#[must_use]
pub fn resources_to_proto(resources: Resources) -> v1::Resources {
    v1::Resources { cpu_millis: resources.cpu_millis, memory_mib: resources.memory_mib }
}

#[must_use]
pub fn resources_from_proto(resources: &v1::Resources) -> Resources {
    Resources { cpu_millis: resources.cpu_millis, memory_mib: resources.memory_mib }
}

#[must_use]
pub fn description_to_proto(description: &NodeDescription) -> v1::NodeDescription {
    v1::NodeDescription {
        addresses: description.addresses.clone(),
        labels: description.labels.iter().map(|(k, v)| (k.clone(), v.clone())).collect(),
        capacity: Some(resources_to_proto(description.capacity)),
        version: description.version.clone(),
        feature_lowest: description.features.0,
        feature_highest: description.features.1,
        service_addresses: description.service_addresses.iter().map(ToString::to_string).collect(),
    }
}

/// Decodes a host's description. A missing capacity means no capacity.
#[must_use]
pub fn description_from_proto(description: v1::NodeDescription) -> NodeDescription {
    NodeDescription {
        addresses: description.addresses,
        labels: description.labels.into_iter().collect(),
        capacity: description.capacity.as_ref().map(resources_from_proto).unwrap_or_default(),
        version: description.version,
        features: (description.feature_lowest, description.feature_highest),
        service_addresses: description
            .service_addresses
            .iter()
            .filter_map(|ip| ip.parse().ok())
            .take(2)
            .collect(),
    }
}

#[must_use]
pub fn role_to_proto(role: Role) -> v1::Role {
    match role {
        Role::Auto => v1::Role::Auto,
        Role::Worker => v1::Role::Worker,
        Role::Witness => v1::Role::Witness,
    }
}

/// Decodes a role.
///
/// # Errors
/// [`DecodeError::UnknownValue`].
pub fn role_from_proto(role: i32) -> Result<Role, DecodeError> {
    Ok(match known::<v1::Role>(role, "role")? {
        v1::Role::Auto => Role::Auto,
        v1::Role::Worker => Role::Worker,
        v1::Role::Witness => Role::Witness,
    })
}

pub(crate) fn bootstrap_to_proto(bootstrap: &Bootstrap) -> v1::Bootstrap {
    v1::Bootstrap {
        cluster_id: cluster_id_to_bytes(bootstrap.cluster),
        name: bootstrap.name.clone(),
        incarnation: bootstrap.incarnation.0,
        timing: Some(timing_to_proto(&bootstrap.timing)),
        node: Some(description_to_proto(&bootstrap.node)),
        node_name: bootstrap.node_name.as_str().to_owned(),
    }
}

pub(crate) fn bootstrap_from_proto(bootstrap: v1::Bootstrap) -> Result<Bootstrap, DecodeError> {
    Ok(Bootstrap {
        cluster: cluster_id_from_bytes(&bootstrap.cluster_id)?,
        name: bootstrap.name,
        incarnation: Incarnation(bootstrap.incarnation),
        timing: timing_from_proto(&required(bootstrap.timing, "bootstrap.timing")?),
        node: description_from_proto(required(bootstrap.node, "bootstrap.node")?),
        node_name: node_name(&bootstrap.node_name, "bootstrap.node_name")?,
    })
}

pub(crate) fn cluster_id_to_bytes(id: ClusterId) -> Bytes {
    Bytes::copy_from_slice(&id.0.to_be_bytes())
}

pub(crate) fn cluster_id_from_bytes(bytes: &Bytes) -> Result<ClusterId, DecodeError> {
    fixed(bytes, "bootstrap.cluster_id").map(|id| ClusterId(u128::from_be_bytes(id)))
}

pub(crate) fn add_node_to_proto(add: &AddNode) -> v1::AddNode {
    v1::AddNode {
        name: add.name.as_str().to_owned(),
        description: Some(description_to_proto(&add.description)),
        role: role_to_proto(add.role).into(),
        token_hash: Bytes::copy_from_slice(&add.token_hash),
    }
}

pub(crate) fn add_node_from_proto(add: v1::AddNode) -> Result<AddNode, DecodeError> {
    Ok(AddNode {
        name: node_name(&add.name, "add_node.name")?,
        description: description_from_proto(required(add.description, "add_node.description")?),
        role: role_from_proto(add.role)?,
        token_hash: fixed(&add.token_hash, "add_node.token_hash")?,
    })
}

#[must_use]
pub fn drain_options_to_proto(options: DrainOptions) -> v1::DrainWish {
    v1::DrainWish {
        deadline_ms: options.deadline.map(to_ms),
        max_parallel: options.max_parallel,
        force: options.force,
    }
}

#[must_use]
pub fn drain_options_from_proto(options: v1::DrainWish) -> DrainOptions {
    DrainOptions {
        deadline: options.deadline_ms.map(Duration::from_millis),
        max_parallel: options.max_parallel,
        force: options.force,
    }
}

#[must_use]
pub fn node_change_to_proto(change: &NodeChange) -> v1::change_node::Change {
    use v1::change_node::Change;
    match change {
        NodeChange::Cordon(on) => Change::Cordon(*on),
        NodeChange::Maintenance(on) => Change::Maintenance(*on),
        NodeChange::Drain(options) => Change::Drain(drain_options_to_proto(*options)),
        NodeChange::DrainForReboot(options) => Change::DrainForReboot(drain_options_to_proto(*options)),
        NodeChange::Undrain => Change::Undrain(v1::Undrain {}),
        NodeChange::Label { key, value } => {
            Change::Label(v1::LabelChange { key: key.clone(), value: value.clone() })
        }
    }
}

#[must_use]
pub fn node_change_from_proto(change: v1::change_node::Change) -> NodeChange {
    use v1::change_node::Change;
    match change {
        Change::Cordon(on) => NodeChange::Cordon(on),
        Change::Maintenance(on) => NodeChange::Maintenance(on),
        Change::Drain(options) => NodeChange::Drain(drain_options_from_proto(options)),
        Change::DrainForReboot(options) => NodeChange::DrainForReboot(drain_options_from_proto(options)),
        Change::Undrain(v1::Undrain {}) => NodeChange::Undrain,
        Change::Label(label) => NodeChange::Label { key: label.key, value: label.value },
    }
}

#[must_use]
pub fn token_to_proto(grant: &TokenGrant) -> v1::TokenGrant {
    v1::TokenGrant {
        id: grant.id.clone(),
        hash: Bytes::copy_from_slice(&grant.hash),
        role: role_to_proto(grant.role).into(),
        expires_ms: grant.expires.0,
        uses: grant.uses,
    }
}

/// Decodes a join token's terms.
///
/// # Errors
/// [`DecodeError`] names the field.
pub fn token_from_proto(grant: v1::TokenGrant) -> Result<TokenGrant, DecodeError> {
    Ok(TokenGrant {
        hash: fixed(&grant.hash, "token.hash")?,
        role: role_from_proto(grant.role)?,
        expires: Timestamp(grant.expires_ms),
        uses: grant.uses,
        id: grant.id,
    })
}
