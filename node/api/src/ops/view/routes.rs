//! Builds the status of routes, of their certificates and of the ingress nodes (INGRESS.md I11).

mod problems;

use muster_core::id::{NodeId, Revision, ServiceName};
use muster_core::problem::{Problem, kind};
use muster_core::spec::route::{CertificateSource, Host, Route};
use muster_core::state::ingress::orders::expires_soon;
use muster_core::state::node::Node;
use muster_core::state::service::Service;
use muster_core::time::Timestamp;
use muster_proto::v1;
use muster_view::state::{CertificateState, HasState, IngressState, RouteState};

use super::{View, count};
use crate::ingress_status::MAX_REJECTION_PROBLEMS;

/// The number of serving nodes that a route names.
const MAX_NAMED_NODES: usize = 10;

/// A node that is to serve routes.
struct IngressNode<'a> {
    name: &'a str,
    state: IngressState,
    /// The revision whose routes and certificates it is known to serve.
    serves: Option<Revision>,
    /// The revision in its latest report. Its HAProxy may still run although its agent does not respond.
    last_served: Option<Revision>,
    /// Whether it responds and reports no problem that would keep it from loading a change.
    is_following: bool,
    problems: Vec<&'a Problem>,
    /// The services that its load balancer cannot serve.
    unreachable: Vec<&'a ServiceName>,
}

/// A service that may hold an address of a site.
struct SiteAddress<'a> {
    service: &'a Service,
    node: NodeId,
    /// Whether it is treated as one.
    is_certain: bool,
    /// Whether it is on a node without a working ingress.
    is_stranded: bool,
}

