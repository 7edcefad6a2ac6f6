//! Wait conditions for replicated volumes.

use std::time::Duration;

use muster_proto::v1 as pb;
use muster_view::state::{CopyRole, CopyState, HasState, InstanceState, SnapshotState, VolumeSetState};
use tokio::time::Instant;

use super::Verdict;
use crate::failure::Failure;
use crate::render::volume::progress_text;

/// The default limit for a step without reports of progress, such as allocating or formatting a large volume.
pub const STEP_TIME: Duration = Duration::from_secs(120);
/// The next percent of a copy may take this many times longer than estimated.
const SLOWDOWN: u32 = 3;
/// The longest wait for the next percent, and for an import, which reports no progress.
const LONGEST_STEP: Duration = Duration::from_secs(6 * 3600);

/// The volumes of a service.
pub fn set_of<'a>(status: &'a pb::ClusterStatus, service: &str) -> Option<&'a pb::VolumeSetStatus> {
    status.volume_sets.iter().find(|set| set.service == service)
}

/// Begins every line of progress about a set, so that [`Copying`] can tell which sets are awaited.
fn subject(set: &pb::VolumeSetStatus) -> String {
    format!("the volumes of {} to be ", set.service)
}

fn ended(set: &pb::VolumeSetStatus, message: String) -> Verdict {
    let hint = Some(format!("'musterctl volume show {}' shows the state of each copy", set.service));
    Verdict::Over(Failure::Ended { message, hint })
}

/// The states of the copies that are not current, or else that they are not connected.
fn obstacles(set: &pb::VolumeSetStatus) -> String {
    let describe = |copy: &pb::VolumeCopyStatus| match copy.progress {
        Some(progress) => format!("{}: {}", copy.node, progress_text(progress.into())),
        None if copy.error.is_empty() => format!("{}: {}", copy.node, copy.state),
        None => format!("{}: {}", copy.node, copy.error),
    };
    let all: Vec<String> =
        set.copies.iter().filter(|copy| copy.state() != CopyState::Current).map(describe).collect();
    if all.is_empty() { "the copies are not connected".to_owned() } else { all.join("; ") }
}

/// The step at which the new volumes of a service are, until its first task can start.
pub(super) fn preparation(status: &pb::ClusterStatus, service: &pb::ServiceStatus) -> Option<String> {
    let set = set_of(status, &service.name).filter(|set| set.in_use && service.wanted > 0)?;
    if set.state() == VolumeSetState::Creating {
        return Some(format!("{}created ({})", subject(set), obstacles(set)));
    }
    let is_starting = service.instances.iter().any(|instance| instance.state() == InstanceState::Starting);
    if let Some(snapshot) =
        set.volumes.iter().flat_map(|it| &it.snapshot).find(|it| is_starting && it.restoring)
    {
        return Some(restore_step(set, snapshot));
    }
    let volume = set.volumes.iter().find(|volume| is_starting && !volume.formatted)?;
    Some(match &volume.pending_import {
        Some(import) => format!("{}filled from {} on {}", subject(set), import.source, import.node),
        None => format!("{}formatted", subject(set)),
    })
}

/// The copy on `request.from` has been replaced, and both copies are current.
pub fn moved(set: &pb::VolumeSetStatus, request: &pb::VolumeMoveStatus) -> Verdict {
    let service = &set.service;
    let from = &request.from;
    let old = set.copies.iter().find(|copy| copy.node == *from);
    if set.moving.is_some() {
        Verdict::Waiting(vec![format!(
            "the primary to give up the copy of the volumes of {service} on {from}"
        )])
    } else if old.is_some_and(|old| request.to != *from || old.role == CopyRole::Primary.as_str()) {
        let why = "the service has moved or stopped, or the target has left";
        ended(set, format!("the move of the volumes of {service} from {from} was cancelled: {why}"))
    } else if let Some(copy) = set.copies.iter().find(|copy| copy.state() == CopyState::Failed) {
        ended(
            set,
            format!("the copy of the volumes of {service} on {} has failed: {}", copy.node, copy.error),
        )
    } else if set.state() == VolumeSetState::Redundant {
        Verdict::Done
    } else {
        Verdict::Waiting(vec![format!("{}copied ({})", subject(set), obstacles(set))])
    }
}

/// The operator's snapshot of a volume.
pub fn snapshot_of<'a>(set: &'a pb::VolumeSetStatus, volume: &str) -> Option<&'a pb::VolumeSnapshotStatus> {
    set.volumes.iter().find(|it| it.name == volume)?.snapshot.as_ref()
}

