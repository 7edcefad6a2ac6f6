//! The problems of routes and their certificates. One problem covers all hosts that have the same kind of fault.

use std::collections::{BTreeMap, BTreeSet};

use muster_core::calendar::UtcTime;
use muster_core::id::ServiceName;
use muster_core::problem::kind;
use muster_core::spec::route::Host;
use muster_proto::v1;
use muster_view::service::Service as ServiceView;
use muster_view::state::{CertificateState, HasState, IngressState};

use super::names_of;
use crate::ops::view::{View, cluster_problem};

/// The number of further hosts that a problem names.
const MAX_NAMED_HOSTS: usize = 3;

/// The hosts that have one kind of fault.
#[derive(Default)]
struct Group<'a> {
    hosts: Vec<(&'a Host, v1::RouteCertificate)>,
    services: BTreeSet<&'a ServiceName>,
}

impl View<'_> {
    pub(in crate::ops::view) fn route_problems(&self) -> Vec<v1::Problem> {
        if self.state.routes().next().is_none() {
            return Vec::new();
        }
        let mut problems = self.certificate_problems();
        // Without a quorum, the reports of nodes and instances are outdated.
        if !self.lacks_quorum {
            problems.splice(0..0, self.no_ingress().into_iter().chain(self.routes_down()));
            problems.extend(self.stranded_addresses());
            problems.extend(self.closed_ports());
            problems.extend(self.unenforced_rules());
        }
        problems
    }

    fn no_ingress(&self) -> Option<v1::Problem> {
        let nodes = self.ingress_nodes();
        let cause = if nodes.is_empty() {
            format!("no node satisfies ingress.require ({})", self.ingress_settings().require.join("; "))
        } else if nodes.iter().all(|node| node.state == IngressState::Lost) {
            "all ingress nodes are lost".to_owned()
        } else if nodes.iter().all(|node| matches!(node.state, IngressState::Lost | IngressState::Failed)) {
            "HAProxy is not running on any ingress node".to_owned()
        } else {
            return None;
        };
        Some(cluster_problem(kind::NO_INGRESS, format!("the routes are not served: {cause}")))
    }

    fn closed_ports(&self) -> impl Iterator<Item = v1::Problem> + '_ {
        self.state.nodes.values().filter_map(|node| {
            let cause = self.state.closed_ingress_port(node.id)?;
            Some(cluster_problem(
                kind::INGRESS,
                format!("clients may be unable to reach the ingress on {}: {cause}", node.name),
            ))
        })
    }

    /// Describes the first route that is affected.
    fn unenforced_rules(&self) -> Option<v1::Problem> {
        let nodes = self.ingress_nodes();
        let mut routes = self
            .state
            .services
            .values()
            .flat_map(|service| service.spec.routes().map(move |it| (service, it)));
        routes.find_map(|(service, route)| {
            let behind = self.unenforcing(service, route, &nodes);
            (!behind.is_empty()).then(|| {
                let message = format!(
                    "earlier access rules for {}{} may still apply on {}, where the latest change is not loaded; repair the \
                     ingress there, or block its ports; 'musterctl route list' shows all such routes",
                    route.host,
                    route.path,
                    names_of(&behind)
                );
                cluster_problem(kind::INGRESS, message)
            })
        })
    }

    fn stranded_addresses(&self) -> Vec<v1::Problem> {
        let stranded = self.site_addresses().into_iter().filter(|address| address.is_stranded);
        let problems = stranded.map(|address| {
            let name = &address.service.spec.name;
            let node = self.state.name_of(address.node);
            let effect = if address.is_certain {
                "it moves once an eligible node has one"
            } else {
                "move it if it serves routes"
            };
            let message =
                format!("the address of service {name} is on {node}, which has no working ingress; {effect}");
            v1::Problem { service: name.to_string(), ..cluster_problem(kind::INGRESS, message) }
        });
        problems.collect()
    }

    /// A service that is not in its desired state has a finding of its own.
    fn routes_down(&self) -> impl Iterator<Item = v1::Problem> + '_ {
        self.state.services.iter().filter(|(_, service)| service.wanted).filter_map(|(name, service)| {
            let routed =
                service.spec.named_ports.iter().filter_map(|port| Some((port, port.route.as_ref()?)));
            let (port, route) =
                routed.into_iter().find(|(port, _)| self.ready_instances(service, &port.name) == 0)?;
            let status = ServiceView::from(self.service(name, service));
            let message = format!(
                "the route {}{} is down: no ready instance of service {name} has the port {}",
                route.hosts.first()?,
                route.path,
                port.name
            );
            let problem =
                v1::Problem { service: name.to_string(), ..cluster_problem(kind::ROUTE_DOWN, message) };
            (status.wanted > 0 && status.is_in_desired_state()).then_some(problem)
        })
    }

    fn certificate_problems(&self) -> Vec<v1::Problem> {
        let mut groups: BTreeMap<(&str, bool), Group<'_>> = BTreeMap::new();
        let mut seen = BTreeSet::new();
        for route in self.state.routes() {
            let Some(certificate) = self.certificate(route.host, route.certificate) else { continue };
            let Some(kind) = kind_of(&certificate) else { continue };
            // Supplied and ordered certificates have different remedies.
            let group = groups.entry((kind, certificate.secret.is_empty())).or_default();
            group.services.insert(&route.service.name);
            if seen.insert(route.host) {
                group.hosts.push((route.host, certificate));
            }
        }
        groups.into_iter().filter_map(|((kind, _), group)| problem(kind, group)).collect()
    }
}

