//! The session that the guard holds: its lease, its key and its heartbeats.

use std::net::SocketAddr;
use std::time::Duration;

use muster_core::id::{NodeId, SessionId};
use muster_core::lease::{Answer, HostEffect, HostLease, HostLeaseState, Phase};
use muster_core::time::HostInstant;
use serde::{Deserialize, Serialize};

use super::links::Links;
use super::network::Network;
use crate::clock;
use crate::datagram::{self, Buffer, DATAGRAM_BYTES_MAX, FromGuard, Header, Rejection, Rejections};
use crate::key::SessionKey;
use crate::protocol::{LeasePhase, SessionGrant};
use crate::report::report;

/// A session. It is kept after it has ended, until the next one is opened.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Session {
    #[serde(with = "saved_lease")]
    pub(crate) lease: HostLease,
    #[serde(with = "crate::key::as_hex")]
    key: SessionKey,
    /// The phase that was last reported to clients.
    pub(crate) told: LeasePhase,
    /// The heartbeat period in effect. A guard of 0.6.0 requires the field.
    #[serde(default)]
    pub(crate) heartbeat_ms: u32,
    /// The controller has requested a graceful stop of the bound tasks.
    pub(crate) release: bool,
    pub(crate) sent: u64,
    pub(crate) acked: u64,
    #[serde(default)]
    pub(crate) rejections: Rejections,
    #[serde(default)]
    pub(crate) links: Links,
    /// The shortest time until `deadline − K` that was observed just before a renewal, in the current epoch.
    pub(crate) headroom_ms: u64,
    /// The value of `CLOCK_BOOTTIME` that the shims' timers were last armed for.
    #[serde(default)]
    timer_boottime_ns: Option<u64>,
    /// Whether the lease was renewed, and the shims' timers re-armed, since the last heartbeat.
    #[serde(default)]
    renewed: bool,
    /// The deadline dates from the previous epoch, so the next renewal does not count for the headroom.
    #[serde(skip)]
    has_old_deadline: bool,
    #[serde(skip, default = "empty_buffer")]
    buffer: Box<Buffer>,
}

fn empty_buffer() -> Box<Buffer> {
    Box::new([0; DATAGRAM_BYTES_MAX])
}

impl Session {
    pub(crate) fn new(now: HostInstant, grant: SessionGrant, key: SessionKey) -> Self {
        Self {
            heartbeat_ms: grant.grant.heartbeat_ms,
            lease: HostLease::new(now, grant.grant),
            key,
            told: LeasePhase::None,
            release: false,
            sent: 0,
            acked: 0,
            rejections: Rejections::default(),
            links: Links::default(),
            headroom_ms: u64::MAX,
            timer_boottime_ns: None,
            renewed: false,
            has_old_deadline: false,
            buffer: empty_buffer(),
        }
    }

    pub(crate) fn id(&self) -> SessionId {
        self.lease.tenure().session
    }

    pub(crate) fn phase(&mut self, now: HostInstant) -> LeasePhase {
        match self.lease.phase(now) {
            Phase::Waiting => LeasePhase::Waiting,
            Phase::Active => LeasePhase::Valid,
            Phase::Suspended => LeasePhase::Suspended,
            Phase::Killing => LeasePhase::Killing,
            Phase::Fencing => LeasePhase::Lapsed,
            Phase::Ended => LeasePhase::Ended,
        }
    }

    /// Formats, for the log, the age of the newest heartbeat that each voter has acked.
    pub(crate) fn last_acks(&self, now: HostInstant) -> String {
        let describe = |(voter, ago): (NodeId, Option<Duration>)| match ago {
            Some(ago) => format!("voter {voter} {} ms ago", ago.as_millis()),
            None => format!("voter {voter} none recently"),
        };
        self.lease.acked_ago(now).into_iter().map(describe).collect::<Vec<_>>().join(", ")
    }

    /// Computes the value for the shims' timers, and records it for [`Self::end_if_timer_fired`]. See [`HostLease::timer_boottime_ns`].
    pub(crate) fn timer_boottime_ns(&mut self, now: HostInstant) -> Option<u64> {
        self.timer_boottime_ns = self.lease.timer_boottime_ns(now);
        self.timer_boottime_ns
    }

    /// Called when a bound shim has exited. The lease has lapsed if the shim's timer was due.
    ///
    /// The timer fires before the guard's own `deadline − K`, by the allowance for clock slew. Killing has then begun and is
    /// irrevocable (R4). If the lease still counted as valid, the tasks would be restarted only to be killed again.
    pub(crate) fn end_if_timer_fired(&mut self, now: HostInstant) {
        if self.timer_boottime_ns.is_some_and(|timer_ns| now.boottime_ns >= timer_ns) {
            self.lease.lapse(now);
        }
    }

