//! Converts fence devices, fences and held slots.

use std::sync::Arc;
use std::time::Duration;

use muster_core::id::{NodeId, Revision, SessionId, SlotId};
use muster_core::spec::Fence;
use muster_core::state::fence::{
    DeviceConfig, DeviceKind, FenceAttempt, FenceCommand, FenceDevice, FenceHold, FencePurpose, FenceRecord,
    FenceResult, Watchdog,
};
use muster_core::time::Timestamp;
use muster_proto::v1;
use v1::fence_command::Change;

use crate::error::{DecodeError, at_position, known, node_name, required, secret_name, service_name, to_ms};

pub(crate) fn command_to_proto(command: &FenceCommand) -> v1::FenceCommand {
    let change = match command {
        FenceCommand::PutDevice(config) => Change::PutDevice(device_config_to_proto(config)),
        FenceCommand::RemoveDevice(name) => Change::RemoveDevice(name.clone()),
        FenceCommand::Begin { node, session, purpose, device, replaces } => Change::Begin(v1::BeginFence {
            node: node.0,
            session: session.map(|id| id.0),
            purpose: *purpose as u32,
            device: device.clone(),
            replaces: replaces.map(|attempt| attempt.0),
        }),
        FenceCommand::Finish { node, attempt, result, message, last_heartbeat } => {
            Change::Finish(v1::FinishFence {
                node: node.0,
                attempt: attempt.0,
                result: *result as u32,
                message: message.clone(),
                last_heartbeat_ms: last_heartbeat.map(|at| at.0),
            })
        }
        FenceCommand::ReportWatchdog { node, session, watchdog } => {
            Change::ReportWatchdog(v1::ReportWatchdog {
                node: node.0,
                session: session.0,
                watchdog: Some(watchdog_to_proto(watchdog)),
            })
        }
        FenceCommand::WatchdogExpired(session) => Change::WatchdogExpired(session.0),
    };
    v1::FenceCommand { change: Some(change) }
}

pub(crate) fn command_from_proto(command: v1::FenceCommand) -> Result<FenceCommand, DecodeError> {
    Ok(match command.change.ok_or(DecodeError::UnknownCommand)? {
        Change::PutDevice(config) => FenceCommand::PutDevice(Arc::new(device_config_from_proto(config)?)),
        Change::RemoveDevice(name) => FenceCommand::RemoveDevice(name),
        Change::Begin(begin) => FenceCommand::Begin {
            node: NodeId(begin.node),
            session: begin.session.map(SessionId),
            purpose: at_position(&FencePurpose::ALL, begin.purpose, "fence.purpose")?,
            device: begin.device,
            replaces: begin.replaces.map(Revision),
        },
        Change::Finish(finish) => FenceCommand::Finish {
            node: NodeId(finish.node),
            attempt: Revision(finish.attempt),
            result: at_position(&FenceResult::ALL, finish.result, "fence.result")?,
            message: finish.message,
            last_heartbeat: finish.last_heartbeat_ms.map(Timestamp),
        },
        Change::ReportWatchdog(report) => FenceCommand::ReportWatchdog {
            node: NodeId(report.node),
            session: SessionId(report.session),
            watchdog: watchdog_from_proto(required(report.watchdog, "report_watchdog.watchdog")?),
        },
        Change::WatchdogExpired(session) => FenceCommand::WatchdogExpired(SessionId(session)),
    })
}

pub(crate) fn kind_to_proto(fence: Fence) -> v1::FenceKind {
    match fence {
        Fence::Power => v1::FenceKind::Power,
        Fence::Storage => v1::FenceKind::Storage,
        Fence::Watchdog => v1::FenceKind::Watchdog,
    }
}

pub(crate) fn kind_from_proto(fence: i32) -> Result<Fence, DecodeError> {
    Ok(match known::<v1::FenceKind>(fence, "fence")? {
        v1::FenceKind::Power => Fence::Power,
        v1::FenceKind::Storage => Fence::Storage,
        v1::FenceKind::Watchdog => Fence::Watchdog,
    })
}

/// Converts a watchdog.
#[must_use]
pub fn watchdog_to_proto(watchdog: &Watchdog) -> v1::Watchdog {
    v1::Watchdog { timeout_ms: watchdog.timeout_ms, identity: watchdog.identity.clone() }
}

pub(crate) fn watchdog_from_proto(watchdog: v1::Watchdog) -> Watchdog {
    Watchdog { timeout_ms: watchdog.timeout_ms, identity: watchdog.identity }
}

