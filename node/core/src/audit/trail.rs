//! The audit trail in the replicated state: the most recent records and the total count.

use std::sync::Arc;

use imbl::Vector;

use super::{AuditOutcome, AuditRecord, RecordedCalls, clipped};
use super::{MAX_CALLS, MAX_NAME_BYTES, MAX_TEXT_BYTES};
use crate::id::Revision;
use crate::time::Timestamp;

/// How many changes the state keeps: about half a megabyte in memory and in a snapshot. The history keeps more.
pub const KEPT_CHANGES: usize = 1024;
/// How many refusals the state keeps, in addition to the changes.
pub const KEPT_REFUSALS: usize = 512;

/// The newest records. They survive the loss of every history.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct AuditTrail {
    changes: Ring,
    refusals: Ring,
}

/// Records ordered by `(revision, sequence)`.
#[derive(Clone, Debug, Default, PartialEq)]
struct Ring {
    records: Vector<Arc<AuditRecord>>,
    /// Includes evicted records.
    total: u64,
}

impl Ring {
    fn push(&mut self, record: Arc<AuditRecord>, most: usize) {
        self.total = self.total.saturating_add(1);
        self.records.push_back(record);
        if self.records.len() > most {
            self.records.pop_front();
        }
    }
}

impl AuditTrail {
    /// The total numbers of changes and of refusals, including evicted ones.
    #[must_use]
    pub fn totals(&self) -> (u64, u64) {
        (self.changes.total, self.refusals.total)
    }

    /// All records that are kept: changes, then refusals, each in the order of the log.
    pub fn records(&self) -> impl Iterator<Item = &Arc<AuditRecord>> {
        self.changes.records.iter().chain(&self.refusals.records)
    }

    /// The records of one log entry, which must be among the most recent.
    #[must_use]
    pub fn of(&self, revision: Revision) -> Vec<Arc<AuditRecord>> {
        let last = |ring: &Ring| -> Vec<Arc<AuditRecord>> {
            ring.records.iter().rev().take_while(|record| record.revision == revision).cloned().collect()
        };
        let mut records = last(&self.changes);
        records.extend(last(&self.refusals));
        records.sort_by_key(|record| record.sequence);
        records
    }

    /// The record of the change that a log entry has made, if it is still kept.
    #[must_use]
    pub fn change_at(&self, revision: Revision) -> Option<&AuditRecord> {
        let records = &self.changes.records;
        let index = records.binary_search_by_key(&revision, |record| record.revision).ok()?;
        records.get(index).map(AsRef::as_ref)
    }

    /// Appends a record.
    pub(crate) fn push(&mut self, record: AuditRecord) {
        let record = AuditRecord {
            actor: record.actor.clipped(),
            verb: clipped(record.verb, MAX_NAME_BYTES),
            target: clipped(record.target, MAX_TEXT_BYTES),
            code: clipped(record.code, MAX_NAME_BYTES),
            message: clipped(record.message, MAX_TEXT_BYTES),
            ..record
        };
        let (ring, most) = self.ring_of(&record);
        ring.push(Arc::new(record), most);
    }

    /// Appends the calls that an agent reports. `via` is the agent's name, `at` the log entry and `now` the entry's time.
    pub(crate) fn push_calls(&mut self, at: Revision, now: Timestamp, via: &str, batch: &RecordedCalls) {
        for (sequence, call) in (0u32..).zip(batch.calls.iter().take(MAX_CALLS)) {
            let (outcome, code, message) = match &call.refused {
                Some((code, message)) => (AuditOutcome::Refused, code.clone(), message.clone()),
                None => (AuditOutcome::Applied, String::new(), String::new()),
            };
            let mut actor = call.actor.clone();
            via.clone_into(&mut actor.via);
            self.push(AuditRecord {
                revision: at,
                sequence,
                // A clock that is ahead must not order a call after later ones.
                time: call.time.min(now),
                before: call.before.min(at),
                actor,
                verb: call.verb.clone(),
                target: call.target.clone(),
                outcome,
                code,
                message,
                count: call.count.max(1),
            });
        }
    }

    /// Restores a record from a snapshot. Returns false if it does not follow the last record.
    pub fn restore(&mut self, record: AuditRecord) -> bool {
        let (ring, _) = self.ring_of(&record);
        let place = |record: &AuditRecord| (record.revision, record.sequence);
        let is_new = ring.records.last().is_none_or(|last| place(last) < place(&record));
        ring.records.push_back(Arc::new(record));
        is_new
    }

    /// Restores the totals from a snapshot.
    pub fn restore_totals(&mut self, changes: u64, refusals: u64) {
        self.changes.total = changes;
        self.refusals.total = refusals;
    }

    fn ring_of(&mut self, record: &AuditRecord) -> (&mut Ring, usize) {
        match record.outcome {
            AuditOutcome::Applied | AuditOutcome::Unchanged => (&mut self.changes, KEPT_CHANGES),
            AuditOutcome::Refused => (&mut self.refusals, KEPT_REFUSALS),
        }
    }
}
