//! Finds the ways to reach a restricted path without its restriction (INGRESS.md I28).
//!
//! A route passes a tree of paths to its application, less the subtrees that longer prefixes of its host take. Two such sets
//! overlap exactly if both contain the deeper of their roots, so one path decides for each pair of ports.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::RangeInclusive;

use super::{Host, Route, RoutePath, RouteRules, RouteSpec};
use crate::id::ServiceName;
use crate::spec::{PortSpec, ServiceSpec};
use crate::state::ingress::Network;

/// The number of hosts that one warning names.
const MAX_NAMED_HOSTS: usize = 3;

/// A port that passes requests for a restricted path of another port, without the same restriction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OpenPath {
    /// The service of both ports.
    pub service: ServiceName,
    /// The two ports, their URLs and the remedy.
    description: String,
}

impl fmt::Display for OpenPath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "service {}: {}", self.service, self.description)
    }
}

/// Examines these services. A route of a service that is not listed is assumed not to exist.
#[must_use]
pub fn open_paths(specs: &[&ServiceSpec]) -> Vec<OpenPath> {
    let mut table = RoutingTable::default();
    for route in specs.iter().flat_map(|spec| spec.routes()) {
        table.0.entry(route.host).or_default().push(route);
    }
    let mut found = Vec::new();
    for service in specs {
        for port in &service.named_ports {
            let Some(route) = port.route.as_ref().filter(|route| route.rules.is_restricted()) else {
                continue;
            };
            let restricted = Restricted { table: &table, service, port, route };
            let others = service.named_ports.iter().filter(|other| is_same_socket(service, port, other));
            let descriptions =
                others.flat_map(|other| [restricted.by_route(other), restricted.by_published_port(other)]);
            let open_path = |description| OpenPath { service: service.name.clone(), description };
            found.extend(descriptions.flatten().map(open_path));
        }
    }
    found
}

/// Whether the requests for two ports of a service arrive at the same listening socket.
fn is_same_socket(service: &ServiceSpec, a: &PortSpec, b: &PortSpec) -> bool {
    (a.port, a.socket()) == (b.port, b.socket())
        || service.containers().any(|container| {
            let inside = |port: &PortSpec| {
                container.ports.iter().find(|it| it.outside == port.port).map(|it| it.inside)
            };
            inside(a).is_some() && inside(a) == inside(b)
        })
}

/// The routes of each host. An exact host hides all routes of a wildcard, so the hosts are independent (I5).
#[derive(Default)]
struct RoutingTable<'a>(BTreeMap<&'a Host, Vec<Route<'a>>>);

impl<'a> RoutingTable<'a> {
    fn routes(&self, host: &Host) -> &[Route<'a>] {
        self.0.get(host).map_or(&[], Vec::as_slice)
    }

    /// The route that receives a request.
    fn select(&self, host: &Host, path: &str) -> Option<&Route<'a>> {
        let matching = self.routes(host).iter().filter(|route| is_within(path, route.path.prefix()));
        matching.max_by_key(|route| route.path.prefix().len())
    }
}

/// A route with `allow` or `basic_auth`.
struct Restricted<'a> {
    table: &'a RoutingTable<'a>,
    service: &'a ServiceSpec,
    port: &'a PortSpec,
    route: &'a RouteSpec,
}

impl Restricted<'_> {
    /// A URL at which this route passes a path to the application.
    fn url(&self, application_path: &str) -> Option<String> {
        let path = request_path(self.route, application_path);
        let is_selected =
            |host: &&Host| self.table.select(host, &path).is_some_and(|it| *it.path == self.route.path);
        served_hosts(self.route).find(is_selected).map(|host| url(host, &path))
    }

    fn by_published_port(&self, other: &PortSpec) -> Option<String> {
        let publish = other.publish?;
        let url = self.url(root(self.route))?;
        Some(format!(
            "{url} is restricted by port {}, but port {} publishes the same application on port {publish} without a \
             restriction; remove publish",
            self.port.name, other.name
        ))
    }

    fn by_route(&self, other: &PortSpec) -> Option<String> {
        let route = other.route.as_ref()?;
        let weakness = weakness(&self.route.rules, &route.rules)?;
        let common = deeper_root(self.route, route)?;
        let restricted_url = self.url(common)?;
        let path = request_path(route, common);
        let mut open = Vec::new();
        let mut diverted = Vec::new();
        for host in served_hosts(route) {
            let selected = self.table.select(host, &path)?;
            if *selected.path == route.path {
                open.push(url(host, &path));
            } else if !self.is_guarded_or_reported(host, selected) {
                diverted.push(url(host, &path));
            }
        }
        let urls = match (open.is_empty(), diverted.is_empty()) {
            (false, _) => enumerate(&open),
            (true, false) => format!("other spellings of {}", enumerate(&diverted)),
            (true, true) => return None,
        };
        let is_nested = root(route).len() < root(self.route).len();
        let remedy = if is_nested && !route.rules.strip_path {
            format!("list the same hosts in port {}, or redirect them", self.port.name)
        } else {
            "give that path the same restriction".to_owned()
        };
        Some(format!(
            "{restricted_url} is restricted by port {}, but port {} serves it at {urls} {weakness}; {remedy}",
            self.port.name, other.name
        ))
    }

    /// Only a host with a restricted route refuses other spellings of the path of `selected`, such as `/admin;x` (I21). If
    /// `selected` leads to this socket, it is examined itself.
    fn is_guarded_or_reported(&self, host: &Host, selected: &Route<'_>) -> bool {
        self.table.routes(host).iter().any(|route| route.rules.is_restricted())
            || (selected.service.name == self.service.name
                && is_same_socket(self.service, self.port, selected.port))
    }
}

