//! The invariants, one per file, with their numbers from TESTING.
//!
//! | # | file | invariant |
//! |---|---|---|
//! | 1 | `never_two` | an exclusive service never runs twice at once |
//! | 2 | `dead_by_deadline` | no exclusive task runs without its host's lease, according to the acks on the wire |
//! | 3 | `replicas_agree` | agents at the same revision report the same state, with one holder for each exclusive slot |
//! | 4 | `generations_grow` | a later run has a higher fencing token |
//! | 5 | (`history`) | the operator's API is linearizable |
//! | 6 | (`history`, `counter`) | no acknowledged write is lost |
//! | 7 | `placed_again` | after everything is healed every service runs within 5 s |
//! | 8 | `nothing_for_nothing` | on a host without a fault nothing stops |
//! | 9 | `failover_time` | a failover takes no longer than the lease formula allows, and a planned move far less |

use std::fmt;

use super::round::Round;

pub mod dead_by_deadline;
pub mod failover_time;
pub mod generations_grow;
pub mod never_two;
pub mod nothing_for_nothing;
pub mod placed_again;
pub mod replicas_agree;

/// The invariant that a round violates if its fault cannot be injected or healed.
pub const RUNS_AGAIN: &str = "everything runs again";

#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    /// A guarantee was broken.
    Wrong,
    /// A time bound was missed.
    Late,
}

/// An invariant that did not hold.
#[derive(Clone, Debug, serde::Serialize)]
pub struct Violation {
    /// The invariant's name.
    pub invariant: &'static str,
    pub severity: Severity,
    /// A description of the violation.
    pub text: String,
}

impl Violation {
    /// A broken guarantee.
    #[must_use]
    pub fn wrong(invariant: &'static str, text: String) -> Self {
        Self { invariant, severity: Severity::Wrong, text }
    }

    /// A missed time bound.
    #[must_use]
    pub fn late(invariant: &'static str, text: String) -> Self {
        Self { invariant, severity: Severity::Late, text }
    }

    /// Whether it concerns only availability, which a stall of the machine can interrupt.
    #[must_use]
    pub fn is_about_availability(&self) -> bool {
        self.severity == Severity::Late || [nothing_for_nothing::NAME, RUNS_AGAIN].contains(&self.invariant)
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let word = if self.severity == Severity::Wrong { "WRONG" } else { "late" };
        write!(f, "{word}: {}: {}", self.invariant, self.text)
    }
}

/// Checks a round against all invariants that are based on stamps.
#[must_use]
pub fn judge(round: &Round<'_>) -> Vec<Violation> {
    let judges = [
        never_two::judge,
        dead_by_deadline::judge,
        generations_grow::judge,
        placed_again::judge,
        nothing_for_nothing::judge,
        failover_time::judge,
    ];
    judges.iter().flat_map(|judge| judge(round)).collect()
}

#[cfg(test)]
mod tests;
