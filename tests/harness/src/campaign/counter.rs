//! An exclusive Redis on storage shared by all hosts, and a client that increments a counter in it. A split brain would corrupt
//! the file or the count, and every acknowledged increment must survive a failover.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use crate::client::{RedisWatch, Repeated, connect};
use crate::{Cluster, HarnessError, wait};

const REDIS: &str = "/usr/bin/redis-server";
const PORT: u16 = 6379;
/// The maximum size of a response to `INCR`.
const ANSWER_BYTES: usize = 64;

/// The client's observations.
#[derive(Clone, Debug, Default)]
pub struct Count {
    /// The highest count that was acknowledged.
    pub acknowledged: u64,
    /// The number of increments that got a response.
    pub answered: u64,
    /// The number of increments that failed.
    pub failed: u64,
    /// Counts that decreased, or that exceeded the number of requests.
    pub violations: Vec<String>,
}

/// The service and its client.
#[derive(Debug)]
pub struct Counter {
    count: Arc<Mutex<Count>>,
    watch: RedisWatch,
    _client: Repeated,
}

impl Counter {
    /// Applies the service and starts the client. Returns `None` if Redis is not installed.
    ///
    /// # Errors
    /// If the service is rejected, or if Redis is missing and all tests are required.
    pub fn open(cluster: &Cluster) -> Result<Option<Self>, HarnessError> {
        if !Path::new(REDIS).is_file() {
            muster_test_support::skip(&format!("{REDIS} is missing: nobody counts"))
                .map_err(HarnessError::broken)?;
            return Ok(None);
        }
        let shared = cluster.dir().join("shared-storage");
        std::fs::create_dir_all(&shared).map_err(HarnessError::io("shared storage"))?;
        cluster.api().apply(&declaration(&shared))?;
        let hosts = cluster.hosts();
        let parsed = hosts.iter().map(|host| format!("{}:{PORT}", host.address()).parse());
        let servers: Vec<SocketAddr> =
            parsed.collect::<Result<_, _>>().map_err(|e| HarnessError::broken(format!("an address: {e}")))?;
        let count = Arc::new(Mutex::new(Count::default()));
        let inside = hosts.iter().map(|h| (h.name().to_owned(), h.namespace().to_owned())).collect();
        let watch = RedisWatch::start(inside, PORT);
        let client = client(&cluster.network().switch(), servers, Arc::clone(&count));
        Ok(Some(Self { count, watch, _client: client }))
    }

    /// The client's observations so far.
    #[must_use]
    pub fn count(&self) -> Count {
        self.count.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Waits until an increment succeeds again, and checks that two instances never responded at the same time.
    ///
    /// # Errors
    /// On a timeout or a split brain.
    pub fn check(&self, limit: Duration) -> Result<(), HarnessError> {
        let before = self.count().answered;
        wait::until(limit, "the counter to go on", || {
            let count = self.count();
            if count.answered > before { Ok(()) } else { Err(format!("{count:?}")) }
        })?;
        self.watch.check_no_overlap()
    }
}

fn declaration(shared: &Path) -> String {
    // Every increment is synced to the file before it is acknowledged.
    format!(
        "[[service]]\nname = \"counter\"\nmode = \"exclusive\"\nstop_timeout = \"5s\"\n[[service.task]]\n\
         name = \"server\"\n[service.task.exec]\ncommand = [{REDIS:?}, \"--port\", \"{PORT}\", \"--bind\", \
         \"0.0.0.0\", \"--protected-mode\", \"no\", \"--save\", \"\", \"--appendonly\", \"yes\", \
         \"--appendfsync\", \"always\", \"--dir\", {:?}]\n",
        shared.display().to_string()
    )
}

fn client(switch: &str, servers: Vec<SocketAddr>, count: Arc<Mutex<Count>>) -> Repeated {
    let (mut at, mut stream) = (0, None);
    Repeated::start(switch, move || {
        let asked = match stream.take() {
            Some(open) => Ok(open),
            None => connect(servers[at % servers.len()]),
        };
        let answered = asked.and_then(|mut open| increment(&mut open).map(|value| (open, value)));
        let mut count = count.lock().unwrap_or_else(PoisonError::into_inner);
        match answered {
            Ok((open, value)) => {
                count.see(value);
                stream = Some(open);
            }
            Err(_) => {
                count.failed += 1;
                at += 1;
            }
        }
    })
}

fn increment(stream: &mut TcpStream) -> std::io::Result<u64> {
    stream.write_all(b"*2\r\n$4\r\nINCR\r\n$5\r\ncount\r\n")?;
    let mut answer = [0; ANSWER_BYTES];
    let read = stream.read(&mut answer)?;
    let text = String::from_utf8_lossy(&answer[..read]).into_owned();
    // Any other response, such as 'LOADING', is an error.
    let number = text.strip_prefix(':').and_then(|rest| rest.trim().parse().ok());
    number.ok_or_else(|| std::io::Error::other(text))
}

impl Count {
    /// Records a returned count. There is only one client, so each count exceeds the previous one, and can skip at most one value
    /// per failed request.
    fn see(&mut self, value: u64) {
        let highest = self.answered + self.failed + 1;
        if value <= self.acknowledged || value > highest {
            let Self { acknowledged, .. } = self;
            self.violations
                .push(format!("the count went from {acknowledged} to {value}, of {highest} asked"));
        }
        self.acknowledged = self.acknowledged.max(value);
        self.answered += 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counter_rollback_or_jump_is_detected() {
        let mut count = Count::default();
        count.see(1);
        count.see(2);
        count.failed += 1;
        count.see(4);
        assert!(count.violations.is_empty());
        let good = count.clone();
        count.see(4);
        assert_eq!(count.violations.len(), 1);
        let mut count = good;
        count.see(9);
        assert_eq!(count.violations.len(), 1);
    }
}
