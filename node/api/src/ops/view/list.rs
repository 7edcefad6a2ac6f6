//! Builds paged lists of services.

use std::fmt;
use std::ops::Bound;
use std::sync::Arc;

use muster_core::id::ServiceName;
use muster_core::reason::Cause;
use muster_core::scheduler::WAITING_FOR_HOSTS;
use muster_core::state::State;
use muster_core::state::image::is_pulling;
use muster_core::state::service::{Former, Service};
use muster_proto::v1;
use muster_view::state::{HasState, ServiceState};

use super::sites::authorship;
use super::{Page, View, count};
use crate::ops::planner;
use crate::ops::repository::restore_view;

/// If more services than this are unplaced, their status refers to `explain` instead of giving a reason.
const EXPLAINED_MAX: usize = 20;

/// A service with its name.
struct Named<'a>(&'a ServiceName, &'a Arc<Service>);

impl fmt::Display for Named<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.0.as_str())
    }
}

impl View<'_> {
    /// A page of all services.
    pub(super) fn services(&self, page: &Page) -> (Vec<v1::ServiceStatus>, String) {
        let (mut services, next) =
            page.fill(self.behind(&page.after), |Named(name, service)| self.service(name, service));
        self.explain_missing(services.iter_mut().collect());
        (services, next)
    }

    /// A page of these services, or of all when none is named, with their specs.
    pub(crate) fn declared(
        &self,
        names: &[ServiceName],
        page: &Page,
        with_kept: bool,
    ) -> v1::ListServicesReply {
        let show = |Named(name, service): &Named<'_>| self.view(name, service, with_kept);
        let already_sent =
            names.iter().position(|name| name.as_str() == page.after).map_or(0, |last| last + 1);
        let named = names
            .iter()
            .skip(already_sent)
            .filter_map(|name| Some(Named(name, self.state.services.get(name)?)));
        let (mut services, next) =
            if names.is_empty() { page.fill(self.behind(&page.after), show) } else { page.fill(named, show) };
        self.explain_missing(services.iter_mut().filter_map(|service| service.status.as_mut()).collect());
        v1::ListServicesReply { services, revision: self.state.revision.0, next, ..Default::default() }
    }

    /// All services whose names sort after this one.
    fn behind(&self, name: &str) -> impl Iterator<Item = Named<'_>> {
        let after = ServiceName::new(name).map_or(Bound::Unbounded, Bound::Excluded);
        self.state.services.range((after, Bound::Unbounded)).map(|(name, service)| Named(name, service))
    }

    /// Fills in why instances are unplaced. The scheduler is queried once for all services, and only if an instance is unplaced.
    /// If many services are affected, the cause is not specific to each of them.
    pub(super) fn explain_missing(&self, mut services: Vec<&mut v1::ServiceStatus>) {
        let lacks = |s: &v1::ServiceStatus| {
            s.state() == ServiceState::Unplaced
                || (s.state() == ServiceState::Degraded && s.reason.is_empty())
        };
        match services.iter().filter(|s| lacks(s)).count() {
            1..=EXPLAINED_MAX => {
                let reasons = planner::unplaced(self.state, self.live_status.now);
                for service in services.iter_mut().filter(|s| lacks(s)) {
                    let reason = reasons.iter().find(|(name, _)| name.as_str() == service.name);
                    service.reason = reason.map(|(_, reason)| reason.to_string()).unwrap_or_default();
                    service.waits_for_hosts =
                        Some(reason.is_some_and(|(_, reason)| reason.cause == Cause::WaitingForHosts));
                }
            }
            // None, or too many.
            _ => {
                for service in services.iter_mut().filter(|s| lacks(s)) {
                    let see = format!("see 'musterctl service explain {}'", service.name);
                    let is_pending = self.is_being_pulled(&service.name);
                    service.reason = if is_pending { format!("{WAITING_FOR_HOSTS}: {see}") } else { see };
                    service.waits_for_hosts = Some(is_pending);
                }
            }
        }
    }

    /// Whether any host is pulling an image of the service.
    fn is_being_pulled(&self, name: &str) -> bool {
        let service = ServiceName::new(name).ok().and_then(|name| self.state.services.get(&name));
        service.is_some_and(|service| {
            let mut sessions = self.state.sessions.values();
            sessions.any(|session| session.lacks_for(service, service.current()).any(is_pulling))
        })
    }

    /// The status of a service, with its spec.
    fn view(&self, name: &ServiceName, service: &Service, with_kept: bool) -> v1::ServiceView {
        v1::ServiceView {
            spec: Some(muster_wire::spec_to_proto(&service.spec)),
            status: Some(self.service(name, service)),
            annotations: service.annotations.iter().map(|(k, v)| (k.clone(), v.to_string())).collect(),
            created_ms: service.created.0,
            former: count(service.former.iter().filter(|former| !former.left).count()),
            made: service.made().0,
            feature_level: service.spec.feature_level(),
            kept: if with_kept { kept(self.state, service) } else { Vec::new() },
            applied: with_kept.then(|| authorship(self.state, service.made())),
            restore: self.state.data_backups.restores.get(name).map(|it| restore_view(self.state, name, it)),
            volume_set: self.volume_set(name),
        }
    }
}

/// The previous specs, in the order in which they were created.
fn kept(state: &State, service: &Service) -> Vec<v1::KeptDeclaration> {
    let mut former: Vec<&Former> = service.former.iter().collect();
    former.sort_by_key(|former| former.made);
    let one = |former: &Former| v1::KeptDeclaration {
        made: former.made.0,
        spec: Some(muster_wire::spec_to_proto(&former.spec)),
        applied: Some(authorship(state, former.made)),
    };
    former.into_iter().map(one).collect()
}