impl View<'_> {
    /// The routes that a request selects, and all ingress nodes.
    pub fn routes(&self, request: &v1::ListRoutesRequest) -> v1::ListRoutesReply {
        let nodes = self.ingress_nodes();
        let is_selected = |service: &Service| {
            request.services.is_empty()
                || request.services.iter().any(|name| name == service.spec.name.as_str())
        };
        let mut routes = Vec::new();
        let addresses = self.site_addresses();
        for service in self.state.services.values().filter(|service| is_selected(service)) {
            for port in service.spec.named_ports.iter().filter(|port| port.route.is_some()) {
                let ready = self.ready_instances(service, &port.name);
                let selected = service.spec.routes().filter(|route| {
                    route.port.name == port.name
                        && (request.host.is_empty() || request.host == route.host.as_str())
                });
                routes.extend(selected.map(|route| self.route(service, route, ready, &nodes, &addresses)));
            }
        }
        routes.sort_by(|a, b| (&a.host, &a.path).cmp(&(&b.host, &b.path)));
        let nodes = nodes.iter().map(|node| v1::IngressNodeStatus {
            node: node.name.to_owned(),
            state: node.state.to_string(),
            problems: node.problems.iter().map(|problem| problem.message.clone()).collect(),
        });
        v1::ListRoutesReply { revision: self.state.revision.0, routes, nodes: nodes.collect() }
    }

    pub(super) fn ingress_settings(&self) -> v1::IngressSettingsStatus {
        let settings = &self.state.ingress.settings;
        let certificates = settings.ca.as_ref().map(|pem| pem.matches("-----BEGIN CERTIFICATE-----").count());
        v1::IngressSettingsStatus {
            accept_terms: settings.accept_terms,
            directory: settings.directory().to_owned(),
            email: settings.email.clone().unwrap_or_default(),
            ca_certificates: count(certificates.unwrap_or(0)),
            dns_domains: settings.dns_domains.iter().map(ToString::to_string).collect(),
            dns_provider: settings.dns_provider.clone().unwrap_or_default(),
            dns_secret: settings.dns_secret.as_ref().map(ToString::to_string).unwrap_or_default(),
            eab_key_id: settings.eab_key_id.clone().unwrap_or_default(),
            eab_secret: settings.eab_secret.as_ref().map(ToString::to_string).unwrap_or_default(),
            require: settings.require.iter().map(ToString::to_string).collect(),
            trusted_proxies: settings.trusted_proxies.iter().map(ToString::to_string).collect(),
        }
    }

    /// Sorted by name; empty while there is no route.
    fn ingress_nodes(&self) -> Vec<IngressNode<'_>> {
        if self.state.routes().next().is_none() {
            return Vec::new();
        }
        let selected = self.state.nodes.values().filter(|node| self.state.is_ingress_node(node));
        let mut nodes: Vec<IngressNode<'_>> = selected.map(|node| self.ingress_node(node)).collect();
        nodes.sort_by_key(|node| node.name);
        nodes
    }

    fn ingress_node<'n>(&'n self, node: &'n Node) -> IngressNode<'n> {
        let name = node.name.as_str();
        if !self.is_reporting(node.id) {
            let state = if node.session.is_some() { IngressState::Undetermined } else { IngressState::Lost };
            return IngressNode {
                name,
                state,
                serves: None,
                last_served: node.report.ingress,
                is_following: false,
                problems: Vec::new(),
                unreachable: Vec::new(),
            };
        }
        let report = self.report_of(node);
        let problems: Vec<&Problem> = report.problems.iter().filter(|it| it.kind == kind::INGRESS).collect();
        // A problem of one service does not hold back the other routes.
        let is_following = problems.iter().all(|problem| problem.service.is_some());
        let state = match report.ingress {
            Some(_) => IngressState::Up,
            None if is_following => IngressState::Starting,
            None => IngressState::Failed,
        };
        let of_balancer = report.problems.iter().filter(|it| it.kind == kind::BALANCER);
        let unreachable = of_balancer.filter_map(|problem| problem.service.as_ref()).collect();
        let serves = report.ingress;
        IngressNode { name, state, serves, last_served: serves, is_following, problems, unreachable }
    }

    /// The nodes that cannot load the latest change of a restricted route, and so may admit clients that it refuses.
    fn unenforcing<'n, 'm>(
        &self,
        service: &Service,
        route: Route<'_>,
        nodes: &'n [IngressNode<'m>],
    ) -> Vec<&'n IngressNode<'m>> {
        if !route.rules.is_restricted() || !service.wanted {
            return Vec::new();
        }
        let users = route.rules.basic_auth.as_ref().and_then(|name| self.state.secrets.get(name));
        let needed = Some(service.declared).max(users.map(|secret| secret.revision));
        let is_behind = |node: &IngressNode<'_>| node.last_served.is_some() && node.last_served < needed;
        nodes.iter().filter(|node| !node.is_following && is_behind(node)).collect()
    }

    /// The placed addresses of sites; empty while every node has a working ingress.
    fn site_addresses(&self) -> Vec<SiteAddress<'_>> {
        let state = &self.state;
        let mut addresses = Vec::new();
        if state.nodes.keys().all(|node| state.site_address_fault(*node).is_none()) {
            return addresses;
        }
        for service in state.services.values().filter(|it| it.wanted && state.may_be_site_address(&it.spec)) {
            let is_certain = state.is_site_address(&service.spec);
            for placement in state.slots_of(&service.spec.name).filter_map(|(_, slot)| slot.current()) {
                let node = placement.node;
                // An unrelated address may stay outside the ingress nodes.
                let fault =
                    if is_certain { state.site_address_fault(node) } else { state.ingress_failure(node) };
                addresses.push(SiteAddress { service, node, is_certain, is_stranded: fault.is_some() });
            }
        }
        addresses
    }

    fn ready_instances(&self, service: &Service, port: &str) -> usize {
        let endpoints = self.state.endpoints(&service.spec.name);
        endpoints.filter(|endpoint| endpoint.is_ready() && endpoint.port(port).is_some()).count()
    }

    fn route(
        &self,
        service: &Service,
        route: Route<'_>,
        ready: usize,
        nodes: &[IngressNode<'_>],
        addresses: &[SiteAddress<'_>],
    ) -> v1::RouteStatus {
        let names = self.state.certificates_of(route.host, route.certificate);
        let stored =
            names.iter().filter_map(|name| self.state.secrets.get(name)).map(|secret| secret.revision).max();
        let users = route.rules.basic_auth.as_ref().and_then(|name| self.state.secrets.get(name));
        let needed = Some(service.declared).max(stored).max(users.map(|secret| secret.revision));
        let serving = || nodes.iter().filter(|node| node.serves >= needed);
        let is_pending = |node: &&IngressNode<'_>| node.is_following && node.serves < needed;
        let mut status = v1::RouteStatus {
            host: route.host.to_string(),
            path: route.path.to_string(),
            service: service.spec.name.to_string(),
            port: route.port.name.clone(),
            ready_instances: count(ready),
            serving_nodes: count(serving().count()),
            nodes: serving().take(MAX_NAMED_NODES).map(|node| node.name.to_owned()).collect(),
            pending_nodes: count(nodes.iter().filter(is_pending).count()),
            certificate: self.certificate(route.host, route.certificate),
            rules: route.rules.keys().map(str::to_owned).collect(),
            redirect: route
                .rules
                .redirects
                .hosts()
                .get(route.host)
                .map(ToString::to_string)
                .unwrap_or_default(),
            ..Default::default()
        };
        let has_rejected = |node: &IngressNode<'_>| {
            let named = || node.problems.iter().filter_map(|problem| problem.service.as_ref());
            // A full list may omit this service.
            named().any(|name| *name == service.spec.name)
                || (stored.is_some() && named().count() >= MAX_REJECTION_PROBLEMS)
        };
        let cannot_reach = |node: &IngressNode<'_>| node.unreachable.contains(&&service.spec.name);
        let (state, reason) = match route_state(&status, nodes) {
            _ if self.lacks_quorum => (RouteState::Undetermined, "the cluster has no quorum"),
            _ if !service.wanted => (RouteState::Stopped, "its service is stopped"),
            _ if route.rules.basic_auth.is_some() && users.is_none() => {
                (RouteState::Down, "the secret for basic_auth does not exist")
            }
            (RouteState::Ready, _) if users.is_some() && serving().all(has_rejected) => {
                (RouteState::Undetermined, "the ingress nodes may have rejected its users or its certificate")
            }
            (RouteState::Ready, _) if serving().all(has_rejected) => {
                (RouteState::Undetermined, "HAProxy may have rejected its certificate")
            }
            (RouteState::Ready, _) if serving().all(cannot_reach) => {
                (RouteState::Undetermined, "the load balancers report a problem with its service")
            }
            (RouteState::Ready, _) => address_state(service, addresses),
            other => other,
        };
        status.state = state.to_string();
        status.reason = reason.to_owned();
        note_unenforced(&mut status, &self.unenforcing(service, route, nodes));
        status
    }

    /// `None` for plain HTTP. The state and the validity are those of the certificate that is served (I15).
    fn certificate(&self, host: &Host, source: &CertificateSource) -> Option<v1::RouteCertificate> {
        let mut declared = self.declared_certificate(host, source)?;
        let is_unusable = matches!(
            declared.state(),
            CertificateState::Missing | CertificateState::Pending | CertificateState::Expired
        );
        let own = self.state.certificate_of(host, source);
        let names = self.state.certificates_of(host, source);
        let mut others = names.iter().take_while(|name| is_unusable || Some(*name) != own.as_ref());
        let fallback = others.find_map(|name| {
            let (_, parsed) = self.live_status.supplied.get(name)?;
            let found = (**parsed).as_ref().ok()?;
            (self.live_status.now < found.not_after && found.check_covers(host).is_ok()).then_some(found)
        });
        let Some(fallback) = fallback else { return Some(declared) };
        if declared.error.is_empty() && !declared.secret.is_empty() {
            declared.error =
                format!("the certificate in secret {} has expired; supply a current one", declared.secret);
        }
        let v1::RouteCertificate { state, not_before_ms, not_after_ms, .. } =
            self.with_validity(fallback.not_before, fallback.not_after);
        Some(v1::RouteCertificate { state, not_before_ms, not_after_ms, fallback: true, ..declared })
    }

    fn declared_certificate(&self, host: &Host, source: &CertificateSource) -> Option<v1::RouteCertificate> {
        let is_stored = self.state.certificate_of(host, source).is_some();
        let name = match source {
            CertificateSource::None => return None,
            CertificateSource::Acme => return Some(self.ordered_certificate(host, is_stored)),
            CertificateSource::Secret(name) => name,
        };
        let missing = |error| v1::RouteCertificate { error, ..without_validity(&CertificateState::Missing) };
        let certificate = match self.live_status.supplied.get(name).map(|(_, parsed)| &**parsed) {
            None if is_stored => without_validity(&CertificateState::Undetermined),
            None => missing(format!(
                "secret {name} does not exist; create it with 'musterctl secret create {name} --from-file FILE'"
            )),
            Some(Err(error)) => missing(format!("secret {name} is unusable: {error}")),
            Some(Ok(supplied)) => match supplied.check_covers(host) {
                Ok(()) => self.with_validity(supplied.not_before, supplied.not_after),
                Err(error) => missing(format!("secret {name} is unusable: {error}")),
            },
        };
        Some(v1::RouteCertificate { secret: name.to_string(), ..certificate })
    }

    fn ordered_certificate(&self, host: &Host, is_stored: bool) -> v1::RouteCertificate {
        let managed = self.state.ingress.hosts.get(host);
        let failure = managed.and_then(|managed| managed.failure.as_ref());
        let obstacle = self.state.check_orders().err();
        let certificate = match managed
            .and_then(|managed| managed.certificate.as_ref())
            .filter(|issued| is_stored && !issued.is_revoked)
        {
            Some(issued) => self.with_validity(issued.not_before, issued.not_after),
            None if failure.is_none() && obstacle.is_none() => without_validity(&CertificateState::Pending),
            None => without_validity(&CertificateState::Missing),
        };
        let next_order = obstacle.is_none().then(|| self.state.next_order(host).max(self.live_status.now));
        v1::RouteCertificate {
            error: obstacle.map(|why| why.to_string()).unwrap_or_default(),
            failure: failure.map(|it| v1::OrderFailure { time_ms: it.time.0, message: it.message.clone() }),
            next_order_ms: next_order.unwrap_or_default().0,
            renewal_requested: managed.is_some_and(|managed| managed.is_renewal_requested),
            ..certificate
        }
    }

    fn with_validity(&self, not_before: Timestamp, not_after: Timestamp) -> v1::RouteCertificate {
        let now = self.live_status.now;
        let state = if now >= not_after {
            CertificateState::Expired
        } else if expires_soon(not_before, not_after, now) {
            CertificateState::Expiring
        } else {
            CertificateState::Valid
        };
        v1::RouteCertificate {
            not_before_ms: not_before.0,
            not_after_ms: not_after.0,
            ..without_validity(&state)
        }
    }
}

