//! The wait after a network outage (LEASES.md R29). Hosts do not reconnect at the same instant, so the first ones to form a quorum
//! would otherwise close the sessions of the others, whose tasks are suspended and could resume.
//!
//! The leader has a quorum for a session while a majority of the voters has recently reported on it. It asks for no promise until
//! W after it has gained that quorum, in two cases:
//!
//! - It had lost the quorum, and a voter meanwhile heard no majority of the voters' guards.
//! - It is a new leader, and the session has been expired for W / 2. An election after the crash of a leader ends earlier than
//!   that, even on a slow link. The other guards are no evidence here, because they reach the voters again before an election ends.
//!
//! [`super::Deferral`] extends the wait for a host that may have suspended tasks.

use std::time::Duration;

use super::watched::{Watched, plus, reached};
use crate::lease::membership::Membership;
use crate::time::HostInstant;

/// The leader's knowledge of an outage that may explain one session's silence.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Outage {
    /// When this leader first had the quorum.
    pub(super) first_quorum: Option<HostInstant>,
    /// The quorum is missing, and the reports indicate an outage.
    is_suspected: bool,
    /// The end of the wait. It stays set until a majority hears the session again.
    wait_until: Option<HostInstant>,
    /// The start of that wait.
    pub(super) ended: Option<OutageEnd>,
    /// The session was left open beyond the latest wait.
    pub(super) is_outlasted: bool,
}

/// The moment at which the leader gained its quorum after an outage.
#[derive(Clone, Copy, Debug)]
pub(super) struct OutageEnd {
    pub(super) at: HostInstant,
    /// The part of the session's silence until then that an election explains.
    pub(super) election: Duration,
}

impl Outage {
    /// Returns the rest of the wait, if there is one.
    pub(super) fn wait(&self, now: HostInstant) -> Option<Duration> {
        let until = self.wait_until?;
        if reached(now, until) { None } else { Some(until.shortest_since(now)) }
    }

    /// Whether the session has been silent since an outage.
    pub(super) fn explains_silence(&self) -> bool {
        self.is_suspected || self.wait_until.is_some()
    }
}

/// The circumstances in which a voter's report arrived.
#[derive(Clone, Copy)]
pub(super) struct Arrival {
    pub(super) at: HostInstant,
    /// Reports that are older than this do not count for the quorum.
    pub(super) heard_within: Duration,
    /// The voter hears no majority of the voters' guards.
    pub(super) is_cut_off: bool,
}

impl Watched {
    /// Examines the report that was just stored, and starts or forgets the wait.
    pub(super) fn note_outage(&mut self, membership: &Membership, arrival: Arrival, had_quorum: bool) {
        let Arrival { at: now, heard_within, is_cut_off } = arrival;
        let is_new_leader = self.outage.first_quorum.is_none();

        if !self.has_quorum(membership, now, heard_within) {
            let indicates_outage = if is_new_leader { self.any_expired(now) } else { is_cut_off };
            if indicates_outage {
                self.outage.is_suspected = true;
            }
            return;
        }

        let was_suspected = std::mem::take(&mut self.outage.is_suspected);
        let first_quorum = *self.outage.first_quorum.get_or_insert(now);

        let has_regained_quorum = !is_new_leader && !had_quorum;
        if has_regained_quorum && (was_suspected || is_cut_off) {
            self.wait_from(membership, now, Duration::ZERO);
            return;
        }

        if self.outage.wait_until.is_some() {
            let is_heard_again = self.majority_within(membership, now, self.overdue_age());
            if is_heard_again {
                self.outage.wait_until = None;
                self.outage.ended = None;
            }
            return;
        }

        // A new leader waits if the session had been expired for W / 2 at its first quorum. Later reports count too, because
        // that quorum may include a voter that has reset its ages (R6).
        let elapsed = now.longest_since(first_quorum);
        if elapsed < self.closing_age()
            && self.majority_expired_for(membership, now, elapsed + self.closing_age() / 2)
        {
            self.wait_from(membership, first_quorum, self.closing_age());
        }
    }

    fn wait_from(&mut self, membership: &Membership, start: HostInstant, election: Duration) {
        // A session that a majority has promised to close cannot resume.
        if !membership.is_majority(|voter| self.has_promised(voter)) {
            self.outage.wait_until = Some(plus(start, self.closing_age()));
            self.outage.ended = Some(OutageEnd { at: start, election });
            self.outage.is_outlasted = false;
        }
    }
}
