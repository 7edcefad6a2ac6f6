//! Named ports: `[[service.port]]`.

mod automatic;
mod binding;

use std::collections::BTreeMap;
use std::time::Duration;

use super::duration::Time;
use super::file::read::missing;
use super::file::table::table;
use super::file::{Choice, Named};
use super::labels::MAX_LABEL_BYTES;
use super::route::{self, BasicAuthEntry, CertificateEntry, CertificateSource, HostsEntry, RouteSpec};
use super::validate::{SpecError, wrong};
use super::{Mode, ServiceSpec, selector};
use crate::id::TaskName;
pub use automatic::{AUTOMATIC_PORTS, AssignedPorts, AutomaticPort, HostPort};

/// The maximum number of named ports of a service.
pub const MAX_NAMED_PORTS: usize = 16;
/// The longest wait for open connections of replicated and `everywhere` services, unless `drain` is set.
pub const DEFAULT_DRAIN: Duration = Duration::from_secs(10);
/// The default drain time for a route of an exclusive or promotable service. New requests wait meanwhile, for at least 15 s.
pub const DEFAULT_EXCLUSIVE_ROUTE_DRAIN: Duration = Duration::from_secs(5);
/// The maximum value of `drain`.
pub const MAX_DRAIN: Duration = Duration::from_secs(3600);
/// A DNS label has 63 bytes, and an SRV name puts an underscore before the port's name.
const MAX_NAME_BYTES: usize = 62;

/// A TCP port that each instance opens.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PortSpec {
    /// Unique in its service.
    pub name: String,
    /// The port on the instance's host. It is also in [`ServiceSpec::ports`]. If it is automatic, it is 0 until
    /// [`ServiceSpec::with_ports`] has filled it in.
    pub port: u16,
    /// Set if Muster assigns the port.
    pub automatic: Option<AutomaticPort>,
    /// The port on which the load balancer of every node accepts connections for it.
    pub publish: Option<u16>,
    /// The longest wait for open connections before a planned stop; see [`Self::drain_time`].
    pub drain: Option<Duration>,
    /// Whether the load balancer sends a PROXY protocol version 2 header.
    pub proxy_protocol: bool,
    /// The instances of a promotable service that serve it.
    pub served_by: ServedBy,
    /// The HTTP requests that the ingress sends to it.
    pub route: Option<RouteSpec>,
    /// A node label. Each node prefers the instances on nodes that have its own value of that label.
    pub near: Option<String>,
}

/// The instances of a promotable service that serve a port.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ServedBy {
    /// The primary. In the other modes, all instances.
    #[default]
    Primary,
    /// The standbys.
    Replica,
}

impl Named for ServedBy {
    const KEY: &'static str = "role";
    const NAMES: &'static [&'static str] = &["primary", "replica"];
    const VALUES: &'static [Self] = &[Self::Primary, Self::Replica];
}

impl PortSpec {
    /// A port that is not published.
    #[must_use]
    pub fn new(name: &str, port: u16) -> Self {
        let name = name.to_owned();
        let served_by = ServedBy::default();
        Self {
            name,
            port,
            automatic: None,
            publish: None,
            drain: None,
            proxy_protocol: false,
            served_by,
            route: None,
            near: None,
        }
    }

    /// The longest wait for open connections; zero: no draining. Exclusive and promotable services drain only on request,
    /// because no other instance serves their clients meanwhile. A route is an exception, because its connections end with their request.
    #[must_use]
    pub fn drain_time(&self, mode: Mode) -> Duration {
        self.drain.unwrap_or(match (mode.needs_lease(), &self.route) {
            (false, _) => DEFAULT_DRAIN,
            (true, Some(_)) => DEFAULT_EXCLUSIVE_ROUTE_DRAIN,
            (true, None) => Duration::ZERO,
        })
    }
}

impl ServiceSpec {
    /// Whether connections are drained before a planned stop.
    #[must_use]
    pub fn drains_connections(&self) -> bool {
        self.named_ports.iter().any(|port| !port.drain_time(self.mode).is_zero())
    }

    /// The host ports that it names by number.
    pub fn fixed_ports(&self) -> impl Iterator<Item = u16> {
        let mapped = self.containers().flat_map(|container| &container.ports).map(|port| port.outside);
        let of_database = self.postgres().map(|postgres| postgres.port);
        self.ports.iter().copied().chain(self.published_ports()).chain(mapped).chain(of_database)
    }

    /// The ports on which the load balancers accept connections for this service.
    pub fn published_ports(&self) -> impl Iterator<Item = u16> {
        self.named_ports.iter().filter_map(|port| port.publish)
    }
}

