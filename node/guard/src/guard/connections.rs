//! Finds the TCP connections of frozen processes, and aborts them (LEASES.md R29).
//!
//! The guard borrows each socket with `pidfd_getfd`, which works in any network namespace and needs no optional part of the kernel.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io;
use std::net::{SocketAddr, TcpStream};
use std::os::fd::{AsRawFd, RawFd};
use std::path::PathBuf;

use nix::errno::Errno;
use nix::sys::socket::{SockType, getsockopt, setsockopt, sockopt};
use nix::unistd::Pid;

use super::blocked_thread::blocking_file;
use crate::pidfd::Process;
use crate::{clock, kernel};

// From linux/tcp.h and linux/sockios.h.
const REPAIR_ON: libc::c_int = 1;
const REPAIR_OFF_WITHOUT_PROBE: libc::c_int = -1;
const SEND_QUEUE: libc::c_int = 2;
const UNACKNOWLEDGED_BYTES: libc::Ioctl = libc::TIOCOUTQ;
const UNSENT_BYTES: libc::Ioctl = 0x894b;
const OPEN_NAMESPACE: libc::Ioctl = 0x894c;

/// The time limit of one search, and of aborting its connections, in nanoseconds. The guard does nothing else meanwhile.
pub(super) const LIMIT_NS: u64 = 250_000_000;

/// A connection. It is valid only while its process is frozen.
#[derive(Debug)]
pub(super) struct Connection {
    process: Pid,
    fd: RawFd,
    pub(super) local: SocketAddr,
    pub(super) peer: SocketAddr,
}

/// The result of a search.
#[derive(Debug, Default)]
pub(super) struct Connections {
    pub(super) all: Vec<Connection>,
    listening_ports: BTreeSet<u16>,
    /// Why some may be missing.
    pub(super) error: Option<io::Error>,
}

impl Connections {
    pub(super) fn of(processes: impl IntoIterator<Item = Pid>) -> Self {
        let until_ns = clock::now().boottime_ns + LIMIT_NS;
        let processes = Vec::from_iter(processes);

        // A thread that has a page fault in a call on a socket holds the socket's lock, for which the guard must not wait. Such
        // sockets are skipped as if they had been seen already.
        let mut seen = BTreeSet::new();
        for process in &processes {
            let Ok(threads) = fs::read_dir(format!("/proc/{process}/task")) else { continue };
            seen.extend(threads.flatten().filter_map(|thread| blocking_file(&thread.path())));
        }

        let mut found = Self::default();
        for process in processes {
            if let Err(error) = found.add(process, &mut seen, until_ns)
                && !crate::process::is_gone(&error)
            {
                found.error = Some(error);
            }
        }
        found
    }

    /// Keeps the connections that the processes have accepted from other processes.
    pub(super) fn of_clients(mut self) -> Self {
        let endpoints: BTreeSet<_> =
            self.all.iter().map(|connection| (connection.local, connection.peer)).collect();

        self.all.retain(|connection| {
            let is_accepted = self.listening_ports.contains(&connection.local.port());
            let is_peer_frozen = endpoints.contains(&(connection.peer, connection.local));
            is_accepted && !is_peer_frozen
        });
        self
    }

    fn add(&mut self, process: Pid, seen: &mut BTreeSet<PathBuf>, until_ns: u64) -> io::Result<()> {
        for entry in fs::read_dir(format!("/proc/{process}/fd"))? {
            if clock::now().boottime_ns > until_ns {
                return Err(io::ErrorKind::TimedOut.into());
            }
            let entry = entry?;

            // Closing the copy of another kind of file could wait for its file system.
            let target = fs::read_link(entry.path())?;
            let is_socket = target.as_os_str().as_encoded_bytes().starts_with(b"socket:");
            if !is_socket || !seen.insert(target) {
                continue;
            }

            let fd = entry.file_name().to_string_lossy().parse().map_err(io::Error::other)?;
            let socket = borrow(process, fd)?;
            let Ok(local) = socket.local_addr() else { continue };
            let Ok(SockType::Stream) = getsockopt(&socket, sockopt::SockType) else { continue };

            if let Ok(peer) = socket.peer_addr() {
                self.all.push(Connection { process, fd, local: canonical(local), peer: canonical(peer) });
            } else if getsockopt(&socket, sockopt::AcceptConn)? {
                self.listening_ports.insert(local.port());
            }
        }
        Ok(())
    }
}

impl Connection {
    /// Discards the queued data, and has the kernel send one reset. The process gets `ECONNRESET`.
    ///
    /// Returns the socket's network namespace, and the lowest and highest sequence number that the peer can expect, if the guard
    /// may read them.
    pub(super) fn abort(&self) -> io::Result<Option<(File, [u32; 2])>> {
        let socket = borrow(self.process, self.fd)?;
        let details = namespace_of(&socket).ok().zip(sequence_numbers(&socket).ok());

        // The family is `AF_UNSPEC`.
        let nowhere = libc::sockaddr { sa_family: 0, sa_data: [0; 14] };
        // SAFETY: the address has 16 bytes, and outlives the call.
        Errno::result(unsafe { libc::connect(socket.as_raw_fd(), &raw const nowhere, 16) })?;
        Ok(details)
    }
}

fn borrow(process: Pid, fd: RawFd) -> io::Result<TcpStream> {
    Ok(Process::open(process.as_raw())?.descriptor(fd)?.into())
}

/// A dual-stack socket reports an IPv4 address as an IPv6 one.
fn canonical(mut address: SocketAddr) -> SocketAddr {
    address.set_ip(address.ip().to_canonical());
    address
}

fn namespace_of(socket: &TcpStream) -> nix::Result<File> {
    // SAFETY: the request has no argument.
    let fd = Errno::result(unsafe { libc::ioctl(socket.as_raw_fd(), OPEN_NAMESPACE) })?;
    Ok(kernel::inherited(fd).into())
}

fn sequence_numbers(socket: &TcpStream) -> nix::Result<[u32; 2]> {
    let fd = socket.as_raw_fd();
    let set = |option, value: libc::c_int| {
        // SAFETY: the value has four bytes, and outlives the call.
        Errno::result(unsafe { libc::setsockopt(fd, libc::SOL_TCP, option, (&raw const value).cast(), 4) })
    };
    let queued = |request| {
        let mut bytes = 0_u32;
        // SAFETY: both requests write one integer.
        Errno::result(unsafe { libc::ioctl(fd, request, &raw mut bytes) }).map(|_| bytes)
    };

    let queued_bytes = [queued(UNACKNOWLEDGED_BYTES)?, queued(UNSENT_BYTES)?];
    let reuses_address = getsockopt(socket, sockopt::ReuseAddr)?;

    let mut end = 0_u32;
    let mut length = 4;
    set(libc::TCP_REPAIR, REPAIR_ON)?;
    let read = set(libc::TCP_REPAIR_QUEUE, SEND_QUEUE).and_then(|_| {
        // SAFETY: the kernel writes at most `length` bytes.
        Errno::result(unsafe {
            libc::getsockopt(fd, libc::SOL_TCP, libc::TCP_QUEUE_SEQ, (&raw mut end).cast(), &raw mut length)
        })
    });

    // A socket in repair mode would send no reset. Leaving that mode clears `SO_REUSEADDR`.
    set(libc::TCP_REPAIR, REPAIR_OFF_WITHOUT_PROBE)?;
    setsockopt(socket, sockopt::ReuseAddr, &reuses_address)?;

    read?;
    Ok(queued_bytes.map(|bytes| end.wrapping_sub(bytes)))
}
