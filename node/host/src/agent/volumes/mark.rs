//! V11: raises the mark of one copy while its disk is written. That write is also the `write` probe of the pool.

use std::time::Duration;

use muster_base::{clock, probes};
use muster_core::id::ServiceName;
use muster_core::state::features;
use muster_core::volume::report::Disk;
use muster_runners::volume::protocol::Change;
use tokio::sync::watch;

use super::Host;
use super::copy::{Outcome, Views, view_after};

/// The interval between two marks. A younger image cannot be distinguished from a crash.
const INTERVAL: Duration = Duration::from_secs(3);
/// Each mark costs a process and an entry in the log, so a host with many copies raises one in this time.
const INTERVAL_PER_COPY: Duration = Duration::from_millis(300);
/// The time limit of the write.
const WRITE_TIME: Duration = Duration::from_secs(60);

pub(super) async fn keep(
    host: &Host,
    service: &ServiceName,
    mut views: Views,
    outcome: &watch::Sender<Outcome>,
) {
    let mut after = clock::monotonic();
    let mut marked = None;
    let mut probe_due = after;
    while let Some(view) = view_after(&mut views, after).await {
        after = view.time;
        let attached = view.attached(service).filter(|found| {
            view.state.has_features(features::LEVEL_15_VOLUME_CHECKS)
                && !found.seen.is_rolled_back
                && !matches!(found.seen.disk, Disk::Diskless | Disk::Unknown)
        });
        let Some((found, resource)) = attached.zip(view.wanted.get(service)) else {
            outcome.send_modify(|outcome| (outcome.mark_result, outcome.marking_since) = (None, None));
            marked = None;
            continue;
        };
        let writes = Some((resource.name.number, view.kernel.write_count(&found.record.minors)));
        let is_written = writes != marked;
        if !is_written && view.time < probe_due {
            continue;
        }
        // The revision exceeds all earlier marks, also after an accepted loss has reset the recorded one. Zero writes the present
        // mark again, which needs no entry in the log.
        let value = if is_written { view.state.revision.0.max(resource.mark.saturating_add(1)) } else { 0 };
        let change = Change::Mark(resource.name.clone(), value);
        let is_repetition = outcome.borrow().marking_since.is_some();
        outcome.send_modify(|outcome| outcome.marking_since = outcome.marking_since.or(Some(view.time)));
        // The guard runs one program for each subject, and a change of the resource must not wait for this one.
        let answer = host.run("volume step", &format!("{service}/mark"), WRITE_TIME, &change).await;
        let result = answer.and_then(|result: Result<(), String>| result);
        marked = writes.filter(|_| result.is_ok());
        probe_due = view.time + probes::INTERVAL;
        outcome.send_modify(|outcome| {
            outcome.mark = marked.filter(|_| is_written).map(|(number, _)| (number, value)).or(outcome.mark);
            outcome.marking_since = outcome.marking_since.filter(|_| result.is_err());
            if result.is_ok() || is_repetition {
                outcome.mark_result = Some(result);
            }
        });
        host.observe_now.notify_one();
        let copies = u32::try_from(view.wanted.len()).unwrap_or(u32::MAX);
        after += INTERVAL.max(INTERVAL_PER_COPY.saturating_mul(copies));
    }
}
