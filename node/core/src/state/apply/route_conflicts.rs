//! Rules between routes (INGRESS.md I5).

use std::collections::{BTreeMap, BTreeSet};

use crate::refusal::Refusal;
use crate::spec::ServiceSpec;
use crate::spec::route::Route;
use crate::state::State;
use crate::state::ingress::{MAX_ROUTED_PORTS, MAX_ROUTES};

impl State {
    /// Checks that each host and path has one port, and that each host has one source for its certificate.
    pub(super) fn check_routes(&self, new: &[ServiceSpec]) -> Result<(), Refusal> {
        if new.iter().all(|spec| spec.routes().next().is_none()) {
            return Ok(());
        }
        let replaced: BTreeMap<_, _> = new.iter().map(|spec| (&spec.name, spec)).collect();
        let others = self.services.values().map(|service| &*service.spec);
        // The new specs come last, so that a conflict is attributed to one of them.
        let all: Vec<&ServiceSpec> =
            others.filter(|spec| !replaced.contains_key(&spec.name)).chain(new).collect();
        if all.iter().flat_map(|spec| &spec.named_ports).filter(|port| port.route.is_some()).count()
            > MAX_ROUTED_PORTS
        {
            return Err(Refusal::Limit { resource: "ports with a route", limit: MAX_ROUTED_PORTS });
        }
        let mut paths = BTreeMap::new();
        let mut hosts = BTreeMap::new();
        let mut folded = BTreeMap::new();
        let routes = all.iter().flat_map(|spec| spec.routes());
        let restricted: BTreeSet<_> =
            routes.filter(|it| it.rules.is_restricted()).map(|it| it.host).collect();
        for route in all.iter().flat_map(|spec| spec.routes()) {
            let refuse = |why| Err(Refusal::InvalidService { service: route.service.name.clone(), why });
            if let Some(other) = paths.insert((route.host, route.path), route) {
                return refuse(format!(
                    "port.{}.host: {}{} is already routed to port {} of service {}; use another host or path, or change both \
                     services in one apply",
                    route.port.name, route.host, route.path, other.port.name, other.service.name
                ));
            }
            // I21.
            if restricted.contains(route.host)
                && let Some(other) = folded.insert((route.host, route.path.folded()), route.path)
            {
                return refuse(format!(
                    "port.{}.path: {} differs from {other} only in case or trailing dots, and {} has a route with allow or \
                     basic_auth; use another path",
                    route.port.name, route.path, route.host
                ));
            }
            let first: &Route<'_> = hosts.entry(route.host).or_insert(route);
            if first.certificate != route.certificate {
                return refuse(format!(
                    "port.{}.certificate: service {} serves {} with certificate = {}; all routes of a host need the same value",
                    route.port.name, first.service.name, route.host, first.certificate
                ));
            }
            if paths.len() > MAX_ROUTES {
                return Err(Refusal::Limit { resource: "routes", limit: MAX_ROUTES });
            }
        }
        Ok(())
    }
}
