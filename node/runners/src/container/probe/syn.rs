//! Tests whether a firewall admits TCP connections to a port, without opening one.
//!
//! A complete connection to a published port would reach a database, and MariaDB blocks a host after many that it closes unused. Only
//! the first segment is therefore sent. The kernel knows no socket for the response, and resets the connection.

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::os::fd::OwnedFd;
use std::time::Duration;

use nix::sys::socket::{AddressFamily, SockFlag, SockProtocol, SockType};
use tokio::net::UdpSocket;

use crate::task_clock;

/// The interval at which unanswered segments are sent again. A new port of a bridge may drop the first ones.
const RESEND_INTERVAL: Duration = Duration::from_millis(250);
/// The first of the dynamic ports, from which the source port is chosen.
const DYNAMIC_PORTS: u16 = 0xc000;
/// The length of a TCP header without options, and the number of that protocol.
const HEADER_BYTES: u16 = 20;
const PROTOCOL: u16 = 6;
/// The word with the header's length and the flag SYN.
const SYN: u16 = 0x5002;
/// The longest headers of IP and TCP.
const RESPONSE_BYTES: usize = 120;

/// Opens the raw socket for [`unanswered`] in this thread's network namespace.
pub(super) fn socket() -> io::Result<OwnedFd> {
    let flags = SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK;
    Ok(nix::sys::socket::socket(AddressFamily::Inet, SockType::Raw, flags, SockProtocol::Tcp)?)
}

/// Returns the ports from which no segment has arrived within `limit`.
pub(super) async fn unanswered(
    socket: OwnedFd,
    host: Ipv4Addr,
    mut ports: BTreeSet<u16>,
    limit: Duration,
) -> io::Result<BTreeSet<u16>> {
    // A raw socket takes the same calls as one for datagrams.
    let socket = UdpSocket::from_std(socket.into())?;
    match socket.connect((host, 0)).await {
        Err(error) if error.kind() == io::ErrorKind::NetworkUnreachable => return Ok(ports),
        connected => connected?,
    }
    let IpAddr::V4(own) = socket.local_addr()?.ip() else { return Err(io::ErrorKind::Unsupported.into()) };
    let [high, low, ..] =
        getrandom::u32().map_err(|error| io::Error::other(error.to_string()))?.to_be_bytes();
    let own_port = u16::from_be_bytes([high, low]) | DYNAMIC_PORTS;
    let begin = task_clock::now();
    while !ports.is_empty() && begin.elapsed() < limit {
        for port in &ports {
            // A firewall's rejection of one segment is the error of the next call, which then sends nothing.
            let segment = segment((own, own_port), (host, *port));
            if socket.send(&segment).await.is_err() {
                let _rejected = socket.send(&segment).await;
            }
        }
        let receive = async {
            let mut packet = [0; RESPONSE_BYTES];
            while !ports.is_empty() {
                if let Ok(length) = socket.recv(&mut packet).await
                    && let Some((from, to)) = packet.get(..length).and_then(ports_of)
                    && to == own_port
                {
                    ports.remove(&from);
                }
            }
        };
        let _late = task_clock::timeout(RESEND_INTERVAL, receive).await;
    }
    Ok(ports)
}

/// The first segment of a connection (RFC 9293, section 3.1).
fn segment((from, from_port): (Ipv4Addr, u16), (to, to_port): (Ipv4Addr, u16)) -> Vec<u8> {
    let header = |checksum: u16| [from_port, to_port, 0, 1, 0, 0, SYN, u16::MAX, checksum, 0];
    let addresses = [from, to].into_iter().flat_map(|address| {
        let [a, b, c, d] = address.octets();
        [u16::from_be_bytes([a, b]), u16::from_be_bytes([c, d])]
    });
    let sum = addresses.chain([PROTOCOL, HEADER_BYTES]).chain(header(0)).fold(0_u16, |sum, word| {
        let (sum, has_carry) = sum.overflowing_add(word);
        sum + u16::from(has_carry)
    });
    header(!sum).into_iter().flat_map(u16::to_be_bytes).collect()
}

/// The source port and the destination port of the segment in an IPv4 packet.
fn ports_of(packet: &[u8]) -> Option<(u16, u16)> {
    let &[a, b, c, d] = packet.get(usize::from(packet.first()? & 0xf) * 4..)?.first_chunk()?;
    Some((u16::from_be_bytes([a, b]), u16::from_be_bytes([c, d])))
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn open_and_closed_ports_respond_and_no_connection_is_accepted() {
        let Ok(raw) = socket() else { return muster_test_support::skip_or_panic("needs root") };
        let [listener, closed] = [(); 2].map(|()| TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap());
        let ports = [&listener, &closed].map(|it| it.local_addr().unwrap().port());
        drop(closed);
        let blocked = unanswered(raw, Ipv4Addr::LOCALHOST, ports.into(), muster_test_support::PATIENCE).await;
        assert_eq!(blocked.unwrap(), BTreeSet::new());
        listener.set_nonblocking(true).unwrap();
        assert_eq!(listener.accept().unwrap_err().kind(), io::ErrorKind::WouldBlock);
    }
}
