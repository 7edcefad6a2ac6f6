//! Write load, and the two safety checks: no acknowledged row is lost, and two servers are never writable at once.
//!
//! Every host has its own clients, which connect only to the local server. They ignore Muster's routing, so they also reach a
//! former primary that is cut off from the network.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use muster_harness::client::{self, Repeated};
use muster_harness::wait::{self, Moment};
use muster_harness::{Cluster, HarnessError, Host};
use muster_test_support::PATIENCE;

use super::{Database, Login, PORT, Session};
use crate::expect::ensure_safe;
use crate::stage::TestResult;

/// The pause between two statements of one client.
const PERIOD: Duration = Duration::from_millis(20);
/// The additional pause while the local server is down or a standby.
const IDLE: Duration = Duration::from_millis(50);
/// The number of rows that [`Writer::progress`] waits for.
const PROGRESS_ROWS: usize = 10;

/// An acknowledged row.
#[derive(Clone, Debug)]
pub struct Ack {
    pub id: u64,
    /// The node that acknowledged it.
    pub node: String,
    pub sent: Moment,
    pub received: Moment,
}

/// An interval during which a server was certainly out of recovery: from the first such response on a connection until the
/// last such request was sent. A server cannot return to recovery without closing its connections.
#[derive(Clone, Debug)]
struct Writable {
    node: String,
    from: Moment,
    to: Moment,
}

#[derive(Default)]
struct Shared {
    stopped: AtomicBool,
    next_id: AtomicU64,
    acks: Mutex<Vec<Ack>>,
    writable: Mutex<Vec<Writable>>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Inserts rows into the table `acknowledged` on every server that accepts them, until it is dropped.
pub struct Writer {
    shared: Arc<Shared>,
    threads: Vec<Repeated>,
}

impl Writer {
    /// Creates the table, starts clients on all hosts, and waits for the first rows.
    pub fn start(cluster: &Cluster, db: &Database) -> Result<Self, HarnessError> {
        let create = "DROP TABLE IF EXISTS acknowledged; CREATE TABLE acknowledged (id bigint PRIMARY KEY)";
        db.sql(cluster, &db.primary(cluster)?, create)?;
        let mut writer = Self { shared: Arc::default(), threads: Vec::new() };
        cluster.hosts().iter().try_for_each(|host| writer.add(host))?;
        writer.progress()?;
        Ok(writer)
    }

    /// Starts the clients of one host. One writes; the other only watches, because a commit can wait indefinitely.
    pub fn add(&mut self, host: &Host) -> TestResult {
        let ip = host.address().parse().map_err(|_| HarnessError::broken("the host has no IP address"))?;
        for writes in [true, false] {
            let (shared, node) = (Arc::clone(&self.shared), host.name().to_owned());
            self.threads.push(Repeated::with_pause(host.namespace(), IDLE, move || {
                // Connections are expected to fail; the next call opens another one.
                shared.serve(&node, SocketAddr::new(ip, PORT), writes).ok();
            }));
        }
        Ok(())
    }

    /// All acknowledged rows so far.
    pub fn acks(&self) -> Vec<Ack> {
        lock(&self.shared.acks).clone()
    }

    /// Waits until rows that are sent from now on are acknowledged, and returns the node that acknowledged the last one.
    pub fn progress(&self) -> Result<String, HarnessError> {
        let start = Moment::now();
        wait::until(PATIENCE, "new rows to be acknowledged", || {
            let acks = lock(&self.shared.acks);
            let new: Vec<&Ack> = acks.iter().rev().take_while(|ack| ack.sent > start).collect();
            let last = new.first().filter(|_| new.len() >= PROGRESS_ROWS);
            last.map(|ack| ack.node.clone()).ok_or_else(|| format!("the last row is {:?}", acks.last()))
        })
    }

