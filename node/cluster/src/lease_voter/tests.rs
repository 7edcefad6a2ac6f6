//! Sends unauthenticated datagrams to the real lease voter over a loopback socket. They must have no effect, get no
//! response, and be counted by kind.

mod process;

use std::net::{SocketAddr, UdpSocket};

use muster_base::clock;
use muster_core::id::{ClusterId, Incarnation, NodeId, Reopens};
use muster_core::lease::voter::OpenSession;
use muster_core::lease::{
    Ack, Answer, Closed, Fenced, Heartbeat, ListVersion, Membership, SessionIdentity, VoterList,
};
use muster_guard::datagram::{self, DATAGRAM_BYTES_MAX, FromGuard, Kind, Rejection};
use muster_guard::key::SessionKey as DatagramKey;
use muster_test_support::PATIENCE;
use nix::sys::socket::{setsockopt, sockopt};

use super::acks::{BATCH, drain};
use super::socket::{Listening, Space};
use super::view::{Change, Key};
use super::*;

const IDENTITY: VoterIdentity =
    VoterIdentity { cluster: ClusterId(7), incarnation: Incarnation(1), node: NodeId(1), boot: BootId(11) };
const SESSION_IDENTITY: SessionIdentity = SessionIdentity {
    cluster: ClusterId(7),
    incarnation: Incarnation(1),
    node: NodeId(9),
    session: SessionId(20),
};
const KEY: DatagramKey = DatagramKey([3; 32]);

fn apply(voter: &LeaseVoter, index: u64, change: Change) {
    voter.applied(Revision(index), |entry| entry.changes.push(change));
}

fn membership(index: u64) -> Change {
    let membership = Membership::uniform(MembershipId(index), [NodeId(1)]);
    Change::List(Arc::new(VoterList { membership, ..VoterList::default() }))
}

/// Applies a log that leaves session 12 closed and session 20 open.
fn replay(voter: &LeaseVoter) {
    let opened = |session| {
        let node = SESSION_IDENTITY.node;
        let open =
            OpenSession { session: SessionId(session), node, ttl_ms: 20, reopens: Reopens(0), terms: None };
        Change::Opened(open, Key(KEY.0))
    };
    let log = [
        (5, membership(5)),
        (6, Change::OwnBoot(IDENTITY.boot)),
        (12, opened(12)),
        (13, Change::Closed(SessionId(12))),
        (20, opened(20)),
    ];
    log.into_iter().for_each(|(index, change)| apply(voter, index, change));
}

/// A lease voter running on its thread, and a socket that acts as the guard.
struct Voter {
    lease_voter: LeaseVoter,
    address: SocketAddr,
    guard: UdpSocket,
    _thread: AckThread,
    fenced: mpsc::Receiver<SessionId>,
}

impl Voter {
    fn start() -> Self {
        let lease_voter = LeaseVoter::new(IDENTITY);
        replay(&lease_voter);
        let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
        let address = socket.local_addr().unwrap();
        let (sender, fenced) = mpsc::channel(4);
        let thread = lease_voter.serve(vec![socket], sender).unwrap();
        let guard = UdpSocket::bind("127.0.0.1:0").unwrap();
        guard.set_read_timeout(Some(PATIENCE)).unwrap();
        Self { lease_voter, address, guard, _thread: thread, fenced }
    }

    fn rejected(&self, rejection: Rejection) -> u64 {
        self.lease_voter.counters().unwrap().rejected.of(rejection)
    }

    fn send(&self, bytes: &[u8]) {
        self.guard.send_to(bytes, self.address).unwrap();
    }

    fn receive(&self) -> Vec<u8> {
        let mut buffer = [0; DATAGRAM_BYTES_MAX];
        let (length, _) = self.guard.recv_from(&mut buffer).expect("an answer");
        buffer[..length].to_vec()
    }

    /// Asserts that `bytes` gets no response. A valid heartbeat follows it, whose ack must be the first datagram received.
    fn is_passed_over(&self, bytes: &[u8], rejection: Rejection, seq: u64) {
        let (age, seen) = (self.lease_voter.ages(), self.rejected(rejection));
        self.send(bytes);
        let until = clock::monotonic() + PATIENCE;
        while self.rejected(rejection) == seen {
            assert!(clock::monotonic() < until, "{rejection:?} is not counted");
            std::thread::yield_now();
        }
        let later = self.lease_voter.ages();
        assert!(later.sessions[0].age >= age.sessions[0].age, "{rejection:?} made the session younger");
        self.send(&heartbeat(SESSION_IDENTITY, seq, KEY));
        let Ok(Answer::Ack(ack)) = datagram::open_answer(&self.receive(), &KEY) else {
            panic!("{rejection:?} was answered")
        };
        assert_eq!((ack.seq, self.rejected(rejection)), (seq, seen + 1), "{rejection:?}");
    }
}

fn heartbeat(tenure: SessionIdentity, seq: u64, key: DatagramKey) -> Vec<u8> {
    let list = ListVersion { membership: MembershipId(5), addresses: Revision(0) };
    sealed(&FromGuard::Heartbeat(Heartbeat { tenure, seq, list, agent_present: true, lease: None }), &key)
}

fn sealed(message: &FromGuard, key: &DatagramKey) -> Vec<u8> {
    let mut buffer = [0; DATAGRAM_BYTES_MAX];
    let length = datagram::encode_from_guard(message, key, &mut buffer);
    buffer[..length].to_vec()
}

fn answered(answer: &Answer) -> Vec<u8> {
    let mut buffer = [0; DATAGRAM_BYTES_MAX];
    let length = datagram::encode_answer(answer, &KEY, &mut buffer);
    buffer[..length].to_vec()
}

