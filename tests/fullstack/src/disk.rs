//! The disk that holds a simulated host's Raft log. On power loss, only a random prefix of the unsynced writes survives, and its
//! last record may be torn.

mod image;

use std::collections::VecDeque;
use std::io;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use muster_sim::rng::Rng;
use muster_storage::Position;
use muster_storage::log::{Completion, EntryLog, LogState, StoredVote};
use tokio::sync::Notify;

use self::image::{Image, Record};

/// The latency and failure mode of a disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskProfile {
    /// The minimum duration of a sync.
    pub sync_min: Duration,
    /// The maximum duration of a sync.
    pub sync_max: Duration,
    /// Every write fails.
    pub fails: bool,
}

impl DiskProfile {
    /// A fast, working disk.
    pub const GOOD: Self =
        Self { sync_min: Duration::from_millis(1), sync_max: Duration::from_millis(3), fails: false };

    /// A disk that fails every write.
    pub const BROKEN: Self = Self { fails: true, ..Self::GOOD };

    /// A disk that stalls.
    pub const SLOW: Self =
        Self { sync_min: Duration::from_millis(100), sync_max: Duration::from_secs(5), fails: false };
}

struct DiskState {
    rng: Rng,
    profile: DiskProfile,
    lies: bool,
    forgets_votes: bool,
    /// The content that survives a power loss.
    synced: Image,
    /// The content that reads return.
    seen: Image,
    /// The records written since the last sync, in order.
    unsynced: VecDeque<Record>,
    torn_bytes: u64,
    /// Counts how often the log was opened, so that the pending syncs of an earlier process are ignored.
    opened: u64,
}

/// The disk of one host; cheap to clone.
#[derive(Clone)]
pub struct Disk(Arc<Mutex<DiskState>>);

impl Disk {
    /// An empty disk.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        Self(Arc::new(Mutex::new(DiskState {
            rng: Rng::new(seed),
            profile: DiskProfile::GOOD,
            lies: false,
            forgets_votes: false,
            synced: Image::default(),
            seen: Image::default(),
            unsynced: VecDeque::new(),
            torn_bytes: 0,
            opened: 0,
        })))
    }

    fn lock(&self) -> MutexGuard<'_, DiskState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn set_profile(&self, profile: DiskProfile) {
        self.lock().profile = profile;
    }

    /// Enables a mutant: the disk reports writes as synced before they are.
    pub fn begin_to_lie(&self) {
        self.lock().lies = true;
    }

    /// Enables a mutant: the disk loses the stored vote at each start.
    pub fn begin_to_forget(&self) {
        self.lock().forgets_votes = true;
    }

    /// Simulates a power loss. A random prefix of the unsynced writes has reached the disk.
    pub fn power_off(&self) {
        let mut inner = self.lock();
        let count = u64::try_from(inner.unsynced.len()).unwrap_or(u64::MAX);
        let written = inner.rng.below(count + 1);
        let torn = written < count && inner.rng.percent(50);
        inner.torn_bytes = if torn { inner.rng.between(1, 40) } else { 0 };
        let records: Vec<Record> = inner.unsynced.drain(..).collect();
        for record in records.into_iter().take(usize::try_from(written).unwrap_or(usize::MAX)) {
            inner.synced.write(record);
        }
        inner.seen = inner.synced.clone();
    }

    /// Opens the log on the calling process's runtime. Like the real log, it syncs the existing content.
    #[must_use]
    pub fn open(&self) -> Arc<dyn EntryLog> {
        let mut inner = self.lock();
        inner.unsynced.clear();
        if inner.forgets_votes {
            inner.seen.forget_vote();
        }
        inner.synced = inner.seen.clone();
        inner.opened += 1;
        let torn_tail_bytes = std::mem::take(&mut inner.torn_bytes);
        let log = SimLog {
            disk: self.clone(),
            torn_tail_bytes,
            syncs: Arc::new(Syncs { asked: Mutex::default(), some: Notify::new(), opened: inner.opened }),
        };
        tokio::spawn(keep_syncing(self.clone(), Arc::clone(&log.syncs)));
        Arc::new(log)
    }
}

/// The pending sync requests.
struct Syncs {
    asked: Mutex<VecDeque<Completion>>,
    some: Notify,
    opened: u64,
}

