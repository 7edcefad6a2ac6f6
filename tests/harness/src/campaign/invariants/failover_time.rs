//! A failover takes no longer than the lease formula allows. From the fault to the first stamp elsewhere, that is max(W,
//! election) + close round and commit + the service's own start. A planned move is much faster, because it does not wait for a
//! lease to expire.

use std::time::Duration;

use muster_dev::demo_service::Run;

use super::{Round, Violation};
use crate::campaign::services::SERVICES;
use crate::wait::{Moment, millis};

const NAME: &str = "failover time";
/// W of the 'lan' profile: the age at which a voter may promise to close a session.
const CLOSING_AGE: Duration = Duration::from_millis(1031);
/// The close round and one commit.
const COMMIT: Duration = Duration::from_millis(40);
/// Delivery, and the stamping program's own start when several services of a host start together.
const START: Duration = Duration::from_millis(100);
/// The sum of the formula.
pub const LIMIT: Duration = CLOSING_AGE.saturating_add(COMMIT).saturating_add(START);

/// The maximum downtime of a planned move: half a lease, which no failover can achieve. Measured downtimes are 8 ms on an idle
/// machine, and 200 ms if an agent has to reconnect after the previous fault.
pub const PLANNED_LIMIT: Duration = Duration::from_millis(500);

/// An observed failover.
#[derive(Clone, Debug)]
pub struct Failover {
    pub service: &'static str,
    /// The old and the new host.
    pub hosts: (String, String),
    /// From the fault to the first stamp elsewhere.
    pub took: Duration,
    /// The time without any running instance.
    pub gap: Duration,
    /// The first stamp elsewhere.
    pub at: Moment,
}

/// All failovers of a round: exclusive services that moved off a host with a fault before it was healed.
#[must_use]
pub fn failovers(round: &Round<'_>) -> Vec<Failover> {
    let exclusive = SERVICES.iter().filter(|service| service.is_exclusive());
    exclusive.filter_map(|service| failover(round, service.name, round.runs.get(service.name)?)).collect()
}

fn failover(round: &Round<'_>, service: &'static str, runs: &[Run]) -> Option<Failover> {
    let old = runs.iter().find(|run| run.first_ns < round.begun.0 && round.cost.hosts.contains(&run.node))?;
    let new = runs.iter().find(|run| run.first_ns > round.begun.0 && run.node != old.node)?;
    let between = runs.iter().filter(|run| run.first_ns < new.first_ns).map(|run| run.last_ns).max()?;
    (new.first_ns < round.healing.0).then(|| Failover {
        service,
        hosts: (old.node.clone(), new.node.clone()),
        took: Moment(new.first_ns).since(round.cost.since.unwrap_or(round.begun)),
        gap: Moment(new.first_ns).since(Moment(between)),
        at: Moment(new.first_ns),
    })
}

pub fn judge(round: &Round<'_>) -> Vec<Violation> {
    let judged = |failover: Failover| {
        let (took, limit, limit_name) = match (round.cost.is_planned, round.cost.fails_over) {
            (true, _) => (failover.gap, PLANNED_LIMIT, "planned"),
            (false, true) => (failover.took, LIMIT, "formula"),
            (false, false) => return None,
        };
        let is_late = took > round.lenient(limit, round.begun, failover.at);
        let (from, to) = &failover.hosts;
        let (took_ms, limit_ms) = (millis(took), millis(limit));
        let text = format!(
            "{} took {took_ms:.0} ms from {from} to {to}, {limit_name} {limit_ms:.0}",
            failover.service
        );
        is_late.then(|| Violation::late(NAME, text))
    };
    failovers(round).into_iter().filter_map(judged).collect()
}
