//! Advises a heartbeat while nothing outside the cluster would notice that all of it is down.

use super::{Problem, kind};
use crate::probe::{self, Probe};
use crate::state::State;

/// A scheduled job whose name contains this is taken to call an outside service.
const HEARTBEAT: &str = "heartbeat";

impl State {
    /// The advice, for a cluster whose routes or backups show that it is in production.
    #[must_use]
    pub fn monitoring_advice(&self) -> Option<Problem> {
        let running = || self.services.values().filter(|service| service.wanted).map(|service| &service.spec);
        let has_routes = running().any(|spec| spec.routes().next().is_some());
        if !has_routes && self.data_backups.repository.is_none() {
            return None;
        }

        let has_heartbeat = running().any(|spec| {
            let is_scheduled = spec.job.as_ref().is_some_and(|job| job.schedule.is_some());
            is_scheduled && spec.name.as_str().contains(HEARTBEAT)
        });
        let scrape = Probe::of_host(probe::kind::SCRAPE);
        let is_scraped = self.nodes.keys().any(|node| self.probe(*node, &scrape).is_some());
        if has_heartbeat || is_scraped {
            return None;
        }

        let message = "nothing would alert you if all hosts were down; add the job 'heartbeat' from docs/how-to/monitoring.md, or \
                       let Prometheus scrape /metrics";
        Some(Problem::new(kind::UNMONITORED, message.to_owned()))
    }
}
