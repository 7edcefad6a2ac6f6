//! Ends the connections of the previous holder, which cannot reset them after a crash.
//!
//! Each client of the [`ClientList`] gets a tickle ACK. It responds with the sequence numbers that this host's kernel needs for a reset.
//! A connection that this host knows is not affected.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::{AsRawFd, OwnedFd};
use std::time::Duration;

use muster_base::clock;
use muster_guard::lan::segment;
use nix::sys::socket::{
    AddressFamily, MsgFlags, SockFlag, SockProtocol, SockType, SockaddrStorage, sendto, socket,
};
use tokio::time::Instant;

use super::client_list::{self, ClientList, Connection};

/// The times of the rounds. Linux responds at most twice a second, and a router or a cloud may take seconds to move the address.
const ROUNDS_MS: [u64; 8] = [20, 600, 1200, 2500, 5000, 10_000, 20_000, 40_000];
/// The holder pauses after this many segments, so that it keeps answering neighbours and the guard.
const BATCH: usize = 128;
const BATCH_PAUSE: Duration = Duration::from_millis(4);

/// The tickle ACKs that are still to be sent.
pub(super) struct Tickles {
    address: IpAddr,
    socket: OwnedFd,
    connections: Vec<Connection>,
    begin: Instant,
    round: usize,
    /// The number of connections that this round has covered.
    sent: usize,
    next: Option<Instant>,
}

impl Tickles {
    /// Returns `None` if this host knows no connection of the previous holder.
    pub fn start(address: IpAddr, log: &dyn Fn(&str)) -> Option<Self> {
        let list = ClientList::read(std::env::var_os(client_list::VARIABLE)?.as_ref())?;
        let connections: Vec<_> =
            list.connections().filter(|it| it.client.is_ipv4() == address.is_ipv4()).collect();
        if connections.is_empty() {
            return None;
        }

        let socket = raw_socket(address)
            .inspect_err(|error| log(&format!("cannot end the connections of the previous host: {error}")))
            .ok()?;
        log(&format!("connections of the previous host to end: {}", connections.len()));
        let begin = clock::monotonic();
        Some(Self { address, socket, connections, begin, round: 0, sent: 0, next: start_of_round(begin, 0) })
    }

    /// Sends the segments that are due, and returns when to call again.
    pub fn send_due(&mut self) -> Option<Instant> {
        if clock::monotonic() < self.next? {
            return self.next;
        }

        for Connection { port, client } in self.connections.iter().skip(self.sent).take(BATCH) {
            let packet = segment::tickle(SocketAddr::new(self.address, *port), *client);
            let to = SockaddrStorage::from(SocketAddr::new(client.ip(), 0));
            let _is_repeated = sendto(self.socket.as_raw_fd(), &packet, &to, MsgFlags::MSG_DONTWAIT);
        }
        self.sent += BATCH;

        if self.sent < self.connections.len() {
            self.next = Some(clock::monotonic() + BATCH_PAUSE);
        } else {
            self.sent = 0;
            self.round += 1;
            self.next = start_of_round(self.begin, self.round);
        }
        self.next
    }
}

fn start_of_round(begin: Instant, round: usize) -> Option<Instant> {
    ROUNDS_MS.get(round).map(|ms| begin + Duration::from_millis(*ms))
}

fn raw_socket(address: IpAddr) -> io::Result<OwnedFd> {
    let family = if address.is_ipv4() { AddressFamily::Inet } else { AddressFamily::Inet6 };
    Ok(socket(family, SockType::Raw, SockFlag::SOCK_CLOEXEC, SockProtocol::Raw)?)
}
