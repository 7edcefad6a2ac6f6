//! The history behind `events`, `audit` and `service history`: derived data, written by a dedicated thread.
//!
//! The history may be lost. Nothing waits for it, and its failure affects nothing else. When the writer cannot keep up, events
//! are dropped and counted. When the store is missing, empty or unreadable, or panics, it is moved aside and a new one is
//! started. Every such loss is recorded as a [`Gap`], so that readers can be informed.
//!
//! **Architecture invariant:** sled appears only here. Its thread is the only one on which a panic is not fatal.

mod audit;
mod gaps;
mod store;
mod subjects;

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, TrySendError, sync_channel};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::Duration;

use muster_core::audit::AuditRecord as Line;
use muster_proto::v1::AuditRecord;
use serde::{Deserialize, Serialize};
use tokio::sync::{oneshot, watch};
use tokio::time::Instant;

pub use self::gaps::Gap;
use self::gaps::{Coverage, Losses};
use self::store::Store;
use muster_base::clock;

/// The name of the thread that owns the store.
const THREAD_NAME: &str = "muster-history";
/// How sled names its own threads.
const SLED_THREAD_NAMES: [&str; 2] = ["sled-io-", "log flusher"];
/// The number of events that are kept; the oldest are deleted first.
pub const KEPT_EVENTS: u64 = 100_000;
/// The capacity of the writer's queue: a few seconds of events at peak load, at about 1 KiB each.
const QUEUE_EVENTS: usize = 4_096;
/// The number of events in a [`Page`]. It limits how long a reader delays the writer.
pub const PAGE_EVENTS: usize = 500;
/// The maximum number of audit lines that wait for the writer, at about 300 bytes each.
const WAITING_LINES: usize = 8_192;
/// Once this many lines are waiting, the writer stores them without further delay.
const MANY_LINES: usize = 1_024;
/// How long lines are batched, so that a write does not have to wake another thread.
const LINES_WAIT: Duration = Duration::from_millis(250);

/// One event. `(revision, sequence)` identifies it: replaying the log writes the same events again.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Event {
    /// The log index of the command that caused it.
    pub revision: u64,
    /// Its number among the events of that command.
    pub sequence: u32,
    /// When it happened, in milliseconds since 1970 UTC, from the command's timestamp.
    pub time_ms: u64,
    /// The type of event.
    pub kind: String,
    /// The node that it is about.
    pub node: Option<String>,
    /// The service that it is about.
    pub service: Option<String>,
    /// Further details, which depend on the type.
    pub detail: serde_json::Value,
}

/// The position of an event: its revision, and its number among the events of that revision.
pub type Cursor = (u64, u32);

/// The events that directly follow a cursor.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Page {
    /// At most [`PAGE_EVENTS`] events, oldest first. A page with fewer is the last one.
    pub events: Vec<Event>,
    /// All gaps that end after the cursor, in the order of their ends.
    pub gaps: Vec<Gap>,
}

/// Selects the events to read.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Query {
    /// Only events after this revision.
    pub after_revision: Option<u64>,
    /// Only events at or after this time, in milliseconds since 1970 UTC.
    pub since_ms: Option<u64>,
    /// Only events about one of these services; empty: all.
    pub services: Vec<String>,
    /// Only events about one of these nodes; empty: all.
    pub nodes: Vec<String>,
    /// The maximum number of events, counted from the newest; 0: no limit.
    pub limit: usize,
}

impl Query {
    /// Whether an event matches the requested services and nodes.
    fn wants(&self, event: &Event) -> bool {
        let is_one_of = |names: &[String], name: &Option<String>| {
            names.is_empty() || name.as_ref().is_some_and(|name| names.contains(name))
        };
        is_one_of(&self.services, &event.service) && is_one_of(&self.nodes, &event.node)
    }
}

/// Whether the history recovers from a panic on this thread. A panic on any other thread terminates the agent.
#[must_use]
pub fn survives_panics(thread_name: &str) -> bool {
    thread_name == THREAD_NAME || SLED_THREAD_NAMES.iter().any(|name| thread_name.starts_with(name))
}

