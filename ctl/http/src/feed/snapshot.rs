//! The result of one read of the feed.

use std::collections::HashMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use axum::body::Bytes;
use muster_commands::time_format;
use muster_proto::v1 as pb;
use muster_view::event::Event;
use muster_view::recoveries::RecoveryList;
use muster_view::state::RecoveryState;
use muster_view::status::Status;
use muster_view::watch::Tick;
use tokio::time::Instant;

use super::change::Difference;
use super::read::{History, Reading};
use crate::streams::frame;

/// A snapshot is overdue when its successor is this late.
const GRACE: Duration = Duration::from_millis(1500);
/// The number of lease headroom samples that are kept for each node.
const HEADROOM_SAMPLES: usize = 60;
/// The shortest interval between two of them.
const HEADROOM_INTERVAL: Duration = Duration::from_secs(1);

/// The cluster at one time.
pub struct Snapshot {
    /// The status.
    pub status: Status,
    /// The status as the agent sent it.
    pub wire: pb::ClusterStatus,
    /// Increases by one when anything but the measurements of leases, hosts and traffic has changed.
    pub version: u64,
    /// The time of the read, in milliseconds since the Unix epoch.
    pub time_ms: u64,
    /// The newest events, oldest first.
    pub events: Arc<Vec<Event>>,
    /// The newest records of failovers.
    pub recoveries: Arc<RecoveryList>,
    /// False if `events` and `recoveries` could not be read, and are empty or those of an earlier snapshot.
    pub history_is_current: bool,
    headroom: Arc<Headroom>,
    received: Instant,
    overdue_at: Instant,
    /// The difference from the previous read; `None` unless this read increased the version.
    difference: Option<Difference>,
    snapshot_frame: OnceLock<Bytes>,
    change_frame: OnceLock<Bytes>,
}

/// Recent samples of each node's lease headroom.
struct Headroom {
    sampled: Instant,
    nodes: HashMap<String, Vec<Option<i64>>>,
}

impl Snapshot {
    /// Builds the successor of `previous`. `version` is the last one in use, and `next_due` the time at which the next read
    /// should be complete.
    pub(super) fn new(reading: Reading, previous: Option<&Self>, version: u64, next_due: Instant) -> Self {
        let Reading { status: wire, history, received, time_ms, .. } = reading;
        let history_is_current = !matches!(history, History::Unavailable);
        let (events, recoveries) = match (history, previous) {
            (History::Read { events, recoveries }, _) => (Arc::new(events), Arc::new(recoveries)),
            (_, Some(previous)) => (Arc::clone(&previous.events), Arc::clone(&previous.recoveries)),
            (_, None) => (Arc::default(), Arc::new(pb::ListRecoveriesReply::default().into())),
        };
        let mut snapshot = Self {
            status: Status::from(wire.clone()),
            headroom: Headroom::extend(previous.map(|previous| &previous.headroom), &wire, received),
            wire,
            version: version + 1,
            time_ms,
            events,
            recoveries,
            history_is_current,
            received,
            overdue_at: next_due + GRACE,
            difference: None,
            snapshot_frame: OnceLock::new(),
            change_frame: OnceLock::new(),
        };
        if let Some(previous) = previous {
            let difference = Difference::between(&previous.wire, &snapshot.wire);
            if difference.is_empty() && snapshot.has_history_of(previous) {
                snapshot.version = version;
            } else {
                snapshot.difference = Some(difference);
            }
        }
        snapshot
    }

    /// Returns up to a minute of a node's lease headroom in milliseconds, oldest first; longer on large clusters.
    pub fn headroom(&self, node: &str) -> &[Option<i64>] {
        self.headroom.nodes.get(node).map(Vec::as_slice).unwrap_or_default()
    }

    /// The time since the status was read.
    pub fn age(&self) -> Duration {
        self.received.elapsed()
    }

    /// Describes the source and the age of this snapshot.
    pub fn tick(&self) -> Tick {
        let cluster = &self.status.cluster;
        let age_ms = time_format::as_ms(self.age());
        let reason = self.stale_reason();
        Tick {
            version: self.version,
            revision: cluster.revision,
            answered_by: cluster.answered_by.clone(),
            leader: cluster.leader.clone(),
            leader_contact_ms: self.wire.leader_contact_ms.map(|contact| contact.saturating_add(age_ms)),
            age_ms,
            stale: reason.is_some(),
            reason,
        }
    }

    /// Returns the event that brings a reader from version `sent` to this one. It is serialized once for all readers.
    pub(crate) fn frame_after(&self, sent: Option<u64>) -> Bytes {
        let has_previous_version = sent.is_some_and(|sent| sent + 1 == self.version);
        match &self.difference {
            Some(difference) if has_previous_version => {
                self.change_frame.get_or_init(|| frame("change", &difference.message(&self.wire)))
            }
            _ => self.snapshot_frame.get_or_init(|| frame("snapshot", &self.status)),
        }
        .clone()
    }

    pub(super) fn is_overdue(&self) -> bool {
        Instant::now() > self.overdue_at
    }

