//! Converts the failback record of a promotable service.

use muster_core::promotion::failback::{Attempt, FailbackRecord};
use muster_core::time::Timestamp;
use muster_proto::v1;

/// An empty record is not stored, so that a set without failback has the encoding of earlier releases.
pub(super) fn to_proto(record: &FailbackRecord) -> Option<v1::StoredFailback> {
    (*record != FailbackRecord::default()).then(|| v1::StoredFailback {
        ready_since_ms: record.ready.iter().map(|(id, since)| (*id, since.0)).collect(),
        chosen: record.chosen.iter().copied().collect(),
        attempt_target: record.attempt.map(|attempt| attempt.target),
        attempt_ms: record.attempt.map_or(0, |attempt| attempt.at.0),
        attempts: record.attempt.map_or(0, |attempt| attempt.count),
    })
}

pub(super) fn from_proto(record: v1::StoredFailback) -> FailbackRecord {
    let at = Timestamp(record.attempt_ms);
    let count = record.attempts;
    FailbackRecord {
        ready: record.ready_since_ms.into_iter().map(|(id, since)| (id, Timestamp(since))).collect(),
        chosen: record.chosen.into_iter().collect(),
        attempt: record.attempt_target.map(|target| Attempt { target, at, count }),
    }
}