/// Selects the audit records to read.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AuditQuery {
    /// Only records after this revision and number.
    pub after: (u64, u32),
    /// Only records at or after this time, in milliseconds since 1970 UTC.
    pub since_ms: Option<u64>,
    /// The maximum number of records.
    pub limit: usize,
    /// The newest ones instead of the oldest.
    pub latest: bool,
}

impl AuditQuery {
    /// Whether a record matches the query.
    #[must_use]
    pub fn wants(&self, record: &AuditRecord) -> bool {
        (record.revision, record.sequence) > self.after
            && self.since_ms.is_none_or(|since_ms| record.time_ms >= since_ms)
    }
}

enum Request {
    Append(Event),
    /// Audit lines are waiting: either the first one, or `MANY_LINES` of them.
    LinesWait,
    QueryAudit(AuditQuery, oneshot::Sender<(Vec<AuditRecord>, u64)>),
    Query(Query, oneshot::Sender<Vec<Event>>),
    ReadAfter(Cursor, oneshot::Sender<Page>),
    Checkpoint(u64),
    Stop,
}

/// The history. Cheap to clone; the store is closed when the last clone is dropped.
#[derive(Clone)]
pub struct History {
    inner: Arc<Inner>,
}

/// Lines of the audit trail that wait for the writer.
type Waiting = Arc<Mutex<Vec<Arc<Line>>>>;

struct Inner {
    requests: SyncSender<Request>,
    waiting: Waiting,
    dropped: Arc<AtomicU64>,
    losses: Losses,
    /// Notifies readers of each [`History::skip`].
    skips: watch::Sender<()>,
    writer: Option<JoinHandle<()>>,
}

impl History {
    /// Opens the history in that directory, or creates a new one. Returns at once; the store is opened on its own thread.
    #[must_use]
    pub fn open(directory: &Path) -> Self {
        Self::open_keeping(directory, KEPT_EVENTS)
    }

    /// [`Self::open`] with the number of events to keep.
    #[must_use]
    pub fn open_keeping(directory: &Path, kept_events: u64) -> Self {
        let (requests, queue) = sync_channel(QUEUE_EVENTS);
        let dropped = Arc::new(AtomicU64::new(0));
        let waiting = Waiting::default();
        let losses = Losses::default();
        let skips = watch::Sender::new(());
        let writer = Writer {
            losses: losses.clone(),
            coverage: Coverage::default(),
            directory: directory.to_owned(),
            kept_events,
            waiting: Arc::clone(&waiting),
            lines_due: None,
            dropped: Arc::clone(&dropped),
            store: None,
        };
        let thread = std::thread::Builder::new().name(THREAD_NAME.into());
        let writer = match thread.spawn(move || writer.run(&queue)) {
            Ok(writer) => Some(writer),
            Err(error) => {
                tracing::error!(%error, "cannot start the history thread: events are not stored");
                None
            }
        };
        Self { inner: Arc::new(Inner { requests, waiting, dropped, losses, skips, writer }) }
    }

    /// A history that keeps nothing, as when its thread can't be started: events are counted as dropped.
    #[must_use]
    pub fn nowhere() -> Self {
        let (requests, _receiver) = sync_channel(1);
        let (waiting, dropped, losses) = Default::default();
        let inner = Inner { requests, waiting, dropped, losses, skips: watch::Sender::new(()), writer: None };
        Self { inner: Arc::new(inner) }
    }

    /// Appends an event. Never blocks: if the queue is full, the event is dropped and counted.
    pub fn append(&self, event: Event) {
        let revision = event.revision;
        if self.inner.requests.try_send(Request::Append(event)).is_err() {
            self.inner.dropped.fetch_add(1, Ordering::Relaxed);
            self.inner.losses.dropped(revision);
        }
    }

    /// Records that the state went from revision `from` to `to` through a snapshot, which produces no events. Revisions that
    /// the history covered before a restart are not a gap.
    pub fn skip(&self, from: u64, to: u64) {
        if from < to {
            self.inner.losses.skipped(Gap { first: from + 1, last: to });
            self.checkpoint(to);
            self.inner.skips.send_replace(());
        }
    }

