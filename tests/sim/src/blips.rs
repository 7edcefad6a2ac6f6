//! The faults of runs in which guards suspend their tasks (R28, R29): directed first episodes, and additions to the random faults.

use muster_core::id::{NodeId, SessionId};

use super::check::Violation;
use super::clocks::{MS, Time};
use super::events::Event;
use super::replica::Replica;
use super::suspension::ADDRESS;
use super::world::{World, log_event};

/// A late host returns within the longest wait after an outage, with a margin for clock drift and its probes.
const LATEST_RETURN: Time = 11_000 * MS;

/// A directed episode. It is the first of its run, so that every session has the initial TTL.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Script {
    /// The whole network fails, and one host reconnects after the others. No task may be killed.
    Blackout,
    /// A host can send but not receive. Its session must be closed long before its suspension reaches the limit.
    AcksLost,
    /// A host's probes arrive, but its heartbeats do not.
    OnlyProbesArrive,
    /// A host is cut off, and its address is not withdrawn.
    WithdrawalHangs,
    /// All agents crash while their voters continue. No task may be killed.
    AgentsCrash,
    /// Like `Blackout`, but the last host is late by more than W.
    LateHost,
    /// A host whose tasks cannot run elsewhere is cut off. No task may be killed.
    OnlyHostCutOff,
}

impl Script {
    /// The script of a seed. Most seeds have none.
    pub(super) fn of(seed: u64) -> Option<Self> {
        let all = [
            Self::Blackout,
            Self::AcksLost,
            Self::OnlyProbesArrive,
            Self::WithdrawalHangs,
            Self::AgentsCrash,
            Self::LateHost,
            Self::OnlyHostCutOff,
        ];
        all.get(usize::try_from(seed % 17).ok()?).copied()
    }
}

impl World {
    /// Starts the script as soon as all voters and tasks run.
    pub(super) fn follow_script(&mut self, script: Script) {
        let (at, ttl) = (self.now, self.ttl());
        let holder = |slot| self.hosts.values().find(|host| host.runs(slot, at)).map(|host| host.id);
        let is_up = |replica: &Replica| replica.ledger.boots.get(&replica.id) == Some(&replica.boot);
        let is_ready = holder(0).is_some() && self.replicas.values().all(is_up);
        let Some(host) = holder(ADDRESS).filter(|_| is_ready) else {
            return self.after(ttl / 4, Event::Fault);
        };
        log_event!(self, "{script:?} at host {host}");
        match script {
            Script::Blackout => self.blackout(host, 2 * ttl, ttl / 2),
            Script::LateHost => self.blackout(host, 7 * ttl / 2, LATEST_RETURN.min(2 * ttl)),
            Script::OnlyHostCutOff => {
                self.tally.fault("host cut off");
                (self.only_host, self.protected_until) = (Some(host), Time::MAX);
                self.disconnect(host, 4 * ttl);
            }
            Script::AcksLost => {
                self.tally.fault("host cut off one way");
                self.replicas.ids().for_each(|voter| self.network.cut(voter, host, at + 6 * ttl));
                if let Some(session) = self.hosts[host].session() {
                    self.after(5 * ttl, Event::MustBeClosed { session });
                }
            }
            Script::OnlyProbesArrive => {
                self.tally.fault("datagrams of a host delayed");
                self.hosts[host].heartbeats_delayed = (at + 3 * ttl, at + 3 * ttl);
            }
            Script::WithdrawalHangs => {
                self.withdrawals_hang = true;
                self.disconnect(host, 4 * ttl);
            }
            Script::AgentsCrash => {
                self.protected_until = Time::MAX;
                self.replicas.ids().for_each(|id| self.crash_agent(id, 3 * ttl));
            }
        }
    }

    /// Fails the whole network. One voter may stay off, and the leader may be replaced.
    fn blackout(&mut self, last: NodeId, shortest: Time, late_by: Time) {
        // A single voter never loses its quorum, and so cannot tell a blackout from the loss of the hosts.
        if self.wanted_voters.len() < 3 {
            return;
        }
        let (ttl, length) = (self.ttl(), self.rng.between(shortest, 4 * self.ttl()));
        self.tally.fault("blackout");
        self.protected_until = Time::MAX;
        self.replicas.ids().chain(self.hosts.ids()).for_each(|id| self.disconnect(id, length));
        self.disconnect(last, length + late_by);
        if self.rng.percent(30) {
            let off = self.a_replica();
            self.disconnect(off, length + 3 * ttl);
        }
        if self.rng.percent(50) {
            self.replicas.values_mut().for_each(|replica| replica.leading = None);
        }
    }

    /// Sometimes adds an agent's crash, a blackout, or a partition that ends at about the time of the close.
    pub(super) fn disturb_suspension(&mut self) {
        let ttl = self.ttl();
        match self.rng.below(10) {
            0 => {
                let (id, length) = (self.a_replica(), self.a_while());
                self.crash_agent(id, length);
            }
            1 => {
                self.tally.fault("blackout");
                let length = self.a_while();
                for id in self.replicas.ids().chain(self.hosts.ids()) {
                    let more = self.rng.below(ttl);
                    self.disconnect(id, length + more);
                }
            }
            2 | 3 => {
                self.tally.fault("host cut off");
                let (host, length) = (self.a_host(), self.rng.between(3 * ttl / 4, 5 * ttl / 4));
                self.disconnect(host, length);
            }
            _ => {}
        }
    }

    /// R28: the replica takes no part in Raft, but its voter keeps its boot and answers the guards.
    fn crash_agent(&mut self, id: NodeId, length: Time) {
        self.tally.fault("agent crashed beside its voter");
        log_event!(self, "voter {id}: the agent is down for {} ms", length / MS);
        let replica = &mut self.replicas[id];
        (replica.agent_down_until, replica.leading) = (self.now + length, None);
    }

    fn disconnect(&mut self, id: NodeId, length: Time) {
        for other in self.replicas.ids().chain(self.hosts.ids()) {
            self.network.cut(id, other, self.now + length);
            self.network.cut(other, id, self.now + length);
        }
    }

    pub(super) fn check_closed(&mut self, session: SessionId) {
        if !self.healed && !self.closed.contains(&session) {
            self.violated(Violation::NoFailover { session });
        }
    }
}
