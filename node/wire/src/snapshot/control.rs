//! The snapshot records of feature levels 9 and later. Empty tables are omitted, so the snapshots of lower levels keep their encoding.

use std::sync::Arc;

use muster_core::id::{NodeId, Revision, SessionId};
use muster_core::state::State;
use muster_core::state::bearer::bearer_id;
use muster_core::time::Timestamp;
use muster_proto::v1::{self, state_record::Record};

use crate::error::DecodeError;
use crate::{backup, bearer, failover, fence, hook, lease, promotion, restore, voting};

/// Returns the records in their order.
pub(super) fn records(state: &State) -> impl Iterator<Item = Record> + '_ {
    let control = Some(control(state)).filter(|control| *control != v1::StoredControl::default());
    let fencing = &state.fencing;
    let failovers = &state.failovers;
    let finished = failovers.finished.iter().map(|record| failover::record_to_proto(record, false));
    let open = failovers.open.values().map(|record| failover::record_to_proto(record, true));
    (control.map(Record::Control).into_iter())
        .chain(fencing.devices.values().map(|device| Record::FenceDevice(fence::device_to_proto(device))))
        .chain(fencing.holds.iter().map(|(slot, hold)| Record::FenceHold(fence::hold_to_proto(slot, hold))))
        .chain(fencing.history.iter().map(|record| Record::Fence(fence::record_to_proto(record))))
        .chain(finished.chain(open).map(Record::Failover))
        .chain(
            state
                .replica_sets
                .iter()
                .map(|(name, set)| Record::ReplicaSet(promotion::set_to_proto(name, set))),
        )
        .chain(state.bearers.values().map(|token| Record::BearerToken(bearer::token_to_proto(token))))
        .chain(state.hooks.values().map(|it| Record::Hook(hook::hook_to_proto(it))))
        .chain(crate::volume::stored::records(&state.volumes).map(Record::Volume))
        .chain(crate::ingress::records(&state.ingress).map(Record::Ingress))
        .chain(crate::repository::stored::records(&state.data_backups).map(Record::Repository))
        .chain(crate::data::records(&state.data).map(Record::Data))
}

fn control(state: &State) -> v1::StoredControl {
    let backups = &state.backups;
    let drilled = state.failovers.drilled;
    v1::StoredControl {
        voter_count: state.voting.count.map(voting::count_to_proto),
        pins: state.voting.pins.iter().map(|(node, pin)| voting::pin_to_proto(*node, Some(*pin))).collect(),
        pause: state.pause.as_ref().map(lease::pause_to_proto),
        awaited_hosts: state.awaited_hosts.iter().map(|node| node.0).collect(),
        backup_schedule: backups.schedule.as_ref().map(|(schedule, _)| backup::schedule_to_proto(schedule)),
        backup_schedule_since_ms: backups.schedule.as_ref().map_or(0, |(_, since)| since.0),
        last_good_backup: backups.last_good.as_deref().map(backup::saved_backup_to_proto),
        last_scheduled_backup_ms: backups.last_scheduled.map(|at| at.0),
        last_backup_failure: backups.last_failure.as_deref().map(backup::failed_backup_to_proto),
        restore: state.restore.as_deref().map(restore::to_proto),
        failover_totals: failover::totals_to_proto(state.failovers.totals),
        drilled_session: drilled.map(|(session, _)| session.0),
        drill_revision: drilled.map_or(0, |(_, revision)| revision.0),
        fence_attempts: state
            .fencing
            .attempts
            .iter()
            .map(|(node, attempt)| (node.0, fence::attempt_to_proto(attempt)))
            .collect(),
    }
}

pub(super) fn read_control(state: &mut State, control: v1::StoredControl) -> Result<bool, DecodeError> {
    state.voting.count = control.voter_count.map(voting::count_from_proto);
    for pin in control.pins {
        state.voting.pins.extend(voting::pin_from_proto(pin.pin)?.map(|value| (NodeId(pin.node), value)));
    }
    state.pause = control.pause.map(lease::pause_from_proto).transpose()?;
    state.awaited_hosts = control.awaited_hosts.into_iter().map(NodeId).collect();
    let backups = &mut state.backups;
    let since = Timestamp(control.backup_schedule_since_ms);
    backups.schedule = control.backup_schedule.map(|schedule| (backup::schedule_from_proto(schedule), since));
    backups.last_good = control.last_good_backup.map(backup::saved_backup_from_proto).transpose()?;
    backups.last_scheduled = control.last_scheduled_backup_ms.map(Timestamp);
    backups.last_failure = control.last_backup_failure.map(backup::failed_backup_from_proto).transpose()?;
    state.restore = control.restore.map(restore::from_proto).transpose()?;
    state.failovers.totals = failover::totals_from_proto(&control.failover_totals.unwrap_or_default());
    state.failovers.drilled =
        control.drilled_session.map(|id| (SessionId(id), Revision(control.drill_revision)));
    for (node, attempt) in control.fence_attempts {
        state.fencing.attempts.insert(NodeId(node), fence::attempt_from_proto(attempt)?);
    }
    Ok(true)
}

/// Each of these readers returns false for a duplicate.
pub(super) fn read_device(state: &mut State, device: v1::StoredFenceDevice) -> Result<bool, DecodeError> {
    let device = fence::device_from_proto(device)?;
    Ok(state.fencing.devices.insert(device.config.name.clone(), Arc::new(device)).is_none())
}

pub(super) fn read_hold(state: &mut State, hold: &v1::StoredFenceHold) -> Result<bool, DecodeError> {
    let (slot, hold) = fence::hold_from_proto(hold)?;
    Ok(state.fencing.holds.insert(slot, hold).is_none())
}

pub(super) fn read_fence(state: &mut State, record: v1::StoredFence) -> Result<bool, DecodeError> {
    state.fencing.history.push_back(Arc::new(fence::record_from_proto(record)?));
    Ok(true)
}

pub(super) fn read_failover(state: &mut State, stored: &v1::StoredFailover) -> Result<bool, DecodeError> {
    let record = failover::record_from_proto(stored)?;
    if stored.open {
        return Ok(state.failovers.open.insert(record.slot.clone(), record).is_none());
    }
    state.failovers.finished.push_back(record);
    Ok(true)
}

pub(super) fn read_replica_set(state: &mut State, stored: v1::StoredReplicaSet) -> Result<bool, DecodeError> {
    let (service, set) = promotion::set_from_proto(stored)?;
    Ok(state.replica_sets.insert(service, Arc::new(set)).is_none())
}

pub(super) fn read_bearer_token(
    state: &mut State,
    stored: v1::StoredBearerToken,
) -> Result<bool, DecodeError> {
    let token = bearer::token_from_proto(stored)?;
    Ok(state.bearers.insert(bearer_id(&token.grant.hash), Arc::new(token)).is_none())
}

pub(super) fn read_hook(state: &mut State, stored: v1::StoredHook) -> Result<bool, DecodeError> {
    let hook = hook::hook_from_proto(stored)?;
    Ok(state.hooks.insert(hook.config.name.clone(), hook).is_none())
}
