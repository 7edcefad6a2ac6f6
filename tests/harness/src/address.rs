//! Observes a virtual IP, both from a client that probes continuously and from within each host.

use std::fs::File;
use std::io::{ErrorKind, Write};
use std::net::{IpAddr, SocketAddr, TcpStream, UdpSocket};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use muster_dev::demo_service::{PERIOD, Run, SUFFIX};
use muster_test_support::PATIENCE;

use super::client::Repeated;
use super::wait::{self, Moment};
use super::{Cluster, HarnessError};

/// A closed port, so a host that has the address refuses the connection at once.
const PORT: u16 = 9;
/// The client retries after this time, because TCP would retransmit a lost packet only after a second.
const KNOCK_TIMEOUT: Duration = Duration::from_millis(2);

/// Checks that a host responds at the address within `limit`.
///
/// # Errors
/// The connection error, unless it is a refusal.
pub fn knock(address: IpAddr, limit: Duration) -> Result<(), String> {
    match TcpStream::connect_timeout(&SocketAddr::new(address, PORT), limit) {
        Err(error) if error.kind() != ErrorKind::ConnectionRefused => Err(error.to_string()),
        Ok(_) | Err(_) => Ok(()),
    }
}

/// Probes an address continuously from the switch.
#[derive(Debug)]
pub struct AddressProber {
    answered: Arc<Mutex<Vec<Moment>>>,
    _thread: Repeated,
}

impl AddressProber {
    #[must_use]
    pub fn start(cluster: &Cluster, address: IpAddr) -> Self {
        let answered = Arc::new(Mutex::new(Vec::new()));
        let noted = Arc::clone(&answered);
        let thread = Repeated::with_pause(&cluster.network().switch(), PERIOD, move || {
            if knock(address, KNOCK_TIMEOUT).is_ok() {
                noted.lock().unwrap_or_else(PoisonError::into_inner).push(Moment::now());
            }
        });
        Self { answered, _thread: thread }
    }

    /// The last response before `moment` (or `moment` itself if there was none), and the first response after it.
    ///
    /// # Errors
    /// If no response arrives in time.
    pub fn around(&self, moment: Moment) -> Result<(Moment, Moment), HarnessError> {
        wait::until(PATIENCE, "the address to answer", || {
            let answered = self.answered.lock().unwrap_or_else(PoisonError::into_inner);
            let (before, after) = answered.split_at(answered.partition_point(|at| *at < moment));
            Ok((*before.last().unwrap_or(&moment), *after.first().ok_or("it is silent")?))
        })
    }
}

/// The middle of the gap before a run: a moment at which no host had the address.
#[must_use]
pub fn amid(run: &Run, gap: Duration) -> Moment {
    Moment(run.first_ns - u64::try_from(gap.as_nanos() / 2).unwrap_or_default())
}

/// Writes stamps under the given service name on each host, whenever that host's kernel has the address.
#[must_use]
pub fn stamp(cluster: &Cluster, service: &str, address: IpAddr) -> Vec<Repeated> {
    let watchers = cluster.hosts().iter().map(|host| {
        let name = format!("{}/{service}.{}.0", cluster.stamps().directory().display(), host.name());
        let has_it = move || UdpSocket::bind((address, 0)).is_ok();
        let mut file = None;
        Repeated::with_pause(host.namespace(), PERIOD, move || {
            // Check before and after reading the clock, because this thread may be preempted at any point.
            let (had, Moment(now), has) = (has_it(), Moment::now(), has_it());
            let open = file.take();
            if had && has {
                let open = open.map_or_else(|| File::create(format!("{name}.{now}{SUFFIX}")), Ok);
                let written = open.and_then(|mut open| open.write_all(&now.to_le_bytes()).map(|()| open));
                file = written.inspect_err(|error| eprintln!("{name}: {error}")).ok();
            }
        })
    });
    watchers.collect()
}
