//! Directed episodes for R14 to R16: sequences that random faults produce too rarely, with random times and variations.

use muster_core::id::NodeId;

use super::clocks::{MS, Time};
use super::events::{Event, Step};
use super::replica::Replica;
use super::terms::{MAX_PAUSE_TTLS, TermsStep};
use super::world::{World, log_event};

impl World {
    fn plan(&mut self, delay: Time, step: TermsStep) {
        self.after(delay, Event::Terms(step));
    }

    /// A host that runs a task, if there is one.
    fn a_busy_host(&mut self) -> NodeId {
        let busy = self.hosts.values().filter(|host| !host.tasks.is_empty()).map(|host| host.id);
        self.rng.pick_of(busy).unwrap_or_else(|| self.a_host())
    }

    /// A pause or a long TTL, which ends shortly before or after a host is cut off. The host's lease must not outlast the voters'
    /// wait, whether or not the host has learned of the change.
    pub(super) fn shortening(&mut self) {
        let (host, ttl, ttl_ms) = (self.a_busy_host(), self.ttl(), self.ttl_ms);
        self.after(12 * ttl, Event::Fault);
        let pause = TermsStep::Pause { length_ms: MAX_PAUSE_TTLS * ttl_ms };
        let (long, short) = if self.rng.percent(70) {
            (pause, TermsStep::Resume)
        } else {
            (TermsStep::SetTtl { ttl_ms: 2 * ttl_ms }, TermsStep::SetTtl { ttl_ms: ttl_ms / 2 })
        };
        self.plan(0, long);
        let change = self.rng.between(ttl, 3 * ttl / 2);
        self.plan(change, short);
        let (before, length) = (change - ttl / 4, 4 * ttl);
        let mut cut = change + self.rng.below(ttl);
        match self.rng.below(5) {
            0 => cut = before,
            1 => self.plan(before, TermsStep::LoseAcks { host, length }),
            2 => self.plan(before, TermsStep::StallWhenShortened { host, length }),
            3 => {
                // Acks of the long epoch arrive after the session has settled, and possibly during another pause.
                self.plan(
                    before,
                    TermsStep::DelayAcks { host, length: ttl / 4, delay: cut - before + ttl / 4 },
                );
                self.plan(cut - ttl / 8, pause);
            }
            _ => {}
        }
        self.plan(cut, TermsStep::LoseHeartbeats { host, length });
        let extras = [
            TermsStep::LateSettle { host },
            TermsStep::RestartVoters,
            TermsStep::StepWallClocks,
            TermsStep::Handover { host, lacks_epochs: false },
        ];
        for extra in extras {
            if self.rng.percent(30) {
                let at = change + self.rng.below(ttl);
                self.plan(at, extra);
            }
        }
    }

    /// A new session gets a shorter lease just as its guard is upgraded or rolled back, so that one binary receives the replies
    /// to the other's datagrams.
    pub(super) fn handover(&mut self) {
        let (host, ttl, ttl_ms) = (self.a_host(), self.ttl(), self.ttl_ms);
        self.after(12 * ttl, Event::Fault);
        let is_upgrade = self.rng.percent(50);
        self.plan(0, TermsStep::SetTtl { ttl_ms: 2 * ttl_ms });
        self.guard_crashes(host, true);
        self.hosts[host].lacks_epochs = is_upgrade;
        let (start, turn) = (4 * ttl, ttl / 4);
        self.plan(start, TermsStep::SetTtl { ttl_ms: ttl_ms / 2 });
        self.plan(start + turn / 2, TermsStep::Retime { host });
        self.plan(start + 2 * turn, TermsStep::LoseHeartbeats { host, length: 4 * ttl });
        if is_upgrade {
            self.plan(start, TermsStep::DelayHeartbeats { host, length: turn, delay: 2 * turn + 4 * MS });
            self.plan(start + turn, TermsStep::Handover { host, lacks_epochs: false });
            self.plan(start + turn, TermsStep::LoseAcks { host, length: turn + 2 * MS });
        } else {
            self.plan(start, TermsStep::DelayAcks { host, length: 3 * turn, delay: 3 * turn });
            self.plan(start + 2 * turn, TermsStep::Handover { host, lacks_epochs: true });
        }
    }

