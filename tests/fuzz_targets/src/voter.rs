//! Datagrams received by a voter, most of them with a valid MAC, interleaved with log entries and clock steps.
//!
//! An unauthenticated datagram gets no reply. A promised or closed session is never acked, and no session is promised before
//! every grant has expired or a `Settled` has withdrawn it. A probe changes neither the age nor the wait.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use muster_cluster::lease_voter::LeaseVoter;
use muster_core::id::{BootId, Epoch, Incarnation, MembershipId, NodeId, Reopens, Revision, SessionId};
use muster_core::lease::voter::{Applied, CloseRequest, OpenSession, VoterIdentity, VoterLease};
use muster_core::lease::{
    Answer, Fenced, Heartbeat, LeaseReport, LeaseTiming, ListVersion, Membership, PauseWindow, Probe,
    SessionIdentity, Sound, Terms, VoterAddresses, VoterList,
};
use muster_core::time::{HostInstant, Timestamp, closing_age_ms};
use muster_guard::datagram::{self, Buffer, DATAGRAM_BYTES_MAX, FromGuard};
use muster_guard::key::{KEY_BYTES, SessionKey};
use tokio::sync::mpsc;

use super::input::{Input, Output};
use super::scene::CLUSTER;

/// The voter's own node.
const ME: NodeId = NodeId(1);
/// The range of session ids is small, so that steps often affect the same session.
const SESSIONS: u64 = 4;
const TTL_MS: u32 = 1000;
const TIMING: LeaseTiming = LeaseTiming { heartbeat_ms: 50, ttl_ms: TTL_MS, kill_budget_ms: 50 };
/// The unit of the TTLs, pauses and wall-clock times that steps choose with one byte.
const UNIT_MS: u32 = 50;

#[derive(Clone, Copy, Debug)]
enum Step {
    /// Any bytes.
    Raw,
    /// A body that gets a header and a valid MAC.
    Sealed,
    Wait,
    Open,
    Close,
    Reopen,
    Promise,
    Membership,
    Truncate,
    /// A heartbeat with any number, with or without a lease report.
    Beat,
    /// A new epoch with any TTL and pause.
    Raise,
    Settle,
    WallClock,
    /// A membership in which this node is a standby.
    Demote,
    /// A probe with any number.
    Probe,
}

impl Step {
    const ALL: [Self; 15] = [
        Self::Raw,
        Self::Sealed,
        Self::Wait,
        Self::Open,
        Self::Close,
        Self::Reopen,
        Self::Promise,
        Self::Membership,
        Self::Truncate,
        Self::Beat,
        Self::Raise,
        Self::Settle,
        Self::WallClock,
        Self::Demote,
        Self::Probe,
    ];
}

/// The key shared by all sessions. The header identifies the session.
pub(super) fn key() -> SessionKey {
    SessionKey([0x5a; KEY_BYTES])
}

/// A datagram with arbitrary content and a valid MAC, built from the documented format, independently of the encoder.
pub(super) fn seal(direction: u8, content: &[u8]) -> Vec<u8> {
    let content = &content[..content.len().min(DATAGRAM_BYTES_MAX - 16)];
    let mut hasher = blake3::Hasher::new_keyed(&[0x5a; KEY_BYTES]);
    hasher.update(&[direction]).update(content);
    let mut datagram = content.to_vec();
    datagram.extend_from_slice(&hasher.finalize().as_bytes()[..16]);
    datagram
}

/// Magic, version, kind, cluster, incarnation, session.
pub(super) fn header(kind: u8, session: u64) -> Vec<u8> {
    let mut bytes = vec![b'M', b'u', 1, kind];
    bytes.extend(CLUSTER.0.to_be_bytes());
    bytes.extend(1_u64.to_be_bytes());
    bytes.extend(session.to_be_bytes());
    bytes
}

