//! Serves DNS on `dns.listen`.
//!
//! The server is optional, so a failure here never stops the agent: it is reported as a problem of the node, and retried.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures::future::join_all;
use muster_api::handles::Handles;
use muster_base::clock;
use muster_config::Config;
use muster_core::id::NodeName;
use muster_core::problem::{Problem, kind};
use muster_core::state::State;
use muster_dns::server::{Backend, Limits, Listener};
use muster_dns::{Freshness, NameIndex, Outcome, Transport, View, Zone};
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;

use super::freshness;

/// The interval at which a failed step is retried.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

pub(crate) async fn run(config: Config, handles: Handles, stop: CancellationToken) {
    if config.dns.listen.is_empty() {
        return;
    }
    let zone = NodeName::new(&handles.name).ok().and_then(|node| Zone::new(&config.dns.domain, node));
    let Some(zone) = zone else {
        return report(
            &handles,
            [format!("cannot serve the zone {:?}; change dns.domain", config.dns.domain)],
        );
    };
    let server = Arc::new(Server::new(handles, zone, config.dns.listen));
    tokio::join!(stop.run_until_cancelled(track_freshness(&server.handles)), run_thread(&server, &stop));
}

/// Keeps `current_until` of the DNS status up to date.
async fn track_freshness(handles: &Handles) {
    loop {
        let previous = handles.dns.lock().current_until;
        let deadline = freshness::current_until(handles, previous).await;
        handles.dns.lock().current_until = deadline;
        tokio::time::sleep(freshness::interval(handles)).await;
    }
}

/// Queries come from unauthenticated clients. On a thread of their own, they use at most one CPU and do not delay the controller.
async fn run_thread(server: &Arc<Server>, stop: &CancellationToken) {
    while !stop.is_cancelled() {
        match start_thread(Arc::clone(server), stop.clone()) {
            Ok(ended) => {
                if ended.await.is_ok() {
                    return;
                }
                report(
                    &server.handles,
                    ["has crashed and is being restarted; see the agent's log".to_owned()],
                );
            }
            Err(error) => {
                report(
                    &server.handles,
                    [format!("cannot start: {error}; check the agent's resource limits")],
                );
            }
        }
        stop.run_until_cancelled(tokio::time::sleep(RETRY_INTERVAL)).await;
    }
}

/// The returned channel receives a value once the sockets are closed after `stop`.
fn start_thread(server: Arc<Server>, stop: CancellationToken) -> io::Result<oneshot::Receiver<()>> {
    let (ended, has_ended) = oneshot::channel();
    std::thread::Builder::new().name("dns".into()).spawn(move || {
        match tokio::runtime::Builder::new_current_thread().enable_all().build() {
            Ok(runtime) => {
                let listeners = join_all(server.addresses.iter().map(|address| server.listen(*address)));
                runtime.block_on(stop.run_until_cancelled(listeners));
                ended.send(()).unwrap_or_default();
            }
            Err(error) => tracing::error!(%error, "failed to start the runtime of the DNS server"),
        }
    })?;
    Ok(has_ended)
}

/// Replaces the server's problems. Each reason continues the sentence "the DNS server of NODE".
fn report(handles: &Handles, reasons: impl IntoIterator<Item = String>) {
    let problem = |reason| Problem::new(kind::DNS, format!("the DNS server of {} {reason}", handles.name));
    handles.problems.set("dns", reasons.into_iter().map(problem).collect());
}

struct Server {
    handles: Handles,
    zone: Arc<Zone>,
    addresses: Vec<SocketAddr>,
    index: Mutex<Arc<NameIndex>>,
    /// The reason for each address that is not bound.
    failures: Mutex<BTreeMap<SocketAddr, String>>,
}

impl Server {
    fn new(handles: Handles, zone: Zone, addresses: Vec<SocketAddr>) -> Self {
        {
            let mut counters = handles.dns.lock();
            counters.listening = addresses.iter().map(|address| (*address, false)).collect();
            // A series that starts at zero lets `rate` see its first increment.
            for transport in Transport::ALL {
                counters
                    .queries
                    .extend(Outcome::ALL.map(|outcome| ((transport.as_str(), outcome.as_str()), 0)));
            }
        }
        Self { handles, zone: Arc::new(zone), addresses, index: Mutex::default(), failures: Mutex::default() }
    }

    /// The index is built by the first query after a change of the topology, so an idle server costs nothing.
    fn index_of(&self, state: &State) -> Arc<NameIndex> {
        let mut index = self.index.lock().unwrap_or_else(PoisonError::into_inner);
        if !index.is_valid_for(state) {
            *index = Arc::new(NameIndex::new(state));
        }
        Arc::clone(&index)
    }

    async fn listen(self: &Arc<Self>, address: SocketAddr) {
        let listener = loop {
            match Listener::bind(address) {
                Ok(listener) => break listener,
                Err(error) => self.set_failure(address, Some(bind_failure(address, &error))),
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        };
        self.set_failure(address, None);
        tracing::info!(%address, "the DNS server is listening");
        match listener.serve(self.clone(), Limits::DEFAULT).await {}
    }

    fn set_failure(&self, address: SocketAddr, reason: Option<String>) {
        self.handles.dns.lock().listening.insert(address, reason.is_none());
        let mut failures = self.failures.lock().unwrap_or_else(PoisonError::into_inner);
        failures.remove(&address);
        failures.extend(reason.map(|reason| (address, reason)));
        report(&self.handles, failures.values().cloned());
    }
}

fn bind_failure(address: SocketAddr, error: &io::Error) -> String {
    let remedy = match error.kind() {
        io::ErrorKind::PermissionDenied => {
            "give the agent CAP_NET_BIND_SERVICE in a systemd drop-in, or use a port above 1023 in dns.listen"
        }
        io::ErrorKind::AddrInUse => "stop the program that uses the address, or change dns.listen",
        _ => "use an address of this host in dns.listen",
    };
    format!("cannot listen on {address}: {error}; {remedy}")
}

impl Backend for Server {
    fn view(&self) -> View {
        // Read before the state, so that the state is at least as new as this verdict.
        let freshness = match self.handles.dns.lock().current_until {
            None => Freshness::Starting,
            Some(until) if clock::monotonic() < until => Freshness::Current,
            Some(_) => Freshness::Stale,
        };
        let state = self.handles.published.state.borrow().clone();
        View { zone: Arc::clone(&self.zone), index: self.index_of(&state), state, freshness }
    }

    fn count_query(&self, transport: Transport, outcome: Outcome) {
        *self.handles.dns.lock().queries.entry((transport.as_str(), outcome.as_str())).or_default() += 1;
    }

    fn count_rejected_connection(&self) {
        self.handles.dns.lock().rejected_connections += 1;
    }
}
