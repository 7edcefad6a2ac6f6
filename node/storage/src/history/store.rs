//! The sled store of the history, used by one thread only.

use std::fs;
use std::io;
use std::ops::Bound;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::audit::Audit;
use super::gaps::{Coverage, Gap};
use super::subjects::{MOST_NAMES, Subjects};
use super::{Cursor, Event, PAGE_EVENTS, Query};

/// sled's cache: the history is read rarely.
const CACHE_BYTES: u64 = 1 << 20;
/// sled syncs by itself this often; a power cut may take the last events, which are derived anyway.
/// Never `flush_async`: with eight tasks it deadlocks.
const FLUSH_EVERY_MS: u64 = 2_000;
/// The number of broken stores that are kept for inspection. A further one replaces the last of them.
const BROKEN_KEPT: u32 = 3;
/// The wait for a locked store lasts five seconds. Events queue up meanwhile.
const LOCK_ATTEMPTS: u32 = 250;
const LOCK_RETRY: Duration = Duration::from_millis(20);

/// sled fails with values of 64 KiB; an event is far smaller unless something is wrong with it.
const MAX_EVENT_BYTES: usize = 48 << 10;

const EVENTS_TREE: &str = "events";
const SERVICES_TREE: &str = "by-service";
const NODES_TREE: &str = "by-node";
/// The key of the [`Coverage`] in the default tree.
const COVERAGE_KEY: &str = "coverage";