#[test]
fn invalid_datagrams_are_dropped_and_counted() {
    let voter = Voter::start();
    let good = heartbeat(SESSION_IDENTITY, 1, KEY);
    let with = |change: &dyn Fn(&mut Vec<u8>)| {
        let mut bytes = good.clone();
        change(&mut bytes);
        bytes
    };
    let cases = [
        (b"GET / HTTP/1.1\r\n\r\n".to_vec(), Rejection::Foreign),
        (good[..20].to_vec(), Rejection::Foreign),
        (with(&|bytes| bytes[2] = 9), Rejection::Version),
        (with(&|bytes| bytes.resize(DATAGRAM_BYTES_MAX + 1, 0)), Rejection::Malformed),
        (with(&|bytes| bytes[3] = 77), Rejection::Malformed),
        (
            heartbeat(SessionIdentity { cluster: ClusterId(8), ..SESSION_IDENTITY }, 1, KEY),
            Rejection::Cluster,
        ),
        (
            heartbeat(SessionIdentity { incarnation: Incarnation(2), ..SESSION_IDENTITY }, 1, KEY),
            Rejection::Cluster,
        ),
        (
            heartbeat(SessionIdentity { session: SessionId(99), ..SESSION_IDENTITY }, 1, KEY),
            Rejection::Session,
        ),
        (heartbeat(SESSION_IDENTITY, 1, DatagramKey([4; 32])), Rejection::Mac),
        (with(&|bytes| *bytes.last_mut().unwrap() ^= 1), Rejection::Mac),
        (heartbeat(SessionIdentity { node: NodeId(8), ..SESSION_IDENTITY }, 1, KEY), Rejection::Node),
    ];
    for (seq, (bytes, rejection)) in (100..).zip(cases) {
        voter.is_passed_over(&bytes, rejection, seq);
    }
}

#[test]
fn reflected_datagram_is_dropped() {
    let voter = Voter::start();
    voter.send(&heartbeat(SESSION_IDENTITY, 1, KEY));
    let ack = voter.receive();
    voter.is_passed_over(&ack, Rejection::Direction, 100);
    // An ack relabelled as a heartbeat still has the MAC of a response.
    let mut turned = ack;
    turned[3] = Kind::Heartbeat as u8;
    voter.is_passed_over(&turned, Rejection::Mac, 101);
    let closed = answered(&Answer::Closed(Closed { tenure: SESSION_IDENTITY, voter: NodeId(1) }));
    voter.is_passed_over(&closed, Rejection::Direction, 102);
}

#[test]
fn replayed_heartbeat_renews_no_lease_and_is_not_amplified() {
    let voter = Voter::start();
    let recorded = heartbeat(SESSION_IDENTITY, 1, KEY);
    voter.send(&recorded);
    voter.receive();
    let before = voter.lease_voter.ages();
    for _ in 0..100 {
        voter.send(&recorded);
        let answer = voter.receive();
        assert!(answer.len() <= recorded.len(), "{} bytes for {}", answer.len(), recorded.len());
    }
    assert!(voter.lease_voter.ages().sessions[0].age >= before.sessions[0].age);
    voter.send(&heartbeat(SESSION_IDENTITY, 100, KEY));
    voter.receive();
    voter.is_passed_over(&recorded, Rejection::Replayed, 101);
    assert_eq!(voter.rejected(Rejection::Replayed), 1);
}

#[test]
fn response_without_a_list_is_no_larger_than_its_request() {
    let mut voter = Voter::start();
    let ack = Ack {
        tenure: SESSION_IDENTITY,
        voter: NodeId(1),
        boot: BootId(u64::MAX),
        seq: u64::MAX,
        list_version: ListVersion::default(),
        list: None,
        release: true,
        terms: None,
    };
    assert!(answered(&Answer::Ack(ack)).len() <= heartbeat(SESSION_IDENTITY, 1, KEY).len());
    let over = SessionIdentity { session: SessionId(12), ..SESSION_IDENTITY };
    for asked in [sealed(&FromGuard::Fenced(Fenced { tenure: over }), &KEY), heartbeat(over, 1, KEY)] {
        voter.send(&asked);
        let response = voter.receive();
        assert!(matches!(datagram::open_answer(&response, &KEY), Ok(Answer::Closed(_))));
        assert!(response.len() <= asked.len(), "{} bytes for {}", response.len(), asked.len());
    }
    voter.send(&sealed(&FromGuard::Fenced(Fenced { tenure: SESSION_IDENTITY }), &KEY));
    assert_eq!(voter.fenced.blocking_recv(), Some(SESSION_IDENTITY.session), "a proof is handed on");
}

#[test]
fn datagrams_dropped_by_the_kernel_are_counted() {
    let lease_voter = LeaseVoter::new(IDENTITY);
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    setsockopt(&socket, sockopt::RcvBuf, &4096).unwrap();
    let (address, sender) = (socket.local_addr().unwrap(), UdpSocket::bind("127.0.0.1:0").unwrap());
    let mut listening = Listening::new(socket).unwrap();
    (0..200).for_each(|_| drop(sender.send_to(&[0; 1000], address)));
    let (voter, fenced) = (lease_voter.local().unwrap(), |_| {});
    // The kernel reports the drop count with the next datagram that fits in the buffer.
    drain(&voter, &mut listening, &mut [[0; size_of::<Space>()]; BATCH], &fenced);
    sender.send_to(&[0; 10], address).unwrap();
    drain(&voter, &mut listening, &mut [[0; size_of::<Space>()]; BATCH], &fenced);
    let counters = lease_voter.counters().unwrap();
    let (dropped, seen) = (counters.overflowed, counters.rejected.of(Rejection::Foreign));
    assert_eq!(dropped + seen, 201, "{dropped} dropped, {seen} seen");
    assert!(dropped > 100);
}
