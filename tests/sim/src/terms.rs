//! Timing changes, pauses and guard versions (R15, R16): the leader's work, and the steps from which faults are built.

use muster_core::id::{Epoch, NodeId};
use muster_core::lease::Heartbeat;

use super::clocks::{MS, Time};
use super::events::{Event, Step};
use super::ledger::Entry;
use super::world::{World, log_event};

/// The longest pause, in TTLs.
pub(super) const MAX_PAUSE_TTLS: u32 = 6;
/// The largest error of a wall clock, in TTLs.
const MAX_WALL_ERROR_TTLS: u32 = 8;

/// One step of a fault that concerns lease terms.
#[derive(Clone, Copy, Debug)]
pub enum TermsStep {
    /// An operator pauses the cluster, or replaces the pause.
    Pause { length_ms: u32 },
    /// An operator ends the pause.
    Resume,
    /// An operator changes the timing.
    SetTtl { ttl_ms: u32 },
    /// A leader retimes the host's session, regardless of the guard's reports.
    Retime { host: NodeId },
    /// A leader proposes `Settled` for one of the last epochs that the host has confirmed.
    LateSettle { host: NodeId },
    /// The wall clocks of some voters are set to wrong times.
    StepWallClocks,
    /// No ack reaches the host for this long.
    LoseAcks { host: NodeId, length: Time },
    /// No heartbeat of the host reaches a voter for this long.
    LoseHeartbeats { host: NodeId, length: Time },
    /// The heartbeats that are sent in the next `length` all arrive after `delay`.
    DelayHeartbeats { host: NodeId, length: Time, delay: Time },
    /// The acks that are sent in the next `length` arrive after `delay`.
    DelayAcks { host: NodeId, length: Time, delay: Time },
    /// The guard executes a binary with or without support for epochs. It refuses the latter once it holds an epoch.
    Handover { host: NodeId, lacks_epochs: bool },
    /// The guard stalls for this long when it next arms the timer after its lease was shortened.
    StallWhenShortened { host: NodeId, length: Time },
    /// All voters restart.
    RestartVoters,
    /// The whole network fails, if every guard has confirmed the pause that ends at this true time.
    Outage { pause_ends: Time },
}

impl TermsStep {
    /// The name of the step in the tally.
    fn name(self) -> &'static str {
        match self {
            Self::Pause { .. } => "pause requested",
            Self::Resume => "resume requested",
            Self::SetTtl { .. } | Self::Retime { .. } => "TTL changed",
            Self::LateSettle { .. } => "Settled proposed late",
            Self::StepWallClocks => "wall clocks stepped",
            Self::LoseAcks { .. } | Self::LoseHeartbeats { .. } => "host cut off one way",
            Self::DelayHeartbeats { .. } | Self::DelayAcks { .. } => "datagrams of a host delayed",
            Self::Handover { lacks_epochs: true, .. } => "guard rollback attempted",
            Self::Handover { lacks_epochs: false, .. } => "guard upgraded",
            Self::StallWhenShortened { .. } => "guard stopped while its lease shortens",
            Self::RestartVoters => "all voters restarted",
            Self::Outage { .. } => "network outage attempted",
        }
    }
}

impl World {
    /// The leader's work: ends an expired pause, retimes sessions, and settles those whose guards have confirmed.
    pub(super) fn maintain_terms(&mut self, id: NodeId) {
        let replica = &self.replicas[id];
        let Some(leading) = &replica.leading else { return };
        // A leader that cannot commit would otherwise fill its log with repetitions.
        if replica.ledger.revision < replica.last_index() {
            return;
        }
        let (ledger, now) = (&replica.ledger, replica.now(self.now));
        let expired = ledger.pause.map(|pause| pause.until);
        let mut entries = Vec::new();
        if expired.is_some_and(|until| self.healed || until <= replica.wall(self.now).max(ledger.now)) {
            entries.push(Entry::Resume { expired });
        }
        for (session, terms) in ledger.sessions.iter().map(|(id, known)| (*id, known.terms())) {
            let is_outdated = terms.timing.ttl_ms != ledger.ttl_ms;
            if !is_outdated && terms.is_settled() {
                continue;
            }
            match leading.detector.health(now, session).and_then(|health| health.guard?.lease) {
                Some(_) if is_outdated => entries.push(Entry::Retime { session }),
                Some(report) if report.epoch == terms.epoch => {
                    entries.push(Entry::Settle { session, epoch: report.epoch });
                }
                Some(_) | None => {}
            }
        }
        for entry in entries {
            self.propose(id, entry);
        }
    }

    /// Removes the report from an outgoing heartbeat if the guard lacks epochs, and otherwise records the confirmed epoch.
    pub(super) fn note_report(&mut self, id: NodeId, beat: &mut Heartbeat) {
        let Some(host) = self.hosts.get_mut(&id) else { return };
        beat.lease = beat.lease.filter(|_| !host.lacks_epochs);
        let Some(epoch) = beat.lease.map(|report| report.epoch).filter(|epoch| *epoch > Epoch(0)) else {
            return;
        };
        if host.confirmed.last() != Some(&(beat.tenure.session, epoch)) {
            host.confirmed.push((beat.tenure.session, epoch));
        }
        if host.lease().and_then(|lease| lease.epoch()) == Some(epoch)
            && let Some(guard) = &mut host.guard
        {
            guard.former_deadline = None;
        }
    }

