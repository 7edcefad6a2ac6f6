//! Reads the cluster status once for all dashboards and `GET /v1/watch` streams of a process.
//!
//! ```text
//!   agents ──▶ read (hedged) ──▶ poller (paced; woken by events) ──▶ latest state ──▶ pages and streams
//! ```
//!
//! The load on the cluster does not depend on the number of readers, and is zero without readers. A snapshot contains only
//! data that the viewer role may read, so every session may see it.

mod change;
mod pace;
mod poller;
mod read;
mod snapshot;

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use muster_commands::failure::Failure;
use muster_view::watch::Tick;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

pub use self::snapshot::Snapshot;
use super::{Connection, execute};

/// The poller continues for this long after its last use, so that a page reload keeps the history of lease headroom.
const LINGER: Duration = Duration::from_secs(15);

/// A shared, regularly refreshed view of the cluster. Clones share one poller.
#[derive(Clone)]
pub struct Feed {
    shared: Arc<Shared>,
    /// Aborts the poller when the last clone is dropped.
    poller: Arc<Mutex<Option<Box<dyn Send>>>>,
}

/// The state that the poller shares with its readers.
struct Shared {
    connection: Connection,
    latest: watch::Sender<Latest>,
    last_use: Mutex<Instant>,
    /// Wakes an idle poller.
    wanted: Notify,
}

/// The outcome of the most recent reads.
#[derive(Clone, Default)]
pub(super) struct Latest {
    /// The result of the last successful read; `None` before the first one and while the poller is idle.
    pub snapshot: Option<Arc<Snapshot>>,
    /// Set if the last read failed.
    failure: Option<Arc<Failure>>,
}

impl Feed {
    /// Creates a feed. The connection is not used until the feed is.
    pub fn new(connection: Connection) -> Self {
        let latest = watch::Sender::new(Latest::default());
        let shared =
            Shared { connection, latest, last_use: Mutex::new(Instant::now()), wanted: Notify::new() };
        Self { shared: Arc::new(shared), poller: Arc::default() }
    }

    /// Returns the latest snapshot, or waits for the next one if the latest is overdue. Without a quorum, the snapshot is an
    /// agent's local state, and `status.cluster.stale` is set.
    ///
    /// # Errors
    /// The failure of the last read, if no agent supplied a status.
    pub async fn current(&self) -> Result<Arc<Snapshot>, Failure> {
        let mut latest = self.subscribe();
        loop {
            let outcome = latest.borrow_and_update().outcome();
            if let Some(outcome) = outcome {
                return outcome;
            }
            if latest.changed().await.is_err() {
                return Err(Failure::Ended { message: "the server is stopping".to_owned(), hint: None });
            }
        }
    }

    /// Returns a receiver that keeps the poller running for as long as it exists.
    pub(super) fn subscribe(&self) -> watch::Receiver<Latest> {
        let receiver = self.shared.latest.subscribe();
        self.shared.record_use();
        self.poller.lock().unwrap_or_else(PoisonError::into_inner).get_or_insert_with(|| {
            let shared = Arc::clone(&self.shared);
            Box::new(execute::spawn(move || poller::run(shared)))
        });
        self.shared.wanted.notify_one();
        receiver
    }
}

impl Shared {
    fn record_use(&self) {
        *self.last_use.lock().unwrap_or_else(PoisonError::into_inner) = Instant::now();
    }

    fn is_in_use(&self) -> bool {
        if self.latest.receiver_count() > 0 {
            self.record_use();
        }
        self.last_use.lock().unwrap_or_else(PoisonError::into_inner).elapsed() < LINGER
    }
}

impl Latest {
    /// Describes the snapshot and its age; `None` if there is no snapshot.
    pub fn tick(&self) -> Option<Tick> {
        let tick = self.snapshot.as_ref()?.tick();
        Some(match &self.failure {
            Some(failure) => Tick { stale: true, reason: Some(failure.to_string()), ..tick },
            None => tick,
        })
    }

    /// Returns the response for a reader; `None` if the reader has to wait for the read in progress.
    fn outcome(&self) -> Option<Result<Arc<Snapshot>, Failure>> {
        match &self.failure {
            Some(failure) => Some(Err(Failure::Remote {
                code: failure.code().to_owned(),
                message: failure.to_string(),
                hint: failure.hint(),
                exit: failure.exit(),
                reason: failure.reason(),
            })),
            None => self.snapshot.clone().filter(|snapshot| !snapshot.is_overdue()).map(Ok),
        }
    }
}
