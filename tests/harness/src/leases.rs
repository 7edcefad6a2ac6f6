//! Derives the end of each host's lease from the datagrams on the wire, so that lease-bound tasks are checked independently of
//! Muster's own reports.
//!
//! ```text
//!   guard ── heartbeat 17, at s ──▶ voter      a majority acked 17 or a later one: the lease lasts until s + TTL
//!         ◀── ack 17 ──
//! ```
//! A raw socket inside each host receives every incoming UDP datagram with the kernel's timestamp, so a busy machine does not
//! distort the times. Datagrams that a filter drops or a link loses do not arrive here either.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::io::IoSliceMut;
use std::os::fd::{AsRawFd, OwnedFd};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use muster_dev::demo_service::Run;
use muster_guard::datagram::{Header, Kind};
use muster_test_support::PATIENCE;
use nix::sys::socket::{
    AddressFamily, ControlMessageOwned, MsgFlags, SockFlag, SockProtocol, SockType, recvmsg, setsockopt,
    socket, sockopt,
};
use nix::sys::time::TimeSpec;
use nix::time::{ClockId, clock_gettime};

use super::client::Repeated;
use super::wait::{self, Moment, millis};
use super::{HarnessError, stamps};

/// The TTL of the 'lan' profile, which all clusters of the harness use.
pub const TTL: Duration = Duration::from_millis(1000);
/// A majority of the three voters that every cluster of the harness has.
const MAJORITY: usize = 2;
/// The polling interval of the sockets.
const LOOK_EVERY: Duration = Duration::from_millis(40);
/// The size of a socket's receive buffer, in bytes.
const BUFFER_BYTES: usize = 4 << 20;
/// The maximum size of a packet that carries a Muster datagram.
const PACKET_BYTES: usize = 1500;

/// A lease that a host held.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Lease {
    pub session: u64,
    /// The send time of the first heartbeat that a majority is known to have acked.
    pub begun: Moment,
    /// One TTL after the last such heartbeat was sent. It advances while the lease is renewed.
    pub end: Moment,
    /// The time at which the first `Fenced` reached a voter.
    pub fenced: Option<Moment>,
    /// The periods before `end` in which the lease had expired. Its tasks must have been frozen or dead (R29).
    pub lapses: Vec<(Moment, Moment)>,
}

/// Watches the leases of all hosts.
#[derive(Debug)]
pub struct Leases {
    seen: Arc<Mutex<Seen>>,
    hosts: usize,
    _threads: Vec<Repeated>,
}

/// The observed datagrams.
#[derive(Debug, Default)]
struct Seen {
    /// When each heartbeat first reached a voter, by session and number.
    heartbeats: BTreeMap<(u64, u64), Moment>,
    /// By host.
    acks: BTreeMap<String, Vec<Ack>>,
    /// By session.
    fenced: BTreeMap<u64, Moment>,
    /// By host: all datagrams that arrived before this time have been recorded.
    looked: BTreeMap<String, Moment>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Ack {
    session: u64,
    voter: u64,
    seq: u64,
    at: Moment,
}

/// The relevant fields of a datagram. Its tag is not verified, because only Muster sends in these namespaces.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Datagram {
    Heartbeat { session: u64, seq: u64 },
    Ack { session: u64, voter: u64, seq: u64 },
    Fenced { session: u64 },
}

impl Leases {
    /// Starts watching hosts, given as name and namespace.
    ///
    /// # Errors
    /// If a socket cannot be opened inside a host.
    pub fn watch(hosts: Vec<(String, String)>) -> Result<Self, HarnessError> {
        let seen = Arc::new(Mutex::new(Seen::default()));
        let count = hosts.len();
        let threads = hosts.into_iter().map(|(host, namespace)| {
            let (seen, mut open) = (Arc::clone(&seen), None);
            Repeated::start(&namespace, move || match open.take().map_or_else(listen, Ok) {
                Ok(socket) => {
                    look(&socket, &host, &seen);
                    open = Some(socket);
                    wait::pass(LOOK_EVERY);
                }
                Err(error) => eprintln!("listening inside {host}: {error}"),
            })
        });
        let leases = Self { _threads: threads.collect(), seen, hosts: count };
        leases.settled().map(drop)?;
        Ok(leases)
    }

