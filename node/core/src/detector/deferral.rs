//! Keeps an expired session open while its suspended tasks may still resume (LEASES.md R29).

use std::time::Duration;

use super::watched::{Reported, Watched};
use crate::lease::membership::Membership;
use crate::time::HostInstant;

/// The longest wait after an outage. It delays the failover of a host that has failed during the outage.
const MAX_OUTAGE_WAIT: Duration = Duration::from_secs(15);

/// The reasons to keep an expired session open. The default has none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Deferral {
    /// How long the host's tasks may stay suspended. It limits every deferral.
    pub suspend_for: Duration,
    /// No other host could take any of its instances.
    pub is_irreplaceable: bool,
}

impl Watched {
    /// Whether the leader asks for no promise although the session has expired.
    pub(super) fn defers_close(
        &self,
        membership: &Membership,
        now: HostInstant,
        heard_within: Duration,
    ) -> bool {
        let Deferral { suspend_for, is_irreplaceable } = self.deferral;
        if suspend_for.is_zero() || membership.is_majority(|voter| self.has_promised(voter)) {
            return false;
        }

        // Voters that have restarted indicate a power failure, which leaves no suspended task.
        let may_resume =
            |report: &Reported| report.has_heard && report.age_at(now) < self.ttl() + suspend_for;
        if is_irreplaceable {
            return self.reports.iter().any(|(_, report)| may_resume(report));
        }

        // Other hosts could take over, so the host is awaited only after an outage, and for as long as that lasted.
        let Some(end) = self.outage.ended else { return false };
        // A slewed clock, of a voter or of the leader, would shorten the wait by up to half.
        let waited = now.raw_since(end.at);
        let saw_longer_outage = |report: &Reported| {
            let silence = report.raw_age + now.raw_since(report.at);
            let outage_length = silence.saturating_sub(waited + end.election);
            may_resume(report)
                && report.is_recent(now, heard_within)
                && waited < outage_length.min(MAX_OUTAGE_WAIT)
        };
        membership.is_majority(|voter| self.report_of(voter).is_some_and(saw_longer_outage))
    }
}
