//! The listening sockets of the published and routed ports.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{Ipv6Addr, SocketAddr};
use std::ops::Bound;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::time::Instant;

use mio::net::TcpStream;
use mio::unix::SourceFd;
use mio::{Interest, Registry};
use nix::errno::Errno;
use nix::sys::socket::SockFlag;
use slab::Slab;
use socket2::{Domain, SockAddr, Socket, Type};

use super::{CLIENT_KEEPALIVE, PortId, Source};
use crate::control::{Address, MAX_SOCKETS};
use crate::log::Log;
use crate::table::RouteId;

/// The kernel lowers this to `net.core.somaxconn`.
const BACKLOG: i32 = 65_535;
/// The most connections that one socket accepts in a turn, so that a flood does not starve established connections.
const ACCEPTS_PER_TURN: usize = 32;

/// A client connection that was just accepted.
pub(super) struct Accepted {
    pub port: PortId,
    /// For a route this is a Unix socket. The relay makes only calls that apply to all stream sockets.
    pub socket: TcpStream,
    /// `None` for a route.
    pub peer: Option<SocketAddr>,
}

#[derive(Default)]
pub(super) struct Listeners {
    sockets: Slab<(Address, Socket)>,
    keys: BTreeMap<Address, usize>,
    /// The sockets of a predecessor, until the next table.
    adopted: BTreeMap<Address, Socket>,
    failures: BTreeMap<Address, i32>,
    /// Sockets on which connections may be queued.
    backlog: BTreeSet<usize>,
    /// Sockets whose last accept failed for lack of resources.
    paused: BTreeSet<usize>,
}

impl Listeners {
    pub fn len(&self) -> usize {
        self.sockets.len()
    }

    /// Returns the addresses that cannot be opened, with their error numbers.
    pub fn failures(&self) -> &BTreeMap<Address, i32> {
        &self.failures
    }

    /// Listens on exactly these addresses.
    pub fn set(&mut self, wanted: &BTreeSet<Address>, registry: &Registry, log: &mut Log, now: Instant) {
        self.adopted.retain(|address, _| wanted.contains(address) && !self.keys.contains_key(address));
        self.failures.retain(|address, _| wanted.contains(address));
        self.keys.retain(|address, key| {
            if !wanted.contains(address) {
                let (_, socket) = self.sockets.remove(*key);
                // Closing does not deregister a socket that a successor shares.
                registry.deregister(&mut SourceFd(&socket.as_raw_fd())).ok();
                log.write(now, format_args!("no longer listening on {address}"));
            }
            wanted.contains(address)
        });
        for address in wanted {
            if !self.keys.contains_key(address) {
                self.open(*address, registry, log, now);
            }
        }
    }

    /// Tries again to bind and to accept where that has failed.
    pub fn retry(&mut self, registry: &Registry, log: &mut Log, now: Instant) {
        self.backlog.append(&mut self.paused);
        for address in self.failures.keys().copied().collect::<Vec<_>>() {
            self.open(address, registry, log, now);
        }
    }

    fn open(&mut self, address: Address, registry: &Registry, log: &mut Log, now: Instant) {
        let entry = self.sockets.vacant_entry();
        let key = entry.key();
        let opened = self.adopted.remove(&address).map_or_else(|| bind(address), Ok).and_then(|socket| {
            registry.register(
                &mut SourceFd(&socket.as_raw_fd()),
                Source::Listener(key).token(),
                Interest::READABLE,
            )?;
            Ok(socket)
        });
        match opened {
            Ok(socket) => {
                entry.insert((address, socket));
                self.keys.insert(address, key);
                self.failures.remove(&address);
                log.write(now, format_args!("listening on {address}"));
            }
            Err(error) => {
                let errno = error.raw_os_error().unwrap_or_default();
                let has_no_ipv6 = matches!(address, Address::Tcp(tcp) if tcp.ip() == Ipv6Addr::UNSPECIFIED)
                    && Errno::from_raw(errno) == Errno::EAFNOSUPPORT;
                if !has_no_ipv6 && self.failures.insert(address, errno) != Some(errno) {
                    log.write(now, format_args!("cannot listen on {address}: {error}"));
                }
            }
        }
    }

