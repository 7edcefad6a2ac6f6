//! A later run has a higher fencing token. The token is equal only if the same placement was restarted.

use muster_dev::demo_service::Run;

use super::{Round, Violation};
use crate::campaign::services::SERVICES;

const NAME: &str = "generations only grow";

pub fn judge(round: &Round<'_>) -> Vec<Violation> {
    let exclusive = SERVICES.iter().filter(|service| service.is_exclusive());
    exclusive.filter_map(|service| shrunk(service.name, round.runs.get(service.name)?)).collect()
}

/// Reports the first run whose token is lower than the previous run's, or equal to it on another host.
#[must_use]
pub fn shrunk(service: &str, runs: &[Run]) -> Option<Violation> {
    let pair = runs.windows(2).find(|pair| {
        let (before, after) = (&pair[0], &pair[1]);
        after.generation < before.generation
            || (after.generation == before.generation && after.node != before.node)
    })?;
    let text = format!(
        "{service} had generation {} on {}, then {} on {}",
        pair[0].generation, pair[0].node, pair[1].generation, pair[1].node
    );
    Some(Violation::wrong(NAME, text))
}