struct Scene {
    lease: VoterLease,
    now: HostInstant,
    revision: u64,
    /// The index of the last membership entry in the log, which closes the gate until it is applied.
    gate: u64,
    /// The promised sessions, each with the reopen count of its promise.
    promised: BTreeMap<SessionId, Reopens>,
    /// The terms of the sessions that have left epoch 0.
    terms: BTreeMap<SessionId, Terms>,
    /// The highest heartbeat number of each session and its arrival, which no send time of that session exceeds.
    newest: BTreeMap<SessionId, (u64, HostInstant)>,
    /// The time until which a guard may rely on this voter's acks.
    granted: BTreeMap<SessionId, HostInstant>,
}

pub(super) fn list(id: u64, voters: u64) -> VoterList {
    let address = |node: u64| format!("10.0.0.{node}:7420").parse().expect("an address");
    let entry = |node| VoterAddresses { node: NodeId(node), addresses: vec![address(node)] };
    VoterList {
        membership: Membership::uniform(MembershipId(id), (1..=voters).map(NodeId)),
        addresses_revision: Revision(id),
        voters: (1..=voters).map(entry).collect(),
    }
}

fn identity() -> VoterIdentity {
    VoterIdentity { cluster: CLUSTER, incarnation: Incarnation(1), node: ME, boot: BootId(101) }
}

impl Scene {
    fn new() -> Self {
        let now = HostInstant::both(1_000_000_000);
        let open = |session| OpenSession {
            session: SessionId(session),
            node: NodeId(session),
            ttl_ms: TTL_MS,
            terms: None,
            reopens: Reopens(0),
        };
        let applied = Applied {
            revision: Revision(SESSIONS),
            list: Arc::new(list(1, 3)),
            sessions: (1..=2).map(open).collect(),
            own_boot: BootId(101),
            pending: Default::default(),
        };
        let lease = VoterLease::new(now, identity(), applied);
        let (promised, terms, newest, granted) = Default::default();
        Self { lease, now, revision: SESSIONS, gate: 0, promised, terms, newest, granted }
    }

    fn take(&mut self, datagram: &[u8]) {
        let closed = datagram::read_closed_unverified(datagram);
        let key = key();
        // Only an authenticated datagram gets a reply.
        let Ok(message) = datagram::open_from_guard(datagram, &key) else { return };
        assert!(closed.is_none(), "it goes to a guard and to a voter");
        let mut written = [0; DATAGRAM_BYTES_MAX];
        let length = datagram::encode_from_guard(&message, &key, &mut written);
        assert_eq!(datagram::open_from_guard(&written[..length], &key), Ok(message));
        match message {
            FromGuard::Heartbeat(heartbeat) => self.heartbeat(&heartbeat),
            FromGuard::Probe(probe) => self.probe(&probe),
            FromGuard::Fenced(fenced) => drop(self.lease.on_fenced(&fenced)),
        }
    }

    fn heartbeat(&mut self, heartbeat: &Heartbeat) {
        let Some(answer) = self.lease.on_heartbeat(self.now, heartbeat) else { return };
        check_encoding(&answer);
        if let Answer::Ack(ack) = answer {
            let session = ack.tenure.session;
            assert_eq!((ack.tenure, ack.seq), (heartbeat.tenure, heartbeat.seq));
            if self.lease.list().membership.contains(ME) {
                assert!(!self.promised.contains_key(&session), "acked although it was promised away");
                assert!(self.gate <= self.revision, "acked although a membership entry is pending");
            } else {
                assert!(heartbeat.list < ack.list_version, "a standby acked without a newer list");
            }
            assert!(self.lease.age(self.now, session).is_some(), "acked although it is not open");
            assert!(ack.terms.is_none() || heartbeat.lease.is_some(), "terms for a guard without epochs");
            assert!(
                ack.terms.is_none_or(|terms| terms.grant_ms <= terms.limit_ms),
                "a grant above the limit"
            );
            self.note_grant(session, ack.seq, ack.terms.map(|terms| (terms.epoch, terms.grant_ms)));
        }
    }

