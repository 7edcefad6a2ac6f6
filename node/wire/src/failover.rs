//! Converts failover records and drills.

use std::sync::Arc;
use std::time::Duration;

use muster_core::id::{NodeId, Revision, SessionId, SlotId};
use muster_core::state::failover::{DrillCommand, FailoverCause, FailoverRecord, FailoverTotals};
use muster_core::time::Timestamp;
use muster_proto::v1;
use v1::drill_command::Target;

use crate::error::{DecodeError, at_position, node_name, service_name, to_ms};

pub(crate) fn command_to_proto(command: &DrillCommand) -> v1::DrillCommand {
    let target = match command {
        DrillCommand::Node(session) => Target::Session(session.0),
        DrillCommand::Instance { slot, to } => Target::Instance(v1::DrilledInstance {
            service: slot.service.to_string(),
            index: slot.index,
            to: to.0,
        }),
    };
    v1::DrillCommand { target: Some(target) }
}

pub(crate) fn command_from_proto(command: v1::DrillCommand) -> Result<DrillCommand, DecodeError> {
    Ok(match command.target.ok_or(DecodeError::UnknownCommand)? {
        Target::Session(session) => DrillCommand::Node(SessionId(session)),
        Target::Instance(instance) => DrillCommand::Instance {
            slot: SlotId {
                service: service_name(&instance.service, "drill.service")?,
                index: instance.index,
            },
            to: NodeId(instance.to),
        },
    })
}

pub(crate) fn record_to_proto(record: &FailoverRecord, open: bool) -> v1::StoredFailover {
    let ms = |at: Option<Timestamp>| at.map(|at| at.0);
    v1::StoredFailover {
        open,
        revision: record.revision.0,
        service: record.slot.service.to_string(),
        index: record.slot.index,
        cause: record.cause as u32,
        drill: record.drill.map(|revision| revision.0),
        from: record.from.to_string(),
        to: record.to.as_ref().map(ToString::to_string),
        rto_ms: record.rto.map(to_ms),
        last_heartbeat_ms: ms(record.last_heartbeat),
        detected_ms: record.detected.0,
        placed_ms: ms(record.placed),
        started_ms: ms(record.started),
        healthy_ms: ms(record.healthy),
    }
}

pub(crate) fn record_from_proto(record: &v1::StoredFailover) -> Result<Arc<FailoverRecord>, DecodeError> {
    Ok(Arc::new(FailoverRecord {
        revision: Revision(record.revision),
        slot: SlotId { service: service_name(&record.service, "failover.service")?, index: record.index },
        cause: at_position(&FailoverCause::ALL, record.cause, "failover.cause")?,
        drill: record.drill.map(Revision),
        from: node_name(&record.from, "failover.from")?,
        to: record.to.as_ref().map(|name| node_name(name, "failover.to")).transpose()?,
        rto: record.rto_ms.map(Duration::from_millis),
        last_heartbeat: record.last_heartbeat_ms.map(Timestamp),
        detected: Timestamp(record.detected_ms),
        placed: record.placed_ms.map(Timestamp),
        started: record.started_ms.map(Timestamp),
        healthy: record.healthy_ms.map(Timestamp),
    }))
}

pub(crate) fn totals_to_proto(totals: FailoverTotals) -> Option<v1::StoredFailoverTotals> {
    let FailoverTotals { recovered, missed, abandoned, sum_ms, buckets } = totals;
    let recovered = recovered.to_vec();
    let buckets = buckets.to_vec();
    (totals != FailoverTotals::default()).then_some(v1::StoredFailoverTotals {
        recovered,
        missed,
        abandoned,
        sum_ms,
        buckets,
    })
}

pub(crate) fn totals_from_proto(totals: &v1::StoredFailoverTotals) -> FailoverTotals {
    fn counters<const N: usize>(stored: &[u64]) -> [u64; N] {
        std::array::from_fn(|at| stored.get(at).copied().unwrap_or(0))
    }
    let v1::StoredFailoverTotals { missed, abandoned, sum_ms, .. } = *totals;
    FailoverTotals {
        recovered: counters(&totals.recovered),
        missed,
        abandoned,
        sum_ms,
        buckets: counters(&totals.buckets),
    }
}
