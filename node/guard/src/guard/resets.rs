//! Sends and repeats the resets of a suspended task's connections (LEASES.md R29).
//!
//! The kernel sends one reset, which a network outage loses, and none from a virtual IP that was withdrawn. An idle peer would then
//! wait forever, and a busy one until its next retransmission. A raw socket needs no local address, and announces none.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, VecDeque};
use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::MetadataExt;
use std::rc::Rc;

use nix::sched::{CloneFlags, setns};
use nix::sys::socket::{
    self, AddressFamily, MsgFlags, SockFlag, SockProtocol, SockType, SockaddrStorage, sockopt,
};

use super::connections::{Connection, Connections, LIMIT_NS};
use crate::clock;
use crate::lan::segment;
use crate::report::report;
use crate::retry::until_known;

const REPEAT_EVERY_NS: u64 = 1_000_000_000;
/// The repetitions after the suspension has ended. They last as long as the leader waits for hosts that return late.
const REPEATS: u8 = 15;
/// The most resets that are repeated. Further ones are sent once.
const QUEUE_MAX: usize = 16_384;
/// The guard pauses after this many, so that they delay neither its heartbeats nor other processes.
const BATCH: usize = 64;
const BATCH_PAUSE_NS: u64 = 4_000_000;
/// Packets that wait for an unreachable neighbour count against this, and must leave room for those to other peers.
const SEND_BUFFER_BYTES: usize = 16 << 20;

/// The resets that are still repeated, in the order in which they are due.
#[derive(Debug, Default)]
pub(crate) struct Resets {
    queue: VecDeque<Reset>,
    paused_until_ns: u64,
}

#[derive(Debug)]
struct Reset {
    socket: Rc<OwnedFd>,
    connection: Connection,
    sequence_numbers: [u32; 2],
    due_ns: u64,
    repeats: u8,
}

/// Raw sockets, by the inode of their network namespace and whether they use IPv4.
type Sockets = BTreeMap<(u64, bool), Rc<OwnedFd>>;

impl Resets {
    /// Aborts the connections, and returns whether the time has sufficed. `owner` names their processes in the log.
    pub(super) fn abort(&mut self, connections: Connections, owner: &str) -> bool {
        let Connections { all, mut error, .. } = connections;
        let mut sockets = Sockets::new();
        let mut count = 0;
        let until_ns = clock::now().boottime_ns + LIMIT_NS;

        for connection in all {
            if clock::now().boottime_ns > until_ns {
                error = Some(io::ErrorKind::TimedOut.into());
                break;
            }
            match self.abort_one(connection, &mut sockets) {
                Ok(()) => count += 1,
                Err(cause) => error = Some(cause),
            }
        }

        match &error {
            Some(error) => report!("cannot reset all connections of {owner}, only {count}: {error}"),
            None if count > 0 => report!("connections of {owner} that were reset: {count}"),
            None => {}
        }
        error.is_none_or(|error| error.kind() != io::ErrorKind::TimedOut)
    }

    fn abort_one(&mut self, connection: Connection, sockets: &mut Sockets) -> io::Result<()> {
        let Some((namespace, sequence_numbers)) = connection.abort()? else { return Ok(()) };

        let is_ipv4 = connection.peer.is_ipv4();
        let namespace_inode = namespace.metadata()?.ino();
        let socket = Rc::clone(match sockets.entry((namespace_inode, is_ipv4)) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(new) => new.insert(Rc::new(raw_socket(&namespace, is_ipv4)?)),
        });

        let reset = Reset { socket, connection, sequence_numbers, due_ns: 0, repeats: REPEATS };
        self.send(reset, clock::now().boottime_ns);
        Ok(())
    }

    /// Takes over the repetitions of `other`.
    pub(super) fn adopt(&mut self, other: Self) {
        let room = QUEUE_MAX - self.queue.len();
        self.queue.extend(other.queue.into_iter().take(room));
    }

    /// Makes all resets due, because the network has returned.
    pub(super) fn repeat_now(&mut self) {
        for reset in &mut self.queue {
            reset.due_ns = 0;
        }
    }

    /// When [`Self::repeat`] has something to do, on `CLOCK_BOOTTIME`.
    pub(super) fn due_at_ns(&self) -> Option<u64> {
        self.queue.front().map(|reset| reset.due_ns.max(self.paused_until_ns))
    }

    /// Sends the resets that are due. They do not count as repetitions while `is_suspended`.
    pub(super) fn repeat(&mut self, now_ns: u64, is_suspended: bool) {
        for _ in 0..BATCH {
            let is_due = self.due_at_ns().is_some_and(|at_ns| at_ns <= now_ns);
            if !is_due {
                return;
            }

            let Some(mut reset) = self.queue.pop_front() else { return };
            if !is_suspended {
                reset.repeats -= 1;
            }
            self.send(reset, now_ns);
        }
        self.paused_until_ns = clock::now().boottime_ns + BATCH_PAUSE_NS;
    }

    fn send(&mut self, reset: Reset, now_ns: u64) {
        let Connection { local, peer, .. } = &reset.connection;
        let [lowest, highest] = reset.sequence_numbers;
        let mut host = *peer;
        host.set_port(0);
        let to = SockaddrStorage::from(host);
        let send_with = |sequence_number| {
            let bytes = segment::reset(*local, *peer, sequence_number);
            let _is_repeated = socket::sendto(reset.socket.as_raw_fd(), &bytes, &to, MsgFlags::MSG_DONTWAIT);
        };

        // A peer accepts only the exact number. If it expects one in between, it sends an ACK, which the address's owner resets.
        send_with(highest);
        if lowest != highest {
            send_with(lowest);
        }

        if reset.repeats > 0 && self.queue.len() < QUEUE_MAX {
            self.queue.push_back(Reset { due_ns: now_ns + REPEAT_EVERY_NS, ..reset });
        }
    }
}

/// Opens a socket that sends whole IP packets. In a container's namespace, they get the address translation of its connections.
fn raw_socket(namespace: &File, is_ipv4: bool) -> io::Result<OwnedFd> {
    let enter = |namespace: &File| setns(namespace, CloneFlags::CLONE_NEWNET);
    let own = File::open("/proc/thread-self/ns/net")?;
    // This proves that the guard may return.
    enter(&own)?;

    enter(namespace)?;
    let family = if is_ipv4 { AddressFamily::Inet } else { AddressFamily::Inet6 };
    let opened = socket::socket(family, SockType::Raw, SockFlag::SOCK_CLOEXEC, SockProtocol::Raw);
    until_known("that the guard is in its own network namespace", || Ok(enter(&own)?));

    let opened = opened?;
    let _keeps_the_default = socket::setsockopt(&opened, sockopt::SndBufForce, &SEND_BUFFER_BYTES);
    Ok(opened)
}
