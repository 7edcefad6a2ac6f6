//! Builds the ports and endpoints of a service.

use muster_core::spec::{PortSpec, ServedBy, ServiceSpec};
use muster_core::state::State;
use muster_core::state::endpoint::Endpoint;
use muster_proto::v1;
use muster_view::state::EndpointState;

/// All endpoints of a service, ready or not.
pub(in crate::ops) fn service_endpoints(state: &State, spec: &ServiceSpec) -> v1::ServiceEndpoints {
    v1::ServiceEndpoints {
        service: spec.name.to_string(),
        mode: spec.mode.as_str().to_owned(),
        ports: ports(spec),
        endpoints: state.endpoints(&spec.name).map(|found| endpoint(&found)).collect(),
    }
}

/// The named ports, with the drain time that is in effect.
pub(super) fn ports(spec: &ServiceSpec) -> Vec<v1::NamedPort> {
    let resolved = |port: &PortSpec| PortSpec { drain: Some(port.drain_time(spec.mode)), ..port.clone() };
    spec.named_ports.iter().map(|port| muster_wire::named_port_to_proto(&resolved(port))).collect()
}

fn endpoint(endpoint: &Endpoint<'_>) -> v1::Endpoint {
    let role = match endpoint.role {
        Some(ServedBy::Primary) => "primary",
        Some(ServedBy::Replica) => "replica",
        None => "",
    };
    v1::Endpoint {
        instance: endpoint.slot.to_string(),
        node: endpoint.node.name.to_string(),
        generation: endpoint.generation.0,
        addresses: endpoint.addresses.iter().map(ToString::to_string).collect(),
        ports: endpoint.served_ports().map(|(name, number)| (name.to_owned(), number.into())).collect(),
        role: role.to_owned(),
        ready: endpoint.is_ready(),
        state: EndpointState::from(endpoint.readiness).to_string(),
    }
}
