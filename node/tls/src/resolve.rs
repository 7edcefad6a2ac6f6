//! Resolves the names of agents, and keeps their last addresses for an outage of the name server. An outdated address is
//! harmless, because the TLS handshake identifies the agent.
//!
//! A lookup cannot be cancelled. It runs on a thread of its own, because a runtime waits for its blocking pool when it stops.

use std::collections::BTreeMap;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

/// How long after the start of a lookup the previous addresses are used. It is a small part of the shortest connect timeout.
const REFRESH_TIME: Duration = Duration::from_millis(50);
/// The shortest interval between the lookups that [`is_resolved`] starts for one name.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// The maximum number of threads that wait for the name server. There is at most one for each name.
const MAX_LOOKUPS: usize = 256;
/// The number of names at which the results are forgotten. It exceeds the number of nodes of the largest cluster.
const MAX_NAMES: usize = 8192;

static SYSTEM: Resolver = Resolver::new(|address| address.to_socket_addrs().map(Iterator::collect));

/// Resolves HOST:PORT.
pub(crate) async fn resolve(address: &str) -> io::Result<Vec<SocketAddr>> {
    match address.parse() {
        Ok(known) => Ok(vec![known]),
        Err(_) => SYSTEM.resolve(address).await,
    }
}

/// Whether a connection to HOST:PORT is possible without the name server. If not, the name is resolved in the background.
#[must_use]
pub fn is_resolved(address: &str) -> bool {
    address.parse::<SocketAddr>().is_ok() || SYSTEM.is_resolved(address)
}

type Query = fn(&str) -> io::Result<Vec<SocketAddr>>;

struct Resolver {
    query: Query,
    names: Mutex<BTreeMap<String, watch::Receiver<Lookup>>>,
}

/// The latest lookup of a name.
#[derive(Clone)]
struct Lookup {
    began: Instant,
    is_running: bool,
    /// The result of the last lookup that succeeded.
    addresses: Vec<SocketAddr>,
    failure: String,
}

impl Resolver {
    const fn new(query: Query) -> Self {
        Self { query, names: Mutex::new(BTreeMap::new()) }
    }

    async fn resolve(&self, address: &str) -> io::Result<Vec<SocketAddr>> {
        let mut lookup = self.start_if(address, |_| true)?;
        let before = lookup.borrow().clone();
        let ended = async { drop(lookup.wait_for(|lookup| !lookup.is_running).await) };
        if before.addresses.is_empty() {
            ended.await;
        } else {
            let _late = timeout_at(before.began + REFRESH_TIME, ended).await;
        }
        let Lookup { addresses, failure, .. } = lookup.borrow().clone();
        if addresses.is_empty() { Err(io::Error::other(failure)) } else { Ok(addresses) }
    }

    fn is_resolved(&self, address: &str) -> bool {
        let is_due = |last: &Lookup| last.addresses.is_empty() && last.began.elapsed() >= RETRY_PAUSE;
        self.start_if(address, is_due).is_ok_and(|lookup| !lookup.borrow().addresses.is_empty())
    }

    /// Returns the latest lookup of a name. Starts a new one if there is none, or if it has ended and `is_due`.
    fn start_if(&self, address: &str, is_due: fn(&Lookup) -> bool) -> io::Result<watch::Receiver<Lookup>> {
        let mut names = self.names.lock().unwrap_or_else(PoisonError::into_inner);
        let is_busy = || names.values().filter(|lookup| lookup.borrow().is_running).count() >= MAX_LOOKUPS;
        let addresses = match names.get(address).map(|lookup| (lookup, lookup.borrow().clone())) {
            Some((lookup, last)) if last.is_running || !is_due(&last) || is_busy() => {
                return Ok(lookup.clone());
            }
            Some((_, last)) => last.addresses,
            None if is_busy() => {
                return Err(io::Error::other(format!(
                    "{MAX_LOOKUPS} earlier name lookups have not ended; check the host's name servers"
                )));
            }
            None => Vec::new(),
        };
        let (result, lookup) = watch::channel(Lookup {
            began: Instant::now(),
            is_running: true,
            addresses,
            failure: String::new(),
        });
        let query = self.query;
        let name = address.to_owned();
        std::thread::Builder::new().name("resolver".to_owned()).spawn(move || {
            let found = query(&name);
            result.send_modify(|lookup| {
                lookup.is_running = false;
                match found {
                    Ok(addresses) => lookup.addresses = addresses,
                    Err(error) => lookup.failure = error.to_string(),
                }
            });
        })?;
        if names.len() >= MAX_NAMES {
            names.retain(|_, lookup| lookup.borrow().is_running);
        }
        names.insert(address.to_owned(), lookup.clone());
        Ok(lookup)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hang(_: &str) -> io::Result<Vec<SocketAddr>> {
        loop {
            std::thread::park();
        }
    }

    fn at(host: u8) -> Vec<SocketAddr> {
        vec![([192, 0, 2, host], 1).into()]
    }

    #[tokio::test]
    async fn the_last_addresses_outlast_a_name_server_that_fails_or_hangs() {
        let fail: Query = |_| Err(io::Error::other("no such name"));
        let mut resolver = Resolver::new(fail);
        assert_eq!(resolver.resolve("n1:1").await.unwrap_err().to_string(), "no such name");
        let steps: [(Query, u8); 3] = [(|_| Ok(at(1)), 1), (|_| Ok(at(2)), 2), (fail, 2)];
        for (query, host) in steps {
            resolver.query = query;
            resolver.resolve("n1:1").await.unwrap();
            let mut lookup = resolver.start_if("n1:1", |_| false).unwrap();
            assert_eq!(lookup.wait_for(|lookup| !lookup.is_running).await.unwrap().addresses, at(host));
        }
        resolver.query = hang;
        assert_eq!(resolver.resolve("n1:1").await.unwrap(), at(2));
        assert!(resolver.is_resolved("n1:1") && !resolver.is_resolved("n2:1"));
    }

    #[test]
    fn a_name_has_one_lookup_at_a_time() {
        let resolver = Resolver::new(hang);
        let start = || resolver.start_if("n1:1", |_| true).unwrap();
        assert!(start().same_channel(&start()));
    }
}
