//! The listening sockets of the published ports.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{Ipv6Addr, SocketAddr};
use std::ops::Bound;
use std::os::fd::{AsFd, OwnedFd};
use std::time::Instant;

use mio::net::{TcpListener, TcpStream};
use mio::{Interest, Registry};
use nix::errno::Errno;
use slab::Slab;
use socket2::{Domain, Socket, Type};

use super::{KEEPALIVE, Source};
use crate::control::MAX_SOCKETS;
use crate::log::Log;
use crate::report::ListenFailure;

/// The kernel lowers this to `net.core.somaxconn`.
const BACKLOG: i32 = 65_535;
/// The most connections that one socket accepts in a turn, so that a flood does not starve established connections.
const ACCEPTS_PER_TURN: usize = 32;

/// A client connection that was just accepted.
pub(super) struct Accepted {
    pub port: u16,
    pub socket: TcpStream,
    pub peer: SocketAddr,
}

#[derive(Default)]
pub(super) struct Listeners {
    sockets: Slab<(SocketAddr, TcpListener)>,
    keys: BTreeMap<SocketAddr, usize>,
    /// The sockets of a predecessor, until the next table.
    adopted: BTreeMap<SocketAddr, TcpListener>,
    failures: BTreeMap<SocketAddr, i32>,
    /// Sockets on which connections may be queued.
    backlog: BTreeSet<usize>,
    /// Sockets whose last accept failed for lack of resources.
    paused: BTreeSet<usize>,
}

impl Listeners {
    pub fn len(&self) -> usize {
        self.sockets.len()
    }

    pub fn failures(&self) -> Vec<ListenFailure> {
        self.failures
            .iter()
            .map(|(address, errno)| ListenFailure { address: *address, errno: *errno })
            .collect()
    }

    /// Listens on exactly these addresses.
    pub fn set(&mut self, wanted: &BTreeSet<SocketAddr>, registry: &Registry, log: &mut Log, now: Instant) {
        self.adopted.retain(|address, _| wanted.contains(address) && !self.keys.contains_key(address));
        self.failures.retain(|address, _| wanted.contains(address));
        self.keys.retain(|address, key| {
            if !wanted.contains(address) {
                let (_, mut socket) = self.sockets.remove(*key);
                // Closing does not deregister a socket that a successor shares.
                registry.deregister(&mut socket).ok();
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

    fn open(&mut self, address: SocketAddr, registry: &Registry, log: &mut Log, now: Instant) {
        let entry = self.sockets.vacant_entry();
        let key = entry.key();
        let opened =
            self.adopted.remove(&address).map_or_else(|| bind(address), Ok).and_then(|mut socket| {
                registry.register(&mut socket, Source::Listener(key).token(), Interest::READABLE)?;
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
                let has_no_ipv6 =
                    address.ip() == Ipv6Addr::UNSPECIFIED && Errno::from_raw(errno) == Errno::EAFNOSUPPORT;
                if !has_no_ipv6 && self.failures.insert(address, errno) != Some(errno) {
                    log.write(now, format_args!("cannot listen on {address}: {error}"));
                }
            }
        }
    }

    /// Duplicates the next sockets for a successor, and returns the last one's address.
    pub fn share(&self, after: Option<SocketAddr>) -> io::Result<(Option<SocketAddr>, Vec<OwnedFd>)> {
        let range = (after.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded);
        let (mut last, mut sockets) = (None, Vec::new());
        for (address, key) in self.keys.range(range).take(MAX_SOCKETS) {
            sockets.push(self.sockets[*key].1.as_fd().try_clone_to_owned()?);
            last = Some(*address);
        }
        Ok((last, sockets))
    }

    pub fn adopt(&mut self, sockets: Vec<OwnedFd>) -> io::Result<()> {
        for socket in sockets.into_iter().map(TcpListener::from) {
            self.adopted.insert(socket.local_addr()?, socket);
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
        let Some((address, listener)) = self.sockets.get(key).filter(|_| self.backlog.contains(&key)) else {
            self.backlog.remove(&key);
            return None;
        };
        let error = match listener.accept() {
            Ok((socket, peer)) => return Some(Accepted { port: address.port(), socket, peer }),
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

fn bind(address: SocketAddr) -> io::Result<TcpListener> {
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
    socket.set_tcp_keepalive(&KEEPALIVE)?;
    socket.bind(&address.into())?;
    socket.listen(BACKLOG)?;
    Ok(TcpListener::from_std(socket.into()))
}
