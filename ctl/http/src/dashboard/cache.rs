//! Shares the results of reads and renderings among all viewers, and computes each of them only once at a time.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use muster_commands::failure::Failure;
use muster_dashboard::LoadError;
use tokio::time::Instant;

/// The number of results in one cache. Beyond it, the least recently used one is dropped.
const MAX_ENTRIES: usize = 64;
/// A failed read is repeated after this time.
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// The result of a read.
pub(super) type Shared<T> = Arc<Result<T, LoadError>>;

/// The conditions under which a result is reused.
#[derive(Clone, Copy, Debug)]
pub(super) struct Validity {
    /// Identifies the state from which the result is computed.
    pub version: u64,
    /// The time for which a result of the same version is reused.
    pub max_age: Duration,
    /// The time for which a result of another version is reused.
    pub min_age: Duration,
    /// A result is also reused for this multiple of the time that it took, which limits the share of time spent on it.
    pub cost_factor: u32,
}

impl Validity {
    /// Reuses a result only while the version is the same.
    pub fn exact(version: u64, max_age: Duration) -> Self {
        Self { version, max_age, min_age: Duration::ZERO, cost_factor: 0 }
    }
}

struct Entry<T> {
    value: Shared<T>,
    version: u64,
    computed: Instant,
    cost: Duration,
}

impl<T> Entry<T> {
    fn satisfies(&self, validity: Validity) -> bool {
        let lifetime = match *self.value {
            Err(_) => return self.computed.elapsed() < RETRY_AFTER,
            Ok(_) if self.version == validity.version => validity.max_age.max(validity.min_age),
            Ok(_) => validity.min_age,
        };
        self.computed.elapsed() < lifetime.max(self.cost.saturating_mul(validity.cost_factor))
    }
}

type Slot<T> = Arc<tokio::sync::Mutex<Option<Entry<T>>>>;

/// Results by key.
pub(super) struct Cache<T> {
    /// Each slot with the time of its last use.
    slots: Mutex<HashMap<String, (Slot<T>, Instant)>>,
}

impl<T> Default for Cache<T> {
    fn default() -> Self {
        Self { slots: Mutex::default() }
    }
}

impl<T> Cache<T> {
    /// Returns the stored result if it is valid, and otherwise awaits `compute`. Concurrent callers wait for the first.
    pub async fn get(
        &self,
        key: String,
        validity: Validity,
        compute: impl Future<Output = Result<T, Failure>>,
    ) -> Shared<T> {
        let slot = self.slot(key);
        let mut entry = slot.lock().await;
        if let Some(entry) = entry.as_ref().filter(|entry| entry.satisfies(validity)) {
            return Arc::clone(&entry.value);
        }
        let begin = Instant::now();
        let value = Arc::new(
            compute.await.map_err(|failure| LoadError { message: failure.to_string(), hint: failure.hint() }),
        );
        let version = validity.version;
        let computed = Instant::now();
        let cost = begin.elapsed();
        *entry = Some(Entry { value: Arc::clone(&value), version, computed, cost });
        value
    }

    fn slot(&self, key: String) -> Slot<T> {
        let mut slots = self.slots.lock().unwrap_or_else(PoisonError::into_inner);
        if slots.len() >= MAX_ENTRIES
            && !slots.contains_key(&key)
            && let Some(oldest) = slots.iter().min_by_key(|(_, (_, used))| *used).map(|(key, _)| key.clone())
        {
            slots.remove(&oldest);
        }
        let (slot, used) = slots.entry(key).or_insert_with(|| (Slot::default(), Instant::now()));
        *used = Instant::now();
        Arc::clone(slot)
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    const HOUR: Duration = Duration::from_secs(3600);

    /// Reads a key, and returns the number of computations so far.
    async fn read(cache: &Cache<u32>, count: &Cell<u32>, key: &str, validity: Validity) -> u32 {
        let compute = async {
            tokio::task::yield_now().await;
            count.set(count.get() + 1);
            Ok(count.get())
        };
        cache.get(key.to_owned(), validity, compute).await;
        count.get()
    }

    #[tokio::test]
    async fn concurrent_viewers_share_one_result_per_version() {
        let (cache, count) = (Cache::default(), Cell::new(0));
        let viewers = (0..20).map(|_| read(&cache, &count, "a", Validity::exact(1, HOUR)));
        assert_eq!(futures::future::join_all(viewers).await, [1; 20]);
        assert_eq!(read(&cache, &count, "a", Validity::exact(2, HOUR)).await, 2);
        assert_eq!(read(&cache, &count, "a", Validity::exact(2, Duration::ZERO)).await, 3);
        assert_eq!(
            read(&cache, &count, "a", Validity { min_age: HOUR, ..Validity::exact(9, HOUR) }).await,
            3
        );
    }

    #[tokio::test]
    async fn the_number_of_entries_is_bounded() {
        let (cache, count) = (Cache::default(), Cell::new(0));
        for key in 0..3 * MAX_ENTRIES {
            read(&cache, &count, &key.to_string(), Validity::exact(1, HOUR)).await;
        }
        assert_eq!(cache.slots.lock().unwrap().len(), MAX_ENTRIES);
    }
}
