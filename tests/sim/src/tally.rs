//! Event counts of a run. They show whether the simulation exercised the protocol at all.

use std::collections::BTreeMap;
use std::fmt;

use super::ledger::TermsChange;

/// Counts of one run, or of many.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tally {
    pub seeds: u64,
    /// Simulated time, in milliseconds.
    pub simulated_ms: u64,
    /// Faults by kind.
    pub faults: BTreeMap<&'static str, u64>,
    /// Messages that arrived.
    pub sent: u64,
    /// Messages lost, by chance or because a link was cut.
    pub lost: u64,
    /// Datagrams that arrived twice.
    pub doubled: u64,
    pub opened: u64,
    /// Sessions closed with promises.
    pub closed_by_promises: u64,
    /// Sessions closed by Fenced.
    pub closed_by_fenced: u64,
    /// Starts of a slot on a different host because the previous host's session was closed.
    pub failovers: u64,
    /// Starts of a slot on a different host while the previous host's session was still open.
    pub moves: u64,
    /// Memberships applied.
    pub memberships: u64,
    /// Pauses begun or replaced.
    pub pauses: u64,
    /// Pauses ended.
    pub resumes: u64,
    /// Timing changes of open sessions.
    pub retimed: u64,
    /// Bounds lowered by `Settled`.
    pub settled: u64,
    /// Outages of the whole network during a confirmed pause.
    pub outages: u64,
    /// Suspensions begun.
    pub suspensions: u64,
    /// Suspensions after which the tasks ran again.
    pub resumed_suspensions: u64,
    /// Changes to 1, 3, 5 and 7 voters that were completed without other faults.
    pub resized: [u64; 4],
    /// Entries that were also applied to the production state machine.
    pub twin_entries: u64,
    pub violations: u64,
}

impl Tally {
    /// Counts a fault.
    pub fn fault(&mut self, kind: &'static str) {
        *self.faults.entry(kind).or_default() += 1;
    }

    /// Counts a change of lease terms.
    pub fn terms_changed(&mut self, change: TermsChange) {
        *match change {
            TermsChange::Paused => &mut self.pauses,
            TermsChange::Resumed => &mut self.resumes,
            TermsChange::Retimed => &mut self.retimed,
            TermsChange::Settled => &mut self.settled,
        } += 1;
    }

    /// Adds another run's counts.
    pub fn add(&mut self, other: &Self) {
        for (kind, count) in &other.faults {
            *self.faults.entry(kind).or_default() += count;
        }
        let pairs = [
            (&mut self.seeds, other.seeds),
            (&mut self.simulated_ms, other.simulated_ms),
            (&mut self.sent, other.sent),
            (&mut self.lost, other.lost),
            (&mut self.doubled, other.doubled),
            (&mut self.opened, other.opened),
            (&mut self.closed_by_promises, other.closed_by_promises),
            (&mut self.closed_by_fenced, other.closed_by_fenced),
            (&mut self.failovers, other.failovers),
            (&mut self.moves, other.moves),
            (&mut self.memberships, other.memberships),
            (&mut self.pauses, other.pauses),
            (&mut self.resumes, other.resumes),
            (&mut self.retimed, other.retimed),
            (&mut self.settled, other.settled),
            (&mut self.outages, other.outages),
            (&mut self.suspensions, other.suspensions),
            (&mut self.resumed_suspensions, other.resumed_suspensions),
            (&mut self.twin_entries, other.twin_entries),
            (&mut self.violations, other.violations),
        ];
        pairs
            .into_iter()
            .chain(self.resized.iter_mut().zip(other.resized))
            .for_each(|(own, more)| *own += more);
    }

    /// All counts with their names, in the order in which they are shown.
    #[must_use]
    pub fn counts(&self) -> Vec<(&'static str, u64)> {
        let mut counts = vec![("seeds", self.seeds), ("simulated minutes", self.simulated_ms / 60_000)];
        counts.extend(self.faults.iter().map(|(kind, count)| (*kind, *count)));
        counts.extend([
            ("messages delivered", self.sent),
            ("messages lost", self.lost),
            ("messages doubled", self.doubled),
            ("sessions opened", self.opened),
            ("sessions closed with promises", self.closed_by_promises),
            ("sessions closed by Fenced", self.closed_by_fenced),
            ("changes of voters applied", self.memberships),
            ("orderly changes to 1 voter", self.resized[0]),
            ("orderly changes to 3 voters", self.resized[1]),
            ("orderly changes to 5 voters", self.resized[2]),
            ("orderly changes to 7 voters", self.resized[3]),
            ("pauses", self.pauses),
            ("pauses ended", self.resumes),
            ("network outages during a confirmed pause", self.outages),
            ("open sessions retimed", self.retimed),
            ("sessions settled", self.settled),
            ("suspensions", self.suspensions),
            ("suspensions that ended with a resume", self.resumed_suspensions),
            ("failovers", self.failovers),
            ("planned moves", self.moves),
            ("entries given to the product's state too", self.twin_entries),
            ("violations", self.violations),
        ]);
        counts
    }
}

impl fmt::Display for Tally {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (name, count) in self.counts() {
            writeln!(f, "{name:<44} {count:>14}")?;
        }
        Ok(())
    }
}
