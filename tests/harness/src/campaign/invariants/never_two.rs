//! An exclusive service never runs twice at once.

use muster_dev::demo_service::{self, Run};

use super::{Round, Violation};
use crate::campaign::services::SERVICES;
use crate::wait::millis;

const NAME: &str = "never two";
/// The name of the same invariant when it is checked by the client of a counter on shared storage.
pub const COUNTER: &str = "never two, nothing lost: the counter";

pub fn judge(round: &Round<'_>) -> Vec<Violation> {
    let exclusive = SERVICES.iter().filter(|service| service.is_exclusive());
    exclusive.filter_map(|service| overlap(service.name, round.runs.get(service.name)?)).collect()
}

/// Reports an overlap between any two of these runs.
#[must_use]
pub fn overlap(service: &str, runs: &[Run]) -> Option<Violation> {
    let overlap = demo_service::longest_overlap(runs);
    if overlap.is_zero() {
        return None;
    }
    let lines: Vec<String> =
        runs.iter().map(|r| format!("{} g{} {}..{}", r.node, r.generation, r.first_ns, r.last_ns)).collect();
    let text = format!("{service} ran twice for {:.1} ms: {}", millis(overlap), lines.join(", "));
    Some(Violation::wrong(NAME, text))
}
