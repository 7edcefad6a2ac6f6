//! Reserves the loopback ports of a development cluster.
//!
//! An agent binds its ports some time after they are chosen, and releases them when it crashes. To keep other development
//! clusters from choosing them meanwhile, each port has a lock: an abstract Unix socket, which the kernel releases when
//! this process exits.

use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{self, UnixDatagram};
use std::time::Duration;

use muster_base::clock;

use super::DevError;

/// The distance between alternatives for a port. It exceeds the range that the largest cluster uses.
const STEP: usize = 200;
/// Linux assigns ports from here upwards to outgoing connections, which ignore the locks.
const FIRST_EPHEMERAL_PORT: u16 = 32768;
/// The time for which the port of an earlier run may still be in use.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(5);

/// An address that no other development cluster uses while this value exists.
#[derive(Debug)]
pub(super) struct Reservation {
    pub(super) address: SocketAddr,
    _lock: UnixDatagram,
}

impl Reservation {
    /// Reserves `preferred`, or the first free alternative.
    pub(super) fn near(ip: Ipv4Addr, preferred: u16) -> Result<Self, DevError> {
        let mut last = io::Error::from(io::ErrorKind::AddrInUse);
        for port in (preferred..FIRST_EPHEMERAL_PORT).step_by(STEP) {
            match Self::take(SocketAddr::from((ip, port))) {
                Ok(reservation) => return Ok(reservation),
                Err(error) => last = error,
            }
        }
        Err(DevError::io(format!("no free port on {ip}"))(last))
    }

    /// Reserves an address that a node of an existing cluster is known by. A killed agent leaves the process list shortly before
    /// the kernel closes its sockets, so a port in use is tried again.
    pub(super) fn exactly(address: SocketAddr) -> Result<Self, DevError> {
        let until = clock::monotonic() + RELEASE_TIMEOUT;
        loop {
            match Self::take(address) {
                Err(error) if error.kind() == io::ErrorKind::AddrInUse && clock::monotonic() < until => {
                    std::thread::sleep(Duration::from_millis(10));
                }
                taken => {
                    return taken.map_err(DevError::io(format!(
                        "the existing cluster in this directory needs {address}"
                    )));
                }
            }
        }
    }

    fn take(address: SocketAddr) -> io::Result<Self> {
        let name = net::SocketAddr::from_abstract_name(format!("muster-dev/{address}"))?;
        let lock = UnixDatagram::bind_addr(&name)?;
        TcpListener::bind(address)?;
        UdpSocket::bind(address)?;
        Ok(Self { address, _lock: lock })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reserved_port_is_not_chosen_again_before_it_is_bound() {
        let first = Reservation::near(Ipv4Addr::LOCALHOST, 7599).unwrap();
        let second = Reservation::near(Ipv4Addr::LOCALHOST, 7599).unwrap();
        assert_ne!(first.address, second.address);
        assert!(Reservation::exactly(first.address).is_err());
        TcpListener::bind(first.address).expect("the agent can bind a reserved port");
    }

    #[test]
    fn the_port_of_an_exiting_agent_is_awaited() {
        let address = Reservation::near(Ipv4Addr::LOCALHOST, 7598).unwrap().address;
        let agent = TcpListener::bind(address).unwrap();
        let waiting = std::thread::spawn(move || Reservation::exactly(address));
        std::thread::sleep(Duration::from_millis(50));
        drop(agent);
        assert_eq!(waiting.join().unwrap().unwrap().address, address);
    }
}