    /// Records that the events up to `revision` were appended, so that loading a snapshot of it after a restart is not a gap.
    pub fn checkpoint(&self, revision: u64) {
        // A lost checkpoint can only cause a gap to be reported where there is none.
        let _queued = self.inner.requests.try_send(Request::Checkpoint(revision));
    }

    /// Returns a receiver that is notified of each later [`Self::skip`].
    #[must_use]
    pub fn skips(&self) -> watch::Receiver<()> {
        self.inner.skips.subscribe()
    }

    /// Returns the events that follow a cursor, or `None` if the history is overloaded or has just failed.
    pub async fn read_after(&self, cursor: Cursor) -> Option<Page> {
        let (reply, page) = oneshot::channel();
        match self.inner.requests.try_send(Request::ReadAfter(cursor, reply)) {
            Ok(()) => page.await.ok(),
            Err(TrySendError::Full(_)) => None,
            Err(TrySendError::Disconnected(_)) => {
                Some(Page { events: Vec::new(), gaps: gaps::after(self.inner.losses.pending(), cursor) })
            }
        }
    }

    /// The matching events, oldest first. Empty if no history can be kept; `None` if the history is overloaded.
    pub async fn query(&self, query: Query) -> Option<Vec<Event>> {
        let (reply, events) = oneshot::channel();
        match self.inner.requests.try_send(Request::Query(query, reply)) {
            Ok(()) => Some(events.await.unwrap_or_default()),
            Err(TrySendError::Full(_)) => None,
            Err(TrySendError::Disconnected(_)) => Some(Vec::new()),
        }
    }

    /// Appends a line to the audit trail. Never blocks, because the newest lines are also in the replicated state.
    pub fn append_audit(&self, line: &Arc<Line>) {
        let waiting = {
            let mut lines = self.inner.waiting.lock().unwrap_or_else(PoisonError::into_inner);
            if lines.len() == WAITING_LINES {
                self.inner.dropped.fetch_add(1, Ordering::Relaxed);
                return;
            }
            lines.push(Arc::clone(line));
            lines.len()
        };
        // A full queue keeps the writer awake, and it looks for lines after each request.
        if waiting == 1 || waiting == MANY_LINES {
            let _notified = self.inner.requests.try_send(Request::LinesWait);
        }
    }

    /// The matching lines of the audit trail, oldest first, and how many are kept in all; nothing when the history is
    /// not available.
    pub async fn query_audit(&self, query: AuditQuery) -> (Vec<AuditRecord>, u64) {
        let (reply, records) = oneshot::channel();
        if self.inner.requests.try_send(Request::QueryAudit(query, reply)).is_err() {
            return Default::default();
        }
        records.await.unwrap_or_default()
    }

    /// How many events were dropped since the start.
    #[must_use]
    pub fn dropped(&self) -> u64 {
        self.inner.dropped.load(Ordering::Relaxed)
    }
}

impl Drop for Inner {
    fn drop(&mut self) {
        // If the queue is full, the writer sees the closed channel after it has drained the queue.
        drop(self.requests.try_send(Request::Stop));
        if let Some(writer) = self.writer.take() {
            let (gone, _) = sync_channel(1);
            self.requests = gone;
            if writer.join().is_err() {
                tracing::warn!("the history thread panicked");
            }
        }
    }
}

struct Writer {
    directory: PathBuf,
    kept_events: u64,
    waiting: Waiting,
    /// The time at which the waiting lines are stored.
    lines_due: Option<Instant>,
    dropped: Arc<AtomicU64>,
    losses: Losses,
    coverage: Coverage,
    store: Option<Store>,
}

