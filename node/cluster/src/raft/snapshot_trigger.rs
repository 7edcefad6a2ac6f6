//! Triggers snapshots by log size. openraft counts only entries, and a few thousand large ones would fill the disk
//! before it takes a snapshot.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use openraft::async_runtime::WatchReceiver;
use tokio::sync::Notify;

use super::handle::OpenRaft;
use super::types::position;

/// Counts the bytes applied since the last snapshot.
#[derive(Clone)]
pub(crate) struct SnapshotTrigger(Arc<Inner>);

struct Inner {
    most: u64,
    bytes: AtomicU64,
    is_too_much: Notify,
}

impl SnapshotTrigger {
    /// Wants a snapshot after so many bytes.
    pub(super) fn new(most: u64) -> Self {
        Self(Arc::new(Inner { most, bytes: AtomicU64::new(0), is_too_much: Notify::new() }))
    }

    /// A command was applied.
    pub(super) fn add(&self, bytes: usize) {
        let bytes = u64::try_from(bytes).unwrap_or(u64::MAX);
        if self.0.bytes.fetch_add(bytes, Ordering::Relaxed).saturating_add(bytes) >= self.0.most {
            // Counted anew even if none can be taken: the next one is tried as much later.
            self.saved();
            self.0.is_too_much.notify_one();
        }
    }

    /// A snapshot is taken.
    pub(super) fn saved(&self) {
        self.0.bytes.store(0, Ordering::Relaxed);
    }

    /// Has snapshots taken, and the log shortened to the one before the newest: openraft would keep as many entries behind it
    /// as usual, however large they are. Log and older snapshot still make up the state when the newest one is damaged.
    pub(super) async fn keep_small(self, raft: OpenRaft) {
        let (mut newest, mut before) = (None, None);
        loop {
            self.0.is_too_much.notified().await;
            let taken = raft.metrics().borrow_watched().snapshot.as_ref().map(|at| position(at).index);
            if taken != newest {
                before = std::mem::replace(&mut newest, taken);
            }
            let purged = match before {
                Some(before) => raft.trigger().purge_log(before).await,
                None => Ok(()),
            };
            // An error means that Raft has stopped.
            if purged.is_err() || raft.trigger().snapshot().await.is_err() {
                return;
            }
        }
    }
}
