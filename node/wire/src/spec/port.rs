//! Named ports.

use std::collections::BTreeMap;
use std::time::Duration;

use muster_core::spec::port::{AssignedPorts, AutomaticPort};
use muster_core::spec::{PortSpec, ServedBy};
use muster_proto::v1;

use super::port;
use crate::error::{DecodeError, task_name, to_ms};
use crate::ingress::{route_from_proto, route_to_proto};

/// A named port as a message.
#[must_use]
pub fn named_port_to_proto(named: &PortSpec) -> v1::NamedPort {
    v1::NamedPort {
        name: named.name.clone(),
        port: named.port.into(),
        automatic: named.automatic.as_ref().map(|automatic| v1::AutomaticPort {
            shared_with: automatic.shared_with.clone(),
            container_port: automatic.container_port.map(u32::from),
            task: automatic.task.as_ref().map(ToString::to_string),
        }),
        publish: named.publish.map(u32::from),
        drain_ms: named.drain.map(to_ms),
        proxy_protocol: named.proxy_protocol,
        replica: named.served_by == ServedBy::Replica,
        route: named.route.as_ref().map(route_to_proto),
        near: named.near.clone(),
    }
}

fn automatic_from_proto(automatic: v1::AutomaticPort) -> Result<AutomaticPort, DecodeError> {
    Ok(AutomaticPort {
        shared_with: automatic.shared_with,
        container_port: automatic.container_port.map(port).transpose()?,
        task: automatic.task.map(|name| task_name(&name, "port.task")).transpose()?,
    })
}

pub(crate) fn assigned_ports_from_proto(ports: BTreeMap<String, u32>) -> Result<AssignedPorts, DecodeError> {
    ports.into_iter().map(|(name, number)| Ok((name, port(number)?))).collect()
}

pub(super) fn named_port_from_proto(named: v1::NamedPort) -> Result<PortSpec, DecodeError> {
    Ok(PortSpec {
        name: named.name,
        port: port(named.port)?,
        automatic: named.automatic.map(automatic_from_proto).transpose()?,
        publish: named.publish.map(port).transpose()?,
        drain: named.drain_ms.map(Duration::from_millis),
        proxy_protocol: named.proxy_protocol,
        served_by: if named.replica { ServedBy::Replica } else { ServedBy::Primary },
        route: named.route.map(route_from_proto).transpose()?,
        near: named.near,
    })
}
