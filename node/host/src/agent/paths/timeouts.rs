//! Tracks the paths whose check has timed out. A timeout says nothing about a path: the host may be overloaded, or its file
//! system may hang. Such a path is checked again in the background with a long limit, so that no caller waits for it twice.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use muster_core::spec::HostPath;
use tokio::sync::Notify;
use tokio::time::Instant;

use muster_base::clock;

/// The limit of a check on a host whose last check was fast.
pub(super) const MIN_LIMIT: Duration = Duration::from_secs(3);
/// The limit of a retry. A host that needs longer to check a path could hardly start a task.
pub(super) const MAX_LIMIT: Duration = Duration::from_secs(30);
/// A check may take this many times as long as the last one that completed.
const LIMIT_FACTOR: u32 = 3;
/// The pause before each round of retries, which keeps them from adding to an overload.
const RETRY_PAUSE: Duration = Duration::from_secs(5);
/// A path that has been without a result for this long is a problem of the host. A brief overload ends sooner.
pub(super) const PROBLEM_AFTER: Duration = Duration::from_secs(10);
/// The last known result stands for this long, which covers one whole retry. After that the path counts as unusable.
pub(super) const UNUSABLE_AFTER: Duration = Duration::from_secs(40);
/// A path that has not been queried for this long is no longer required. Required paths are queried at least every 10 s.
const FORGET_AFTER: Duration = Duration::from_secs(60);

/// The paths without a result, and the limit of the next check.
#[derive(Default)]
pub(super) struct Timeouts {
    inner: Mutex<Inner>,
    added: Notify,
}

#[derive(Default)]
struct Inner {
    pending: BTreeMap<HostPath, Pending>,
    /// The duration of the last check that completed.
    last_duration: Duration,
}

struct Pending {
    since: Instant,
    asked_at: Instant,
}

impl Timeouts {
    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The limit of a first check, which follows the speed of the host.
    pub fn limit(&self) -> Duration {
        (self.lock().last_duration * LIMIT_FACTOR).clamp(MIN_LIMIT, MAX_LIMIT)
    }

    /// The time for which a path has been without a result, if its last check timed out. The path counts as still required.
    pub fn ask(&self, path: &HostPath) -> Option<Duration> {
        let mut inner = self.lock();
        let pending = inner.pending.get_mut(path)?;
        pending.asked_at = clock::monotonic();
        Some(pending.asked_at - pending.since)
    }

    /// Records that the check of a path has timed out.
    pub fn add(&self, path: &HostPath) {
        let now = clock::monotonic();
        self.lock().pending.entry(path.clone()).or_insert_with(|| {
            tracing::warn!("the check of {} timed out, and is retried with a longer limit", path.path());
            Pending { since: now, asked_at: now }
        });
        self.added.notify_one();
    }

    /// Records that a check has completed.
    pub fn complete(&self, paths: &[HostPath], duration: Duration) {
        let mut inner = self.lock();
        inner.last_duration = duration;
        inner.pending.retain(|path, _| !paths.contains(path));
    }

    /// The paths that have been without a result for at least `age`.
    pub fn older_than(&self, age: Duration) -> Vec<HostPath> {
        let mut inner = self.lock();
        let now = clock::monotonic();
        inner.pending.retain(|_, pending| now - pending.asked_at < FORGET_AFTER);
        let old = inner.pending.iter().filter(|(_, pending)| now - pending.since >= age);
        old.map(|(path, _)| path.clone()).collect()
    }

    /// Waits for the next round of retries, and returns its paths.
    pub async fn next_round(&self) -> Vec<HostPath> {
        while self.older_than(Duration::ZERO).is_empty() {
            self.added.notified().await;
        }
        tokio::time::sleep(RETRY_PAUSE).await;
        self.older_than(Duration::ZERO)
    }
}