    /// Adds one random step to the other faults of an episode.
    pub(super) fn disturb_terms(&mut self) {
        let (host, length, delay) = (self.a_host(), self.a_while(), self.a_while());
        let step = match self.rng.below(13) {
            0..=2 => TermsStep::Pause {
                length_ms: self.ttl_ms * self.rng.pick(&[1, 3, MAX_PAUSE_TTLS]).unwrap_or(1),
            },
            3 | 4 => TermsStep::Resume,
            5 | 6 => TermsStep::SetTtl { ttl_ms: self.ttl_ms * self.rng.pick(&[1, 2, 4]).unwrap_or(2) / 2 },
            7 => TermsStep::LateSettle { host },
            8 => TermsStep::StepWallClocks,
            9 => TermsStep::StallWhenShortened { host, length },
            10 => TermsStep::DelayAcks { host, length: length / 4, delay: length / 4 + delay },
            _ => TermsStep::Handover { host, lacks_epochs: self.rng.percent(50) },
        };
        self.after(delay / 2, Event::Terms(step));
    }

    pub(super) fn take_terms_step(&mut self, step: TermsStep) {
        if self.healed {
            return;
        }
        self.tally.fault(step.name());
        log_event!(self, "{step:?}");
        let (at, from) = (self.now, self.leader().map_or(NodeId(1), |leader| leader.id));
        match step {
            TermsStep::Pause { length_ms } => {
                self.propose(from, Entry::Pause { stamp: self.replicas[from].wall(at), length_ms });
            }
            TermsStep::Resume => self.propose(from, Entry::Resume { expired: None }),
            TermsStep::SetTtl { ttl_ms } => self.propose(from, Entry::SetTtl { ttl_ms }),
            TermsStep::Retime { host } => {
                if let Some(session) = self.hosts[host].session() {
                    self.propose(from, Entry::Retime { session });
                }
            }
            TermsStep::LateSettle { host } => {
                let recent = self.hosts[host].confirmed.iter().rev().take(3).copied();
                if let Some((session, epoch)) = self.rng.pick_of(recent) {
                    self.propose(from, Entry::Settle { session, epoch });
                }
            }
            TermsStep::StepWallClocks => self.step_wall_clocks(),
            TermsStep::LoseAcks { host, length } => {
                self.replicas.ids().for_each(|voter| self.network.cut(voter, host, at + length));
            }
            TermsStep::LoseHeartbeats { host, length } => {
                self.replicas.ids().for_each(|voter| self.network.cut(host, voter, at + length));
            }
            TermsStep::DelayHeartbeats { host, length, delay } => {
                self.hosts[host].heartbeats_delayed = (at + length, at + delay);
            }
            TermsStep::DelayAcks { host, length, delay } => {
                self.hosts[host].acks_delayed = (at + length, at + delay)
            }
            TermsStep::Handover { host, lacks_epochs } => self.hand_over(host, lacks_epochs),
            TermsStep::StallWhenShortened { host, length } => {
                self.hosts[host].stall_when_shortened = Some(length)
            }
            TermsStep::RestartVoters => {
                for voter in self.replicas.ids() {
                    let down = self.rng.between(MS, self.ttl() / 4);
                    self.after(0, Event::Step(Step::Restart { voter, down }));
                }
            }
            TermsStep::Outage { pause_ends } => self.fail_network(pause_ends),
        }
    }

    /// Corrects the wall clocks and upgrades every guard.
    pub(super) fn heal_terms(&mut self) {
        self.replicas.values_mut().for_each(|replica| replica.wall_error_ms = 0);
        for host in self.hosts.values_mut() {
            (host.lacks_epochs, host.stall_when_shortened) = (false, None);
            (host.heartbeats_delayed, host.acks_delayed) = Default::default();
        }
    }

    fn step_wall_clocks(&mut self) {
        let most = i64::from(self.ttl_ms * MAX_WALL_ERROR_TTLS);
        for replica in self.replicas.values_mut() {
            replica.wall_error_ms = self.rng.pick(&[0, -most, -most / 4, most / 4, most, most]).unwrap_or(0);
        }
    }

    fn hand_over(&mut self, id: NodeId, lacks_epochs: bool) {
        let host = &self.hosts[id];
        let holds_epoch = host.lease().is_some_and(|lease| lease.epoch().is_some());
        if host.stopped_until(self.now) == 0 && host.suspension().is_none() && !(lacks_epochs && holds_epoch)
        {
            self.hosts[id].lacks_epochs = lacks_epochs;
            self.guard_upgrades(id, MS);
        }
    }
}
