//! Datagrams received by a guard, most of them with a valid MAC: individual voters may lie.
//!
//! A lease never extends beyond the longest grant after a sent heartbeat, nor beyond the limit of the held epoch. An expired
//! lease is revived only while tasks are frozen, and no lease is extended without a majority or by a probe. A shorter lease is
//! not reported before the guard has confirmed it.

use std::collections::BTreeSet;
use std::sync::Arc;

use muster_core::id::{BootId, Epoch, Incarnation, MembershipId, NodeId, Revision, SessionId};
use muster_core::lease::message::{MAX_ADDRESSES, MAX_LISTED};
use muster_core::lease::{
    Ack, AckTerms, Answer, Closed, Grant, HostEffect, HostLease, ListVersion, Phase, ProbeReply,
    SessionIdentity,
};
use muster_core::time::HostInstant;
use muster_guard::datagram::{self, DATAGRAM_BYTES_MAX};

use super::input::{Input, Output};
use super::scene::CLUSTER;
use super::voter::{header, key, list, seal};

const SESSION: u64 = 1;
const TTL_MS: u32 = 1000;
/// The unit of the grants and limits that steps choose with one byte.
const UNIT_MS: u32 = 50;
const KILL_BUDGET_MS: u32 = 50;

#[derive(Clone, Copy, Debug)]
enum Step {
    /// Any bytes.
    Raw,
    /// A body that gets a header and a valid MAC.
    Sealed,
    /// An ack from one of three voters, for the heartbeat sent a chosen number of rounds ago.
    Ack,
    Beat,
    Wait,
    NothingLeft,
    Restart,
    /// An ack of the newest heartbeat with any terms.
    Grant,
    /// The timers have been re-armed.
    Confirm,
    /// The tasks are proven to be frozen, up to a chosen limit.
    Freeze,
    Probe,
    /// A reply from one of three voters, for the probe sent a chosen number of rounds ago.
    ProbeReply,
    Resume,
}

impl Step {
    const ALL: [Self; 13] = [
        Self::Raw,
        Self::Sealed,
        Self::Ack,
        Self::Beat,
        Self::Wait,
        Self::NothingLeft,
        Self::Restart,
        Self::Grant,
        Self::Confirm,
        Self::Freeze,
        Self::Probe,
        Self::ProbeReply,
        Self::Resume,
    ];
}

fn tenure() -> SessionIdentity {
    SessionIdentity {
        cluster: CLUSTER,
        incarnation: Incarnation(1),
        node: NodeId(4),
        session: SessionId(SESSION),
    }
}

struct Scene {
    lease: HostLease,
    now: HostInstant,
    phase: Phase,
    last_seq: u64,
    last_sent: Option<HostInstant>,
    /// The voters from which a decodable ack has arrived.
    spoke: BTreeSet<NodeId>,
    /// The longest grant and the smallest kill budget in any ack.
    longest_ms: u32,
    least_budget_ms: u32,
    /// The oldest epoch that shortened the lease since the timers were last re-armed.
    unarmed: Option<Epoch>,
    /// The limit of the suspension, while tasks are frozen.
    frozen_until: Option<HostInstant>,
    /// The voters that have answered a probe since the last heartbeat.
    replied: BTreeSet<NodeId>,
}

impl Scene {
    fn new() -> Self {
        let now = HostInstant::both(5_000_000_000);
        let grant = Grant {
            tenure: tenure(),
            ttl_ms: TTL_MS,
            heartbeat_ms: 50,
            kill_budget_ms: KILL_BUDGET_MS,
            list: list(1, 3),
        };
        let lease = HostLease::new(now, grant);
        let spoke = BTreeSet::new();
        Self {
            lease,
            now,
            phase: Phase::Waiting,
            last_seq: 0,
            last_sent: None,
            spoke,
            longest_ms: TTL_MS,
            least_budget_ms: KILL_BUDGET_MS,
            unarmed: None,
            frozen_until: None,
            replied: BTreeSet::new(),
        }
    }