    /// A pause, and then an outage of the whole network.
    pub(super) fn outage(&mut self) {
        let length_ms = MAX_PAUSE_TTLS * self.ttl_ms;
        self.plan(0, TermsStep::Pause { length_ms });
        let pause_ends = self.now + u64::from(length_ms) * MS;
        let delay = self.rng.between(self.ttl() / 2, self.ttl());
        self.plan(delay, TermsStep::Outage { pause_ends });
    }

    /// R16: if every guard has confirmed the pause, cuts every link and forbids any lapse. The outage lasts three quarters
    /// of the remainder less the kill budget, because a host's clock may be slewed to run 22.6 % fast.
    pub(super) fn fail_network(&mut self, pause_ends: Time) {
        if !self.leader().is_some_and(|leader| self.is_pause_confirmed(leader)) {
            return;
        }
        let length = (pause_ends - self.now - self.ttl() / 2) * 3 / 4;
        let all = self.replicas.ids().chain(self.hosts.ids());
        for from in all.clone() {
            all.clone().for_each(|to| self.network.cut(from, to, self.now + length));
        }
        self.protected_until = self.now + length;
        self.tally.outages += 1;
        log_event!(self, "the whole network is down for {} ms", length / MS);
        if self.rng.percent(50) {
            let at = self.rng.below(length);
            self.plan(at, TermsStep::RestartVoters);
        }
    }

    fn is_pause_confirmed(&self, leader: &Replica) -> bool {
        let Some(leading) = &leader.leading else { return false };
        self.hosts.ids().all(|host| {
            let Some(session) = leader.ledger.session_of(host) else { return false };
            let health = leading.detector.health(leader.now(self.now), session.open.session);
            let (report, terms) = (health.and_then(|health| health.guard?.lease), session.terms());
            terms.pause.is_some() && report.is_some_and(|report| report.epoch == terms.epoch)
        })
    }

    /// R14: one voter change after another, with at most one voter down. No lease may lapse until the episode ends.
    pub(super) fn resizing(&mut self) {
        self.protected_until = Time::MAX;
        let next = self.rng.between(self.ttl() / 2, 2 * self.ttl());
        self.after(next, Event::Fault);
        let Some(ledger) = self.leader().map(|leader| &leader.ledger) else { return };
        // A voter that was restarted counts as down until its `VoterUp` is applied (R2c).
        let is_up = |replica: &Replica| replica.up && ledger.boots.get(&replica.id) == Some(&replica.boot);
        let is_done = ledger.list.membership.configs.as_slice() == std::slice::from_ref(&self.wanted_voters);
        if !is_done || !self.replicas.values().all(is_up) {
            return;
        }
        if self.is_resizing {
            self.tally.resized[self.wanted_voters.len() / 2] += 1;
        }
        self.is_resizing = true;
        let before = self.wanted_voters.clone();
        self.step_voters();
        // With a remaining voter down, the guards depend on the outgoing voters to vouch for the new list.
        let leader = self.leader().map(|leader| leader.id);
        let staying = before.intersection(&self.wanted_voters).copied().find(|id| Some(*id) != leader);
        if let Some(voter) = staying.filter(|_| before.len() >= 5 && self.wanted_voters.len() >= 3) {
            self.after(0, Event::Step(Step::Restart { voter, down: next / 2 }));
        }
    }

    /// R14: asks for two more voters, two fewer, or the replacement of one.
    pub(super) fn step_voters(&mut self) {
        let voters: Vec<NodeId> = self.wanted_voters.iter().copied().collect();
        let spare: Vec<NodeId> = self.replicas.ids().filter(|id| !voters.contains(id)).collect();
        let steps = [(0, 2), (2, 0), (1, 1)];
        let possible = steps.into_iter().filter(|(out, new)| *out <= voters.len() && *new <= spare.len());
        let Some((out, new)) = self.rng.pick_of(possible) else { return };
        let (voters, spare) = (self.rng.shuffled(&voters), self.rng.shuffled(&spare));
        self.wanted_voters = voters.into_iter().skip(out).chain(spare.into_iter().take(new)).collect();
        self.tally.fault("other voters wished for");
        log_event!(self, "the voters should be {:?}", self.wanted_voters);
    }
}
