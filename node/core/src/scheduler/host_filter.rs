//! Applies the filters that depend on a host alone, and not on its present instances. They decide where a service could run later.

use super::filter::missing_paths;
use super::fit::Fit;
use super::occupancy::Occupancy;
use super::refused::Refused;
use crate::id::ServiceName;
use crate::state::State;
use crate::state::node::Node;

/// The first reason why a node could not take over an exclusive service, even if it ran nothing else. An image that is being
/// pulled is no reason. `apply` calls this, so a change of the result needs a feature level.
pub(crate) fn host_objection(state: &State, service: &ServiceName, node: &Node) -> Option<Refused> {
    let service = state.services.get(service)?;
    let occupancy = Occupancy::empty(node);
    let fit = Fit::of(state, &occupancy, service, None, None);
    let site = occupancy.site(state, node)?;

    for filter in [Fit::role, Fit::operator, Fit::requirements, Fit::enforcement, Fit::partners, Fit::room] {
        if let Some(refused) = filter(&fit, &site).into_iter().next() {
            return Some(refused);
        }
    }

    if let Some(fence) = service.spec.fence
        && !state.can_fence(node.id, fence)
    {
        return Some(Refused::NoFence(fence));
    }

    let mut missing = missing_paths(&site, service, service.current()).cloned().map(Refused::Missing);
    if let Some(refused) = missing.find(|refused| !refused.is_pending()) {
        return Some(refused);
    }

    let is_unchecked = site.session.is_some_and(|session| !session.has_probed_for(service));
    is_unchecked.then_some(Refused::NotChecked)
}
