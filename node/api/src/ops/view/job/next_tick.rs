//! Remembers the next tick of each job, so that a status does not parse thousands of schedules.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

use muster_core::id::ServiceName;
use muster_core::spec::job::ScheduleSpec;
use muster_core::state::job::Cursor;
use muster_core::time::Timestamp;
use muster_cron::Schedule;

/// Beyond this number of entries, most belong to removed jobs, and all are dropped.
const MAX_ENTRIES: usize = 20_000;

/// The time of the tick, if there is one, or why the schedule cannot be read.
type NextTick = Result<Option<Timestamp>, String>;

static KNOWN: Mutex<BTreeMap<ServiceName, (ScheduleSpec, Cursor, NextTick)>> = Mutex::new(BTreeMap::new());

/// Returns the first tick after the cursor.
pub(super) fn of(job: &ServiceName, spec: &ScheduleSpec, cursor: Cursor) -> NextTick {
    let mut known = KNOWN.lock().unwrap_or_else(PoisonError::into_inner);
    if let Some((.., next)) = known.get(job).filter(|entry| entry.0 == *spec && entry.1 == cursor) {
        return next.clone();
    }
    let schedule = Schedule::new(spec).map_err(|error| error.to_string());
    let next = schedule.map(|schedule| schedule.ticks_after(cursor).next().map(|tick| tick.at));
    if known.len() >= MAX_ENTRIES {
        known.clear();
    }
    known.insert(job.clone(), (spec.clone(), cursor, next.clone()));
    next
}
