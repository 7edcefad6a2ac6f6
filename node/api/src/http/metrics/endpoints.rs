//! Metrics of the endpoints of services that have named ports.

use muster_core::state::State;

use super::count;
use super::family::Page;
use crate::handles::Handles;

pub(super) fn record(page: &Page, _handles: &Handles, state: &State) {
    let ready =
        page.gauge("muster_service_endpoints_ready", "Ready endpoints of a service with named ports.");
    for (name, _) in state.services.iter().filter(|(_, service)| !service.spec.named_ports.is_empty()) {
        let endpoints = state.endpoints(name).filter(|endpoint| endpoint.is_ready());
        ready.set_for(&[("service", name.as_str())], count(endpoints.count()));
    }
}
