//! Compares a host's wall clock with the wall clocks of the voters. Leases do not depend on wall clocks.

use std::time::Duration;

use crate::lease::membership::majority_of;

/// Clocks that differ by no more than this agree.
pub const SKEW_TOLERANCE: Duration = Duration::from_secs(5);

/// The result of a comparison.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Skew {
    /// This host agrees with a majority of the voters.
    None,
    /// A majority of the voters agree with each other, and are this many milliseconds ahead of this host.
    FromMajority(i64),
    /// No majority agrees. The most distant voter is this many milliseconds ahead of this host.
    Disputed(i64),
    /// Too few voters responded, and none of them differs.
    Unknown,
}

/// Compares clocks. `offsets_ms` holds how far each responding voter is ahead of this host; a voter includes 0 for itself.
#[must_use]
pub fn compare(offsets_ms: &[i64], voters: usize) -> Skew {
    let agree = |a: i64, b: i64| u128::from(a.abs_diff(b)) <= SKEW_TOLERANCE.as_millis();
    let has_majority =
        |offset: i64| offsets_ms.iter().filter(|other| agree(offset, **other)).count() >= majority_of(voters);
    if has_majority(0) {
        return Skew::None;
    }
    let differing = || offsets_ms.iter().copied().filter(|offset| !agree(*offset, 0));
    match differing().find(|offset| has_majority(*offset)) {
        Some(offset) => Skew::FromMajority(offset),
        None => differing().max_by_key(|offset| offset.unsigned_abs()).map_or(Skew::Unknown, Skew::Disputed),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn skew_is_measured_against_the_majority() {
        for (offsets, voters, expected) in [
            (&[0][..], 1, Skew::None),
            (&[0, 5_000, 90_000], 3, Skew::None),
            (&[0, -60_000, -61_000], 3, Skew::FromMajority(-60_000)),
            (&[60_000], 1, Skew::FromMajority(60_000)),
            (&[0, 60_000], 3, Skew::Disputed(60_000)),
            (&[0, 60_000, -90_000], 3, Skew::Disputed(-90_000)),
            (&[0], 3, Skew::Unknown),
            (&[], 3, Skew::Unknown),
        ] {
            assert_eq!(compare(offsets, voters), expected, "{offsets:?}");
        }
    }
}