    fn take(&mut self, datagram: &[u8]) {
        let Ok(answer) = datagram::open_answer(datagram, &key()) else { return };
        let mut written = [0; DATAGRAM_BYTES_MAX];
        let length = datagram::encode_answer(&answer, &key(), &mut written);
        // A list may contain addresses that are not re-encoded, so only check that the result can be decoded.
        assert!(datagram::open_answer(&written[..length], &key()).is_ok());
        self.answer(&answer);
    }

    fn answer(&mut self, answer: &Answer) {
        if let Answer::Ack(ack) = answer {
            self.spoke.insert(ack.voter);
            if let Some(terms) = ack.terms {
                self.longest_ms = self.longest_ms.max(terms.grant_ms);
                self.least_budget_ms = self.least_budget_ms.min(terms.kill_budget_ms);
            }
        }
        let before = self.lease.deadline().unwrap_or_default();
        let effect = self.lease.on_answer(self.now, answer);
        let after = self.lease.deadline().unwrap_or_default();
        assert!(effect.shortened || after.latest(before) == after, "the lease was shortened silently");
        if let Answer::ProbeReply(reply) = answer {
            self.replied.insert(reply.voter);
            assert_eq!((effect, after), (HostEffect::default(), before), "a probe has renewed the lease");
        }
        if effect.shortened {
            self.unarmed = self.unarmed.or(self.lease.epoch().map(|held| held.epoch));
        }
        if effect.renewed {
            assert!(self.phase <= Phase::Suspended, "a lapsed lease was renewed");
            assert!(self.spoke.len() >= 2, "a lease by one voter alone");
        }
    }

    fn beat(&mut self) {
        let sent = self.lease.heartbeat(self.now, true);
        let phase = self.lease.phase(self.now);
        if phase == Phase::Suspended {
            let is_reachable =
                self.lease.list().membership.is_majority(|voter| self.replied.contains(&voter));
            assert!(sent.is_none() || is_reachable, "a heartbeat without a majority of probe replies");
        } else {
            assert_eq!(sent.is_some(), phase <= Phase::Active);
        }
        if let Some(heartbeat) = sent {
            self.replied.clear();
            assert!(heartbeat.seq > self.last_seq, "a number was given twice");
            let reported = heartbeat.lease.expect("this guard supports epochs").epoch;
            assert!(
                self.unarmed.is_none_or(|epoch| reported < epoch),
                "confirmed before the timers were armed"
            );
            (self.last_seq, self.last_sent) = (heartbeat.seq, Some(self.now));
        }
    }

    fn probe(&mut self) {
        let sent = self.lease.probe(self.now);
        assert_eq!(sent.is_some(), self.lease.phase(self.now) == Phase::Suspended);
        if let Some(probe) = sent {
            assert!(probe.seq > self.last_seq, "a number was given twice");
            // Voters that lie may ack this number.
            (self.last_seq, self.last_sent) = (probe.seq, Some(self.now));
        }
    }

    fn freeze(&mut self, limit_ms: u32) {
        let until = self.now.plus_ms(limit_ms.into());
        if self.lease.tasks_frozen(self.now, until) {
            assert!(self.phase <= Phase::Suspended, "a suspension after killing has begun");
            self.frozen_until = Some(self.frozen_until.map_or(until, |known| known.latest(until)));
        }
    }

    fn resume(&mut self) {
        if self.lease.resume(self.now) {
            let is_leased = self.lease.kill_at().is_some_and(|at| is_before(self.now, at));
            assert!(self.phase == Phase::Active && is_leased, "a resume without a lease");
            self.frozen_until = None;
        }
    }

