//! The port and the headers with which an HTTP check imitates a visitor.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use muster_core::spec::route::{CertificateSource, RouteSpec};
use muster_core::spec::{Check, ServiceSpec, TaskSpec};

use super::http::HttpTarget;
use super::listeners::Owner;

/// Replaces the `*` of a route that has only wildcard hosts.
const WILDCARD_LABEL: &str = "health-check";

/// The facts about its service that a check needs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Target {
    /// The address for `health.path`.
    pub(super) address: Option<SocketAddr>,
    /// Set if the checked port has a route.
    pub(super) visitor: Option<Visitor>,
    pub(super) owner: Owner,
}

/// The headers that the ingress would send.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Visitor {
    pub host: String,
    pub is_https: bool,
}

impl Target {
    /// `service_address` is the address at which the load balancers reach this node's instances.
    #[must_use]
    pub fn of(
        check: &Check,
        task: &TaskSpec,
        service: &ServiceSpec,
        service_address: Option<IpAddr>,
    ) -> Self {
        let port = match check {
            Check::Path(_) => service.checked_port(),
            Check::Http(url) => HttpTarget::parse(url).and_then(|url| {
                service.named_ports.iter().find(|port| port.port == url.port && port.route.is_some())
            }),
            Check::Tcp(_) | Check::Exec(_) | Check::Notify => None,
        };
        let ip = service_address.unwrap_or(Ipv4Addr::LOCALHOST.into());
        Self {
            address: port.map(|port| SocketAddr::new(ip, port.port)),
            visitor: port.and_then(|port| Visitor::of(port.route.as_ref()?)),
            owner: Owner::of(task),
        }
    }
}

impl Visitor {
    /// Uses the first exact host whose requests reach the instances.
    fn of(route: &RouteSpec) -> Option<Self> {
        let served = route.hosts.iter().filter(|host| !route.rules.redirects.hosts().contains_key(*host));
        let host = served.min_by_key(|host| host.wildcard_domain().is_some())?;
        Some(Self {
            host: host.as_str().replace('*', WILDCARD_LABEL),
            is_https: route.certificate != CertificateSource::None,
        })
    }
}
