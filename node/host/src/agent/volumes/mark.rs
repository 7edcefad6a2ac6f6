//! V11: raises the mark of one copy while its disk is written. That write is also the `write` probe of the pool.

use std::time::Duration;

use muster_base::{clock, probes};
use muster_core::id::{Revision, ServiceName};
use muster_core::volume::report::Disk;
use muster_runners::volume::protocol::{Change, Resource};
use tokio::sync::watch;

use super::Host;
use super::copy::{Outcome, Views, view_after};
use super::view::{Found, View};

/// The interval between two marks. A younger image cannot be distinguished from a crash.
const INTERVAL: Duration = Duration::from_secs(3);
/// Each mark costs a process and an entry in the log, so a host with many copies raises one in this time.
const INTERVAL_PER_COPY: Duration = Duration::from_millis(300);
/// The time limit of the write.
const WRITE_TIME: Duration = Duration::from_secs(60);

/// Differs between two observations if the disk was written in between, or the copy was replaced.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Writes {
    copy: Revision,
    count: u64,
}

pub(super) async fn keep(
    host: &Host,
    service: &ServiceName,
    mut views: Views,
    outcome: &watch::Sender<Outcome>,
) {
    let mut after = clock::monotonic();
    // The writes that the mark on the disk covers.
    let mut marked = None;
    let mut probe_due = after;

    while let Some(view) = view_after(&mut views, after).await {
        after = view.time;
        let Some((found, resource)) = markable_copy(&view, service) else {
            outcome.send_modify(|outcome| {
                outcome.mark_result = None;
                outcome.marking_since = None;
            });
            marked = None;
            continue;
        };

        let writes =
            Writes { copy: resource.name.number, count: view.kernel.write_count(&found.record.minors) };
        let is_written = marked != Some(writes);
        if !is_written && view.time < probe_due {
            continue;
        }

        // The revision exceeds all earlier marks, also after an accepted loss has reset the recorded one. Zero writes the present
        // mark again, which needs no entry in the log.
        let value = if is_written { view.state.revision.0.max(resource.mark.saturating_add(1)) } else { 0 };
        let change = Change::Mark(resource.name.clone(), value);
        let is_repetition = outcome.borrow().marking_since.is_some();
        outcome.send_modify(|outcome| {
            outcome.marking_since.get_or_insert(view.time);
        });

        // The guard runs one program for each subject, and a change of the resource must not wait for this one.
        let result = host.change(&format!("{service}/mark"), WRITE_TIME, &change).await;
        marked = if result.is_ok() { Some(writes) } else { None };
        probe_due = view.time + probes::INTERVAL;

        outcome.send_modify(|outcome| match result {
            Ok(()) => {
                if is_written {
                    outcome.mark = Some((writes.copy, value));
                }
                outcome.marking_since = None;
                outcome.mark_result = Some(Ok(()));
            }
            Err(why) if is_repetition => outcome.mark_result = Some(Err(why)),
            Err(_) => {}
        });
        host.observe_now.notify_one();

        let copies = u32::try_from(view.wanted.len()).unwrap_or(u32::MAX);
        after += INTERVAL.max(INTERVAL_PER_COPY.saturating_mul(copies));
    }
}

/// The attached copy, if its mark may be raised. A higher mark would hide that a disk was rolled back.
fn markable_copy<'a>(view: &'a View, service: &ServiceName) -> Option<(&'a Found, &'a Resource)> {
    let found = view.attached(service).filter(|found| !found.record.is_local)?;
    let has_disk = !matches!(found.seen.disk, Disk::Diskless | Disk::Unknown);
    if found.seen.is_rolled_back || !has_disk {
        return None;
    }

    Some((found, view.wanted.get(service)?))
}