table!(
    /// A named TCP port.
    PortEntry, "port" {
        /// The name: up to 62 of the characters `a` to `z`, `0` to `9` and `-`. Required.
        name: Option<String>,
        /// The port that each instance opens on its host: a number, `auto`, or the name of an earlier automatic port. Required.
        port: Option<HostPort>,
        /// The port in the container to which an automatic port is forwarded. Default: the task opens the port in `PORT` itself.
        container_port: Option<u16>,
        /// The task that has `container_port`. Default: the only container.
        task: Option<TaskName>,
        /// The port on which the load balancer of every node accepts connections. Default: none.
        publish: Option<u16>,
        /// The longest wait for open connections before a planned stop. Default: `10s`; if exclusive or promotable, `5s` with `host` and otherwise `0s`.
        drain: Option<Time>,
        /// Whether the load balancer sends a PROXY protocol 2 header.
        proxy_protocol: bool,
        /// Promotable services: whether the primary or the standbys serve the port. Default: `primary`.
        role: Option<Choice<ServedBy>>,
        /// A node label, such as `zone`. Each node's load balancer and DNS server prefer the instances with that node's value. Default: none.
        near: Option<String>,
        /// One or more DNS names whose HTTP requests are routed to this port. Default: no route.
        host: Option<HostsEntry>,
        /// The path prefix of the route. Default: `/`.
        path: Option<String>,
        /// The certificate of the route: `acme`, `none` for plain HTTP, or `{ secret = "NAME" }`. Default: `acme`.
        certificate: Option<CertificateEntry>,
        /// Permanent redirects of the route: from one of its hosts to another host, or from one path to a path or URL.
        redirect: BTreeMap<String, String>,
        /// Whether the redirects of paths append the request's query to their target.
        keep_query: bool,
        /// Headers that are set on the route's responses. An empty value removes the header.
        headers: BTreeMap<String, String>,
        /// Whether the route's `path` is removed from the requests.
        strip_path: bool,
        /// Whether the route's text responses are compressed with gzip.
        compress: bool,
        /// The addresses and networks of the only clients that the route serves. Default: all clients.
        allow: Option<Vec<String>>,
        /// The route requires a name and a password from `{ secret = "NAME" }`. Default: none.
        basic_auth: Option<BasicAuthEntry>,
        /// Whether the route sends all requests of a client to the same instance.
        sticky: bool,
        /// Whether `musterctl service logs --access` shows all requests of the route, and not only failed ones.
        access_log: bool,
        /// Whether the route sends HTTP/2 without TLS to the instances, as gRPC requires.
        http2: bool,
    }
);

impl PortEntry {
    pub(super) fn read(self) -> Result<PortSpec, SpecError> {
        let name = self.name.clone().ok_or_else(|| missing("port.name", "add name = \"http\""))?;
        let automatic = |shared_with| {
            Some(AutomaticPort { shared_with, container_port: self.container_port, task: self.task.clone() })
        };
        let (port, automatic) = match self.port.clone() {
            None => return Err(missing("port.port", "add port = 8080, or port = \"auto\"")),
            Some(HostPort::Fixed(_)) if self.container_port.is_some() || self.task.is_some() => {
                let problem = "is a number, but container_port and task apply only to an automatic port";
                return Err(wrong(
                    format!("port.{name}.port"),
                    problem,
                    "write port = \"auto\", or remove them",
                ));
            }
            Some(HostPort::Fixed(number)) => (number, None),
            Some(HostPort::Automatic) => (0, automatic(None)),
            Some(HostPort::SharedWith(other)) => (0, automatic(Some(other))),
        };
        Ok(PortSpec {
            route: route::read(&name, &self)?,
            name,
            port,
            automatic,
            publish: self.publish,
            drain: self.drain.map(|time| time.0),
            proxy_protocol: self.proxy_protocol,
            served_by: self.role.map(|choice| choice.0).unwrap_or_default(),
            near: self.near,
        })
    }
}