    fn probe(&mut self, probe: &Probe) {
        let (session, now) = (probe.tenure.session, self.now);
        let times =
            |lease: &mut VoterLease| (lease.age(now, session), lease.promise_possible_in(now, session));
        let before = times(&mut self.lease);
        let answer = self.lease.validate_probe(probe);
        assert_eq!(times(&mut self.lease), before, "a probe has renewed the session");
        let Ok(answer) = answer else { return };
        check_encoding(&answer);
        match answer {
            Answer::ProbeReply(reply) => {
                assert_eq!((reply.tenure, reply.seq), (probe.tenure, probe.seq));
                assert!(before.0.is_some(), "a reply although the session is not open");
                let is_voter = self.lease.list().membership.contains(ME);
                assert!(!(is_voter && self.promised.contains_key(&session)), "a reply after a promise");
            }
            Answer::Closed(_) => assert!(before.0.is_none(), "an open session is reported as closed"),
            Answer::Ack(_) => panic!("a probe was acked"),
        }
    }

    fn note_grant(&mut self, session: SessionId, seq: u64, grant: Option<(Epoch, u32)>) {
        let newest = self.newest.entry(session).or_default();
        if seq > newest.0 {
            *newest = (seq, self.now);
        } else if self.terms.get(&session).is_some_and(|terms| terms.epoch > grant.unwrap_or_default().0) {
            // The guard may have confirmed the newer epoch, and then caps this repeated grant.
            return;
        }
        let until = newest.1.plus_ms(closing_age_ms(grant.map_or(TTL_MS, |(_, grant_ms)| grant_ms)));
        self.granted.entry(session).and_modify(|known| *known = known.latest(until)).or_insert(until);
    }

    fn raise(&mut self, session: SessionId, input: &mut Input<'_>) {
        self.revision += 1;
        let timing = LeaseTiming { ttl_ms: (u32::from(input.byte()) + 1) * UNIT_MS, ..TIMING };
        let length_ms = u32::from(input.byte()) * UNIT_MS;
        let pause = (length_ms > 0).then(|| PauseWindow { until: Timestamp(length_ms.into()), length_ms });
        let terms = self.terms.entry(session).or_insert_with(|| Terms::initial(TIMING));
        *terms = terms.raised::<Sound>(Epoch(self.revision), timing, pause);
        self.lease.terms_applied(self.now, session, *terms);
    }

    fn settle(&mut self, session: SessionId) {
        let Some(terms) = self.terms.get_mut(&session).filter(|terms| !terms.is_settled()) else { return };
        *terms = terms.settled::<Sound>(terms.epoch).expect("the epoch is current");
        self.lease.terms_applied(self.now, session, *terms);
        let latest = self.now.plus_ms(closing_age_ms(terms.limit_ms()));
        self.granted.entry(session).and_modify(|known| *known = known.earliest(latest));
    }

    fn promise(&mut self, session: SessionId, reopens: Reopens) {
        let membership = self.lease.list().membership.id;
        let request = CloseRequest { session, membership, reopens };
        if let Ok(promise) = self.lease.promise(self.now, request) {
            let age = self.lease.age(self.now, session).unwrap_or_default();
            let closing_age = Duration::from_millis(closing_age_ms(TTL_MS));
            assert!(age >= closing_age || self.terms.contains_key(&session), "promised after {age:?}");
            let granted = self.granted.get(&session).copied().unwrap_or_default();
            assert!(self.now.raw_ns >= granted.raw_ns, "promised before a grant has expired");
            self.promised.insert(session, promise.reopens);
        }
    }

    /// An entry that is not applied stays pending until a truncation, or until another entry takes its index.
    fn append_membership(&mut self, voters: u64, is_applied: bool) {
        self.gate = self.revision + 1;
        self.lease.set_pending(&[MembershipId(self.gate)].into());
        if is_applied {
            self.revision += 1;
            self.lease.list_applied(self.now, Arc::new(list(self.revision, voters)));
        }
    }

