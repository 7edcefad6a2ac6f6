//! The errors and warnings about routes that `apply`, `plan`, `secret set` and `cluster set` report.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use muster_core::calendar::UtcTime;
use muster_core::id::SecretName;
use muster_core::refusal::Refusal;
use muster_core::spec::ServiceSpec;
use muster_core::spec::route::exposure::{OpenPath, open_paths};
use muster_core::spec::route::{CertificateSource, Host, Users};
use muster_core::state::State;
use muster_core::time::Timestamp;

use crate::supplied_certificates::{Parsed, SuppliedCertificate};

/// The ports of the ingress, unless a node configures others.
const INGRESS_PORTS: [u16; 2] = [80, 443];
/// The validity of a new certificate may start this much later, because its issuer has another clock.
const MAX_CLOCK_SKEW: Duration = Duration::from_secs(300);

/// Checks that a certificate can be served for a host now. The error has the cause and the remedy.
fn check(parsed: &Parsed, host: &Host, now: Timestamp) -> Result<(), String> {
    let certificate = parsed.as_ref().map_err(ToString::to_string)?;
    certificate.check_covers(host)?;
    if certificate.not_after <= now {
        Err(format!("the certificate expired at {}; supply a current one", UtcTime(certificate.not_after.0)))
    } else if certificate.not_before > now.plus(MAX_CLOCK_SKEW) {
        Err(format!(
            "the certificate is not valid before {}; supply it then",
            UtcTime(certificate.not_before.0)
        ))
    } else {
        Ok(())
    }
}

/// Checks the supplied certificates of routes. A host that already uses its secret is skipped, so that an expired
/// certificate does not block updates of the service. `read` returns `None` for a secret that cannot be read.
pub(in crate::ops) fn new_routes(
    state: &State,
    specs: &[ServiceSpec],
    now: Timestamp,
    read: impl Fn(&SecretName) -> Option<Parsed>,
) -> Result<(), Refusal> {
    let existing = state.routed_hosts();
    let mut secrets = BTreeMap::new();
    for route in specs.iter().flat_map(ServiceSpec::routes) {
        let CertificateSource::Secret(name) = route.certificate else { continue };
        if existing.get(route.host) == Some(&route.certificate) {
            continue;
        }
        if let Some(parsed) = secrets.entry(name).or_insert_with(|| read(name)) {
            check(parsed, route.host, now).map_err(|cause| Refusal::InvalidService {
                service: route.service.name.clone(),
                why: format!("port.{}.certificate: secret {name} is unusable: {cause}", route.port.name),
            })?;
        }
    }
    Ok(())
}

/// Checks the secrets for `basic_auth`. `read` returns `None` for a secret that cannot be read.
pub(in crate::ops) fn new_users(
    specs: &[ServiceSpec],
    read: impl Fn(&SecretName) -> Option<Result<Users, String>>,
) -> Result<(), Refusal> {
    for spec in specs {
        for port in &spec.named_ports {
            if let Some(name) = port.route.as_ref().and_then(|route| route.rules.basic_auth.as_ref())
                && let Some(Err(cause)) = read(name)
            {
                let why = format!("port.{}.basic_auth: secret {name} is unusable: {cause}", port.name);
                return Err(Refusal::InvalidService { service: spec.name.clone(), why });
            }
        }
    }
    Ok(())
}

/// Checks the new value of a secret against the routes that use it.
pub(in crate::ops) fn new_value(
    state: &State,
    name: &SecretName,
    value: &[u8],
    now: Timestamp,
) -> Result<(), Refusal> {
    if let Some(route) = state.routes().find(|route| route.rules.basic_auth.as_ref() == Some(name)) {
        Users::parse(value).map_err(|cause| Refusal::InvalidSetting {
            object: "list of users",
            why: format!("service {} uses secret {name} for basic_auth, but {cause}", route.service.name),
        })?;
    }
    let source = CertificateSource::Secret(name.clone());
    let mut parsed = None;
    for route in state.routes().filter(|route| *route.certificate == source) {
        let parsed = parsed.get_or_insert_with(|| SuppliedCertificate::parse(value));
        check(parsed, route.host, now).map_err(|cause| Refusal::InvalidSetting {
            object: "certificate",
            why: format!("service {} uses secret {name} for {}, but {cause}", route.service.name, route.host),
        })?;
    }
    Ok(())
}

/// Warns if `ingress.require` selects no node.
pub(in crate::ops) fn no_ingress_node(state: &State) -> Option<String> {
    let message = "no node satisfies ingress.require, so routes are not served; label a node with 'musterctl node label', \
                   or change the setting";
    (!state.nodes.values().any(|node| state.is_ingress_node(node))).then(|| message.to_owned())
}

