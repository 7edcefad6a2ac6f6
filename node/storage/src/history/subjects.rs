//! Indexes events by each kind of subject, so that a query for a few subjects reads only their events.

use super::store::{KEY_BYTES, Key, StoreError, event_key, parse_key};

/// With more names than this, the index is not used and all events are read.
pub(super) const MOST_NAMES: usize = 32;

/// (name, 0, revision, sequence) -> nothing
pub(super) struct Subjects(sled::Tree);

/// Keys of the index, the newest first.
type Keys = Box<dyn Iterator<Item = sled::Result<sled::IVec>>>;

/// The positions of the events about one name: the next one, and the older ones.
struct Places {
    next: Key,
    rest: Keys,
}

impl Subjects {
    pub(super) fn open(database: &sled::Db, tree: &str) -> Result<Self, StoreError> {
        Ok(Self(database.open_tree(tree)?))
    }

    pub(super) fn knows(&self, name: &str, event: Key) -> Result<bool, StoreError> {
        Ok(self.0.contains_key(key_of(name, event))?)
    }

    pub(super) fn clear(&self) -> Result<(), StoreError> {
        Ok(self.0.clear()?)
    }

    pub(super) fn insert(&self, name: &str, event: Key) -> Result<(), StoreError> {
        self.0.insert(key_of(name, event), &[])?;
        Ok(())
    }

    pub(super) fn remove(&self, name: &str, event: Key) -> Result<(), StoreError> {
        self.0.remove(key_of(name, event))?;
        Ok(())
    }

    /// The positions of all events about any of these names, from `first` on, newest first. An event has only one subject of each
    /// kind, so there are no duplicates.
    pub(super) fn newest_first(
        &self,
        names: &[String],
        first: Key,
    ) -> impl Iterator<Item = Result<Key, StoreError>> + use<> {
        let last = event_key(u64::MAX, u32::MAX);
        let keys = |name: &String| -> Keys {
            Box::new(self.0.range(key_of(name, first)..=key_of(name, last)).keys().rev())
        };
        let mut waiting: Vec<Keys> = names.iter().map(keys).collect();
        let mut places: Vec<Places> = Vec::new();
        std::iter::from_fn(move || {
            for rest in waiting.drain(..) {
                match Places::of(rest) {
                    Ok(more) => places.extend(more),
                    Err(error) => return Some(Err(error)),
                }
            }
            let (at, _) = places.iter().enumerate().max_by_key(|(_, places)| places.next)?;
            let Places { next, rest } = places.swap_remove(at);
            waiting.push(rest);
            Some(Ok(next))
        })
    }
}

impl Places {
    fn of(mut rest: Keys) -> Result<Option<Self>, StoreError> {
        let Some(key) = rest.next().transpose()? else { return Ok(None) };
        let event = key.len().checked_sub(KEY_BYTES).and_then(|at| key.get(at..)).ok_or(StoreError::Key)?;
        Ok(Some(Self { next: parse_key(event)?, rest }))
    }
}

fn key_of(name: &str, event: Key) -> Vec<u8> {
    let mut key = name.as_bytes().to_vec();
    // Names contain no zero byte, so one name's prefix never matches the keys of another.
    key.push(0);
    key.extend_from_slice(&event);
    key
}
