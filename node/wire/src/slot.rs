//! Converts slots and the agents' reports on instances.

use crate::promotion::same_variants;
use muster_core::command::{Observation, StopCause, Stopped};
use muster_core::id::{BootId, Generation, NodeId, Revision, SessionId, SlotId};
use muster_core::state::slot::InstanceState;
use muster_core::state::task_update::{TaskUpdate, UpdateStage};
use muster_proto::v1;

use crate::error::{DecodeError, known, required, service_name};
use crate::job::{result_from_proto, result_to_proto};

#[must_use]
pub fn slot_to_proto(slot: &SlotId) -> v1::SlotId {
    v1::SlotId { service: slot.service.as_str().to_owned(), index: slot.index }
}

/// Decodes a slot's name.
///
/// # Errors
/// [`DecodeError`] if it is missing or its service's name is invalid.
pub fn slot_from_proto(slot: Option<v1::SlotId>, field: &'static str) -> Result<SlotId, DecodeError> {
    let slot = required(slot, field)?;
    Ok(SlotId { service: service_name(&slot.service, field)?, index: slot.index })
}

#[must_use]
pub fn instance_state_to_proto(state: InstanceState) -> v1::InstanceState {
    match state {
        InstanceState::Placed => v1::InstanceState::Placed,
        InstanceState::Starting => v1::InstanceState::Starting,
        InstanceState::Running => v1::InstanceState::Running,
        InstanceState::Unhealthy => v1::InstanceState::Unhealthy,
        InstanceState::Stopping => v1::InstanceState::Stopping,
        InstanceState::Stopped => v1::InstanceState::Stopped,
        InstanceState::Failed => v1::InstanceState::Failed,
        InstanceState::Lost => v1::InstanceState::Lost,
    }
}

/// Decodes an instance's state.
///
/// # Errors
/// [`DecodeError::UnknownValue`].
pub fn instance_state_from_proto(state: i32) -> Result<InstanceState, DecodeError> {
    Ok(match known::<v1::InstanceState>(state, "instance state")? {
        v1::InstanceState::Placed => InstanceState::Placed,
        v1::InstanceState::Starting => InstanceState::Starting,
        v1::InstanceState::Running => InstanceState::Running,
        v1::InstanceState::Unhealthy => InstanceState::Unhealthy,
        v1::InstanceState::Stopping => InstanceState::Stopping,
        v1::InstanceState::Stopped => InstanceState::Stopped,
        v1::InstanceState::Failed => InstanceState::Failed,
        v1::InstanceState::Lost => InstanceState::Lost,
    })
}

pub(crate) fn stopped_to_proto(stopped: &Stopped) -> v1::Stopped {
    v1::Stopped {
        slot: Some(slot_to_proto(&stopped.slot)),
        node: stopped.node.0,
        session: stopped.session.map(|id| id.0),
        generation: stopped.generation.0,
        failure: match &stopped.why {
            StopCause::Revoked | StopCause::Killed { .. } | StopCause::Finished(_) => None,
            StopCause::Failed { message, .. } => Some(message.clone()),
        },
        restarts: if let StopCause::Failed { restarts, .. } = &stopped.why { *restarts } else { 0 },
        finished: if let StopCause::Finished(result) = &stopped.why {
            Some(result_to_proto(result))
        } else {
            None
        },
        guard_boot: stopped.guard_boot.map(|boot| boot.0),
        killed: match &stopped.why {
            StopCause::Revoked | StopCause::Failed { .. } | StopCause::Finished(_) => None,
            StopCause::Killed { message } => Some(message.clone()),
        },
    }
}

pub(crate) fn stopped_from_proto(stopped: v1::Stopped) -> Result<Stopped, DecodeError> {
    Ok(Stopped {
        slot: slot_from_proto(stopped.slot, "stopped.slot")?,
        node: NodeId(stopped.node),
        session: stopped.session.map(SessionId),
        generation: Generation(stopped.generation),
        guard_boot: stopped.guard_boot.map(BootId),
        why: match (stopped.finished, stopped.failure, stopped.killed) {
            (Some(result), ..) => StopCause::Finished(result_from_proto(result)?),
            (None, Some(message), _) => StopCause::Failed { message, restarts: stopped.restarts },
            (None, None, Some(message)) => StopCause::Killed { message },
            (None, None, None) => StopCause::Revoked,
        },
    })
}

pub(crate) fn observation_to_proto(seen: &Observation) -> v1::Observe {
    v1::Observe {
        slot: Some(slot_to_proto(&seen.slot)),
        node: seen.node.0,
        generation: seen.generation.0,
        state: instance_state_to_proto(seen.state).into(),
        restarts: seen.restarts,
        message: seen.message.clone(),
        restarted_for: seen.restarted_for.clone(),
        updated: seen.updated.0,
    }
}

pub(crate) fn observation_from_proto(seen: v1::Observe) -> Result<Observation, DecodeError> {
    Ok(Observation {
        slot: slot_from_proto(seen.slot, "observe.slot")?,
        node: NodeId(seen.node),
        generation: Generation(seen.generation),
        state: instance_state_from_proto(seen.state)?,
        restarts: seen.restarts,
        message: seen.message,
        restarted_for: seen.restarted_for,
        updated: Revision(seen.updated),
    })
}

same_variants!(update_stage_to_proto, update_stage_from_proto, UpdateStage, TaskUpdateStage, Stopping Starting Finished);

pub(crate) fn task_update_to_proto(update: &TaskUpdate) -> v1::StoredTaskUpdate {
    v1::StoredTaskUpdate {
        revision: update.revision.0,
        tasks: update.tasks.iter().map(ToString::to_string).collect(),
        stage: update_stage_to_proto(update.stage),
        keeps_clients: update.keeps_clients,
    }
}

pub(crate) fn task_update_from_proto(update: &v1::StoredTaskUpdate) -> Result<Box<TaskUpdate>, DecodeError> {
    let tasks = update.tasks.iter().map(|name| crate::error::task_name(name, "placement.update.tasks"));
    Ok(Box::new(TaskUpdate {
        revision: Revision(update.revision),
        tasks: tasks.collect::<Result<_, _>>()?,
        stage: update_stage_from_proto(update.stage)?,
        keeps_clients: update.keeps_clients,
    }))
}
