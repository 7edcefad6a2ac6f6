//! The routing table that the agent sends to the balancer.

use std::collections::BTreeSet;
use std::fmt;
use std::net::{IpAddr, SocketAddr};

use serde::{Deserialize, Serialize};

/// The position of a table in the cluster's history. A balancer never returns to an older one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Version {
    /// The cluster's incarnation, which a disaster recovery raises.
    pub incarnation: u64,
    /// The revision of the state.
    pub revision: u64,
}

/// All published ports and their instances.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Table {
    /// The local addresses on which each port is opened.
    pub listen: Vec<IpAddr>,
    /// The time limit of one connect to an instance.
    pub connect_timeout_ms: u32,
    /// How long a client waits for an instance.
    pub wait_ms: u32,
    /// How long an instance gets connections after the agent has confirmed the table or a connect has succeeded. Agents of
    /// earlier releases set no limit.
    #[serde(default)]
    pub validity_ms: Option<u32>,
    /// The open sessions. They distinguish an instance that was stopped from one that disappeared with its host.
    pub sessions: BTreeSet<u64>,
    /// The published ports.
    pub ports: Vec<Port>,
    /// The ports to which this node's ingress sends requests. Processes of earlier releases ignore them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub routes: Vec<Route>,
    /// The listener on which the ingress asks whether this node can serve routes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub health: Option<RouteId>,
}

impl Table {
    /// Returns whether there is nothing to listen on.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.ports.is_empty() && self.routes.is_empty()
    }
}

/// Identifies the listener of a routed port. It is displayed as the name of its abstract Unix socket.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct RouteId(pub u64);

impl RouteId {
    const PREFIX: &str = "muster-route-";
    /// The size of `sun_path` on Linux.
    const PATH_BYTES: usize = 108;

    /// Returns the `sun_path` of its socket. The ingress pads abstract names with zeros to the full length.
    #[must_use]
    pub fn socket_path(self) -> String {
        format!("{:\0<width$}", format!("\0{self}"), width = Self::PATH_BYTES)
    }

    pub(crate) fn from_abstract_name(name: &[u8]) -> Option<Self> {
        let digits = str::from_utf8(name).ok()?.strip_prefix(Self::PREFIX)?.trim_end_matches('\0');
        u64::from_str_radix(digits, 16).ok().map(Self)
    }
}

impl fmt::Display for RouteId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{:016x}", Self::PREFIX, self.0)
    }
}

/// A routed port. Each of its connections carries one HTTP request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Route {
    /// Its listener.
    pub id: RouteId,
    /// The service that has the port.
    pub service: String,
    /// How long a request waits for an instance before it gets the status 503.
    pub wait_ms: u32,
    /// Whether its requests may name their instance. Processes of earlier releases ignore this.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_sticky: bool,
    /// The service's instances.
    pub backends: Vec<Backend>,
}

/// A published port.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Port {
    /// The port on which clients connect.
    pub number: u16,
    /// The service that publishes it.
    pub service: String,
    /// The service's instances.
    pub backends: Vec<Backend>,
}

/// An instance behind a port. Its address and generation identify it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Backend {
    /// Where it listens.
    pub address: SocketAddr,
    /// Its placement.
    pub generation: u64,
    /// The session of its host. It is lost unless that is in [`Table::sessions`].
    pub session: Option<u64>,
    /// Whether it is killed when its session ends.
    pub is_exclusive: bool,
    /// Whether it expects a PROXY protocol header.
    pub proxy_protocol: bool,
    /// The connections that it may have.
    pub admission: Admission,
    /// Whether the port's `near` prefers other instances to it. Processes of earlier releases ignore this, and use all alike.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_remote: bool,
    /// Whether an update needs evidence that it serves its route. Processes of earlier releases ignore this.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_unproven: bool,
}

/// The connections that an instance may have.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Admission {
    /// It gets new connections.
    Ready,
    /// It gets new connections only if no ready instance can be reached: its host is lost, or no instance passes its check.
    Fallback,
    /// It is not the primary that the port requires. Its connections are reset.
    Demoted,
    /// It keeps its connections and gets no new ones. Values of later releases are read as this one.
    #[serde(other)]
    Closed,
}
