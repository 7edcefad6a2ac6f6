//! Describes a task that is already running.

use std::time::Duration;

use muster_core::id::{Generation, NodeName, SessionId};
use muster_core::state::State;
use muster_guard::protocol::Binding;

use crate::driver::{StartOrder, TaskId};

/// An order for fetching the task's secrets and for the environment of validation commands. It must not be used to start the task.
pub(super) fn of(state: &State, id: &TaskId, generation: Generation, node: &NodeName) -> Option<StartOrder> {
    let placement = state.slots.get(&id.slot)?.placement(generation)?;
    let service = state.services.get(&id.slot.service)?.running_spec(placement);
    let service = muster_core::spec::mount::with_holders(&service);
    Some(StartOrder {
        id: id.clone(),
        generation,
        token: generation,
        session: placement.session.unwrap_or(SessionId(0)),
        node: node.clone(),
        binding: Binding::Free,
        stop_on_quorum_loss: false,
        stop_timeout: Duration::ZERO,
        spec: service.tasks.iter().find(|task| task.name == id.task)?.clone(),
        service,
        run: None,
        cluster: state.cluster.as_ref()?.id,
    })
}
