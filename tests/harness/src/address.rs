//! An address that moves, seen from outside: by a client that never stops, and from within each host.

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

/// Nobody listens there: a host that has the address says so at once.
const PORT: u16 = 9;
/// Then the client asks anew: lost packets are sent again after a second only.
const KNOCK_TIMEOUT: Duration = Duration::from_millis(2);

/// Whether a host answers there in time.
///
/// # Errors
/// What happened instead.
pub fn knock(address: IpAddr, limit: Duration) -> Result<(), String> {
    match TcpStream::connect_timeout(&SocketAddr::new(address, PORT), limit) {
        Err(error) if error.kind() != ErrorKind::ConnectionRefused => Err(error.to_string()),
        Ok(_) | Err(_) => Ok(()),
    }
}

/// Asks again and again, from the switch.
#[derive(Debug)]
pub struct Knocking {
    answered: Arc<Mutex<Vec<Moment>>>,
    _thread: Repeated,
}

impl Knocking {
    /// Begins.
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

    /// The last answer before a moment, if there was one, and the first after it.
    ///
    /// # Errors
    /// When none comes.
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

/// Stamps for a service of that name on each host, for as long as the host's kernel has the address.
#[must_use]
pub fn stamp(cluster: &Cluster, service: &str, address: IpAddr) -> Vec<Repeated> {
    let watchers = cluster.hosts().iter().map(|host| {
        let name = format!("{}/{service}.{}.0", cluster.stamps().directory().display(), host.name());
        let has_it = move || UdpSocket::bind((address, 0)).is_ok();
        let mut file = None;
        Repeated::with_pause(host.namespace(), PERIOD, move || {
            // Between two looks: this thread may be held up anywhere.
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
