//! V11: raises the mark of one copy while its disk is written.

use std::time::Duration;

use muster_base::clock;
use muster_core::id::ServiceName;
use muster_core::state::features;
use muster_core::volume::report::Disk;
use muster_runners::volume::protocol::Change;
use tokio::sync::watch;

use super::copy::{Outcome, Views, view_after};
use super::{Host, message};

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
    let (mut after, mut marked) = (clock::monotonic(), None);
    while let Some(view) = view_after(&mut views, after).await {
        after = view.time;
        let attached = view.attached(service).filter(|found| {
            view.state.has_features(features::LEVEL_15_VOLUME_CHECKS)
                && !found.seen.is_rolled_back
                && !matches!(found.seen.disk, Disk::Diskless | Disk::Unknown)
        });
        let Some((found, resource)) = attached.zip(view.wanted.get(service)) else {
            outcome.send_if_modified(|outcome| outcome.mark_error.take().is_some());
            marked = None;
            continue;
        };
        let writes = Some((resource.name.number, view.kernel.write_count(&found.record.minors)));
        if writes == marked {
            continue;
        }
        // The revision exceeds all earlier marks, also after an accepted loss has reset the recorded one.
        let value = view.state.revision.0.max(resource.mark.saturating_add(1));
        let change = Change::Mark(resource.name.clone(), value);
        // The guard runs one program for each subject, and a change of the resource must not wait for this one.
        let answer = host.run("volume step", &format!("{service}/mark"), WRITE_TIME, &change).await;
        let error = answer.and_then(|result: Result<(), String>| result).err();
        marked = writes.filter(|_| error.is_none());
        outcome.send_modify(|outcome| {
            outcome.mark = marked.map(|(number, _)| (number, value)).or(outcome.mark);
            outcome.mark_error =
                error.map(|why| message(&format!("a rollback of its disk would not be detected: {why}")));
        });
        host.observe_now.notify_one();
        let copies = u32::try_from(view.wanted.len()).unwrap_or(u32::MAX);
        after += INTERVAL.max(INTERVAL_PER_COPY.saturating_mul(copies));
    }
}