fn note_unenforced(status: &mut v1::RouteStatus, nodes: &[&IngressNode<'_>]) {
    if nodes.is_empty() {
        return;
    }
    // A lost host is usually down, and must not make a working route look unavailable.
    if status.state() == RouteState::Ready && nodes.iter().any(|node| node.state != IngressState::Lost) {
        status.state = RouteState::Undetermined.to_string();
    }
    let separator = if status.reason.is_empty() { "" } else { "; " };
    status.reason =
        format!("{}{separator}earlier access rules may still apply on {}", status.reason, names_of(nodes));
}

fn names_of(nodes: &[&IngressNode<'_>]) -> String {
    let named: Vec<&str> = nodes.iter().take(MAX_NAMED_NODES).map(|node| node.name).collect();
    match nodes.len() - named.len() {
        0 => named.join(", "),
        more => format!("{} and {more} more", named.join(", ")),
    }
}

fn without_validity(state: &CertificateState) -> v1::RouteCertificate {
    v1::RouteCertificate { state: state.to_string(), ..Default::default() }
}

/// The state of a route that is otherwise ready (I14). It uses the address of its own service, or else any without routes.
fn address_state(service: &Service, addresses: &[SiteAddress<'_>]) -> (RouteState, &'static str) {
    let is_own = |address: &&SiteAddress<'_>| address.service.spec.name == service.spec.name;
    let is_shared =
        |address: &&SiteAddress<'_>| address.is_certain && address.service.spec.routes().next().is_none();
    let used: Vec<&SiteAddress<'_>> = match addresses.iter().find(is_own) {
        Some(own) => vec![own],
        None => addresses.iter().filter(is_shared).collect(),
    };
    match used.iter().filter(|address| address.is_stranded).count() {
        0 => (RouteState::Ready, ""),
        all if all == used.len() => (RouteState::Down, "its address is on a node without a working ingress"),
        _ => (RouteState::Undetermined, "one of the addresses is on a node without a working ingress"),
    }
}

/// The state of a route whose service should run, and its reason.
fn route_state(route: &v1::RouteStatus, nodes: &[IngressNode<'_>]) -> (RouteState, &'static str) {
    let is_unserved = route.serving_nodes == 0 && route.pending_nodes == 0;
    let has_silent_node = || nodes.iter().any(|node| node.state == IngressState::Undetermined);
    match route.certificate.as_ref().map(HasState::state) {
        _ if route.ready_instances == 0 => (RouteState::Down, "no instance is ready"),
        Some(CertificateState::Missing) => (RouteState::Down, "it has no certificate"),
        Some(CertificateState::Expired) => (RouteState::Down, "its certificate has expired"),
        _ if is_unserved && has_silent_node() => {
            (RouteState::Undetermined, "its ingress nodes are not responding")
        }
        _ if is_unserved => (RouteState::Down, "no ingress node has loaded it"),
        Some(CertificateState::Pending) => (RouteState::Pending, "its first certificate is being ordered"),
        _ if route.serving_nodes == 0 => (RouteState::Pending, "the ingress nodes are loading it"),
        Some(CertificateState::Undetermined | CertificateState::Unknown(_)) => {
            (RouteState::Undetermined, "the responding agent cannot decrypt its certificate")
        }
        Some(CertificateState::Valid | CertificateState::Expiring) | None => (RouteState::Ready, ""),
    }
}