/// The hosts that are not redirected.
fn served_hosts(route: &RouteSpec) -> impl Iterator<Item = &Host> {
    route.hosts.iter().filter(|host| !route.rules.redirects.hosts().contains_key(*host))
}

fn is_within(path: &str, prefix: &str) -> bool {
    path.strip_prefix(prefix).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// The prefix of the paths that the application receives from a route.
fn root(route: &RouteSpec) -> &str {
    if route.rules.strip_path { "" } else { route.path.prefix() }
}

/// The root that lies within the other one, for an application that ignores case and trailing dots.
fn deeper_root<'a>(a: &'a RouteSpec, b: &'a RouteSpec) -> Option<&'a str> {
    let folded = |route: &RouteSpec| RoutePath(root(route).to_owned()).folded();
    if is_within(&folded(a), &folded(b)) {
        Some(root(a))
    } else {
        is_within(&folded(b), &folded(a)).then(|| root(b))
    }
}

/// The path that a client requests from a route, so that the application receives a path within the route's root.
fn request_path(route: &RouteSpec, application_path: &str) -> String {
    let below_root = application_path.split('/').skip(root(route).split('/').count());
    std::iter::once(route.path.prefix()).chain(below_root).collect::<Vec<_>>().join("/")
}

fn url(host: &Host, path: &str) -> String {
    format!("{host}{}", if path.is_empty() { "/" } else { path })
}

fn enumerate(urls: &[String]) -> String {
    match urls.split_at_checked(MAX_NAMED_HOSTS) {
        Some((named, rest @ [_, ..])) => format!("{} and {} more", named.join(", "), rest.len()),
        _ => urls.join(", "),
    }
}

/// Describes the clients that `other` serves and `restricted` refuses.
fn weakness(restricted: &RouteRules, other: &RouteRules) -> Option<&'static str> {
    let has_more_addresses = !admits_all(&restricted.allow, &other.allow);
    let has_more_users = restricted.basic_auth.is_some() && restricted.basic_auth != other.basic_auth;
    if !has_more_addresses && !has_more_users {
        None
    } else if !other.is_restricted() {
        Some("without a restriction")
    } else if has_more_addresses {
        Some("to other addresses")
    } else if other.basic_auth.is_some() {
        Some("to the users of another secret")
    } else {
        Some("without a password")
    }
}

/// Whether the `allow` list `outer` admits every address that `inner` admits.
fn admits_all(outer: &[Network], inner: &[Network]) -> bool {
    [false, true].into_iter().all(|is_ipv6| {
        let outer = ranges(outer, is_ipv6);
        ranges(inner, is_ipv6).iter().all(|range| {
            outer.iter().any(|other| other.contains(range.start()) && other.contains(range.end()))
        })
    })
}

/// The addresses of one family that an `allow` list admits, with adjacent networks merged.
fn ranges(allow: &[Network], is_ipv6: bool) -> Vec<RangeInclusive<u128>> {
    if allow.is_empty() {
        return vec![0..=u128::MAX];
    }
    let mut sorted: Vec<_> =
        allow.iter().filter(|network| network.is_ipv6() == is_ipv6).map(Network::range).collect();
    sorted.sort_by_key(|range| *range.start());
    let mut merged: Vec<RangeInclusive<u128>> = Vec::new();
    for range in sorted {
        match merged.last_mut() {
            Some(last) if *range.start() <= last.end().saturating_add(1) => {
                *last = *last.start()..=*last.end().max(range.end());
            }
            _ => merged.push(range),
        }
    }
    merged
}
