//! Sends service specs only to an agent that knows all of their keys.

use muster_core::state::features::LEVEL_19_DERIVED_DEFAULTS;
use muster_proto::v1 as pb;

use super::{Client, feature_level};
use crate::failure::Failure;

impl Client {
    /// Applies service specs. `level` is the feature level that they need.
    pub async fn apply(&mut self, request: pb::ApplyRequest, level: u32) -> Result<pb::ApplyReply, Failure> {
        let request = pb::ApplyRequest { request: self.next_request(&request), ..request };
        // Every attempt asks again, because a retry may reach another agent.
        self.write_or_plan(request.dry_run, request, |mut grpc, mut request| async move {
            feature_level::require(&mut grpc, level, "the service file").await?;
            if states_confirmations(request.get_mut()).next().is_some()
                && feature_level::query(&mut grpc).await? < LEVEL_19_DERIVED_DEFAULTS
            {
                // An older agent would refuse the field, and needs only the number.
                states_confirmations(request.get_mut()).for_each(|mode| mode.confirmed_by_stated = false);
            }
            grpc.apply(request).await
        })
        .await
    }
}

/// The modes that mark their `confirmed_by` as stated.
fn states_confirmations(request: &mut pb::ApplyRequest) -> impl Iterator<Item = &mut pb::PromotableMode> {
    request.services.iter_mut().filter_map(|service| match &mut service.mode {
        Some(pb::service_spec::Mode::Promotable(mode)) if mode.confirmed_by_stated => Some(mode),
        _ => None,
    })
}
