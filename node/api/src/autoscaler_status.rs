//! The autoscaler's latest samples, which only the leader has.

use muster_core::id::ServiceName;
use muster_core::state::State;
use muster_proto::v1;

/// The latest samples by service.
#[derive(Clone, Debug, Default)]
pub struct AutoscalerStatus {}

impl AutoscalerStatus {
    /// The status of a service, if it is autoscaled.
    #[must_use]
    pub fn of(&self, state: &State, name: &ServiceName) -> Option<v1::AutoscalingStatus> {
        let service = state.services.get(name)?;
        let spec = Some(muster_wire::scale_to_proto(service.spec.scale.as_ref()?));
        Some(v1::AutoscalingStatus { spec, paused: service.is_scaling_paused, ..Default::default() })
    }
}
