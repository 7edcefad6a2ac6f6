//! The values that a template can use.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use minijinja::Value;
use muster_core::id::{NodeId, SecretName, ServiceName, SlotId};
use muster_core::spec::{FileSpec, Labels, ServedBy};
use muster_core::state::State;
use serde::{Deserialize, Serialize};

use crate::TemplateError;

/// The names of the top-level values.
pub(crate) const NAMES: [&str; 9] =
    ["secrets", "endpoints", "members", "node", "service", "instance", "index", "files_dir", "ports"];

/// Everything except secrets that the templates of one task can use. Equal inputs produce equal files.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Inputs {
    /// The instance.
    pub slot: SlotId,
    /// The name of its node.
    pub node: String,
    /// The address at which clients reach the node's instances.
    pub address: Option<IpAddr>,
    /// The node's labels.
    pub labels: Labels,
    /// The value of `MUSTER_FILES`.
    pub files_dir: String,
    /// The ready instances of the services that the files declare.
    pub endpoints: BTreeMap<ServiceName, Vec<Endpoint>>,
    /// The instances, ready or not, of the pinned services that the files declare.
    #[serde(default)]
    pub members: BTreeMap<ServiceName, Vec<Endpoint>>,
    /// The automatic host ports of the instance itself.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub ports: BTreeMap<String, u16>,
}

/// A ready instance, or a member of a pinned service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Endpoint {
    /// `SERVICE-INDEX`. While an instance and its replacement are both ready, the latter is `SERVICE-INDEX-GENERATION`.
    pub name: String,
    /// The index of the instance.
    pub index: u64,
    /// The name of its node.
    pub node: String,
    /// The first address of its node.
    pub address: IpAddr,
    /// The named ports that it serves.
    pub ports: BTreeMap<String, u16>,
    /// `primary` or `replica` if the service is promotable, and otherwise empty.
    pub role: String,
}

impl Inputs {
    /// Reads the inputs for these files of an instance on `node`.
    #[must_use]
    pub fn new(state: &State, node: NodeId, slot: &SlotId, files: &[FileSpec], files_dir: String) -> Self {
        let services: BTreeSet<&ServiceName> = files.iter().flat_map(|file| &file.endpoints).collect();
        let pinned: BTreeSet<&ServiceName> = files.iter().flat_map(|file| &file.members).collect();
        let known = state.nodes.get(&node);
        Self {
            slot: slot.clone(),
            node: state.name_of(node),
            address: known.and_then(|node| node.service_addresses().first().copied()),
            labels: known.map(|node| node.all_labels()).unwrap_or_default(),
            files_dir,
            ports: automatic_ports(state, node, slot).unwrap_or_default(),
            members: pinned.into_iter().map(|name| (name.clone(), members(state, name))).collect(),
            endpoints: services
                .into_iter()
                .map(|name| (name.clone(), ready_endpoints(state, name)))
                .collect(),
        }
    }

    pub(crate) fn values(
        &self,
        file: &FileSpec,
        secrets: &BTreeMap<&SecretName, &str>,
    ) -> Result<Value, TemplateError> {
        let secret = |name: &SecretName| match secrets.get(name) {
            Some(value) => Ok((name.to_string(), *value)),
            None => Err(TemplateError::new(format!("secret {name} is not available"))),
        };
        let secrets = file.secrets.iter().map(secret).collect::<Result<Vec<_>, _>>()?;
        let mut node = vec![("name", Value::from(&self.node)), ("labels", Value::from_pairs(&self.labels))];
        node.extend(self.address.into_iter().flat_map(address_values));
        let values = [
            Value::from_pairs(secrets),
            lists(&file.endpoints, &self.endpoints),
            lists(&file.members, &self.members),
            Value::from_pairs(node),
            self.slot.service.as_str().into(),
            self.slot.to_string().into(),
            self.slot.index.into(),
            self.files_dir.as_str().into(),
            Value::from_pairs(self.ports.iter().map(|(name, port)| (name, *port))),
        ];
        Ok(Value::from_pairs(NAMES.into_iter().zip(values)))
    }
}