impl Writer {
    fn run(mut self, queue: &Receiver<Request>) {
        self.store = Store::open(&self.directory, self.kept_events);
        self.coverage = self.with_store(|store| store.coverage()).unwrap_or_default();
        while let Some(request) = self.next(queue) {
            self.record_losses();
            match request {
                Request::Append(event) => {
                    self.coverage.advance(event.revision);
                    if self.with_store(|store| store.append(&event)) != Some(true) {
                        self.dropped.fetch_add(1, Ordering::Relaxed);
                        self.losses.dropped(event.revision);
                    }
                }
                Request::Checkpoint(revision) => {
                    self.coverage.advance(revision);
                    self.save_coverage();
                }
                Request::ReadAfter(cursor, reply) => {
                    // Without a page the reader sees a closed channel. The reader may also have gone.
                    drop(self.read_after(cursor).map(|page| reply.send(page)));
                }
                Request::LinesWait => {}
                Request::QueryAudit(query, reply) => {
                    self.keep_lines();
                    let found = self.with_store(|store| store.audit.query(&query)).unwrap_or_default();
                    // The reader may have gone.
                    drop(reply.send(found));
                }
                Request::Query(query, reply) => {
                    let events = self.with_store(|store| store.query(&query)).unwrap_or_default();
                    // The reader may have gone.
                    drop(reply.send(events));
                }
                Request::Stop => break,
            }
        }
        self.record_losses();
        self.keep_lines();
    }

    fn record_losses(&mut self) {
        if self.losses.move_to(&mut self.coverage) {
            self.save_coverage();
        }
    }

    fn save_coverage(&mut self) {
        let coverage = self.coverage.clone();
        self.with_store(|store| store.save_coverage(&coverage));
    }

    fn read_after(&mut self, cursor: Cursor) -> Option<Page> {
        let (events, expired) = match self.store {
            Some(_) => self.with_store(|store| Ok((store.read_after(cursor)?, store.expired()?)))?,
            None => (Vec::new(), Some(Gap { first: 1, last: self.coverage.through() })),
        };
        Some(Page { events, gaps: gaps::after(self.coverage.gaps().chain(expired), cursor) })
    }

    /// Returns the next request, and stores lines that have waited long enough. Returns `None` once all senders are dropped.
    fn next(&mut self, queue: &Receiver<Request>) -> Option<Request> {
        loop {
            let waiting = self.waiting.lock().unwrap_or_else(PoisonError::into_inner).len();
            if waiting == 0 {
                return queue.recv().ok();
            }
            let due = *self.lines_due.get_or_insert_with(|| clock::monotonic() + LINES_WAIT);
            let left = due.saturating_duration_since(clock::monotonic());
            if waiting >= MANY_LINES || left.is_zero() {
                self.keep_lines();
                continue;
            }
            match queue.recv_timeout(left) {
                Ok(request) => return Some(request),
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return None,
            }
        }
    }

    fn keep_lines(&mut self) {
        self.lines_due = None;
        let lines = std::mem::take(&mut *self.waiting.lock().unwrap_or_else(PoisonError::into_inner));
        let count = u64::try_from(lines.len()).unwrap_or(u64::MAX);
        let records = lines.iter().map(|line| muster_wire::audit_to_proto(line));
        if count > 0 && self.with_store(|store| store.audit.append(records)).is_none() {
            self.dropped.fetch_add(count, Ordering::Relaxed);
        }
    }

    /// Runs an operation on the store. A store that fails is moved aside, and the next call gets a new one.
    fn with_store<T>(&mut self, work: impl FnOnce(&mut Store) -> Result<T, store::StoreError>) -> Option<T> {
        let mut store = self.store.take()?;
        match store::survive(|| work(&mut store)) {
            Ok(done) => {
                self.store = Some(store);
                Some(done)
            }
            Err(error) => {
                tracing::warn!(%error, "the history store failed; reopening it");
                store.abandon();
                if !error.is_no_space() {
                    store::set_aside(&self.directory);
                }
                self.store = Store::open(&self.directory, self.kept_events);
                let kept = self.store.as_ref().and_then(|store| store::survive(|| store.coverage()).ok());
                self.coverage.lose_after(kept.unwrap_or_default().through());
                if let Some(Err(error)) =
                    self.store.as_ref().map(|store| store::survive(|| store.save_coverage(&self.coverage)))
                {
                    tracing::debug!(%error, "the gaps of the history were not stored");
                }
                None
            }
        }
    }
}
