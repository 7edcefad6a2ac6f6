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
    is_due: Notify,
}

impl SnapshotTrigger {
    /// Requests a snapshot after `most` bytes.
    pub(super) fn new(most: u64) -> Self {
        Self(Arc::new(Inner { most, bytes: AtomicU64::new(0), is_due: Notify::new() }))
    }

    /// Counts an applied command.
    pub(super) fn add(&self, bytes: usize) {
        let bytes = u64::try_from(bytes).unwrap_or(u64::MAX);
        if self.0.bytes.fetch_add(bytes, Ordering::Relaxed).saturating_add(bytes) >= self.0.most {
            // The count is reset even if no snapshot can be taken, so the next attempt follows after the same number of bytes.
            self.saved();
            self.request();
        }
    }

    /// Has a snapshot taken soon, also if Raft is still replaying the log.
    pub(super) fn request(&self) {
        self.0.is_due.notify_one();
    }

    /// Resets the count when a snapshot is taken.
    pub(super) fn saved(&self) {
        self.0.bytes.store(0, Ordering::Relaxed);
    }

    /// Triggers snapshots, and purges the log up to the second newest one. openraft would retain the usual number of entries,
    /// however large they are. The state can still be rebuilt from the log and the older snapshot if the newest one is damaged.
    pub(super) async fn keep_small(self, raft: OpenRaft) {
        let mut newest = None;
        let mut before = None;
        loop {
            self.0.is_due.notified().await;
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