fn kind_of(certificate: &v1::RouteCertificate) -> Option<&'static str> {
    match certificate.state() {
        CertificateState::Missing => Some(kind::CERTIFICATE_MISSING),
        CertificateState::Pending => Some(kind::CERTIFICATE_PENDING),
        CertificateState::Expired => Some(kind::CERTIFICATE_EXPIRED),
        CertificateState::Expiring => Some(kind::CERTIFICATE_EXPIRING),
        CertificateState::Valid => {
            let has_failed =
                certificate.failure.is_some() || (certificate.fallback && !certificate.error.is_empty());
            has_failed.then_some(kind::CERTIFICATE_ORDER_FAILED)
        }
        CertificateState::Undetermined | CertificateState::Unknown(_) => None,
    }
}

/// Describes the host whose certificate expires first, and names the others.
fn problem(kind: &str, mut group: Group<'_>) -> Option<v1::Problem> {
    group.hosts.sort_by_key(|(host, certificate)| (certificate.not_after_ms, *host));
    let ((host, certificate), others) = group.hosts.split_first()?;
    let expiry = UtcTime(certificate.not_after_ms);
    let fault = match kind {
        kind::CERTIFICATE_MISSING => "is missing".to_owned(),
        kind::CERTIFICATE_PENDING => "has not been issued yet".to_owned(),
        kind::CERTIFICATE_EXPIRED => format!("expired at {expiry}"),
        kind::CERTIFICATE_EXPIRING => format!("expires at {expiry}"),
        _ if certificate.fallback => "comes from an earlier configuration".to_owned(),
        _ => "was not renewed".to_owned(),
    };

    let named: Vec<&str> = others.iter().take(MAX_NAMED_HOSTS).map(|(host, _)| host.as_str()).collect();
    let also = match others.len() - named.len() {
        0 if named.is_empty() => String::new(),
        0 => format!(" (also for {})", named.join(", ")),
        more => format!(" (also for {} and {more} more)", named.join(", ")),
    };

    let cause = match &certificate.failure {
        _ if !certificate.error.is_empty() => format!(": {}", certificate.error),
        Some(failure) => format!(
            ": the last order failed: {}; correct the cause, then run 'musterctl route renew {host}'",
            failure.message
        ),
        None if certificate.secret.is_empty() => String::new(),
        None => format!("; replace it with 'musterctl secret set {} --from-file FILE'", certificate.secret),
    };

    let service = if group.services.len() == 1 { group.services.first() } else { None };
    Some(v1::Problem {
        service: service.map(ToString::to_string).unwrap_or_default(),
        ..cluster_problem(kind, format!("the certificate for {host} {fault}{also}{cause}"))
    })
}
