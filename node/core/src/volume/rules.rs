//! The rules of VOLUMES.md as a parameter. Production runs [`Sound`]. The model weakens one rule at a time and must then find a
//! lost write. The rules that are settings of DRBD (V2, and the policies of V7) are weakened in the model itself.

/// The rules, each with the safe choice as its default.
pub trait Rules {
    /// V1: the service is placed and promoted only on a current copy.
    const PLACES_ON_CURRENT: bool = true;
    /// V3: only the current placement can exclude the other copy.
    const EXCLUSION_NEEDS_PLACEMENT: bool = true;
    /// V3: only a current copy can exclude the other one.
    const EXCLUSION_NEEDS_CURRENT: bool = true;
    /// V3: a host asks for an exclusion only while its own disk has all writes.
    const EXCLUSION_NEEDS_DISK: bool = true;
    /// V4: a report counts only in the epoch that its host had read before the observation.
    const REPORT_NEEDS_EPOCH: bool = true;
    /// V5: a copy that is only `Consistent` is not promoted, unless V6 has detached it.
    const DISTRUSTS_CONSISTENT: bool = true;
    /// V5: `primary --force` needs an operator's command.
    const NEVER_FORCES: bool = true;
    /// V8: a volume is formatted once.
    const FORMATS_ONCE: bool = true;
    /// V9: only a stale copy is replaced.
    const REPLACES_ONLY_STALE: bool = true;
    /// V9: a new copy is not current.
    const REPLACEMENT_IS_STALE: bool = true;
    /// V9: a report about a connection to a replaced copy does not count for its replacement.
    const REPORT_NEEDS_PEER_NUMBER: bool = true;
    /// V10: after a disaster recovery, no copy is current.
    const RECOVERY_DISTRUSTS: bool = true;
    /// V10: without a current copy, both hosts must report that they are in sync.
    const COMPARISON_NEEDS_BOTH: bool = true;
    /// V11: after an accepted loss on a copy that was rolled back, the other copy is replaced.
    const ROLLBACK_SEPARATES: bool = true;
    /// V16: only a current copy gets a second one.
    const SECOND_COPY_NEEDS_SOURCE: bool = true;
    /// V16: the report of a single copy makes it current only when it is new.
    const DISTRUSTS_SINGLE_COPY: bool = true;
}

/// The rules as specified.
#[derive(Clone, Copy, Debug, Default)]
pub struct Sound;

impl Rules for Sound {}
