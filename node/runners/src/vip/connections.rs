//! Lists the TCP connections of an address, and resets them before it is removed.
//!
//! Without the address, a server can no longer close them. A client that awaits a response sends nothing, so it would never
//! learn of the move.

#[cfg(test)]
mod tests;

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use nix::errno::Errno;
use nix::sys::socket::SockProtocol;

use super::client_list::Connection;
use super::device::{Device, IPV4, IPV6, Kernel};
use crate::task_clock;

// From linux/netlink.h, linux/sock_diag.h and linux/inet_diag.h.
const LIST: u16 = 20;
const DESTROY: u16 = 21;
const DUMP: u16 = 0x300;
const HEADER_BYTES: usize = 16;
const TCP: u8 = 6;
const ESTABLISHED: u32 = 1 << 1;
/// `inet_diag_sockid`: the ports, the local and the remote address, the interface and a cookie.
type SocketId = [u8; 48];

/// The size of the kernel's largest reply.
const REPLY_BYTES: usize = 32 << 10;
/// The longest delay of a move. It suffices for thousands of connections.
const LIMIT: Duration = Duration::from_millis(250);
/// The polling interval of [`await_idle`].
const IDLE_POLL: Duration = Duration::from_millis(5);

/// Returns at a moment without connections to the address, when they cannot be listed, or after `limit`.
pub(super) fn await_idle(address: IpAddr, limit: Duration) {
    let begin = task_clock::now();
    while begin.elapsed() < limit && established(address).is_ok_and(|open| !open.is_empty()) {
        std::thread::sleep(IDLE_POLL);
    }
}

/// Prevents new connections to the device's address, because clients connect again at once, and resets the existing ones.
pub(super) fn close_all(device: &Device) -> io::Result<()> {
    let stopped = device.stop_receiving();
    reset(device.address).and(stopped)
}

/// The established connections that have this local address.
pub(super) fn established(address: IpAddr) -> io::Result<Vec<Connection>> {
    let sockets = [list(IPV4, address)?, list(IPV6, address)?].concat();
    Ok(sockets.iter().filter_map(|(family, id)| connection_of(*family, id)).collect())
}

fn connection_of(family: u8, id: &SocketId) -> Option<Connection> {
    let port_at = |offset: usize| id[offset..].first_chunk().copied().map(u16::from_be_bytes);
    let remote = &id[20..];
    let client = if family == IPV4 {
        IpAddr::from(*remote.first_chunk::<4>()?)
    } else {
        IpAddr::from(*remote.first_chunk::<16>()?).to_canonical()
    };
    Some(Connection { port: port_at(0)?, client: SocketAddr::new(client, port_at(2)?) })
}

/// Resets the connections, and then those that were established meanwhile. It needs `CONFIG_INET_DIAG_DESTROY`.
fn reset(address: IpAddr) -> io::Result<()> {
    let kernel = Kernel::with(SockProtocol::NetlinkSockDiag)?;
    let begin = task_clock::now();
    loop {
        // A dual-stack socket with an IPv4 connection is listed under IPv6.
        let found = [list(IPV4, address)?, list(IPV6, address)?].concat();
        if found.is_empty() {
            return Ok(());
        }
        for (family, id) in found {
            if begin.elapsed() > LIMIT {
                return Err(io::ErrorKind::TimedOut.into());
            }
            let has_closed = |errno| matches!(errno, Errno::ENOENT | Errno::ESTALE);
            match kernel.ask(DESTROY, 0, &request(family, &id)) {
                Err(error) if error.raw_os_error().map(Errno::from_raw).is_some_and(has_closed) => {}
                outcome => outcome?,
            }
        }
    }
}

/// `inet_diag_req_v2`.
fn request(family: u8, id: &SocketId) -> Vec<u8> {
    [&[family, TCP, 0, 0][..], &ESTABLISHED.to_ne_bytes(), id].concat()
}

/// The established connections of one family that have this local address.
fn list(family: u8, address: IpAddr) -> io::Result<Vec<(u8, SocketId)>> {
    let local = match address {
        IpAddr::V4(v4) if family == IPV4 => v4.octets().to_vec(),
        IpAddr::V4(v4) => v4.to_ipv6_mapped().octets().to_vec(),
        IpAddr::V6(_) if family == IPV4 => return Ok(Vec::new()),
        IpAddr::V6(v6) => v6.octets().to_vec(),
    };
    let kernel = Kernel::with(SockProtocol::NetlinkSockDiag)?;
    kernel.send(LIST, DUMP, &request(family, &[0; 48]))?;
    let mut found = Vec::new();
    let mut buffer = vec![0; REPLY_BYTES];
    loop {
        let mut rest = kernel.receive(&mut buffer)?;
        while !rest.is_empty() {
            // The list ends with a message of another type, also after an error.
            let Some((id, length)) = socket_in(rest) else { return Ok(found) };
            if id[4..].starts_with(&local) {
                found.push((family, id));
            }
            rest = rest.get(length.next_multiple_of(4)..).unwrap_or_default();
        }
    }
}

/// Returns the socket and the length of the first message, if that is an `inet_diag_msg`.
fn socket_in(messages: &[u8]) -> Option<(SocketId, usize)> {
    let length = usize::try_from(u32::from_ne_bytes(*messages.first_chunk()?)).ok()?;
    let is_socket = messages.get(4..6)? == LIST.to_ne_bytes();
    let id = messages.get(HEADER_BYTES + 4..length)?.first_chunk()?;
    is_socket.then_some((*id, length))
}
