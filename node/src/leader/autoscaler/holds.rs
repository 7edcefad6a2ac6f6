//! The conditions in the replicated state that restrict the scaling of a service.

use std::collections::BTreeSet;
use std::time::Duration;

use muster_core::id::{Generation, SlotId};
use muster_core::spec::Mode;
use muster_core::state::State;
use muster_core::state::service::Service;
use muster_core::state::slot::Placement;
use muster_core::time::Timestamp;

/// How long Prometheus may need to discover a new instance and to scrape it twice.
const FIRST_SCRAPES: Duration = Duration::from_secs(120);
/// For this many intervals after its start, the CPU time of an instance is taken for compiling code and filling caches.
const WARM_UP_INTERVALS: u32 = 6;
/// The longest warm-up, for long intervals.
const MAX_WARM_UP: Duration = Duration::from_secs(300);

/// The situation of a service when a sample arrives.
#[derive(Clone, Debug, Default)]
pub(super) struct Conditions {
    pub(super) now: Timestamp,
    pub(super) count: u32,
    /// The ready instances, by index and generation.
    pub(super) ready: BTreeSet<(u64, Generation)>,
    /// The instances whose warm-up is over.
    pub(super) warm: BTreeSet<(u64, Generation)>,
    /// Whether all running instances are so new that Prometheus may have no series for them yet.
    pub(super) is_new: bool,
    /// Why the count must not change at all.
    pub(super) frozen: Option<&'static str>,
    /// Why no instance may be removed.
    pub(super) no_scale_down: Option<String>,
}

impl Conditions {
    pub(super) fn of(state: &State, service: &Service, now: Timestamp, is_mass_failure: bool) -> Self {
        let name = &service.spec.name;
        let count = if let Mode::Replicated { count } = service.spec.mode { count } else { 0 };
        let ready = state.endpoints(name).filter(|endpoint| endpoint.is_ready());
        let ready = ready.map(|endpoint| (endpoint.slot.index, endpoint.generation)).collect();
        let interval = service.spec.scale.as_ref().map(|scale| scale.interval).unwrap_or_default();
        let warm_up = interval.saturating_mul(WARM_UP_INTERVALS).min(MAX_WARM_UP);
        let warm = placements(state, service).filter(|(_, placement)| placement.has_run_for(warm_up, now));
        let warm = warm.map(|(slot, placement)| (slot.index, placement.generation)).collect();
        let is_new =
            !placements(state, service).any(|(_, placement)| placement.has_run_for(FIRST_SCRAPES, now));
        let no_scale_down = if is_mass_failure {
            Some("more than half of the nodes were lost recently".to_owned())
        } else {
            change_in_progress(state, service, now)
                .or_else(|| missing_instance(state, service, count, &ready))
        };
        Self { now, count, ready, warm, is_new, frozen: frozen(state, service), no_scale_down }
    }
}

fn placements<'a>(
    state: &'a State,
    service: &'a Service,
) -> impl Iterator<Item = (&'a SlotId, &'a Placement)> {
    state.slots_of(&service.spec.name).flat_map(|(id, slot)| slot.placements.iter().map(move |p| (id, p)))
}

fn frozen(state: &State, service: &Service) -> Option<&'static str> {
    if service.is_scaling_paused {
        Some("the count was set manually; resume with 'musterctl service scale --auto'")
    } else if state.is_held() {
        Some("no scaling until the disaster recovery is finished")
    } else if state.pause.is_some() {
        Some("no scaling while the cluster is paused")
    } else {
        None
    }
}

fn change_in_progress(state: &State, service: &Service, now: Timestamp) -> Option<String> {
    let live = || placements(state, service).filter(|(_, placement)| !placement.is_orphaned());
    let is_on_trial = |p: &Placement| p.is_running() && service.is_on_trial(p, now);
    if live().any(|(_, placement)| service.is_outdated(placement) || is_on_trial(placement)) {
        return Some("an update is in progress".to_owned());
    }
    live().find_map(|(slot, placement)| {
        if state.nodes.get(&placement.node).is_some_and(|node| node.maintenance) {
            Some(format!("node {} is in maintenance", state.name_of(placement.node)))
        } else {
            (placement.is_revoking() || !state.wants(slot)).then(|| format!("{slot} is being stopped"))
        }
    })
}

/// Scaling down removes the last instance, so the others have to be ready. An instance for which no node has room is an
/// exception, because the count could otherwise never come down again.
fn missing_instance(
    state: &State,
    service: &Service,
    count: u32,
    ready: &BTreeSet<(u64, Generation)>,
) -> Option<String> {
    let mut remaining = state.slots_of(&service.spec.name).filter(|(id, _)| id.index + 1 < u64::from(count));
    let (id, _) = remaining.find(|(id, slot)| match slot.current() {
        Some(placement) => !ready.contains(&(id.index, placement.generation)),
        None => !slot.failures.is_empty(),
    })?;
    Some(format!("{id} is not ready"))
}