/// Converts the configuration of a device.
#[must_use]
pub fn device_config_to_proto(config: &DeviceConfig) -> v1::FenceDeviceConfig {
    v1::FenceDeviceConfig {
        name: config.name.clone(),
        agent: config.agent.clone(),
        storage: config.kind == DeviceKind::Storage,
        parameters: config.parameters.clone(),
        secrets: config
            .secrets
            .iter()
            .map(|(parameter, secret)| (parameter.clone(), secret.to_string()))
            .collect(),
        plugs: config.plugs.iter().map(|(node, plug)| (node.to_string(), plug.clone())).collect(),
        timeout_ms: to_ms(config.timeout),
    }
}

/// Converts the configuration of a device, without validating it.
///
/// # Errors
/// [`DecodeError::Name`].
pub fn device_config_from_proto(config: v1::FenceDeviceConfig) -> Result<DeviceConfig, DecodeError> {
    let secret =
        |(parameter, name): (String, String)| Ok((parameter, secret_name(&name, "fence_device.secrets")?));
    let plug = |(node, plug): (String, String)| Ok((node_name(&node, "fence_device.plugs")?, plug));
    Ok(DeviceConfig {
        name: config.name,
        agent: config.agent,
        kind: if config.storage { DeviceKind::Storage } else { DeviceKind::Power },
        parameters: config.parameters,
        secrets: config.secrets.into_iter().map(secret).collect::<Result<_, DecodeError>>()?,
        plugs: config.plugs.into_iter().map(plug).collect::<Result<_, DecodeError>>()?,
        timeout: Duration::from_millis(config.timeout_ms),
    })
}

pub(crate) fn device_to_proto(device: &FenceDevice) -> v1::StoredFenceDevice {
    v1::StoredFenceDevice {
        config: Some(device_config_to_proto(&device.config)),
        revision: device.revision.0,
        tested: device.tested.iter().map(|node| node.0).collect(),
        refuted: device.refuted.iter().map(|node| node.0).collect(),
    }
}

pub(crate) fn device_from_proto(device: v1::StoredFenceDevice) -> Result<FenceDevice, DecodeError> {
    Ok(FenceDevice {
        config: device_config_from_proto(required(device.config, "fence_device.config")?)?,
        revision: Revision(device.revision),
        tested: device.tested.into_iter().map(NodeId).collect(),
        refuted: device.refuted.into_iter().map(NodeId).collect(),
    })
}

pub(crate) fn attempt_to_proto(attempt: &FenceAttempt) -> v1::StoredFenceAttempt {
    v1::StoredFenceAttempt {
        id: attempt.id.0,
        session: attempt.session.map(|id| id.0),
        purpose: attempt.purpose as u32,
        device: attempt.device.clone(),
        since_ms: attempt.since.0,
    }
}

pub(crate) fn attempt_from_proto(attempt: v1::StoredFenceAttempt) -> Result<FenceAttempt, DecodeError> {
    Ok(FenceAttempt {
        id: Revision(attempt.id),
        session: attempt.session.map(SessionId),
        purpose: at_position(&FencePurpose::ALL, attempt.purpose, "fence.purpose")?,
        device: attempt.device,
        since: Timestamp(attempt.since_ms),
    })
}

pub(crate) fn hold_to_proto(slot: &SlotId, hold: &FenceHold) -> v1::StoredFenceHold {
    v1::StoredFenceHold {
        service: slot.service.to_string(),
        index: slot.index,
        node: hold.node.0,
        session: hold.session.0,
        fence: kind_to_proto(hold.fence).into(),
        since_ms: hold.since.0,
        watchdog_ms: hold.watchdog_ms,
    }
}

pub(crate) fn hold_from_proto(hold: &v1::StoredFenceHold) -> Result<(SlotId, FenceHold), DecodeError> {
    let slot = SlotId { service: service_name(&hold.service, "fence_hold.service")?, index: hold.index };
    let node = NodeId(hold.node);
    let session = SessionId(hold.session);
    let since = Timestamp(hold.since_ms);
    Ok((
        slot,
        FenceHold {
            node,
            session,
            fence: kind_from_proto(hold.fence)?,
            since,
            watchdog_ms: hold.watchdog_ms,
        },
    ))
}

pub(crate) fn record_to_proto(record: &FenceRecord) -> v1::StoredFence {
    v1::StoredFence {
        node: record.node.to_string(),
        attempt: Some(attempt_to_proto(&record.attempt)),
        finished_ms: record.finished.0,
        result: record.result as u32,
        message: record.message.clone(),
        closed_session: record.closed_session,
        released: record.released,
    }
}

pub(crate) fn record_from_proto(record: v1::StoredFence) -> Result<FenceRecord, DecodeError> {
    Ok(FenceRecord {
        node: node_name(&record.node, "fence.node")?,
        attempt: attempt_from_proto(required(record.attempt, "fence.attempt")?)?,
        finished: Timestamp(record.finished_ms),
        result: at_position(&FenceResult::ALL, record.result, "fence.result")?,
        message: record.message,
        closed_session: record.closed_session,
        released: record.released,
    })
}
