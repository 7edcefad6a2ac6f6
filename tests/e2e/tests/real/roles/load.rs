//! Clients that continuously try to write to every host, regardless of its role.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::Duration;

use muster_harness::{Cluster, wait};
use muster_test_support::PATIENCE;

use super::engine::{EXISTING_ROW, Engine};
use crate::expect::ensure_safe;
use crate::stage::TestResult;

/// The rows that one run of a client inserts.
const BATCH: u64 = 100;
/// The pause of a writer whose server accepted no row.
const PAUSE: Duration = Duration::from_millis(250);

#[derive(Default)]
struct Shared {
    is_stopped: AtomicBool,
    batches: AtomicU64,
    /// The protected rows, by the node that acknowledged them.
    rows: Mutex<BTreeMap<String, Vec<u64>>>,
}

impl Shared {
    fn rows(&self) -> MutexGuard<'_, BTreeMap<String, Vec<u64>>> {
        self.rows.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn write(&self, engine: Engine, namespace: &str, node: &str, address: &str) {
        while !self.is_stopped.load(Ordering::Relaxed) {
            let first = EXISTING_ROW + 1 + BATCH * self.batches.fetch_add(1, Ordering::Relaxed);
            let written = engine.write(namespace, address, first..first + BATCH);
            if written.is_empty() {
                wait::pass(PAUSE);
            }
            self.rows().entry(node.to_owned()).or_default().extend(written);
        }
    }
}

/// One writer for each host. They stop when this is dropped.
pub struct Load {
    engine: Engine,
    shared: Arc<Shared>,
    writers: Vec<JoinHandle<()>>,
}

impl Load {
    pub fn start(cluster: &Cluster, engine: Engine) -> Self {
        let shared = Arc::<Shared>::default();
        let writers = cluster.hosts().iter().map(|host| {
            let (shared, namespace) = (Arc::clone(&shared), cluster.network().switch());
            let (node, address) = (host.name().to_owned(), host.address().to_owned());
            std::thread::spawn(move || shared.write(engine, &namespace, &node, &address))
        });
        Self { engine, writers: writers.collect(), shared }
    }

    /// Adds a row that must never be lost.
    pub fn expect(&self, row: u64) {
        self.shared.rows().entry(String::new()).or_default().push(row);
    }

    /// Waits until a node has acknowledged a protected write that began after this call.
    pub fn progress(&self, node: &str) -> TestResult {
        let issued = EXISTING_ROW + BATCH * self.shared.batches.load(Ordering::Relaxed);
        wait::until_with_backoff(PATIENCE, &format!("{node} to acknowledge a protected write"), || {
            let last = self.shared.rows().get(node).and_then(|rows| rows.last().copied());
            last.filter(|last| *last > issued).map(drop).ok_or_else(|| format!("its last row is {last:?}"))
        })
    }

    /// Checks that a node has every protected row.
    pub fn check(&self, cluster: &Cluster, node: &str) -> TestResult {
        let protected: BTreeSet<u64> = self.shared.rows().values().flatten().copied().collect();
        let present = self.engine.rows(cluster, node)?;
        let lost: Vec<_> = protected.difference(&present).collect();
        let (count, first) = (protected.len(), lost.first());
        ensure_safe(
            lost.is_empty(),
            format!("{node} lacks {} of {count} protected rows, first {first:?}", lost.len()),
        )
    }

    /// Stops the writers, and returns the number of protected rows.
    pub fn stop(&mut self) -> usize {
        self.shared.is_stopped.store(true, Ordering::Relaxed);
        for writer in self.writers.drain(..) {
            wait::join_or_report(writer, "a writer");
        }
        self.shared.rows().values().map(Vec::len).sum()
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        self.stop();
    }
}