/// The volume has returned to the snapshot that was requested at `revision`.
pub fn restored(set: &pb::VolumeSetStatus, volume: &str, revision: u64) -> Verdict {
    match snapshot_of(set, volume).filter(|snapshot| snapshot.request == revision) {
        None => {
            ended(set, format!("the snapshot of volume {}/{volume} was removed or replaced", set.service))
        }
        Some(snapshot) if snapshot.restoring => Verdict::Waiting(vec![restore_step(set, snapshot)]),
        Some(_) => Verdict::Done,
    }
}

fn restore_step(set: &pb::VolumeSetStatus, snapshot: &pb::VolumeSnapshotStatus) -> String {
    format!("{}filled from the snapshot on {}", subject(set), snapshot.node)
}

/// The snapshot that was requested at `revision`, or a later one, exists.
pub fn snapshot_taken(set: &pb::VolumeSetStatus, volume: &str, revision: u64) -> Verdict {
    let name = format!("the snapshot of volume {}/{volume}", set.service);
    match snapshot_of(set, volume).filter(|it| it.request >= revision).map(|it| (it.state(), it)) {
        None => ended(set, format!("{name} was removed")),
        Some((SnapshotState::Ready, _)) => Verdict::Done,
        Some((SnapshotState::Failed, it)) => {
            ended(set, format!("{name} failed on {}: {}", it.node, it.error))
        }
        Some((_, it)) => Verdict::Waiting(vec![format!("{name} on {}", it.node)]),
    }
}

/// No comparison is in progress, and the hosts have kept their versions of any differences.
pub fn compared(set: &pb::VolumeSetStatus) -> Verdict {
    let is_keeping =
        set.volumes.iter().flat_map(|it| &it.kept).any(|it| it.state() == SnapshotState::Pending);
    let detail = match set.verify_progress {
        None if is_keeping => "taking snapshots of the differences".to_owned(),
        _ if !set.verifying => return Verdict::Done,
        Some(progress) => progress_text(progress.into()),
        None if set.state() == VolumeSetState::Redundant || set.copies.len() == 1 => "starting".to_owned(),
        None => obstacles(set),
    };
    Verdict::Waiting(vec![format!("{}compared ({detail})", subject(set))])
}

/// Extends the default time limit while an awaited copy, comparison or import advances.
#[derive(Default)]
pub(super) struct Copying {
    percents: Vec<u32>,
    until: Option<Instant>,
}

impl Copying {
    /// Whether the next report of progress is not overdue yet.
    pub(super) fn is_awaited(
        &mut self,
        status: &pb::ClusterStatus,
        missing: &[String],
        now: Instant,
    ) -> bool {
        let mut percents = Vec::new();
        let mut patience = Duration::ZERO;
        for set in &status.volume_sets {
            let subject = subject(set);
            let Some(step) = missing.iter().find_map(|line| line.strip_prefix(&subject)) else { continue };
            if step.starts_with("filled") {
                percents.push(0);
                patience = LONGEST_STEP;
            }
            for progress in set.copies.iter().filter_map(|copy| copy.progress).chain(set.verify_progress) {
                let steps = 100_u32.saturating_sub(progress.percent).max(1);
                let next = Duration::from_secs(progress.seconds_left) / steps;
                percents.push(progress.percent);
                patience = patience.max(next.saturating_mul(SLOWDOWN).min(LONGEST_STEP));
            }
        }
        let has_advanced = percents != self.percents;
        if has_advanced {
            self.percents = percents;
            self.until = Some(now + patience);
        }
        !self.percents.is_empty() && self.until.is_some_and(|until| now <= until)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_copy_is_awaited_until_its_next_percent_is_overdue() {
        let (mut copying, start) = (Copying::default(), Instant::now());
        let mut look = |percent, minutes: u64, service: &str| {
            let progress =
                Some(pb::VolumeProgressStatus { percent, seconds_left: u64::from(100 - percent) * 600 });
            let copies = vec![pb::VolumeCopyStatus { progress, ..Default::default() }];
            let set = pb::VolumeSetStatus { service: "git".into(), copies, ..Default::default() };
            let status = pb::ClusterStatus { volume_sets: vec![set], ..Default::default() };
            let missing = [format!("the volumes of {service} to be copied")];
            copying.is_awaited(&status, &missing, start + Duration::from_secs(60 * minutes))
        };
        let looks = [look(1, 0, "git"), look(1, 29, "git"), look(1, 31, "git"), look(2, 32, "git")];
        assert_eq!(looks, [true, true, false, true]);
        assert!(!look(3, 33, "mail"), "the copy of another service is no progress");
    }
}
