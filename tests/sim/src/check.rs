//! The invariants: a slot never has two holders, and every task is dead by its deadline. Both rest on a lemma that is also
//! checked: a session is closed only after its lease has expired on the host. After the faults, every slot must run.

use std::fmt;

use muster_core::id::{NodeId, SessionId};
use muster_core::lease::Phase;

use super::ledger::{Session, Slot};
use super::world::World;

/// A violated invariant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Violation {
    /// An exclusive slot ran on two hosts at once.
    TwoHolders { slot: Slot, hosts: Vec<NodeId> },
    /// A task outlived the deadline of its lease.
    AliveAfterDeadline { host: NodeId, slot: Slot },
    /// A session was closed while its host could still run a task under it.
    ClosedWhileLeased { session: SessionId, host: NodeId },
    /// A lease was renewed after its session had been closed.
    RenewedAfterClose { session: SessionId, host: NodeId },
    /// A slot started elsewhere before its previous task was cleaned up, although promises had not closed that host's session.
    NotUndone { slot: Slot, host: NodeId },
    /// The production state machine and the simulation's disagree after this entry.
    Disagreement { index: u64, detail: String },
    /// A task was killed for its lease during a fault that it must survive, such as an outage during a confirmed pause.
    KilledWithoutCause { host: NodeId, slot: Slot },
    /// A session stayed open although its host received no ack and its tasks did not run.
    NoFailover { session: SessionId },
    /// A session was unsettled, or its guard lacked the current terms, at the end of the recovery period.
    NotSettled { session: SessionId },
    /// A slot was not running at the end of the recovery period.
    NotRunning { slot: Slot },
}

impl Violation {
    /// A short name for reports.
    #[must_use]
    pub fn kind(&self) -> &'static str {
        match self {
            Self::TwoHolders { .. } => "two holders",
            Self::AliveAfterDeadline { .. } => "alive after the deadline",
            Self::ClosedWhileLeased { .. } => "closed while leased",
            Self::RenewedAfterClose { .. } => "renewed after the close",
            Self::NotUndone { .. } => "not cleaned up",
            Self::Disagreement { .. } => "state machines disagree",
            Self::KilledWithoutCause { .. } => "killed without cause",
            Self::NoFailover { .. } => "no failover",
            Self::NotSettled { .. } => "not settled",
            Self::NotRunning { .. } => "not running",
        }
    }

    /// Whether this violates safety or the expectation of a script, rather than liveness after the faults.
    #[must_use]
    pub fn is_unsafe(&self) -> bool {
        !matches!(self, Self::NotRunning { .. } | Self::NotSettled { .. })
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::TwoHolders { slot, hosts } => write!(f, "slot {slot} runs on two hosts at once: {hosts:?}"),
            Self::AliveAfterDeadline { host, slot } => {
                write!(f, "slot {slot} was alive on host {host} after the deadline of its lease")
            }
            Self::ClosedWhileLeased { session, host } => {
                write!(f, "session {session} was closed while host {host} could run something under it")
            }
            Self::RenewedAfterClose { session, host } => {
                write!(f, "host {host} renewed the lease of session {session} after it was closed")
            }
            Self::NotUndone { slot, host } => {
                write!(f, "slot {slot} starts while host {host} has not undone what its task left behind")
            }
            Self::Disagreement { index, detail } => {
                write!(
                    f,
                    "after entry {index} the product's state machine and the simulation's disagree: {detail}"
                )
            }
            Self::KilledWithoutCause { host, slot } => {
                write!(f, "host {host} killed slot {slot} although its lease should have lasted")
            }
            Self::NoFailover { session } => {
                write!(f, "session {session} is open although its host gets no ack")
            }
            Self::NotSettled { session } => {
                write!(
                    f,
                    "session {session} is not settled on the cluster's timing although everything is healed"
                )
            }
            Self::NotRunning { slot } => write!(f, "slot {slot} does not run although everything is healed"),
        }
    }
}

impl World {
    /// Checks that the slot runs on at most one host.
    pub(super) fn check_slot(&mut self, slot: Slot) {
        let running = self.hosts.values().filter(|host| host.runs(slot, self.now));
        let hosts: Vec<NodeId> = running.map(|host| host.id).collect();
        if hosts.len() > 1 {
            self.violated(Violation::TwoHolders { slot, hosts });
        }
    }

    /// Checks that a task died by its deadline. Applies only if its guard still holds the lease.
    pub(super) fn check_deadline(&mut self, host: NodeId, slot: Slot, session: SessionId) {
        let Some(known) = self.hosts.get(&host) else { return };
        let now = known.now(self.now);
        let lease = known.guard.as_ref().and_then(|guard| guard.lease.as_ref());
        let lease = lease.filter(|lease| lease.tenure().session == session);
        let Some(deadline) = lease.and_then(|lease| lease.deadline()) else { return };
        let former = known.guard.as_ref().and_then(|guard| guard.former_deadline);
        let deadline = former.map_or(deadline, |former| former.latest(deadline));
        let late = now.boottime_ns > deadline.boottime_ns || now.raw_ns > deadline.raw_ns;
        // A frozen machine executes nothing, and its overdue timers fire before anything else runs.
        if late && known.thawed_at != self.now {
            self.violated(Violation::AliveAfterDeadline { host, slot });
        }
    }

    /// Checks the lemma when a close is first applied: no host runs a task under the session or holds its lease.
    pub(super) fn check_close(&mut self, session: SessionId) {
        let at = self.now;
        let mut leased = None;
        for host in self.hosts.values_mut() {
            let now = host.clocks.read(at);
            if host.machine_frozen_until <= at
                && host.tasks.values().any(|task| task.session == session && !task.is_halted)
            {
                leased = Some(host.id);
            }
            let lease = host.guard.as_mut().and_then(|guard| guard.lease.as_mut());
            if let Some(lease) = lease.filter(|lease| lease.tenure().session == session)
                && let Some(deadline) = lease.deadline()
                && lease.phase(now) <= Phase::Killing
                && now.boottime_ns < deadline.boottime_ns
                && now.raw_ns < deadline.raw_ns
            {
                leased = Some(host.id);
            }
        }
        if let Some(host) = leased {
            self.violated(Violation::ClosedWhileLeased { session, host });
        }
    }

    /// Liveness: every session is settled on the cluster's timing, and its guard holds that epoch.
    pub(super) fn check_settled(&mut self) {
        let Some(ledger) = self.leader().map(|leader| &leader.ledger) else { return };
        let is_behind = |known: &&Session| {
            let terms = known.terms();
            let held =
                self.hosts[known.open.node].lease().and_then(|lease| lease.epoch()).unwrap_or_default();
            !terms.is_settled() || terms.limit_ms() != ledger.ttl_ms || held != terms.epoch
        };
        if let Some(session) = ledger.sessions.values().find(is_behind).map(|known| known.open.session) {
            self.violated(Violation::NotSettled { session });
        }
    }

    /// Liveness: every slot runs.
    pub(super) fn check_running(&mut self) {
        let slots: Vec<Slot> = self.slots();
        for slot in slots {
            if !self.hosts.values().any(|host| host.runs(slot, self.now)) {
                self.violated(Violation::NotRunning { slot });
            }
        }
    }
}