    /// Returns the revision, if the events and recoveries cannot change without it.
    pub(super) fn settled_revision(&self) -> Option<u64> {
        let is_recovering =
            self.recoveries.recoveries.iter().any(|recovery| recovery.state == RecoveryState::InProgress);
        (self.history_is_current && !is_recovering).then_some(self.wire.revision)
    }

    fn stale_reason(&self) -> Option<String> {
        let cluster = &self.status.cluster;
        let agent = cluster.answered_by.as_deref().unwrap_or("the agent");
        let quorum = cluster.quorum;
        if self.is_overdue() {
            Some("no agent has responded in time".to_owned())
        } else if !cluster.stale {
            None
        } else if !self.status.has_quorum() && quorum.is_majority_alive() {
            Some(format!("the quorum is lost: {}", quorum.shortfall()))
        } else if !self.status.has_quorum() {
            Some(format!("the quorum is lost: {agent} reaches {} of {} voters", quorum.alive, quorum.voters))
        } else {
            Some(format!("{agent} cannot reach a leader"))
        }
    }

    fn has_history_of(&self, other: &Self) -> bool {
        fn summary(snapshot: &Snapshot) -> impl PartialEq + '_ {
            let cursors: Vec<&str> = snapshot.events.iter().map(|event| event.cursor.as_str()).collect();
            let recoveries = snapshot.recoveries.recoveries.iter();
            let recoveries: Vec<_> =
                recoveries.map(|one| (one.revision, &one.state, one.rto_missed)).collect();
            (snapshot.history_is_current, cursors, recoveries)
        }
        summary(self) == summary(other)
    }
}

impl Headroom {
    /// Adds a sample for each node if one is due, and forgets removed nodes.
    fn extend(previous: Option<&Arc<Self>>, status: &pb::ClusterStatus, now: Instant) -> Arc<Self> {
        if let Some(previous) = previous.filter(|previous| now < previous.sampled + HEADROOM_INTERVAL) {
            return Arc::clone(previous);
        }
        let extended = |node: &pb::NodeStatus| {
            let old = previous.and_then(|previous| previous.nodes.get(&node.name));
            let old = old.map(Vec::as_slice).unwrap_or_default();
            let kept = old.iter().copied().skip((old.len() + 1).saturating_sub(HEADROOM_SAMPLES));
            (node.name.clone(), kept.chain([node.lease_headroom_ms]).collect())
        };
        Arc::new(Self { sampled: now, nodes: status.nodes.iter().map(extended).collect() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status(revision: u64, headroom_ms: i64) -> pb::ClusterStatus {
        let node = pb::NodeStatus {
            name: "n1".to_owned(),
            lease_headroom_ms: Some(headroom_ms),
            ..Default::default()
        };
        pb::ClusterStatus { revision, nodes: vec![node], answered_by: "n1".to_owned(), ..Default::default() }
    }

    fn next(previous: Option<&Snapshot>, status: pb::ClusterStatus, received: Instant) -> Snapshot {
        let reading =
            Reading { status, history: History::Unchanged, received, time_ms: 0, took: Duration::ZERO };
        let next_due = Instant::now() + Duration::from_secs(3600);
        Snapshot::new(reading, previous, previous.map_or(0, |previous| previous.version), next_due)
    }

    #[test]
    fn only_a_reader_of_the_previous_version_gets_a_change() {
        let now = Instant::now();
        let first = next(None, status(1, 900), now);
        let same = next(Some(&first), status(1, 800), now);
        let second = next(Some(&same), status(2, 800), now);
        let third = next(Some(&second), status(3, 800), now);
        assert_eq!([first.version, same.version, second.version, third.version], [1, 1, 2, 3]);
        assert!(third.frame_after(Some(2)).starts_with(b"event: change\n"));
        assert!(third.frame_after(Some(1)).starts_with(b"event: snapshot\n"));
        assert_eq!(third.frame_after(None).as_ptr(), third.frame_after(Some(1)).as_ptr());
    }

    #[test]
    fn the_headroom_history_is_bounded_and_sampled_once_a_second() {
        let begin = Instant::now();
        let mut snapshot = next(None, status(1, 0), begin);
        for step in 1..=200u32 {
            snapshot = next(Some(&snapshot), status(1, step.into()), begin + HEADROOM_INTERVAL / 2 * step);
        }
        let expected: Vec<_> = (41..=100).map(|second| Some(second * 2)).collect();
        assert_eq!(snapshot.headroom("n1"), expected);
        assert!(snapshot.headroom("n2").is_empty());
    }

    #[test]
    fn local_or_overdue_data_is_stale() {
        let now = Instant::now();
        let mut snapshot = next(None, status(1, 0), now);
        assert!(!snapshot.tick().stale);
        snapshot.overdue_at = now - Duration::from_millis(1);
        assert_eq!(snapshot.tick().reason.as_deref(), Some("no agent has responded in time"));
        let local = pb::ClusterStatus { stale: true, voters: 3, voters_alive: 1, margin: -1, ..status(1, 0) };
        let tick = next(None, local, now).tick();
        assert!(tick.stale);
        assert_eq!(tick.reason.as_deref(), Some("the quorum is lost: n1 reaches 1 of 3 voters"));
    }
}
