//! Observes draining instances: waits for the load balancers and DNS servers, then counts connections. Each instance decides
//! from these observations when its drain ends (`instance/drain.rs`).

mod relay;
mod released_ports;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use muster_base::routing::Routers;
use muster_base::{blocking, clock};
use muster_core::id::{Generation, Revision, SlotId};
use muster_core::spec::{ServiceSpec, VipSpec};
use muster_core::state::State;
use tokio::sync::{Mutex, mpsc, watch};
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::task::AbortOnDropHandle;

use self::released_ports::ReleasedPorts;
use super::Options;
use crate::connections::{Counts, Namespace, Sockets, Table};
use crate::guard_link::GuardLink;

/// The shortest pause between two counts.
const PAUSE_MIN: Duration = Duration::from_millis(200);
/// The longest pause between two counts. On an overloaded host, a read is slow because it waits for a CPU, and a longer pause
/// would only delay the stop.
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// The shortest pause between two counts for virtual IPs, which are idle only between two requests.
const ADDRESS_PAUSE: Duration = Duration::from_millis(10);
/// The pause after a count that failed.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// After reading a table, the pause is this multiple of the time that it took: a large table must not occupy a core.
const PAUSE_FACTOR: u32 = 2;
/// Observations that the loop has not taken yet; observers wait when the queue is full.
const OBSERVATIONS_MAX: usize = 64;

/// The connections of a draining instance.
#[derive(Clone, Debug)]
pub(super) struct Subject {
    pub generation: Generation,
    pub spec: Arc<ServiceSpec>,
    /// The host ports that drain.
    pub ports: BTreeSet<u16>,
    pub loopback_address: Option<IpAddr>,
    /// The virtual IPs whose connections are awaited instead.
    pub addresses: Vec<IpAddr>,
    /// The virtual IPs whose connection attempts are passed to their next host.
    pub relayed: Vec<VipSpec>,
}

/// An observation of a drain.
#[derive(Debug)]
pub(super) enum Progress {
    /// All nodes that respond have seen the revocation, or no port is published or routed.
    Routed,
    /// The number of connections has changed, or cannot be determined.
    Counted(Result<Counts, String>),
    /// The virtual IPs may move: their relays run, and no connection is awaited.
    AddressesReady,
}

type Observation = (SlotId, Generation, Progress);

/// Runs one observer for each draining instance.
pub(super) struct Drainer {
    shared: Arc<Shared>,
    observers: BTreeMap<SlotId, (Subject, AbortOnDropHandle<()>)>,
    observations: mpsc::Receiver<Observation>,
    /// The ports of instances that have left, to which outdated load balancers may still connect.
    pub released_ports: ReleasedPorts,
}

struct Shared {
    guard: GuardLink,
    routers: Arc<dyn Routers>,
    state: watch::Receiver<Arc<State>>,
    observations: mpsc::Sender<Observation>,
    /// All instances without a port mapping share each read of the host's table.
    host: Mutex<Option<Sample>>,
}

/// One read of a table.
struct Sample {
    table: Arc<Table>,
    started: Instant,
    next_read: Instant,
}

impl Drainer {
    pub fn new(options: &Options, guard: GuardLink, state: &watch::Receiver<Arc<State>>) -> Self {
        let (sender, observations) = mpsc::channel(OBSERVATIONS_MAX);
        let routers = Arc::clone(&options.routers);
        let shared =
            Shared { guard, routers, state: state.clone(), observations: sender, host: Mutex::default() };
        Self {
            shared: Arc::new(shared),
            observers: BTreeMap::new(),
            released_ports: ReleasedPorts::default(),
            observations,
        }
    }

    /// Starts, keeps or stops the observer of a slot.
    pub fn keep(&mut self, slot: &SlotId, subject: Option<Subject>) {
        let Some(subject) = subject else {
            self.observers.remove(slot);
            return;
        };
        let is_same = |old: &Subject| old.generation == subject.generation && old.ports == subject.ports;
        if !self.observers.get(slot).is_some_and(|(old, _)| is_same(old)) {
            let observer = tokio::spawn(Arc::clone(&self.shared).observe(slot.clone(), subject.clone()));
            self.observers.insert(slot.clone(), (subject, AbortOnDropHandle::new(observer)));
        }
    }

    /// Returns the next observation of a drain that is still in progress. It is safe to cancel.
    pub async fn next(&mut self) -> Option<(SlotId, Progress)> {
        loop {
            let (slot, generation, progress) = self.observations.recv().await?;
            if self.observers.get(&slot).is_some_and(|(subject, _)| subject.generation == generation) {
                return Some((slot, progress));
            }
        }
    }
}

