//! Positions in a replication log, and the ancestry of timelines (P2, P8).

use serde::{Deserialize, Serialize};

/// The number of timelines whose start is remembered. A copy on an older timeline is rewound.
pub const KEPT_FORKS: usize = 64;

/// The end of a copy's log. Positions are ordered by timeline, then by offset.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Position {
    /// The timeline of the last record in the copy's own log.
    pub timeline: u64,
    /// A number that grows with every record, such as an LSN.
    pub offset: u64,
}

impl Position {
    /// Whether the offset is known. A log that has a timeline is not empty, so offset 0 means that the server cannot determine
    /// it.
    #[must_use]
    pub fn has_offset(self) -> bool {
        self.offset > 0 || self.timeline == 0
    }
}

impl std::fmt::Display for Position {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}:{}", self.timeline, self.offset)
    }
}

/// The start of a timeline.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fork {
    /// The timeline.
    pub timeline: u64,
    /// The position of its primary when it was elected. It is zero if that log does not continue the recorded history.
    pub parent: Position,
}

/// Whether a log that ends at `position` is a prefix of the log of `timeline`. `forks` is in ascending order.
#[must_use]
pub fn is_prefix(position: Position, timeline: u64, forks: &[Fork]) -> bool {
    // Walks back through the ancestors of `timeline`. `end` is the last position of each that `timeline` has inherited.
    let mut end = Position { timeline, offset: u64::MAX };
    for fork in forks.iter().rev() {
        if fork.timeline == end.timeline && end.timeline != position.timeline {
            end = fork.parent;
        }
    }

    position.timeline == end.timeline && position.offset <= end.offset
}

/// P12: whether the recorded history was abandoned after the timeline of `position`. The numbers of such a log may also denote other
/// records, so a rewind cannot find the common ones.
pub(super) fn is_abandoned(position: Position, forks: &[Fork]) -> bool {
    forks.iter().any(|fork| fork.parent == Position::default() && position.timeline < fork.timeline)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_prefix_ends_on_an_ancestor_before_the_fork() {
        let at = |timeline, offset| Position { timeline, offset };
        let forks = [(2, at(1, 10)), (3, at(2, 20)), (4, at(2, 15))]
            .map(|(timeline, parent)| Fork { timeline, parent });
        let cases = [at(4, 99), at(2, 15), at(1, 10), at(2, 16), at(3, 21), at(1, 11), at(0, 0), at(5, 0)];
        assert_eq!(
            cases.map(|position| is_prefix(position, 4, &forks)),
            [true, true, true, false, false, false, false, false]
        );
    }
}