    fn judge(&mut self) {
        let phase = self.lease.phase(self.now);
        let is_revived = (self.phase, phase) == (Phase::Suspended, Phase::Active);
        assert!(phase >= self.phase || is_revived, "{phase:?} after {:?}", self.phase);
        let may_wait = self.frozen_until.is_some_and(|until| is_before(self.now, until));
        assert!(phase != Phase::Suspended || may_wait, "suspended without a proof, or beyond the limit");
        assert!(
            self.frozen_until.is_none() || !self.lease.may_start(self.now),
            "a start during a suspension"
        );
        self.phase = phase;
        if let Some(deadline) = self.lease.deadline() {
            let sent = self.last_sent.expect("a lease without a heartbeat");
            let limit_ms = self.lease.epoch().map_or(TTL_MS, |held| held.limit_ms);
            let latest = sent.plus_ms(self.longest_ms.into()).earliest(self.now.plus_ms(limit_ms.into()));
            assert_eq!(deadline.latest(latest), latest, "a lease beyond its grants or its limit");
            if phase == Phase::Active {
                let timer = self.lease.timer_boottime_ns(self.now).expect("a lease has a timer");
                assert!(timer <= deadline.boottime_ns - u64::from(self.least_budget_ms) * 1_000_000);
            }
        }
        assert!(self.lease.targets().len() <= (MAX_LISTED + 1) * MAX_LISTED * MAX_ADDRESSES);
        assert!(self.lease.list().is_well_formed());
    }

    fn step(&mut self, step: Step, input: &mut Input<'_>) {
        match step {
            Step::Raw => self.take(input.part()),
            Step::Sealed => {
                let content = [&header(input.byte() % 7, SESSION), input.part()].concat();
                self.take(&seal(2, &content));
            }
            Step::Ack => {
                let (voter, back) = (u64::from(input.byte()) % 3 + 1, u64::from(input.byte()) % 8);
                let ack = ack(voter, self.last_seq.saturating_sub(back));
                self.answer(&Answer::Ack(ack));
            }
            Step::Beat => self.beat(),
            Step::Wait => {
                // The two clocks differ by up to 10 %, as when one is slewed.
                let ns = input.number() % 400_000_000;
                let slower = ns - ns / 10;
                let by = if input.byte() & 1 == 1 { (ns, slower) } else { (slower, ns) };
                self.now.boottime_ns += by.0;
                self.now.raw_ns += by.1;
            }
            Step::NothingLeft => {
                self.lease.nothing_left(self.now);
                let _fenced = self.lease.fenced(self.now);
            }
            Step::Restart => {
                let saved = self.lease.save();
                self.lease = HostLease::restore(self.now, saved);
                self.frozen_until = None;
            }
            Step::Grant => {
                let (voter, epoch) = (u64::from(input.byte()) % 3 + 1, Epoch(u64::from(input.byte()) % 8));
                let [grant_ms, limit_ms] =
                    [input.byte(), input.byte()].map(|units| u32::from(units) * UNIT_MS);
                let [heartbeat_ms, kill_budget_ms] = [input.byte(), input.byte()].map(u32::from);
                let terms = Some(AckTerms { epoch, grant_ms, limit_ms, heartbeat_ms, kill_budget_ms });
                self.answer(&Answer::Ack(Ack { terms, ..ack(voter, self.last_seq) }));
            }
            Step::Confirm => {
                if let Some(epoch) = self.lease.unconfirmed_epoch() {
                    self.lease.confirm_epoch(epoch);
                }
                self.unarmed = None;
            }
            Step::Freeze => self.freeze(u32::from(input.byte()) * UNIT_MS),
            Step::Probe => self.probe(),
            Step::ProbeReply => {
                let (voter, back) = (NodeId(u64::from(input.byte()) % 3 + 1), u64::from(input.byte()) % 8);
                let seq = self.last_seq.saturating_sub(back);
                self.answer(&Answer::ProbeReply(ProbeReply { tenure: tenure(), voter, seq }));
            }
            Step::Resume => self.resume(),
        }
    }
}

/// Whether neither clock has reached `at`.
fn is_before(now: HostInstant, at: HostInstant) -> bool {
    now.boottime_ns < at.boottime_ns && now.raw_ns < at.raw_ns
}