impl Endpoint {
    fn value(&self) -> Value {
        let ports = self.ports.iter().map(|(name, port)| (name, *port));
        let sockets =
            ports.clone().map(|(name, port)| (name, SocketAddr::new(self.address, port).to_string()));
        let values = [
            ("name", Value::from(&self.name)),
            ("index", self.index.into()),
            ("node", self.node.as_str().into()),
            ("role", self.role.as_str().into()),
            ("ports", Value::from_pairs(ports)),
            ("address_port", Value::from_pairs(sockets)),
        ];
        Value::from_pairs(values.into_iter().chain(address_values(self.address)))
    }
}

/// The instances of each service that a file declares.
fn lists(declared: &BTreeSet<ServiceName>, all: &BTreeMap<ServiceName, Vec<Endpoint>>) -> Value {
    let list =
        |name: &ServiceName| all.get(name).into_iter().flatten().map(Endpoint::value).collect::<Value>();
    Value::from_pairs(declared.iter().map(|name| (name.as_str(), list(name))))
}

fn automatic_ports(state: &State, node: NodeId, slot: &SlotId) -> Option<BTreeMap<String, u16>> {
    let placement = state.slots.get(slot)?.placements.iter().find(|placement| placement.node == node)?;
    let own = state.services.get(&slot.service)?.declaration_of(placement);
    let (spec, assigned) = match own.release_of() {
        Some(owner) => {
            let owner = &state.services.get(owner)?.spec;
            (owner, owner.release_ports())
        }
        None => (own, placement.ports.clone()),
    };

    let automatic = spec.named_ports.iter().filter(|port| port.automatic.is_some());
    automatic.map(|port| Some((port.name.clone(), port.number(&assigned)?))).collect()
}

fn members(state: &State, service: &ServiceName) -> Vec<Endpoint> {
    let ports = state.services.get(service).into_iter().flat_map(|service| &service.spec.named_ports);
    let ports: BTreeMap<String, u16> = ports.map(|port| (port.name.clone(), port.port)).collect();
    let members = state.members(service).filter_map(|(index, node)| {
        Some(Endpoint {
            name: format!("{service}-{index}"),
            index,
            node: node.name.to_string(),
            address: *node.service_addresses().first()?,
            ports: ports.clone(),
            role: String::new(),
        })
    });
    members.collect()
}

/// `host` is the form for URLs and for `HOST:PORT`.
fn address_values(address: IpAddr) -> [(&'static str, Value); 2] {
    let host = if address.is_ipv6() { format!("[{address}]") } else { address.to_string() };
    [("address", address.to_string().into()), ("host", host.into())]
}

fn ready_endpoints(state: &State, service: &ServiceName) -> Vec<Endpoint> {
    let mut ready: Vec<_> = state.endpoints(service).filter(|endpoint| endpoint.is_ready()).collect();
    ready.sort_by_key(|endpoint| (endpoint.slot.index, endpoint.generation));
    let mut endpoints: Vec<Endpoint> = Vec::new();
    for endpoint in ready {
        let Some(&address) = endpoint.addresses.first() else { continue };
        let index = endpoint.slot.index;
        let name = if endpoints.last().is_some_and(|previous| previous.index == index) {
            format!("{service}-{index}-{}", endpoint.generation)
        } else {
            format!("{service}-{index}")
        };
        let ports = endpoint.served_ports().map(|(name, number)| (name.to_owned(), number)).collect();
        let node = endpoint.node.name.to_string();
        let role = match endpoint.role {
            Some(ServedBy::Primary) => "primary",
            Some(ServedBy::Replica) => "replica",
            None => "",
        };
        endpoints.push(Endpoint { name, index, node, address, ports, role: role.to_owned() });
    }
    endpoints
}