/// Why the store has failed. It is then moved aside.
#[derive(Debug, thiserror::Error)]
pub(super) enum StoreError {
    #[error(transparent)]
    Sled(#[from] sled::Error),
    #[error("cannot decode an event: {0}")]
    Event(#[from] serde_json::Error),
    #[error("cannot decode an audit record: {0}")]
    Audit(#[from] prost::DecodeError),
    #[error("cannot encode an audit record: {0}")]
    Encode(#[from] prost::EncodeError),
    #[error("a key has an invalid length")]
    Key,
    #[error("it panicked: {0}")]
    Panicked(String),
}

impl StoreError {
    /// sled reports a held lock only in its message.
    fn is_locked(&self) -> bool {
        matches!(self, Self::Sled(sled::Error::Io(error)) if error.to_string().starts_with("could not acquire lock"))
    }

    /// Whether the store itself is intact, but the disk is full.
    pub(super) fn is_no_space(&self) -> bool {
        matches!(self, Self::Sled(sled::Error::Io(error)) if error.kind() == io::ErrorKind::StorageFull)
    }
}

/// The open store.
pub(super) struct Store {
    database: sled::Db,
    /// (revision, sequence), big-endian -> event as JSON
    events: sled::Tree,
    by_service: Subjects,
    by_node: Subjects,
    pub(super) audit: Audit,
    count: u64,
    kept: u64,
}

impl Store {
    /// Opens the store. One that cannot be opened is moved aside. Returns `None` if a new one cannot be created either.
    pub(super) fn open(directory: &Path, kept: u64) -> Option<Self> {
        for _ in 0..2 {
            match Self::open_when_unlocked(directory, kept) {
                Ok(store) => return Some(store),
                Err(error) if error.is_no_space() => {
                    tracing::warn!(%error, "no history is stored until the agent is restarted with more free disk space");
                    return None;
                }
                Err(error) => {
                    tracing::warn!(%error, "the history cannot be read; starting a new one");
                    set_aside(directory);
                }
            }
        }
        tracing::error!(directory = %directory.display(), "the history cannot be stored");
        None
    }

    /// sled's threads can hold the lock for a moment after a store was closed. That is no reason to discard it.
    fn open_when_unlocked(directory: &Path, kept: u64) -> Result<Self, StoreError> {
        for _ in 0..LOCK_ATTEMPTS {
            match survive(|| Self::try_open(directory, kept)) {
                Err(error) if error.is_locked() => std::thread::sleep(LOCK_RETRY),
                result => return result,
            }
        }
        survive(|| Self::try_open(directory, kept))
    }

    fn try_open(directory: &Path, kept: u64) -> Result<Self, StoreError> {
        let database = sled::Config::new()
            .path(directory)
            .cache_capacity(CACHE_BYTES)
            .flush_every_ms(Some(FLUSH_EVERY_MS))
            .mode(sled::Mode::LowSpace)
            .open()?;
        let events = database.open_tree(EVENTS_TREE)?;
        let by_service = Subjects::open(&database, SERVICES_TREE)?;
        let by_node = Subjects::open(&database, NODES_TREE)?;
        // Reads every key once, which finds pages that a power cut has damaged.
        let mut count = 0;
        for key in events.iter().keys() {
            parse_key(&key?)?;
            count += 1;
        }
        index_nodes(&events, &by_node)?;
        let audit = Audit::open(&database)?;
        Ok(Self { database, events, by_service, by_node, audit, count, kept })
    }

    /// Stores the event. Returns false if it is too large.
    pub(super) fn append(&mut self, event: &Event) -> Result<bool, StoreError> {
        let key = event_key(event.revision, event.sequence);
        let value = serde_json::to_vec(event)?;
        if value.len() > MAX_EVENT_BYTES {
            tracing::warn!(kind = event.kind, bytes = value.len(), "an event is too large to store");
            return Ok(false);
        }
        if self.events.insert(key, value)?.is_none() {
            self.count += 1;
        }
        if let Some(service) = &event.service {
            self.by_service.insert(service, key)?;
        }
        if let Some(node) = &event.node {
            self.by_node.insert(node, key)?;
        }
        while self.count > self.kept {
            let Some((key, value)) = self.events.pop_min()? else { break };
            self.count -= 1;
            let old: Event = serde_json::from_slice(&value)?;
            if let Some(service) = &old.service {
                self.by_service.remove(service, parse_key(&key)?)?;
            }
            if let Some(node) = &old.node {
                self.by_node.remove(node, parse_key(&key)?)?;
            }
        }
        Ok(true)
    }

    pub(super) fn query(&mut self, query: &Query) -> Result<Vec<Event>, StoreError> {
        let first = event_key(query.after_revision.map_or(0, |revision| revision.saturating_add(1)), 0);
        let limit = if query.limit == 0 { usize::MAX } else { query.limit };
        let mut events = Vec::new();
        // Events are read newest first, so that the cost is proportional to the limit. Returns whether more may match.
        let mut take = |value: &[u8]| -> Result<bool, StoreError> {
            let event: Event = serde_json::from_slice(value)?;
            // The cluster's time never runs backwards.
            if query.since_ms.is_some_and(|since_ms| event.time_ms < since_ms) {
                return Ok(false);
            }
            if query.wants(&event) {
                events.push(event);
            }
            Ok(events.len() < limit)
        };
        let indices = [(&self.by_service, &query.services), (&self.by_node, &query.nodes)];
        let of_few = |names: &&Vec<String>| (1..=MOST_NAMES).contains(&names.len());
        if let Some((index, names)) = indices.into_iter().find(|(_, names)| of_few(names)) {
            for key in index.newest_first(names, first) {
                if let Some(value) = self.events.get(key?)?
                    && !take(&value)?
                {
                    break;
                }
            }
        } else {
            for value in self.events.range(first..).values().rev() {
                if !take(&value?)? {
                    break;
                }
            }
        }
        events.reverse();
        Ok(events)
    }

    /// Returns the first [`PAGE_EVENTS`] events after a cursor.
    pub(super) fn read_after(&self, (revision, sequence): Cursor) -> Result<Vec<Event>, StoreError> {
        let following = self.events.range((Bound::Excluded(event_key(revision, sequence)), Bound::Unbounded));
        following.values().take(PAGE_EVENTS).map(|value| Ok(serde_json::from_slice(&value?)?)).collect()
    }

    /// Returns the revisions whose events may have been deleted to make room for newer ones.
    pub(super) fn expired(&self) -> Result<Option<Gap>, StoreError> {
        let Some((_, value)) = self.events.first()? else { return Ok(None) };
        if self.count < self.kept {
            return Ok(None);
        }

        let oldest: Event = serde_json::from_slice(&value)?;
        let last = if oldest.sequence == 0 { oldest.revision.saturating_sub(1) } else { oldest.revision };
        Ok(Some(Gap { first: 1, last }))
    }

    /// Returns the stored coverage, extended to the newest event.
    pub(super) fn coverage(&self) -> Result<Coverage, StoreError> {
        let stored = self.database.get(COVERAGE_KEY)?.map(|value| serde_json::from_slice(&value));
        let mut coverage: Coverage = stored.transpose()?.unwrap_or_default();
        if let Some((_, value)) = self.events.last()? {
            coverage.advance(serde_json::from_slice::<Event>(&value)?.revision);
        }
        Ok(coverage)
    }

    pub(super) fn save_coverage(&self, coverage: &Coverage) -> Result<(), StoreError> {
        self.database.insert(COVERAGE_KEY, serde_json::to_vec(coverage)?)?;
        Ok(())
    }

    /// Drops a failed store, and catches the panic that closing it may cause.
    pub(super) fn abandon(self) {
        if let Err(error) = survive(|| {
            drop(self);
            Ok(())
        }) {
            tracing::debug!(%error, "the failed history store did not close cleanly");
        }
    }
}

impl Drop for Store {
    fn drop(&mut self) {
        // Any data that is lost here is derived. sled may panic on a failing disk, which must not terminate the agent.
        if let Err(error) = survive(|| Ok(self.database.flush()?)) {
            tracing::debug!(%error, "the history was not flushed");
        }
    }
}

/// Rebuilds the node index unless it has the newest event about a node. An older version does not maintain this index, and may
/// have run in between. The newest event is indexed last, so that an agent that is killed here rebuilds the index again.
fn index_nodes(events: &sled::Tree, by_node: &Subjects) -> Result<(), StoreError> {
    let about_a_node = |found: sled::Result<(sled::IVec, sled::IVec)>| -> Result<_, StoreError> {
        let (key, value) = found?;
        let event: Event = serde_json::from_slice(&value)?;
        let key = parse_key(&key)?;
        Ok(event.node.map(|node| (node, key)))
    };
    let newest = events.iter().rev().map(about_a_node).find_map(Result::transpose).transpose()?;
    let Some((node, key)) = newest else { return Ok(()) };
    if by_node.knows(&node, key)? {
        return Ok(());
    }
    by_node.clear()?;
    for found in events.iter().map(about_a_node).filter_map(Result::transpose) {
        let (node, key) = found?;
        by_node.insert(&node, key)?;
    }
    Ok(())
}

pub(super) const KEY_BYTES: usize = 12;
/// An event's position: (revision, sequence), big-endian.
pub(super) type Key = [u8; KEY_BYTES];

pub(super) fn event_key(revision: u64, sequence: u32) -> Key {
    let mut key = [0; KEY_BYTES];
    key[..8].copy_from_slice(&revision.to_be_bytes());
    key[8..].copy_from_slice(&sequence.to_be_bytes());
    key
}

pub(super) fn parse_key(key: &[u8]) -> Result<Key, StoreError> {
    key.try_into().map_err(|_| StoreError::Key)
}

/// Runs something that may panic inside sled.
pub(super) fn survive<T>(work: impl FnOnce() -> Result<T, StoreError>) -> Result<T, StoreError> {
    catch_unwind(AssertUnwindSafe(work)).unwrap_or_else(|panic| {
        let text = panic.downcast_ref::<String>().map(String::as_str);
        let text = text.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or("no detail");
        Err(StoreError::Panicked(text.to_owned()))
    })
}

/// Renames a broken store, so that it can be inspected and a new one can be created.
pub(super) fn set_aside(directory: &Path) {
    let name = |number| {
        let mut name = directory.as_os_str().to_owned();
        name.push(format!(".broken-{number}"));
        PathBuf::from(name)
    };
    let free = (1..=BROKEN_KEPT).map(name).find(|path| !path.exists());
    let target = free.unwrap_or_else(|| name(BROKEN_KEPT));
    let moved = remove(&target).and_then(|()| fs::rename(directory, &target));
    if let Err(error) = moved {
        tracing::warn!(%error, directory = %directory.display(), "cannot move the damaged history aside");
    }
}

fn remove(path: &Path) -> io::Result<()> {
    match fs::symlink_metadata(path) {
        Ok(found) if found.is_dir() => fs::remove_dir_all(path),
        Ok(_) => fs::remove_file(path),
        Err(_) => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn event(revision: u64, node: Option<&str>) -> Event {
        Event {
            revision,
            sequence: 0,
            time_ms: revision,
            kind: "Tested".to_owned(),
            node: node.map(str::to_owned),
            service: None,
            detail: serde_json::Value::Null,
        }
    }

    #[test]
    fn node_events_are_found_even_if_the_index_was_incomplete() {
        let parent = tempfile::tempdir().unwrap();
        let path = parent.path().join("history");
        let mut store = Store::open(&path, 100).unwrap();
        for revision in 1..=6 {
            store.append(&event(revision, Some("n1"))).unwrap();
        }
        store.append(&event(7, None)).unwrap();
        let about_it = Query { nodes: vec!["n1".to_owned()], ..Query::default() };
        let found = |store: &mut Store| -> Vec<u64> {
            store.query(&about_it).unwrap().iter().map(|event| event.revision).collect()
        };
        // An older version wrote the last ones; an agent was killed after it had indexed the first; no index at all.
        for lacking in [5..=6, 2..=6, 1..=6] {
            for revision in lacking {
                store.by_node.remove("n1", event_key(revision, 0)).unwrap();
            }
            assert!(found(&mut store).len() < 6);
            drop(store);
            store = Store::open(&path, 100).unwrap();
            assert_eq!(found(&mut store), [1, 2, 3, 4, 5, 6]);
        }
    }
}