    fn step(&mut self, step: Step, input: &mut Input<'_>) {
        let session = SessionId(u64::from(input.byte()) % SESSIONS + 1);
        match step {
            Step::Raw => self.take(input.part()),
            Step::Sealed => {
                let kind = input.byte() % 7;
                let content = [&header(kind, session.0), input.part()].concat();
                self.take(&seal(1, &content));
            }
            Step::Wait => {
                // Some waits simulate a stall of the voter itself.
                let ns = input.number() % 2_000_000_000;
                self.now = HostInstant::both(self.now.boottime_ns + ns);
                self.lease.tick(self.now);
            }
            Step::Open => {
                self.revision += 1;
                // A session's id is the index of the entry that opened it, so the id of a closed session is never reused.
                let open = OpenSession {
                    session: SessionId(self.revision),
                    node: NodeId(session.0),
                    ttl_ms: TTL_MS,
                    terms: None,
                    reopens: Reopens(0),
                };
                self.lease.session_opened(self.now, open);
            }
            Step::Close => {
                self.lease.session_closed(session);
            }
            Step::Reopen => {
                let reopens = Reopens(u64::from(input.byte()) % 4);
                self.lease.session_reopened(self.now, session, reopens);
                self.promised.retain(|id, under| *id != session || *under >= reopens);
            }
            Step::Promise => self.promise(session, Reopens(u64::from(input.byte()) % 4)),
            Step::Membership => self.append_membership(session.0 + 1, input.byte() & 1 == 1),
            Step::Truncate => {
                self.gate = 0;
                self.lease.set_pending(&BTreeSet::new());
            }
            Step::Beat => {
                let (seq, has_epochs) = (u64::from(input.byte()), input.byte() & 1 == 1);
                self.heartbeat(&heartbeat(session, seq, has_epochs));
            }
            Step::Probe => {
                let Heartbeat { tenure, seq, list, .. } = heartbeat(session, input.byte().into(), false);
                self.probe(&Probe { tenure, seq, list });
            }
            Step::Raise => self.raise(session, input),
            Step::Settle => self.settle(session),
            Step::WallClock => {
                self.lease.set_wall_clock(Timestamp((u32::from(input.byte()) * UNIT_MS).into()))
            }
            Step::Demote => {
                self.revision += 1;
                let mut list = list(self.revision, 3);
                list.membership.configs[0].remove(&ME);
                list.voters.retain(|voter| voter.node != ME);
                self.lease.list_applied(self.now, Arc::new(list));
            }
        }
        self.lease.applied_to(Revision(self.revision));
    }
}

fn check_encoding(answer: &Answer) {
    let mut buffer: Buffer = [0; DATAGRAM_BYTES_MAX];
    let length = datagram::encode_answer(answer, &key(), &mut buffer);
    let read = datagram::open_answer(&buffer[..length], &key()).expect("an answer can be read");
    assert!(datagram::open_from_guard(&buffer[..length], &key()).is_err(), "it can be turned around");
    assert_eq!(read, *answer);
}

/// An agent's complete lease voter. It has no keys, so it must not reply to anything.
fn stranger() -> &'static (LeaseVoter, mpsc::Sender<SessionId>) {
    static ACKS: OnceLock<(LeaseVoter, mpsc::Sender<SessionId>)> = OnceLock::new();
    ACKS.get_or_init(|| (LeaseVoter::new(identity()), mpsc::channel(1).0))
}

pub(super) fn body(bytes: &[u8]) {
    let (acks, fenced) = stranger();
    assert!(acks.answer(bytes, fenced).is_none(), "an answer without a key");
    assert!(acks.answer(&seal(1, bytes), fenced).is_none(), "an answer without a key");
    let mut input = Input::new(bytes);
    let mut scene = Scene::new();
    while !input.is_empty() {
        let step = Step::ALL[usize::from(input.byte()) % Step::ALL.len()];
        scene.step(step, &mut input);
    }
}

fn step(step: Step, session: u8) -> Output {
    Output::default().byte(step as u8).byte(session - 1)
}