impl Shared {
    /// Returns `None` without a published or routed port: the fixed delay of a drain has a margin for DNS servers that lag.
    fn revision_to_await(&self, slot: &SlotId, subject: &Subject) -> Option<Revision> {
        let state = self.state.borrow();
        let current = state.services.get(&slot.service).map(|service| &service.spec);
        let is_balanced = current.into_iter().chain([&subject.spec]).any(|spec| spec.is_balanced());
        // A revocation changes the topology, and every node publishes such a revision.
        is_balanced.then_some(state.topology)
    }

    async fn observe(self: Arc<Self>, slot: SlotId, subject: Subject) {
        // The relays start first, so that the stop follows a moment without connections at once.
        if self.state.borrow().wants(&slot) {
            join_all(subject.relayed.iter().map(|vip| relay::start(&self.guard, vip))).await;
        }
        let is_front = !subject.addresses.is_empty();
        if is_front {
            until_idle(&subject.addresses).await;
        }
        let ready = (slot.clone(), subject.generation, Progress::AddressesReady);
        if self.observations.send(ready).await.is_err() || is_front {
            return;
        }

        if let Some(revision) = self.revision_to_await(&slot, &subject) {
            self.routers.await_revision(revision).await;
        }
        let mut progress = Progress::Routed;
        let mut counter = Counter::default();
        let mut reported = None;
        while self.observations.send((slot.clone(), subject.generation, progress)).await.is_ok()
            && !subject.ports.is_empty()
        {
            progress = loop {
                let counts = counter.count(&self, &slot, &subject).await.map_err(|error| error.to_string());
                if reported.as_ref() != Some(&counts) {
                    reported = Some(counts.clone());
                    break Progress::Counted(counts);
                }
                if counts.is_err() {
                    sleep(RETRY_PAUSE).await;
                }
            };
        }
    }
}

/// Returns at a moment when the host has no connection at these addresses, or when it cannot tell.
async fn until_idle(addresses: &[IpAddr]) {
    loop {
        let started = clock::monotonic();
        let Ok(Ok(table)) = blocking::run(|| Table::read(Namespace::Host)).await else { return };
        if !table.has_any_at(addresses) {
            return;
        }
        sleep((started.elapsed() * PAUSE_FACTOR).max(ADDRESS_PAUSE)).await;
    }
}

/// Counts the connections of one instance repeatedly.
#[derive(Default)]
struct Counter {
    /// Forgotten after an error.
    sockets: Option<Sockets>,
    containers: BTreeMap<Namespace, Option<Sample>>,
    previous: Counts,
}

impl Counter {
    /// One read can miss a connection, so a port is idle only when two reads in a row find none.
    async fn count(&mut self, shared: &Shared, slot: &SlotId, subject: &Subject) -> io::Result<Counts> {
        let sockets = match self.sockets.take() {
            Some(sockets) => sockets,
            None => Sockets::locate(slot, &subject.spec, &subject.ports, subject.loopback_address).await?,
        };
        let mut counts = Counts::new();
        for namespace in sockets.namespaces() {
            let now = clock::monotonic();
            let table = match namespace {
                Namespace::Host => read_after(&mut *shared.host.lock().await, namespace, now).await?,
                Namespace::Process(_) => {
                    read_after(self.containers.entry(namespace).or_default(), namespace, now).await?
                }
            };
            counts.extend(sockets.count(namespace, &table));
        }
        self.sockets = Some(sockets);
        let previous = std::mem::replace(&mut self.previous, counts.clone());
        for (port, count) in counts.iter_mut().filter(|(_, count)| **count == 0) {
            *count = previous.get(port).copied().unwrap_or_default();
        }
        Ok(counts)
    }
}

/// Returns a table whose read started after `time`. The wait for the next read sets the pace of the callers.
async fn read_after(
    last: &mut Option<Sample>,
    namespace: Namespace,
    time: Instant,
) -> io::Result<Arc<Table>> {
    match last {
        Some(sample) if sample.started > time => return Ok(Arc::clone(&sample.table)),
        Some(sample) => sleep_until(sample.next_read).await,
        None => {}
    }
    let started = clock::monotonic();
    let table = Arc::new(blocking::run(move || Table::read(namespace)).await.map_err(io::Error::other)??);
    let now = clock::monotonic();
    let next_read = now + ((now - started) * PAUSE_FACTOR).clamp(PAUSE_MIN, PAUSE_MAX);
    *last = Some(Sample { table: Arc::clone(&table), started, next_read });
    Ok(table)
}