/// Warns about the routes that keep a certificate of another CA than `acme.directory`.
pub(in crate::ops) fn other_ca(state: &State, now: Timestamp) -> Option<String> {
    let is_kept = |host: &Host| {
        let issued = state.ingress.hosts.get(host).and_then(|managed| managed.certificate.as_ref());
        issued.is_some_and(|it| it.directory != state.ingress.settings.directory())
            && state.next_order(host) > now
    };
    let mut routes = state.routes().filter(|route| *route.certificate == CertificateSource::Acme);
    let host = routes.find(|route| is_kept(route.host))?.host;
    Some(format!(
        "certificates of the previous CA, such as that of {host}, stay until they are due; 'musterctl route list -o wide' \
         shows when"
    ))
}

/// Lists the reasons why routes would not work, or not protect a path, after these specs are applied.
pub(in crate::ops) fn warnings(state: &State, specs: &[ServiceSpec]) -> Vec<String> {
    let routes = || specs.iter().flat_map(ServiceSpec::routes);
    let ordered = || routes().filter(|route| *route.certificate == CertificateSource::Acme);
    let mut warnings = Vec::new();

    if let Some(route) = ordered().next()
        && let Err(why) = state.check_orders()
    {
        warnings.push(format!("no certificate is ordered for {}: {why}", route.host));
    }

    let settings = &state.ingress.settings;
    if let Some(route) =
        ordered().find(|route| settings.dns_provider.is_none() && settings.uses_dns(route.host))
    {
        warnings.push(format!(
            "service {}: {} needs a DNS challenge; set acme.dns_provider, or supply a certificate",
            route.service.name, route.host
        ));
    }

    // A private CA needs a root certificate of its own.
    if let Some(route) = ordered().find(|route| route.host.is_local() && state.ingress.settings.ca.is_none())
    {
        warnings.push(format!(
            "service {}: a public CA issues no certificate for the local name {}; set certificate = \"none\" or \
             {{ secret = \"NAME\" }}, or configure a private CA with acme.directory and acme.ca",
            route.service.name, route.host
        ));
    }

    if routes().next().is_some() {
        warnings.extend(no_ingress_node(state));
    }
    warnings.extend(port_conflicts(state, specs));
    warnings.extend(unprotected_paths(state, specs));
    warnings
}

/// All services after these specs are applied.
fn services_after<'a>(state: &'a State, specs: &'a [ServiceSpec]) -> Vec<&'a ServiceSpec> {
    let replaced: BTreeSet<_> = specs.iter().map(|spec| &spec.name).collect();
    let kept =
        state.services.values().map(|service| &*service.spec).filter(|spec| !replaced.contains(&spec.name));
    kept.chain(specs).collect()
}

/// The open paths of these services, and those that their changed routes open in other services.
fn unprotected_paths(state: &State, specs: &[ServiceSpec]) -> Vec<String> {
    let is_applied = |path: &OpenPath| specs.iter().any(|spec| spec.name == path.service);
    let mut paths = open_paths(&services_after(state, specs));
    if !paths.iter().all(is_applied) {
        let before = open_paths(&services_after(state, &[]));
        paths.retain(|path| is_applied(path) || !before.contains(path));
    }
    paths.iter().map(ToString::to_string).collect()
}

fn ingress_port_of(spec: &ServiceSpec) -> Option<u16> {
    spec.ports.iter().copied().chain(spec.published_ports()).find(|port| INGRESS_PORTS.contains(port))
}

/// Only new conflicts are reported, because nodes may have other ports. A node reports a port that it cannot open.
fn port_conflicts(state: &State, specs: &[ServiceSpec]) -> Vec<String> {
    let all = services_after(state, specs);
    if all.iter().all(|spec| spec.routes().next().is_none()) {
        return Vec::new();
    }
    let had_routes = state.routes().next().is_some();
    let conflict = |spec: &ServiceSpec| {
        let port = ingress_port_of(spec)?;
        let before = state.services.get(&spec.name).and_then(|service| ingress_port_of(&service.spec));
        let verb = if spec.ports.contains(&port) { "uses" } else { "publishes" };
        (!had_routes || before != Some(port)).then(|| {
            format!(
                "service {} {verb} port {port}, on which ingress nodes serve routes by default; use another port, or \
                 change the ports under [ingress] in agent.toml",
                spec.name
            )
        })
    };
    all.into_iter().filter_map(conflict).collect()
}
