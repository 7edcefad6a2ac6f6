//! The table of open sessions.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::sync::Arc;

use crate::command::SessionKey;
use crate::detector::SessionHealth;
use crate::id::{BootId, NodeId, Reopens, Revision, SessionId};
use crate::lease::terms::Terms;
use crate::lease::voter::OpenSession;
use crate::spec::{Enforcement, HostPath, ServiceSpec};
use crate::state::State;
use crate::state::fence::Watchdog;
use crate::state::image::{Version, is_about};
use crate::state::rules::Rules;
use crate::state::service::Service;
use crate::time::{Timestamp, Timing};

/// Whether the voters receive a session's heartbeats, as far as the state knows (LEASES.md R25).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Contact {
    /// They do, or the session is new. Only such a session receives placements.
    #[default]
    Heard,
    /// A majority has received none for a third of the TTL.
    Overdue,
    /// It is overdue, and the node's agent has reported that it runs with another guard.
    Restarted,
}

/// A period in which a host had no lease and kept its tasks frozen (LEASES.md R29).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Suspension {
    /// When the host reported that its tasks had resumed.
    pub ended: Timestamp,
    /// How long the tasks were frozen.
    pub duration_ms: u64,
}

/// The record of an expired session that stays open because no other host could take its instances (LEASES.md R29).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DeferredClose {
    /// When its node was reported as lost.
    pub since: Timestamp,
    /// An operation needs the session to be closed.
    pub is_cancelled: bool,
}

/// One period in which a node holds a lease, interrupted only by suspensions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Session {
    /// E in LEASES.md.
    pub id: SessionId,
    pub node: NodeId,
    /// The boot id of the guard that holds it.
    pub guard_boot: BootId,
    /// Authenticates its datagrams. It is sent only to voters.
    pub key: SessionKey,
    /// The timing with which it was opened.
    pub timing: Timing,
    /// Its terms after a timing change or a pause (R15); `None` until the first one.
    pub terms: Option<Terms>,
    /// The watchdog that its guard feeds (R22).
    pub watchdog: Option<Watchdog>,
    /// The strongest enforcement that its guard supports.
    pub enforcement: Enforcement,
    /// gen in LEASES.md: promises with a lower value are void (R9).
    pub reopens: Reopens,
    /// When it was opened.
    pub opened: Timestamp,
    /// Whether its heartbeats arrive; always `Heard` below feature level 14.
    pub contact: Contact,
    /// The time since which its host is known to have no agent. Running instances continue, but no new ones can start.
    pub agent_gone: Option<Timestamp>,
    /// The agent is running but cannot replicate the log, so it would not learn of a new instance.
    pub agent_not_replicating: bool,
    /// The requirements of tasks that its agent did not find on the host.
    pub missing: BTreeSet<HostPath>,
    /// The newest spec ([`Service::declared`]) whose requirements the agent had probed at that time.
    pub looked: Revision,
    /// The latest suspension from which its tasks have resumed.
    pub last_suspension: Option<Suspension>,
    /// Set while its node is reported as lost.
    pub deferred_close: Option<DeferredClose>,
}

impl Session {
    /// Whether its host is known to be able to start an instance: its heartbeats arrive, and it has an agent.
    #[must_use]
    pub fn is_responsive(&self) -> bool {
        self.contact == Contact::Heard && self.agent_gone.is_none()
    }

    /// Its terms in the current epoch.
    #[must_use]
    pub fn current_terms(&self) -> Terms {
        self.terms.unwrap_or_else(|| Terms::initial(self.timing.into()))
    }

    /// Whether the host is not responding, and may hold a lease above the configured TTL. Its headroom is then unknown.
    #[must_use]
    pub fn is_silent_with_long_lease(&self, health: &SessionHealth) -> bool {
        health.overdue && self.current_terms().may_exceed_ttl()
    }

    /// The session as voters and the failure detector track it.
    #[must_use]
    pub fn tracked(&self) -> OpenSession {
        let ttl_ms = self.timing.lease_ttl_ms;
        let terms = self.terms;
        OpenSession { session: self.id, node: self.node, ttl_ms, terms, reopens: self.reopens }
    }

    /// Whether the host has probed the service's current requirements, or there are none.
    #[must_use]
    pub fn has_probed_for(&self, service: &Service) -> bool {
        self.looked >= service.declared || service.spec.needs().next().is_none()
    }

    /// The same as [`Session::lacks`] for one version of a service, whose images may be pinned.
    pub fn lacks_for<'a>(
        &'a self,
        service: &Service,
        version: Version<'a>,
    ) -> impl Iterator<Item = &'a HostPath> {
        // A host reports the current version's image under its tag until it has seen the pin. After that, a report about the
        // tag concerns another service.
        let has_seen_pins = service.resolved.is_some_and(|resolved| self.looked > resolved);
        let reports_tag = Arc::ptr_eq(version.spec, &service.spec) && !has_seen_pins;
        let paths = self.lacks(version.spec).filter(|path| !matches!(path, HostPath::Image(_)));
        paths.chain(version.spec.containers().filter_map(move |container| {
            // Most hosts lack nothing, and building a reference allocates.
            if self.missing.is_empty() {
                return None;
            }
            let reference = version.reference(container);
            let engine = container.engine;
            self.missing.iter().find(|report| {
                is_about(report, &reference, engine)
                    || (reports_tag && is_about(report, &container.image, engine))
            })
        }))
    }

    /// The service's requirements that the host is known to lack.
    pub fn lacks<'a>(&'a self, spec: &'a ServiceSpec) -> impl Iterator<Item = &'a HostPath> {
        // Most hosts lack nothing.
        let vips = || spec.vips().map(|vip| Cow::Owned(vip.need()));
        let needs = (!self.missing.is_empty()).then(|| spec.needs().chain(vips()));
        needs.into_iter().flatten().filter_map(|need| self.missing.iter().find(|path| path.concerns(&need)))
    }
}

impl State {
    /// The open sessions whose nodes are not reported as lost.
    pub fn live_sessions(&self) -> impl Iterator<Item = &Session> {
        self.sessions.values().filter(|session| session.deferred_close.is_none())
    }

    /// Whether a node has a session and is not reported as lost.
    #[must_use]
    pub fn is_live(&self, node: NodeId) -> bool {
        self.session_of(node).is_some_and(|session| session.deferred_close.is_none())
    }

    /// Whether agents report if their host can run this service. For virtual IPs they do from feature level 9 on.
    #[must_use]
    pub fn checks_hosts_for(&self, spec: &ServiceSpec) -> bool {
        if self.has_rules(Rules::Recovered) { spec.depends_on_host() } else { spec.needs().next().is_some() }
    }

    /// Whether the session's agent has checked its host for the current spec of the service. Only updates wait for that.
    #[must_use]
    pub fn has_checked(&self, session: &Session, service: &Service) -> bool {
        session.looked >= service.declared || !self.checks_hosts_for(&service.spec)
    }
}