    /// The longest time between two acknowledgements that ended after `start`.
    pub fn outage_since(&self, start: Moment) -> Duration {
        let acks = self.acks();
        let gaps = acks.windows(2).filter(|pair| pair[1].received > start);
        gaps.map(|pair| pair[1].received.since(pair[0].received)).max().unwrap_or_default()
    }

    /// The acknowledged rows that a node does not have.
    pub fn missing_on(&self, cluster: &Cluster, node: &str) -> Result<Vec<Ack>, HarnessError> {
        let mut acks = self.acks();
        let rows = Session::open(cluster, node, &Login::default())?.rows("SELECT id FROM acknowledged")?;
        let present: BTreeSet<u64> = rows.iter().filter_map(|row| row.first()?.parse().ok()).collect();
        acks.retain(|ack| !present.contains(&ack.id));
        Ok(acks)
    }

    /// Exempts the time until now from [`Self::check_no_overlap`] for a node that the test itself has made writable.
    pub fn excuse(&self, node: &str) {
        let now = Moment::now();
        for interval in lock(&self.shared.writable).iter_mut().filter(|interval| interval.node == node) {
            interval.from = now;
        }
    }

    /// Fails if two nodes were ever writable at the same time.
    pub fn check_no_overlap(&self) -> TestResult {
        let all = lock(&self.shared.writable).clone();
        for (index, a) in all.iter().enumerate() {
            let overlaps = |b: &&Writable| a.node != b.node && a.from.max(b.from) < a.to.min(b.to);
            if let Some(b) = all[index + 1..].iter().find(overlaps) {
                return Err(HarnessError::safety(format!(
                    "two primaries were writable at once: {a:?} and {b:?}"
                )));
            }
        }
        Ok(())
    }

    /// Waits for new rows, then checks that the primary has every acknowledged row and that there never were two primaries.
    pub fn verify(&self, cluster: &Cluster, db: &Database) -> TestResult {
        let progress = self.progress();
        // A case that fails for lack of progress may be repeated after a stall, so that failure must not hide two primaries.
        self.check_no_overlap()?;
        let primary = progress.map_err(|error| db.with_logs(cluster, &error))?;
        let missing = self.missing_on(cluster, &primary)?;
        let (count, first) = (missing.len(), missing.first());
        ensure_safe(
            count == 0,
            format!("{count} acknowledged rows are missing on {primary}; the first is {first:?}"),
        )?;
        self.check_no_overlap()
    }

    /// Ends the load.
    pub fn stop(&self) {
        self.shared.stopped.store(true, Ordering::Relaxed);
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        self.stop();
    }
}

impl Shared {
    /// Uses one connection until it fails or the writer is dropped.
    fn serve(&self, node: &str, server: SocketAddr, writes: bool) -> TestResult {
        let stopped = |_| self.stopped.load(Ordering::Relaxed);
        let stream = client::connect(server).map_err(HarnessError::io("connecting"))?;
        let mut session = Session::over(stream, &Login::default(), &stopped)?;
        let is_primary = |session: &mut Session| {
            session.rows_unless("SELECT pg_is_in_recovery()", &stopped).map(|rows| rows == [["f"]])
        };
        while !is_primary(&mut session)? {
            wait::pass(IDLE);
        }
        let interval = {
            let (mut all, now) = (lock(&self.writable), Moment::now());
            all.push(Writable { node: node.to_owned(), from: now, to: now });
            all.len() - 1
        };
        loop {
            let sent = Moment::now();
            if writes {
                let id = self.next_id.fetch_add(1, Ordering::Relaxed);
                session.rows_unless(&format!("INSERT INTO acknowledged VALUES ({id})"), &stopped)?;
                let mut acks = lock(&self.acks);
                acks.push(Ack { id, node: node.to_owned(), sent, received: Moment::now() });
            } else if !is_primary(&mut session)? {
                return Ok(());
            }
            lock(&self.writable)[interval].to = sent;
            wait::pass(PERIOD);
        }
    }
}
