//! Nodes that will be eligible shortly: they are pulling an image, or have not yet reported whether they meet a service's
//! requirements. The first placement of a slot waits for them, so that it does not simply go to the fastest host. A failover
//! never waits.

use std::time::Duration;

use super::occupancy::Site;
use super::placement_query::{PlacementQuery, Purpose};
use super::refused::Refused;
use crate::id::NodeName;
use crate::spec::Mode;
use crate::state::State;
use crate::state::rules::Rules;
use crate::state::service::Service;
use crate::time::Timestamp;

/// How long a new service waits for the reports of all hosts. A host needs this long to time out on a hung file system.
const REPORT_TIME: Duration = Duration::from_secs(5);

/// The pending node with the fewest instances of the service.
pub(super) struct Pending {
    node: NodeName,
    siblings: u32,
}

/// The time until which a new service waits for reports.
pub(super) fn deadline(service: &Service) -> Timestamp {
    service.created.plus(REPORT_TIME)
}

/// The deadlines of the services that still wait.
pub(super) fn deadlines(state: &State, now: Timestamp) -> impl Iterator<Item = Timestamp> {
    let new = state.services.values().filter(move |service| now < deadline(service));
    new.filter(|service| service.wanted && service.spec.needs().next().is_some()).map(|s| deadline(s))
}

impl PlacementQuery<'_> {
    fn is_first_placement(&self) -> bool {
        self.purpose == Purpose::Place
            && self.fit.entry.is_none()
            && self.context.state.has_rules(Rules::Recovered)
    }

    /// Whether the service is so new that hosts may not have reported on it yet.
    pub(super) fn awaits_reports(&self) -> bool {
        self.is_first_placement() && self.context.now < deadline(self.fit.service)
    }

    pub(super) fn find_pending(&self) -> Option<Pending> {
        let may_wait = match self.spec().mode {
            Mode::Exclusive | Mode::Job | Mode::Promotable(_) => self.awaits_reports(),
            Mode::Replicated { .. } => self.is_first_placement(),
            Mode::Everywhere => false,
        };
        if !may_wait || self.version.spec.needs().next().is_none() {
            return None;
        }

        let is_pending = |site: &Site<'_>| {
            let mut refusals = self.refusals(site).peekable();
            refusals.peek().is_some() && refusals.all(|refusal| refusal.is_pending())
        };
        let open = self.sites().filter(|site| site.is_open && self.fit.suits(site));
        let site = open.filter(is_pending).min_by_key(|site| self.siblings_on(site))?;
        Some(Pending { node: site.node.name.clone(), siblings: self.siblings_on(&site) })
    }

    fn siblings_on(&self, site: &Site<'_>) -> u32 {
        self.siblings.get(site.at).copied().unwrap_or_default()
    }
}

/// Refuses a node in favour of a pending one: any node while the service is new, and later a node with more of its instances.
pub(super) fn filter(query: &PlacementQuery<'_>, site: &Site<'_>) -> Vec<Refused> {
    let Some(pending) = &query.pending else { return Vec::new() };
    if pending.node == site.node.name {
        return Vec::new();
    }

    let waits = query.awaits_reports() || query.siblings_on(site) > pending.siblings;
    if waits { vec![Refused::Awaits(pending.node.clone())] } else { Vec::new() }
}