    /// Duplicates the next sockets for a successor, and returns the last one's address.
    pub fn share(&self, after: Option<Address>) -> io::Result<(Option<Address>, Vec<OwnedFd>)> {
        let range = (after.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded);
        let mut last = None;
        let mut sockets = Vec::new();
        for (address, key) in self.keys.range(range).take(MAX_SOCKETS) {
            sockets.push(self.sockets[*key].1.as_fd().try_clone_to_owned()?);
            last = Some(*address);
        }
        Ok((last, sockets))
    }

    pub fn adopt(&mut self, sockets: Vec<OwnedFd>) -> io::Result<()> {
        for socket in sockets.into_iter().map(Socket::from) {
            let local = socket.local_addr()?;
            let route = local.as_abstract_namespace().and_then(RouteId::from_abstract_name);
            let address = route.map(Address::Route).or(local.as_socket().map(Address::Tcp));
            self.adopted.insert(address.ok_or(io::ErrorKind::InvalidInput)?, socket);
        }
        Ok(())
    }

    pub fn note_backlog(&mut self, key: usize) {
        self.backlog.insert(key);
    }

    pub fn has_backlog(&self) -> bool {
        !self.backlog.is_empty()
    }

    /// Returns the sockets on which connections may be queued, once for each accept that a turn allows.
    pub fn accept_turns(&self) -> impl Iterator<Item = usize> + use<> {
        let keys: Vec<usize> = self.backlog.iter().copied().collect();
        keys.into_iter().flat_map(|key| std::iter::repeat_n(key, ACCEPTS_PER_TURN))
    }

    /// Accepts one connection, if one is queued.
    pub fn accept(&mut self, key: usize, log: &mut Log, now: Instant) -> Option<Accepted> {
        if !self.backlog.contains(&key) {
            return None;
        }
        let Some((address, listener)) = self.sockets.get(key) else {
            self.backlog.remove(&key);
            return None;
        };

        let error = match listener.accept4((SockFlag::SOCK_NONBLOCK | SockFlag::SOCK_CLOEXEC).bits()) {
            Ok((socket, peer)) => {
                let port = match *address {
                    Address::Tcp(address) => PortId::Published(address.port()),
                    Address::Route(id) => PortId::Route(id),
                };
                return Some(Accepted {
                    port,
                    socket: TcpStream::from_std(socket.into()),
                    peer: peer.as_socket(),
                });
            }
            Err(error) => error,
        };

        match error.kind() {
            io::ErrorKind::ConnectionAborted | io::ErrorKind::Interrupted => return None,
            io::ErrorKind::WouldBlock => {}
            _ => {
                log.write(now, format_args!("cannot accept a connection on {address}: {error}"));
                self.paused.insert(key);
            }
        }
        self.backlog.remove(&key);
        None
    }
}

fn bind(address: Address) -> io::Result<Socket> {
    let socket = match address {
        Address::Tcp(address) => bind_tcp(address)?,
        Address::Route(id) => {
            let socket = Socket::new(Domain::UNIX, Type::STREAM.nonblocking(), None)?;
            socket.bind(&SockAddr::unix(id.socket_path())?)?;
            socket
        }
    };
    socket.listen(BACKLOG)?;
    Ok(socket)
}

fn bind_tcp(address: SocketAddr) -> io::Result<Socket> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM.nonblocking(), None)?;
    socket.set_reuse_address(true)?;
    // The address may be a virtual IP that another node holds now.
    if address.is_ipv6() {
        socket.set_only_v6(true)?;
        socket.set_freebind_v6(true)?;
    } else {
        socket.set_freebind_v4(true)?;
    }
    // Accepted sockets inherit these two.
    socket.set_tcp_nodelay(true)?;
    socket.set_tcp_keepalive(&CLIENT_KEEPALIVE)?;
    socket.bind(&address.into())?;
    Ok(socket)
}