    /// Sends the heartbeat, probe or `Fenced` that is due at `now`. The caller must read `now` before this call (R1).
    ///
    /// Returns true if the shims' timers must be re-armed because no renewal has done so since the last heartbeat. A timer fires
    /// early by a fraction of the time that remained when it was armed, to allow for clock slew; re-arming reduces that loss.
    pub(crate) fn send_due(&mut self, now: HostInstant, agent_present: bool, network: &Network) -> bool {
        if self.lease.send_due_in(now) != Some(Duration::ZERO) {
            return false;
        }
        let Some(message) = self.next_message(now, agent_present) else { return false };

        let length = datagram::encode_from_guard(&message, &self.key, &mut self.buffer);
        for target in self.lease.targets() {
            network.send(&self.buffer[..length], target.address);
            self.sent += 1;
        }

        let was_renewed = std::mem::take(&mut self.renewed);
        !was_renewed && self.phase(now) == LeasePhase::Valid
    }

    /// Returns the message that the lease's phase calls for, and records `now` as its send time.
    fn next_message(&mut self, now: HostInstant, agent_present: bool) -> Option<FromGuard> {
        if let Some(heartbeat) = self.lease.heartbeat(now, agent_present) {
            self.links.sent(now.boottime_ns, heartbeat.seq, self.lease.targets());
            return Some(FromGuard::Heartbeat(heartbeat));
        }

        match (self.lease.probe(now), self.lease.fenced(now)) {
            (Some(probe), _) => Some(FromGuard::Probe(probe)),
            (None, Some(fenced)) => Some(FromGuard::Fenced(fenced)),
            (None, None) => None,
        }
    }

    /// Handles one received datagram.
    pub(crate) fn receive(&mut self, bytes: &[u8], from: Option<SocketAddr>) -> HostEffect {
        let answer = match self.open(bytes) {
            Ok(answer) => answer,
            Err(rejection) => {
                self.rejections.count(rejection);
                return HostEffect::default();
            }
        };

        let now = clock::now();
        if let Answer::Ack(ack) = &answer
            && let Some(from) = from
        {
            self.links.acked(now.boottime_ns, ack.seq, ack.voter, from);
        }
        self.take(now, &answer)
    }

    /// Authenticates and decodes a voter's response. The cheap header checks come first, so no MAC is computed for unrelated datagrams.
    fn open(&self, bytes: &[u8]) -> Result<Answer, Rejection> {
        let header = Header::read(bytes)?;
        let tenure = self.lease.tenure();
        if header.kind.goes_to_voters() {
            return Err(Rejection::Direction);
        }
        if header.cluster != tenure.cluster || header.incarnation != tenure.incarnation {
            return Err(Rejection::Cluster);
        }
        if header.session != tenure.session {
            return Err(Rejection::Session);
        }

        Ok(datagram::open_answer(bytes, &self.key)?)
    }

    /// Applies an authenticated response to the lease, and updates the session's statistics.
    fn take(&mut self, now: HostInstant, answer: &Answer) -> HostEffect {
        let headroom = self.lease.kill_at().map(|kill_at| kill_at.shortest_since(now));
        let previous_epoch = self.lease.epoch().map(|held| held.epoch);

        let effect = self.lease.on_answer(now, answer);
        self.heartbeat_ms = self.lease.heartbeat_ms();

        if let Some(held) = self.lease.epoch()
            && Some(held.epoch) != previous_epoch
        {
            report!("session {}: epoch {}, lease of up to {} ms", self.id(), held.epoch.0, held.limit_ms);
            self.headroom_ms = u64::MAX;
            self.has_old_deadline = true;
        }
        if matches!(answer, Answer::Ack(_)) {
            self.acked += 1;
        }

        if effect.renewed {
            self.renewed = true;
            let had_old_deadline = std::mem::take(&mut self.has_old_deadline);
            if !had_old_deadline && let Some(headroom) = headroom {
                let headroom_ms = u64::try_from(headroom.as_millis()).unwrap_or(u64::MAX);
                self.headroom_ms = self.headroom_ms.min(headroom_ms);
            }
        }
        effect
    }

    /// Encodes this session's `Fenced` for the crash recovery file. The next guard has no key, so it cannot compute the MAC itself.
    pub(crate) fn fenced_in_advance(&self) -> Vec<u8> {
        let mut buffer: Buffer = [0; DATAGRAM_BYTES_MAX];
        let fenced = muster_core::lease::Fenced { tenure: self.lease.tenure() };
        let length = datagram::encode_from_guard(&FromGuard::Fenced(fenced), &self.key, &mut buffer);
        buffer[..length].to_vec()
    }
}

mod saved_lease {
    use super::{Deserialize, HostLease, HostLeaseState, Serialize, clock};

    pub(super) fn serialize<S: serde::Serializer>(
        lease: &HostLease,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        lease.save().serialize(serializer)
    }

    pub(super) fn deserialize<'de, D: serde::Deserializer<'de>>(from: D) -> Result<HostLease, D::Error> {
        HostLeaseState::deserialize(from).map(|state| HostLease::restore(clock::now(), state))
    }
}

#[cfg(test)]
pub(super) mod tests {
    use muster_core::id::{BootId, ClusterId, Incarnation, MembershipId, Revision};
    use muster_core::lease::{Ack, Grant, Membership, SessionIdentity, VoterList};

    use super::*;

