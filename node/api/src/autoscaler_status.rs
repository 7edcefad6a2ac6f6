//! The autoscaler's latest samples, which only the leader has.

use std::collections::BTreeMap;

use muster_core::id::ServiceName;
use muster_core::spec::Mode;
use muster_core::state::State;
use muster_core::state::service::Service;
use muster_core::time::Timestamp;
use muster_proto::v1;

/// The latest samples by service.
#[derive(Clone, Debug, Default)]
pub struct AutoscalerStatus {
    /// Has no entry for a service before its first sample, or while it is stopped.
    pub latest: BTreeMap<ServiceName, Latest>,
}

/// The result of the latest attempt to sample a service.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Latest {
    /// The mean load of the ready instances, in thousandths; `None` if the sample is missing.
    pub load_milli: Option<u64>,
    /// The count that the sample calls for.
    pub desired: Option<u32>,
    /// The time of the last successful sample.
    pub sampled: Option<Timestamp>,
    /// Why the count is not changed, or why the sample is missing.
    pub message: String,
    /// Whether so many samples are missing that it is a problem.
    pub is_failing: bool,
}

impl AutoscalerStatus {
    /// The status of a service, if it is autoscaled.
    #[must_use]
    pub fn of(&self, state: &State, name: &ServiceName) -> Option<v1::AutoscalingStatus> {
        let service = state.services.get(name)?;
        let spec = Some(muster_wire::scale_to_proto(service.spec.scale.as_ref()?));
        let latest = if service.wanted { self.latest.get(name) } else { None };
        let latest = latest.cloned().unwrap_or_default();

        Some(v1::AutoscalingStatus {
            spec,
            paused: service.is_scaling_paused,
            load_milli: latest.load_milli,
            desired: latest.desired,
            sampled_ms: latest.sampled.map(|time| time.0),
            message: latest.message,
            unplaced: unplaced(state, service),
        })
    }
}

/// The number of instances of a replicated service that should run but are on no live node.
pub(crate) fn unplaced(state: &State, service: &Service) -> u32 {
    let Mode::Replicated { count } = service.spec.mode else { return 0 };
    if !service.wanted {
        return 0;
    }

    let placed = state.slots_of(&service.spec.name).filter(|(id, slot)| {
        id.index < u64::from(count) && slot.placements.iter().any(|placement| !placement.is_orphaned())
    });
    count.saturating_sub(u32::try_from(placed.count()).unwrap_or(u32::MAX))
}