/// The writer task. It runs one sync at a time, each covering everything written before it began.
async fn keep_syncing(disk: Disk, syncs: Arc<Syncs>) {
    loop {
        syncs.some.notified().await;
        let waiting = std::mem::take(&mut *syncs.asked.lock().unwrap_or_else(PoisonError::into_inner));
        if waiting.is_empty() {
            continue;
        }
        let (takes, written) = {
            let mut inner = disk.lock();
            let DiskProfile { sync_min, sync_max, .. } = inner.profile;
            let micros = |time: Duration| u64::try_from(time.as_micros()).unwrap_or(u64::MAX);
            let takes = inner.rng.between(micros(sync_min), micros(sync_max));
            (Duration::from_micros(takes), inner.unsynced.len())
        };
        tokio::time::sleep(takes).await;
        let failed = {
            let mut inner = disk.lock();
            if inner.opened != syncs.opened {
                return;
            }
            let failed = inner.profile.fails;
            for _ in 0..if failed { 0 } else { written } {
                let Some(record) = inner.unsynced.pop_front() else { break };
                inner.synced.write(record);
            }
            failed
        };
        for waiter in waiting {
            waiter.finish(if failed { Err(failure()) } else { Ok(()) });
        }
    }
}

fn failure() -> io::Error {
    io::Error::other("simulated input/output error")
}

/// An open log.
struct SimLog {
    disk: Disk,
    torn_tail_bytes: u64,
    syncs: Arc<Syncs>,
}

impl SimLog {
    fn write(&self, records: impl IntoIterator<Item = Record>, done: Option<Completion>) -> io::Result<()> {
        let mut inner = self.disk.lock();
        if inner.opened != self.syncs.opened {
            return Err(io::Error::other("the log was opened by somebody else"));
        }
        if inner.profile.fails {
            return Err(failure());
        }
        for record in records {
            inner.seen.write(record.clone());
            inner.unsynced.push_back(record);
        }
        let lies = inner.lies;
        drop(inner);
        match done {
            Some(done) if lies => done.finish(Ok(())),
            Some(done) => {
                self.syncs.asked.lock().unwrap_or_else(PoisonError::into_inner).push_back(done);
                self.syncs.some.notify_one();
            }
            None => {}
        }
        Ok(())
    }
}

impl EntryLog for SimLog {
    fn torn_tail_bytes(&self) -> u64 {
        self.torn_tail_bytes
    }

    fn state(&self) -> io::Result<LogState> {
        Ok(self.disk.lock().seen.state())
    }

    fn append(
        &self,
        entries: &mut dyn Iterator<Item = (Position, Bytes)>,
        done: Completion,
    ) -> io::Result<()> {
        // Collect outside the lock, because the iterator notifies the lease voter.
        let records: Vec<Record> = entries.map(|(at, content)| Record::Entry(at, content)).collect();
        self.write(records, Some(done))
    }

    fn save_vote(&self, vote: StoredVote, done: Completion) -> io::Result<()> {
        self.write([Record::Vote(vote)], Some(done))
    }

    fn save_committed(&self, committed: Position) -> io::Result<()> {
        let state = self.state()?;
        let backwards = state.committed.is_some_and(|noted| noted >= committed);
        let beyond = state.last.is_none_or(|last| last < committed);
        if backwards || beyond { Ok(()) } else { self.write([Record::Committed(committed)], None) }
    }

    fn truncate_after(&self, keep: Option<Position>, done: Completion) -> io::Result<()> {
        self.write([Record::Truncate(keep)], Some(done))
    }

    fn purge(&self, upto: Position) -> io::Result<()> {
        let done = Completion::new(|_| {});
        self.write([Record::Purge(upto)], Some(done))
    }

    fn read(&self, range: Range<u64>, max_bytes: usize) -> io::Result<Vec<(Position, Bytes)>> {
        Ok(self.disk.lock().seen.read(range, max_bytes))
    }

    fn disk_bytes(&self) -> u64 {
        0
    }

    fn close(&self) {
        let mut inner = self.disk.lock();
        if inner.opened == self.syncs.opened && !inner.profile.fails {
            let records: Vec<Record> = inner.unsynced.drain(..).collect();
            records.into_iter().for_each(|record| inner.synced.write(record));
        }
    }
}
