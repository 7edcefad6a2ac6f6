//! Lists records of failovers, and reports missed recovery time objectives.

use std::collections::BTreeSet;
use std::time::Duration;

use muster_core::problem::kind;
use muster_core::state::State;
use muster_core::state::failover::FailoverRecord;
use muster_core::time::Timestamp;
use muster_proto::v1;
use muster_view::state::{HasState, RecoveryState};

use super::forward::CallKind;
use super::view::cluster_problem;
use super::{CallContext, OpResult, Operations};

/// The maximum number of records in one response, which keeps it below the message size limit.
const MAX_RECOVERIES: usize = 5000;
/// How long a missed objective is reported as an advisory.
const MISS_REPORTED_FOR: Duration = Duration::from_secs(24 * 3600);
/// The number of services that are reported with an overdue failover, and the number with an advisory.
const MAX_MISSES_REPORTED: usize = 20;

impl Operations {
    /// Returns records of failovers.
    pub(crate) async fn list_recoveries(
        &self,
        context: &CallContext,
        request: v1::ListRecoveriesRequest,
    ) -> OpResult<v1::ListRecoveriesReply> {
        let kind = CallKind::Read { stale: request.stale };
        self.on_leader(context, kind, request, |state, request| async move {
            Ok(list(&state, self.handles.proposer.now(&state), &request))
        })
        .await
    }
}

/// Converts a duration to whole milliseconds.
pub(super) fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

fn count(number: usize) -> u64 {
    u64::try_from(number).unwrap_or(u64::MAX)
}

fn list(state: &State, now: Timestamp, request: &v1::ListRecoveriesRequest) -> v1::ListRecoveriesReply {
    let failovers = &state.failovers;
    let mut open: Vec<_> = failovers.open.values().collect();
    open.sort_by_key(|record| record.revision);
    let finished = failovers.finished.iter().map(|record| recovery(record, None));
    let all = finished.chain(open.into_iter().map(|record| recovery(record, Some(now))));
    let mut recoveries: Vec<v1::Recovery> = all.filter(|recovery| matches(recovery, request)).collect();
    let limit = usize::try_from(request.limit).ok().filter(|limit| *limit > 0).unwrap_or(MAX_RECOVERIES);
    let omitted = recoveries.len().saturating_sub(limit.min(MAX_RECOVERIES));
    recoveries.drain(..omitted);
    let ever_finished =
        failovers.totals.recovered.into_iter().fold(failovers.totals.abandoned, u64::saturating_add);
    v1::ListRecoveriesReply {
        recoveries,
        omitted: count(omitted),
        expired: ever_finished.saturating_sub(count(failovers.finished.len())),
        recording: true,
        drill_pending: failovers.drilled.is_some_and(|(_, revision)| Some(revision.0) == request.drill),
    }
}

fn matches(recovery: &v1::Recovery, request: &v1::ListRecoveriesRequest) -> bool {
    let is_one_of = |names: &[String], name| names.is_empty() || names.contains(name);
    let last_phase =
        recovery.healthy_ms.or(recovery.started_ms).or(recovery.placed_ms).unwrap_or(recovery.detected_ms);
    is_one_of(&request.services, &recovery.service)
        && (is_one_of(&request.nodes, &recovery.from) || is_one_of(&request.nodes, &recovery.to))
        && (recovery.state() == RecoveryState::InProgress || last_phase >= request.since_ms)
        && (recovery.rto_missed || !request.missed_only)
        && (request.drill.is_none() || recovery.drill == request.drill)
}

/// Converts a record. `open_at` is the current time if the failover is in progress.
fn recovery(record: &FailoverRecord, open_at: Option<Timestamp>) -> v1::Recovery {
    let total = record.duration().or(open_at.map(|now| now.since(record.began())));
    let state = match (open_at, record.healthy, record.placed) {
        (Some(_), _, _) => RecoveryState::InProgress,
        (None, None, _) => RecoveryState::Abandoned,
        (None, Some(_), None) => RecoveryState::Returned,
        (None, Some(_), Some(_)) => RecoveryState::Recovered,
    };
    let ms = |time: Option<Timestamp>| time.map(|time| time.0);
    v1::Recovery {
        revision: record.revision.0,
        service: record.slot.service.to_string(),
        instance: record.slot.to_string(),
        cause: record.cause.as_str().to_owned(),
        drill: record.drill.map(|revision| revision.0),
        from: record.from.to_string(),
        to: record.to.as_ref().map(ToString::to_string).unwrap_or_default(),
        state: state.to_string(),
        last_heartbeat_ms: ms(record.last_heartbeat),
        detected_ms: record.detected.0,
        placed_ms: ms(record.placed),
        started_ms: ms(record.started),
        healthy_ms: ms(record.healthy),
        total_ms: total.map(millis),
        rto_ms: record.rto.map(millis),
        rto_missed: total.zip(record.rto).is_some_and(|(total, rto)| total > rto),
    }
}

/// Returns the problems for `status` and `check`: at most one for each service.
pub(super) fn problems(state: &State, now: Timestamp) -> Vec<v1::Problem> {
    let problem = |record: &FailoverRecord, advisory, message| v1::Problem {
        service: record.slot.service.to_string(),
        advisory,
        ..cluster_problem(kind::RTO_MISSED, message)
    };
    let mut problems = Vec::new();
    let mut services = BTreeSet::new();
    let is_overdue = |record: &FailoverRecord| {
        record.healthy.is_none() && record.rto.is_some_and(|rto| now.since(record.began()) > rto)
    };
    let overdue = state.failovers.open.values().filter(|record| is_overdue(record));
    for record in overdue.filter(|record| services.insert(&record.slot.service)).take(MAX_MISSES_REPORTED) {
        let slot = &record.slot;
        let rto = record.rto.map_or(0, millis);
        let message = format!(
            "instance {slot} has not recovered within its rto of {rto} ms; 'musterctl service explain {}' shows why",
            slot.service
        );
        problems.push(problem(record, false, message));
    }
    let missed = state.failovers.finished.iter().rev().filter(|record| {
        let is_recent = record.healthy.is_some_and(|healthy| now.since(healthy) <= MISS_REPORTED_FOR);
        record.missed_rto() && is_recent && state.services.contains_key(&record.slot.service)
    });
    for record in missed.filter(|record| services.insert(&record.slot.service)).take(MAX_MISSES_REPORTED) {
        let slot = &record.slot;
        let took = record.duration().map_or(0, millis);
        let rto = record.rto.map_or(0, millis);
        let message = format!(
            "a failover of {slot} took {took} ms, more than its rto of {rto} ms; \
             'musterctl recoveries --service {}' shows the phases",
            slot.service
        );
        problems.push(problem(record, true, message));
    }
    problems
}