fn heartbeat(session: SessionId, seq: u64, has_epochs: bool) -> Heartbeat {
    let tenure =
        SessionIdentity { cluster: CLUSTER, incarnation: Incarnation(1), node: NodeId(session.0), session };
    let lease = has_epochs.then_some(LeaseReport { epoch: Epoch(5), remaining_ms: 900 });
    Heartbeat { tenure, seq, list: ListVersion::default(), agent_present: true, lease }
}

/// A pause that ends and settles, a shorter lease during a guard upgrade, and a standby that vouches.
fn terms_seeds(waits: &[u8]) -> [(String, Vec<u8>); 3] {
    let beat = |seq, has_epochs| step(Step::Beat, 1).byte(seq).byte(has_epochs).0;
    let raise = |ttl, pause| step(Step::Raise, 1).byte(ttl).byte(pause).0;
    let promise = [waits, &step(Step::Promise, 1).byte(0).0].concat();
    let (wall, settle) = (step(Step::WallClock, 1).byte(10).0, step(Step::Settle, 1).0);
    let pause = [
        raise(19, 200),
        wall,
        beat(1, 1),
        raise(19, 0),
        beat(2, 1),
        promise.clone(),
        settle,
        promise.clone(),
    ];
    let upgrade = [waits.to_vec(), raise(1, 0), beat(2, 1), beat(1, 0), promise.clone()];
    [
        ("pause".to_owned(), pause.concat()),
        ("upgrade".to_owned(), upgrade.concat()),
        ("standby".to_owned(), [promise, step(Step::Demote, 1).0, beat(1, 1)].concat()),
    ]
}

pub(super) fn seeds() -> Vec<(String, Vec<u8>)> {
    let (old, new) = (heartbeat(SessionId(1), 5, false), heartbeat(SessionId(1), 6, true));
    let sealed = |message: FromGuard| {
        let mut buffer = [0; DATAGRAM_BYTES_MAX];
        let length = datagram::encode_from_guard(&message, &key(), &mut buffer);
        buffer[..length].to_vec()
    };
    let beat = sealed(FromGuard::Heartbeat(old));
    let report = sealed(FromGuard::Heartbeat(new));
    let fenced = sealed(FromGuard::Fenced(Fenced { tenure: old.tenure }));
    let bodies = |beat: &[u8]| beat[36..beat.len() - 16].to_vec();
    let raw = |datagram: &[u8]| step(Step::Raw, 1).part(datagram).0;
    let with_mac = |kind, body: &[u8]| step(Step::Sealed, 1).byte(kind).part(body).0;
    let waits: Vec<u8> = (0..28).flat_map(|_| step(Step::Wait, 1).number(49_000_000).0).collect();
    let promised = step(Step::Promise, 1).byte(0).0;
    let reopened = step(Step::Reopen, 1).byte(1).0;
    let changed = step(Step::Membership, 2).byte(1).0;
    let open = step(Step::Open, 2).0;
    let close = step(Step::Close, 1).0;
    let with_terms = terms_seeds(&waits);
    let probe = |seq| step(Step::Probe, 1).byte(seq).0;
    let probed = [probe(1), waits.clone(), probe(2), promised.clone(), probe(3), close.clone(), probe(4)];
    let mut seeds = vec![
        ("probe".to_owned(), probed.concat()),
        ("report".to_owned(), [raw(&report), with_mac(1, &bodies(&report))].concat()),
        ("raw".to_owned(), [raw(&beat), raw(&fenced)].concat()),
        ("sealed".to_owned(), [with_mac(1, &bodies(&beat)), with_mac(2, &bodies(&fenced))].concat()),
        ("promise".to_owned(), [waits, promised, raw(&beat), reopened, raw(&beat)].concat()),
        ("close".to_owned(), [close, raw(&beat), raw(&fenced)].concat()),
        (
            "membership".to_owned(),
            [changed, raw(&beat), open, step(Step::Truncate, 1).0, raw(&beat)].concat(),
        ),
    ];
    seeds.extend(with_terms);
    seeds
}