impl From<&PortSpec> for PortEntry {
    fn from(port: &PortSpec) -> Self {
        let route = port.route.as_ref();
        let rules = route.map(|route| route.rules.clone()).unwrap_or_default();
        Self {
            name: Some(port.name.clone()),
            port: Some(port.host_port()),
            container_port: port.automatic.as_ref().and_then(|automatic| automatic.container_port),
            task: port.automatic.as_ref().and_then(|automatic| automatic.task.clone()),
            publish: port.publish,
            drain: port.drain.map(Time),
            proxy_protocol: port.proxy_protocol,
            role: (port.served_by != ServedBy::default()).then_some(Choice(port.served_by)),
            near: port.near.clone(),
            host: route.map(|route| HostsEntry(route.hosts.iter().map(ToString::to_string).collect())),
            path: route.filter(|route| !route.path.prefix().is_empty()).map(|route| route.path.to_string()),
            certificate: route
                .filter(|route| route.certificate != CertificateSource::Acme)
                .map(|route| CertificateEntry(route.certificate.clone())),
            redirect: rules.redirects.table(),
            keep_query: rules.keep_query,
            headers: rules.headers.table().clone(),
            strip_path: rules.strip_path,
            compress: rules.compress,
            allow: (!rules.allow.is_empty()).then(|| rules.allow.iter().map(ToString::to_string).collect()),
            basic_auth: rules
                .basic_auth
                .map(|name| BasicAuthEntry { secret: Some(name), strip_header: rules.strip_authorization }),
            sticky: rules.sticky,
            access_log: rules.access_log,
            http2: rules.http2,
        }
    }
}

fn is_dns_label(label: &str) -> bool {
    label.starts_with(|c: char| c.is_ascii_alphanumeric()) && !label.ends_with('-')
}

pub(super) fn check(spec: &ServiceSpec) -> Result<(), SpecError> {
    if spec.named_ports.len() > MAX_NAMED_PORTS {
        return Err(wrong("port", format!("{} ports", spec.named_ports.len()), "declare at most 16 ports"));
    }
    if !spec.named_ports.is_empty() && !spec.name.as_str().split('.').all(is_dns_label) {
        let remedy =
            "rename it: each part between dots must start with a letter or digit, and not end with '-'";
        return Err(wrong("port", format!("the service name '{}' is not valid in DNS", spec.name), remedy));
    }
    for (index, port) in spec.named_ports.iter().enumerate() {
        check_port(spec, port, &spec.named_ports[..index])?;
    }
    Ok(())
}

fn check_port(spec: &ServiceSpec, port: &PortSpec, earlier: &[PortSpec]) -> Result<(), SpecError> {
    let name = &port.name;
    let is_legal = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-';
    if !is_dns_label(name) || !name.chars().all(is_legal) || name.len() > MAX_NAME_BYTES {
        let remedy = "use 1 to 62 of the characters a-z, 0-9 and '-', with no '-' at either end";
        return Err(wrong("port.name", format!("{name:?} is not a valid port name"), remedy));
    }
    if earlier.iter().any(|other| other.name == *name) {
        return Err(wrong("port.name", format!("'{name}' appears twice"), "give each port a unique name"));
    }
    let fail = |key: &str, problem: &str, remedy| Err(wrong(format!("port.{name}.{key}"), problem, remedy));
    automatic::check(spec, port, earlier)?;
    if port.fixed() == Some(0) {
        return fail("port", "is 0", "use 1 to 65535");
    }
    if port.fixed().is_some_and(|number| !spec.ports.contains(&number)) {
        return fail("port", "is not reserved", "add it to resources.ports");
    }
    if port.drain.is_some_and(|drain| drain > MAX_DRAIN) {
        return fail("drain", "is longer than 1 hour", "use a shorter duration");
    }
    if port.served_by == ServedBy::Replica && !spec.mode.is_promotable() {
        return fail("role", "applies only to promotable services", "remove it");
    }
    if let Some(label) = &port.near {
        if !(1..=MAX_LABEL_BYTES).contains(&label.len()) || !label.chars().all(selector::is_bare) {
            return fail(
                "near",
                "is not the name of a label",
                "name one node label, such as near = \"zone\"",
            );
        }
        if spec.mode.needs_lease() && port.served_by == ServedBy::Primary {
            let remedy = "remove it, or use it on a port with role = \"replica\"";
            return fail("near", "has no effect, because only one instance serves the port", remedy);
        }
    }
    route::check(port)?;
    match port.publish {
        None if port.proxy_protocol => {
            fail("proxy_protocol", "applies only to a published port", "add publish, or remove it")
        }
        Some(0) => fail("publish", "is 0", "use 1 to 65535"),
        Some(publish) if spec.ports.contains(&publish) => fail(
            "publish",
            &format!(
                "{publish} is also opened by the instances, but the load balancer needs it on every node"
            ),
            "use different numbers for port and publish",
        ),
        Some(publish) if earlier.iter().any(|other| other.publish == Some(publish)) => {
            fail("publish", &format!("{publish} is published twice"), "use another port")
        }
        None | Some(_) => Ok(()),
    }
}
