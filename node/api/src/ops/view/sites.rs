//! Builds the summary of each service that has routes.

use std::collections::BTreeSet;

use muster_core::id::{Revision, ServiceName};
use muster_core::problem::kind;
use muster_core::state::State;
use muster_core::state::service::Service;
use muster_proto::v1;
use muster_view::route::url;
use muster_view::state::{HasState, RouteState, SiteState};

use super::{View, count};

/// The number of sites in a status. `route list` has all routes.
const MAX_SITES: usize = 10;
/// The number of services that are searched for the data of one site.
const MAX_DEPENDENCIES: usize = 32;

impl View<'_> {
    /// Adds the sites to a status that has its problems.
    pub fn add_sites(&self, status: &mut v1::ClusterStatus) {
        let routed = self.state.services.values().filter(|service| service.spec.routes().next().is_some());
        let mut services: Vec<&Service> = routed.map(AsRef::as_ref).collect();
        services.sort_by_cached_key(|service| {
            let is_ready = self.state.endpoints(&service.spec.name).any(|endpoint| endpoint.is_ready());
            (!service.wanted, is_ready)
        });
        status.unlisted_sites = count(services.len().saturating_sub(MAX_SITES));
        services.truncate(MAX_SITES);
        if services.is_empty() {
            return;
        }

        let names = services.iter().map(|service| service.spec.name.to_string()).collect();
        let routes = self.routes(&v1::ListRoutesRequest { services: names, ..Default::default() }).routes;
        let sites = services.into_iter().filter_map(|service| self.site(service, &routes, status));
        status.sites = sites.collect();
    }

    fn site(
        &self,
        service: &Service,
        routes: &[v1::RouteStatus],
        status: &v1::ClusterStatus,
    ) -> Option<v1::SiteStatus> {
        let name = service.spec.name.to_string();
        let routes: Vec<&v1::RouteStatus> = routes.iter().filter(|route| route.service == name).collect();
        let main =
            routes.iter().min_by_key(|route| (!route.redirect.is_empty(), route.host.starts_with('*')))?;
        let data = self.data_of(service);
        let data_outage = data.iter().find_map(|data| self.outage_of(&data.service, status));
        let (state, reason) = site_state(main, &routes, data_outage, &status.problems);

        // While a new version is held back, the previous one serves.
        let spec = service.fallback().unwrap_or(service.current()).spec;
        Some(v1::SiteStatus {
            service: name,
            url: url(main.certificate.is_some(), &main.host, &main.path),
            state: state.to_string(),
            reason,
            traffic: None,
            version: spec.version_name().unwrap_or_default(),
            deployed: Some(deployment(self.state, service)),
            data,
        })
    }

    /// Why a service with data cannot be assumed to work for its clients.
    fn outage_of(&self, name: &str, status: &v1::ClusterStatus) -> Option<String> {
        let service = self.state.services.get(&ServiceName::new(name).ok()?)?;
        if service.job.is_some() {
            return None;
        }
        if !service.wanted {
            return Some(format!("{name} is stopped"));
        }
        if has_problem(&status.problems, name, &[kind::NO_PRIMARY, kind::COMMITS_BLOCKED]) {
            return Some(format!("{name} accepts no writes"));
        }
        if !self.state.is_running(&service.spec.name) {
            return Some(format!("{name} is not running"));
        }

        // The state shows a primary on a failed host until its lease has expired.
        let set = self.state.replica_sets.get(&service.spec.name)?;
        let host = self.state.name_of(set.members.get(&set.primary()?.member)?.node?);
        let is_silent = status.nodes.iter().any(|node| node.name == host && node.state().is_unresponsive());
        is_silent.then(|| format!("the host of the primary of {name} is not responding"))
    }

    /// The backups of the service and of those that it starts after, directly or not.
    fn data_of(&self, service: &Service) -> Vec<v1::SiteData> {
        let mut seen = BTreeSet::new();
        let mut pending = vec![&service.spec.name];
        let mut data = Vec::new();
        while let Some(name) = pending.pop() {
            let Some(found) = self.state.services.get(name) else { continue };
            if seen.len() == MAX_DEPENDENCIES || !seen.insert(name) {
                continue;
            }
            pending.extend(&found.spec.placement.after);

            if found.spec.has_data() {
                let backups = self.state.assess_backups_of(name, self.live_status.now);
                let test = backups.lineage.and_then(|lineage| lineage.test.as_ref());
                data.push(v1::SiteData {
                    service: name.to_string(),
                    condition: backups.condition.as_str().to_owned(),
                    tested_ms: test.map_or(0, |test| test.time.0),
                });
            }
        }
        data.sort_by(|a, b| a.service.cmp(&b.service));
        data
    }
}

fn has_problem(problems: &[v1::Problem], service: &str, kinds: &[&str]) -> bool {
    problems.iter().any(|problem| problem.service == service && kinds.contains(&problem.kind.as_str()))
}

/// A site serves only if all its routes are ready, its requests succeed and its databases accept writes.
fn site_state(
    main: &v1::RouteStatus,
    routes: &[&v1::RouteStatus],
    data_outage: Option<String>,
    problems: &[v1::Problem],
) -> (SiteState, String) {
    let state = match main.state() {
        RouteState::Ready => SiteState::Serving,
        RouteState::Pending => SiteState::Starting,
        RouteState::Down => SiteState::Down,
        RouteState::Stopped => SiteState::Stopped,
        RouteState::Undetermined | RouteState::Unknown(_) => SiteState::Undetermined,
    };
    if state != SiteState::Serving {
        return (state, main.reason.clone());
    }

    if let Some(reason) = data_outage {
        return (SiteState::Degraded, reason);
    }
    if has_problem(problems, &main.service, &[kind::ROUTE_FAILING]) {
        return (SiteState::Degraded, "most requests fail".to_owned());
    }
    if let Some(route) = routes.iter().find(|route| route.state() == RouteState::Down) {
        return (SiteState::Degraded, format!("{}{} is down: {}", route.host, route.path, route.reason));
    }
    (SiteState::Serving, String::new())
}

/// When and by whom the version that serves was put in place.
fn deployment(state: &State, service: &Service) -> v1::Authorship {
    if service.fallback().is_some() {
        return authorship(state, service.progress.fallback.unwrap_or_default());
    }

    // A rollback keeps the revision that created the spec, but starts a rollout. So does a change of the tasks, and a restart.
    let is_rolled_back = service.former.iter().any(|former| former.made > service.made());
    let revision = if is_rolled_back { service.rollout } else { service.made() };
    let mut found = authorship(state, revision);
    if found.time_ms == 0 && revision == service.rollout {
        found.time_ms = service.progress.began.unwrap_or_default().0;
    }
    found
}

/// The time and the author of a change, as long as the state keeps its audit record.
pub(super) fn authorship(state: &State, revision: Revision) -> v1::Authorship {
    match state.audit.change_at(revision) {
        Some(record) => v1::Authorship { time_ms: record.time.0, author: record.actor.name.clone() },
        None => v1::Authorship::default(),
    }
}