    /// Waits until all datagrams that have arrived so far are recorded, and returns the records.
    fn settled(&self) -> Result<MutexGuard<'_, Seen>, HarnessError> {
        let asked = Moment::now();
        wait::until(PATIENCE, "a look at every host's datagrams", || {
            let seen = self.seen.lock().unwrap_or_else(PoisonError::into_inner);
            let fresh = seen.looked.values().filter(|looked| **looked > asked).count();
            if fresh == self.hosts { Ok(seen) } else { Err(format!("{fresh} of {} hosts", self.hosts)) }
        })
    }

    /// The leases of each host since the watch began, in chronological order.
    ///
    /// # Errors
    /// If the datagrams cannot be read in time.
    pub fn all(&self) -> Result<BTreeMap<String, Vec<Lease>>, HarnessError> {
        let seen = self.settled()?;
        Ok(seen.acks.iter().map(|(host, acks)| (host.clone(), seen.leases(acks))).collect())
    }

    /// The lease under which an exclusive run was started.
    ///
    /// # Errors
    /// If no lease was observed.
    pub fn under(&self, run: &Run) -> Result<Lease, HarnessError> {
        let all = self.all()?;
        let found = all.get(&run.node).and_then(|leases| of_run(leases, run)).cloned();
        found.ok_or_else(|| HarnessError::broken(format!("no lease of {} was seen", run.node)))
    }

    /// Checks that an exclusive run did not outlive its lease. Returns the time from its last stamp to the end of the lease.
    ///
    /// # Errors
    /// A safety violation that states the excess.
    pub fn died_in_time(&self, run: &Run) -> Result<Duration, HarnessError> {
        let lease = self.under(run)?;
        match outlived(&lease, run) {
            None => Ok(lease.end.since(Moment(run.last_ns))),
            Some(why) => Err(HarnessError::safety(format!("what ran on {} {why}", run.node))),
        }
    }
}

/// The lease under which a run was started. Every exclusive run needs one (R10).
#[must_use]
pub fn of_run<'a>(leases: &'a [Lease], run: &Run) -> Option<&'a Lease> {
    // A lease that predates the watch is first seen after its run has started.
    leases.iter().rfind(|lease| lease.begun.0 <= run.first_ns).or(leases.first())
}

/// Describes the violation if an exclusive run ended too late, or ran while its lease had lapsed.
#[must_use]
pub fn outlived(lease: &Lease, run: &Run) -> Option<String> {
    let last = Moment(run.last_ns);
    let beyond = |end: Moment| (last > end).then(|| millis(last.since(end)));
    if let Some(ms) = beyond(lease.end) {
        return Some(format!("outlived its lease by {ms:.1} ms"));
    }
    if let Some(ms) = lease.lapses.iter().find_map(|lapse| ran_during(*lapse, run)).map(millis) {
        return Some(format!("ran {ms:.1} ms after its lease had lapsed"));
    }
    let ms = lease.fenced.and_then(beyond)?;
    Some(format!("still ran {ms:.1} ms after the voters were told that nothing is left"))
}

/// The time from the beginning of a lapse to the run's last stamp in it, if there is one.
fn ran_during((from, to): (Moment, Moment), run: &Run) -> Option<Duration> {
    if run.last_ns <= from.0 || run.first_ns >= to.0 {
        return None;
    }
    // Without its stamps, nothing proves that the run was frozen.
    let Ok(stamps) = stamps::read(&run.path) else { return Some(to.since(from)) };
    stamps.into_iter().rfind(|stamp| from < *stamp && *stamp < to).map(|stamp| stamp.since(from))
}

impl Seen {
    fn note(&mut self, host: &str, datagram: Datagram, at: Moment) {
        match datagram {
            Datagram::Heartbeat { session, seq } => {
                let first = self.heartbeats.entry((session, seq)).or_insert(at);
                *first = at.min(*first);
            }
            Datagram::Ack { session, voter, seq } => {
                let ack = Ack { session, voter, seq, at };
                self.acks.entry(host.to_owned()).or_default().push(ack);
            }
            Datagram::Fenced { session } => {
                let first = self.fenced.entry(session).or_insert(at);
                *first = at.min(*first);
            }
        }
    }

