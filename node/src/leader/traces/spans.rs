//! Converts records of failovers to OTLP spans.

use std::sync::Arc;

use muster_core::id::{ClusterId, Incarnation};
use muster_core::state::failover::FailoverRecord;
use muster_core::time::Timestamp;
use muster_view::state::RecoveryState;

use super::otlp::{
    AnyValue, ExportTraceServiceRequest, InstrumentationScope, KeyValue, Resource, ResourceSpans,
    SPAN_KIND_INTERNAL, STATUS_CODE_ERROR, ScopeSpans, Span, Status, Value,
};

const TRACE_ID_BYTES: usize = 16;
const SPAN_ID_BYTES: usize = 8;

/// The cluster in which the failovers happened.
pub(super) struct Source<'a> {
    pub(super) id: ClusterId,
    pub(super) incarnation: Incarnation,
    pub(super) name: &'a str,
}

/// Builds one trace for each record. The result is the same on every agent, so that a backend can recognize repeated spans.
pub(super) fn request(source: &Source<'_>, records: &[Arc<FailoverRecord>]) -> ExportTraceServiceRequest {
    let attributes = vec![
        text("service.name", "muster"),
        text("muster.cluster.name", source.name),
        text("muster.cluster.id", source.id),
    ];
    let scope_spans = ScopeSpans {
        scope: Some(InstrumentationScope { name: "muster".to_owned() }),
        spans: records.iter().flat_map(|record| trace(source, record)).collect(),
    };
    let resource_spans =
        ResourceSpans { resource: Some(Resource { attributes }), scope_spans: vec![scope_spans] };
    ExportTraceServiceRequest { resource_spans: vec![resource_spans] }
}

/// The end of a failover, or of the last phase that an abandoned one completed.
pub(super) fn last_time(record: &FailoverRecord) -> Timestamp {
    record.healthy.or(record.started).or(record.placed).unwrap_or(record.detected)
}

/// Returns the root span, followed by a child for each completed phase.
fn trace(source: &Source<'_>, record: &FailoverRecord) -> Vec<Span> {
    let key = format!("{} {} {} {}", source.id, source.incarnation, record.revision, record.slot);
    let id = |part: &str, bytes: usize| {
        blake3::hash(format!("{key} {part}").as_bytes()).as_bytes()[..bytes].to_vec()
    };
    let span = |name: &str, start: Timestamp, end: Timestamp| Span {
        trace_id: id("trace", TRACE_ID_BYTES),
        span_id: id(name, SPAN_ID_BYTES),
        name: name.to_owned(),
        kind: SPAN_KIND_INTERNAL,
        start_time_unix_nano: nanoseconds(start),
        // The cluster time may have been set back in between.
        end_time_unix_nano: nanoseconds(end).max(nanoseconds(start)),
        attributes: vec![text("muster.service", &record.slot.service), text("muster.instance", &record.slot)],
        ..Default::default()
    };
    let mut root = span("failover", record.began(), last_time(record));
    root.attributes.extend(details(record));
    root.status =
        failure(record).map(|message| Status { message: message.to_owned(), code: STATUS_CODE_ERROR });
    let phases = [
        ("detect", record.last_heartbeat, Some(record.detected)),
        ("place", Some(record.detected), record.placed),
        ("start", record.placed, record.started),
        ("health", record.started, record.healthy),
    ];
    let parent = root.span_id.clone();
    let children = phases.into_iter().filter_map(|(name, start, end)| {
        Some(Span { parent_span_id: parent.clone(), ..span(name, start?, end?) })
    });
    std::iter::once(root).chain(children).collect()
}