    pub(in crate::guard) fn at(ms: u64) -> HostInstant {
        HostInstant::both((1_000 + ms) * 1_000_000)
    }

    /// A session of one voter whose first heartbeat, sent at 0, was acknowledged at 10 ms.
    pub(in crate::guard) fn leased() -> Session {
        let tenure = SessionIdentity {
            cluster: ClusterId::default(),
            incarnation: Incarnation::default(),
            node: NodeId(9),
            session: SessionId(7),
        };
        let membership = Membership::uniform(MembershipId(1), [NodeId(1)]);
        let list = VoterList { membership, addresses_revision: Revision(1), voters: Vec::new() };
        let list_version = list.version();
        let grant = Grant { tenure, ttl_ms: 1000, heartbeat_ms: 50, kill_budget_ms: 50, list };
        let mut session =
            Session::new(at(0), SessionGrant { guard_boot: BootId(1), grant }, SessionKey([7; 32]));
        let seq = session.lease.heartbeat(at(0), true).expect("the first one").seq;
        let ack = Ack {
            tenure,
            voter: NodeId(1),
            boot: BootId(1),
            seq,
            list_version,
            list: None,
            release: false,
            terms: None,
        };
        session.take(at(10), &Answer::Ack(ack));
        session
    }

    #[test]
    fn invalid_datagrams_are_counted_by_kind_and_ignored() {
        let mut session = leased();
        let before = (session.lease.kill_at(), session.acked);
        let tenure = session.lease.tenure();
        let closed = |tenure| Answer::Closed(muster_core::lease::Closed { tenure, voter: NodeId(1) });
        let sealed = |answer: &Answer, key: [u8; 32]| {
            let mut buffer: Buffer = [0; DATAGRAM_BYTES_MAX];
            let length = datagram::encode_answer(answer, &SessionKey(key), &mut buffer);
            buffer[..length].to_vec()
        };
        let mut own: Buffer = [0; DATAGRAM_BYTES_MAX];
        let fenced = FromGuard::Fenced(muster_core::lease::Fenced { tenure });
        let length = datagram::encode_from_guard(&fenced, &SessionKey([7; 32]), &mut own);
        let mut turned = own[..length].to_vec();
        // Relabelled as a response, it still has the MAC for the guard-to-voter direction.
        turned[3] = datagram::Kind::Closed as u8;
        let mut old = sealed(&closed(tenure), [7; 32]);
        old[2] = 99;
        for (bytes, rejection) in [
            (b"GET / HTTP/1.1".to_vec(), Rejection::Foreign),
            (old, Rejection::Version),
            (own[..length].to_vec(), Rejection::Direction),
            (turned, Rejection::Mac),
            (sealed(&closed(tenure), [8; 32]), Rejection::Mac),
            (
                sealed(&closed(SessionIdentity { cluster: ClusterId(5), ..tenure }), [7; 32]),
                Rejection::Cluster,
            ),
            (
                sealed(&closed(SessionIdentity { session: SessionId(8), ..tenure }), [7; 32]),
                Rejection::Session,
            ),
        ] {
            let seen = session.rejections.of(rejection);
            assert_eq!(session.receive(&bytes, None), HostEffect::default(), "{rejection:?}");
            assert_eq!(session.rejections.of(rejection), seen + 1, "{rejection:?}: {:?}", session.rejections);
        }
        assert_eq!((session.lease.kill_at(), session.acked), before);
    }

    #[test]
    fn timers_are_armed_with_a_heartbeat_unless_a_renewal_did_it() {
        let mut session = leased();
        let nowhere = Network { v4: None, v6: None, overflowed: 0 };
        assert!(!session.send_due(at(50), true, &nowhere), "this is how it goes all day");
        assert!(!session.send_due(at(51), true, &nowhere), "nothing is due");
        assert!(session.send_due(at(100), true, &nowhere), "the ack is missing");
        assert!(session.send_due(at(150), true, &nowhere));
        assert!(!session.send_due(at(950), true, &nowhere), "the lease is over");
    }

    #[test]
    fn kernel_timer_ends_a_new_lease_even_when_it_fires_early() {
        let mut session = leased();
        let timer_ns = session.timer_boottime_ns(at(10)).expect("there is a lease");
        let early_ns = at(950).boottime_ns - timer_ns;
        assert!(
            early_ns > 50_000_000,
            "clocks not compared yet are distrusted by more than a heartbeat: {early_ns}"
        );
        session.end_if_timer_fired(HostInstant::both(timer_ns - 1));
        assert_eq!(
            session.phase(HostInstant::both(timer_ns - 1)),
            LeasePhase::Valid,
            "a shim may die by itself"
        );
        session.end_if_timer_fired(HostInstant::both(timer_ns));
        assert_eq!(session.phase(HostInstant::both(timer_ns)), LeasePhase::Killing);
    }

    #[test]
    fn last_acks_lists_the_age_of_each_voters_ack() {
        let summary = leased().last_acks(at(150));
        assert!(summary.starts_with("voter 1 1") && summary.ends_with(" ms ago"), "{summary}");
    }
}