fn ack(voter: u64, seq: u64) -> Ack {
    Ack {
        tenure: tenure(),
        voter: NodeId(voter),
        boot: BootId(voter + 100),
        seq,
        list_version: ListVersion { membership: MembershipId(1), addresses: Revision(1) },
        list: None,
        release: false,
        terms: None,
    }
}

pub(super) fn body(bytes: &[u8]) {
    let mut input = Input::new(bytes);
    let mut scene = Scene::new();
    while !input.is_empty() {
        let step = Step::ALL[usize::from(input.byte()) % Step::ALL.len()];
        scene.step(step, &mut input);
        scene.judge();
    }
}

pub(super) fn seeds() -> Vec<(String, Vec<u8>)> {
    let raw = |answer: &Answer| {
        let mut buffer = [0; DATAGRAM_BYTES_MAX];
        let length = datagram::encode_answer(answer, &key(), &mut buffer);
        (Output::default().byte(Step::Raw as u8).part(&buffer[..length]).0, buffer[36..length - 16].to_vec())
    };
    let beat = vec![Step::Beat as u8];
    let wait = Output::default().byte(Step::Wait as u8).number(60_000_000).byte(0).0;
    let acked = |voter: u8| vec![Step::Ack as u8, voter, 0];
    let round = [beat.clone(), wait.clone(), acked(0), acked(1)].concat();
    let newer = Arc::new(list(2, 4));
    let offered = |voter| {
        let list = Some(Arc::clone(&newer));
        raw(&Answer::Ack(Ack { list_version: newer.version(), list, ..ack(voter, 1) })).0
    };
    let (closed, body) = raw(&Answer::Closed(Closed { tenure: tenure(), voter: NodeId(2) }));
    let sealed = Output::default().byte(Step::Sealed as u8).byte(4).part(&body).0;
    let end = vec![Step::NothingLeft as u8, Step::Restart as u8];
    let long: Vec<u8> = (0..20).flat_map(|_| wait.clone()).collect();
    let granted =
        |voter: u8, epoch: u8, units: u8| vec![Step::Grant as u8, voter, epoch, units, units, 100, 100];
    let paused = [round.clone(), beat.clone(), granted(0, 1, 200), granted(1, 1, 200)].concat();
    let resumed =
        [beat.clone(), granted(0, 2, 20), granted(1, 1, 200), granted(2, 1, 200), beat.clone()].concat();
    let confirmed = vec![Step::Restart as u8, Step::Beat as u8, Step::Confirm as u8, Step::Beat as u8];
    let terms =
        AckTerms { epoch: Epoch(3), grant_ms: 400, limit_ms: 500, heartbeat_ms: 25, kill_budget_ms: 40 };
    let (with_terms, terms_body) = raw(&Answer::Ack(Ack { terms: Some(terms), ..ack(1, 1) }));
    let sealed_terms = Output::default().byte(Step::Sealed as u8).byte(3).part(&terms_body).0;
    let frozen = [round.clone(), vec![Step::Freeze as u8, 200], long.clone()].concat();
    let probed = vec![Step::Probe as u8, Step::ProbeReply as u8, 0, 0, Step::ProbeReply as u8, 1, 0];
    vec![
        ("suspension".to_owned(), [frozen, probed, round.clone(), vec![Step::Resume as u8]].concat()),
        ("pause".to_owned(), [paused, resumed, confirmed].concat()),
        ("terms".to_owned(), [round.clone(), sealed_terms, with_terms].concat()),
        (
            "renewed".to_owned(),
            [round.clone(), round.clone(), vec![Step::Restart as u8], round.clone()].concat(),
        ),
        ("list".to_owned(), [beat, offered(1), offered(2), round.clone()].concat()),
        ("closed".to_owned(), [round.clone(), closed, end.clone(), sealed].concat()),
        ("lapse".to_owned(), [round, long, end].concat()),
    ]
}