fn details(record: &FailoverRecord) -> Vec<KeyValue> {
    let state = match (record.healthy, record.placed) {
        (None, _) => RecoveryState::Abandoned,
        (Some(_), None) => RecoveryState::Returned,
        (Some(_), Some(_)) => RecoveryState::Recovered,
    };
    let mut details = vec![
        number("muster.failover.revision", record.revision.0),
        text("muster.failover.cause", record.cause.as_str()),
        text("muster.failover.state", state),
        text("muster.failover.from", &record.from),
        attribute("muster.failover.rto_missed", Value::Bool(record.missed_rto())),
    ];
    details.extend(record.to.as_ref().map(|to| text("muster.failover.to", to)));
    details.extend(record.rto.map(|rto| number("muster.failover.rto_ms", rto.as_millis())));
    details
}

fn failure(record: &FailoverRecord) -> Option<&'static str> {
    if record.healthy.is_none() {
        return Some("the instance was no longer wanted before it recovered");
    }
    record.missed_rto().then_some("the recovery took longer than the service's rto")
}

fn nanoseconds(time: Timestamp) -> u64 {
    time.0.saturating_mul(1_000_000)
}

fn text(key: &str, value: impl ToString) -> KeyValue {
    attribute(key, Value::String(value.to_string()))
}

fn number(key: &str, value: impl TryInto<i64>) -> KeyValue {
    attribute(key, Value::Int(value.try_into().unwrap_or(i64::MAX)))
}

fn attribute(key: &str, value: Value) -> KeyValue {
    KeyValue { key: key.to_owned(), value: Some(AnyValue { value: Some(value) }) }
}

#[cfg(test)]
pub(super) mod tests {
    use std::collections::BTreeSet;

    use muster_core::id::{NodeName, Revision, ServiceName, SlotId};
    use muster_core::state::failover::FailoverCause;

    use super::*;

    const SOURCE: Source<'static> = Source { id: ClusterId(7), incarnation: Incarnation(1), name: "test" };

    /// A failover with all phases.
    pub(crate) fn record() -> FailoverRecord {
        FailoverRecord {
            revision: Revision(40),
            slot: SlotId { service: ServiceName::new("web").unwrap(), index: 0 },
            cause: FailoverCause::HostLost,
            drill: None,
            from: NodeName::new("n1").unwrap(),
            to: Some(NodeName::new("n2").unwrap()),
            rto: None,
            last_heartbeat: Some(Timestamp(10_000)),
            detected: Timestamp(11_000),
            placed: Some(Timestamp(11_000)),
            started: Some(Timestamp(11_100)),
            healthy: Some(Timestamp(11_300)),
        }
    }

    #[test]
    fn a_trace_id_depends_on_cluster_incarnation_revision_and_instance() {
        let other_instance = FailoverRecord { slot: SlotId { index: 1, ..record().slot }, ..record() };
        let traces = [
            trace(&SOURCE, &record()),
            trace(&Source { id: ClusterId(8), ..SOURCE }, &record()),
            trace(&Source { incarnation: Incarnation(2), ..SOURCE }, &record()),
            trace(&SOURCE, &FailoverRecord { revision: Revision(41), ..record() }),
            trace(&SOURCE, &other_instance),
        ];
        assert_eq!(
            traces.iter().map(|spans| &spans[0].trace_id).collect::<BTreeSet<_>>().len(),
            traces.len()
        );
    }

    #[test]
    fn an_abandoned_failover_is_an_error_with_only_its_completed_phases() {
        let spans = trace(&SOURCE, &FailoverRecord { started: None, healthy: None, ..record() });
        let names: Vec<&str> = spans.iter().map(|span| span.name.as_str()).collect();
        assert_eq!(names, ["failover", "detect", "place"]);
        assert_eq!(spans[0].status.as_ref().unwrap().code, STATUS_CODE_ERROR);
        assert_eq!(spans[0].end_time_unix_nano, 11_000_000_000);
    }

    #[test]
    fn no_span_ends_before_it_starts_when_the_clock_was_set_back() {
        let spans = trace(&SOURCE, &FailoverRecord { healthy: Some(Timestamp(5000)), ..record() });
        assert!(spans.iter().all(|span| span.start_time_unix_nano <= span.end_time_unix_nano));
    }
}