    /// Applies rule R3 of LEASES.md to the acks that arrived at the host.
    fn leases(&self, acks: &[Ack]) -> Vec<Lease> {
        let mut votes: BTreeMap<u64, BTreeMap<u64, u64>> = BTreeMap::new();
        let mut leases: Vec<Lease> = Vec::new();
        for ack in acks {
            let votes = votes.entry(ack.session).or_default();
            let newest = votes.entry(ack.voter).or_default();
            *newest = ack.seq.max(*newest);
            let mut acked: Vec<u64> = votes.values().copied().collect();
            acked.sort_unstable_by(|a, b| b.cmp(a));
            let Some(seq) = acked.get(MAJORITY - 1) else { continue };
            let sent = self.sent(ack.session, *seq).unwrap_or(ack.at);
            let end = sent + TTL;
            match leases.iter_mut().find(|lease| lease.session == ack.session) {
                None => {
                    let fenced = self.fenced.get(&ack.session).copied();
                    leases.push(Lease { session: ack.session, begun: sent, end, fenced, lapses: Vec::new() });
                }
                Some(lease) if ack.at <= lease.end => lease.end = lease.end.max(end),
                // An expired lease is regained only by a later heartbeat, and never after `Fenced`.
                Some(lease) if ack.at < end && lease.fenced.is_none_or(|fenced| ack.at < fenced) => {
                    // The ack's time can appear later than the first stamp after the thaw, so the send is preferred.
                    lease.lapses.push((lease.end, if sent > lease.end { sent } else { ack.at }));
                    lease.end = end;
                }
                Some(_) => {}
            }
        }
        leases
    }

    /// The send time of a heartbeat. For an unrecorded one, the next recorded heartbeat gives an upper bound.
    fn sent(&self, session: u64, seq: u64) -> Option<Moment> {
        self.heartbeats.range((session, seq)..=(session, u64::MAX)).next().map(|(_, at)| *at)
    }
}

/// A socket that receives every UDP packet of the calling thread's namespace.
fn listen() -> nix::Result<OwnedFd> {
    let socket = socket(AddressFamily::Inet, SockType::Raw, SockFlag::SOCK_CLOEXEC, SockProtocol::Udp)?;
    setsockopt(&socket, sockopt::RcvBufForce, &BUFFER_BYTES)?;
    setsockopt(&socket, sockopt::ReceiveTimestampns, &true)?;
    Ok(socket)
}

/// Records all datagrams that are queued in the socket.
fn look(socket: &OwnedFd, host: &str, seen: &Mutex<Seen>) {
    let begun = Moment::now();
    let mut arrived = Vec::new();
    let (mut packet, mut space) = ([0; PACKET_BYTES], nix::cmsg_space!(TimeSpec));
    loop {
        let mut parts = [IoSliceMut::new(&mut packet)];
        let received =
            recvmsg::<()>(socket.as_raw_fd(), &mut parts, Some(&mut space), MsgFlags::MSG_DONTWAIT);
        // The queue is empty.
        let Ok(received) = received else { break };
        let times = received.cmsgs().into_iter().flatten();
        let time = times.filter_map(|part| match part {
            ControlMessageOwned::ScmTimestampns(time) => Some(Duration::from(time)),
            _ => None,
        });
        let (time, length) = (time.last(), received.bytes);
        if let (Some(time), Some(datagram)) = (time, read(&packet[..length])) {
            arrived.push((time, datagram));
        }
    }
    // The kernel's timestamps use the wall clock. A delay between these two readings makes datagrams seem later, never earlier.
    let today = clock_gettime(ClockId::CLOCK_REALTIME).map_or(Duration::ZERO, Duration::from);
    let now = Moment::now();
    let mut seen = seen.lock().unwrap_or_else(PoisonError::into_inner);
    for (time, datagram) in arrived {
        let ago = u64::try_from(today.saturating_sub(time).as_nanos()).unwrap_or(0);
        seen.note(host, datagram, Moment(now.0.saturating_sub(ago)));
    }
    seen.looked.insert(host.to_owned(), begun);
}

/// Parses an IPv4 packet. Returns `None` unless it is a heartbeat, an ack or a `Fenced`.
fn read(packet: &[u8]) -> Option<Datagram> {
    /// The offset after the header and the node; see `muster_guard::datagram`.
    const BODY: usize = 44;
    const UDP_HEADER: usize = 8;
    let ip_header = usize::from(packet.first()? & 0x0f) * 4;
    let datagram = packet.get(ip_header + UDP_HEADER..)?;
    let header = Header::read(datagram).ok()?;
    let number = |at: usize| {
        let bytes = datagram.get(BODY + at..BODY + at + 8)?;
        bytes.try_into().ok().map(u64::from_be_bytes)
    };
    let session = header.session.0;
    match header.kind {
        Kind::Heartbeat => Some(Datagram::Heartbeat { session, seq: number(0)? }),
        Kind::Ack => Some(Datagram::Ack { session, voter: number(0)?, seq: number(16)? }),
        Kind::Fenced => Some(Datagram::Fenced { session }),
        Kind::Closed | Kind::Probe | Kind::ProbeReply => None,
    }
}
