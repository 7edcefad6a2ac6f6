//! The rules of LEASES.md as a type parameter. Production uses [`Sound`]; the tests define the mutants.
//!
//! The trait has one item for each rule marked *(m)*, that is, each rule whose removal was shown to cause split brain. Its
//! purpose is to verify the tests: one that cannot distinguish a mutant from [`Sound`] is broken. The compiler removes all of
//! these branches from the production build.

use std::fmt::Debug;

use crate::time::{self, HostInstant};

/// The rules of the protocol. Each default is the sound choice.
pub trait Rules: Copy + Debug + Default + Send + Sync + 'static {
    /// The closing age W in milliseconds: how long a voter waits after its last ack before it promises to close a session.
    /// W = ⌈TTL·(1+ρ)/(1−ρ)⌉ + m, where ρ is the largest rate error of a clock (1 %) and m is a fixed margin (10 ms). The
    /// host's clock may be slow while the voter's is fast, so ρ appears twice (LEASES.md, Parameters).
    #[must_use]
    fn closing_age_ms(ttl_ms: u32) -> u64 {
        time::closing_age_ms(ttl_ms)
    }

    /// R2(b), R5: no ack and no promise while the log holds a membership entry that is not applied.
    const GATE_ON_APPEND: bool = true;
    /// R2(c), R5: no ack and no promise before the voter's own `VoterUp` is applied.
    const NEEDS_VOTER_UP: bool = true;
    /// R2(d): a session that is not open in the applied state is not acked.
    const UNKNOWN_IS_NOT_OPEN: bool = true;
    /// R2(d), R5: a voter that has promised never acks that session again. Otherwise a promise would be only an age report.
    const PROMISE_ENDS_ACKS: bool = true;

    /// R3: a lease needs acks from a majority, of both voter sets in a joint membership. One ack is not enough.
    const LEASE_NEEDS_MAJORITY: bool = true;
    /// R3: only acks that name the adopted membership count, and the host adopts newer ones. Otherwise it would keep the voter
    /// list of its grant and count every ack from those voters.
    const FOLLOWS_MEMBERSHIP: bool = true;
    /// R3: a newer list is adopted only when a majority of the current list vouches for it. One voter is not enough.
    const LIST_NEEDS_MAJORITY: bool = true;
    /// R3: a lease counts from the send time, never from the time of receipt.
    #[must_use]
    fn lease_base(sent: HostInstant, received: HostInstant) -> HostInstant {
        let _ = received;
        sent
    }

    /// R4: how long before the deadline killing starts, in milliseconds.
    #[must_use]
    fn kill_budget_ms(kill_budget_ms: u32) -> u32 {
        kill_budget_ms
    }

    /// R5: a promise names the voter's own applied membership. A request for another one is refused.
    const PROMISE_NAMES_OWN_MEMBERSHIP: bool = true;
    /// R5: a promise names the voter's own applied reopen count. A request for another one is refused.
    const PROMISE_NAMES_OWN_REOPENS: bool = true;
    /// R5: a promise is given only at age W or above.
    const PROMISE_NEEDS_AGE: bool = true;

    /// R6: all sessions count as just acked when the voter starts.
    const RESET_ON_START: bool = true;
    /// R6: all sessions count as just acked when a membership entry is applied.
    const RESET_ON_MEMBERSHIP: bool = true;
    /// R6: all sessions count as just acked when a snapshot is installed.
    const RESET_ON_SNAPSHOT: bool = true;

    /// R5, R7: a close needs promises from a majority. One promise is not enough.
    const CLOSE_NEEDS_MAJORITY: bool = true;
    /// R7: the close names the state machine's membership at its own index.
    const CLOSE_CHECKS_MEMBERSHIP: bool = true;
    /// R7: every promise comes from that voter's newest boot.
    const CLOSE_CHECKS_BOOTS: bool = true;
    /// R7, R9: the close names the current reopen count, so that a `Reopen` voids older promises.
    const CLOSE_CHECKS_REOPENS: bool = true;
    /// R8: a `VoterUp` is refused unless it replaces the voter's current boot.
    const VOTER_UP_NAMES_PREDECESSOR: bool = true;
    /// R9: a `Reopen` discards only the promises with a lower reopen count.
    const REOPEN_KEEPS_NEWER_PROMISES: bool = true;

    /// R15: a new epoch never lowers the bound.
    const NEW_EPOCH_KEEPS_BOUND: bool = true;
    /// R15: a confirmation lowers the bound only while its epoch is current.
    const SETTLED_NEEDS_CURRENT_EPOCH: bool = true;
    /// R15: a voter waits for the longest of its grants, not for the last one.
    const WAIT_COVERS_EVERY_GRANT: bool = true;
    /// R15: until a guard has confirmed a shorter lease, a voter waits at least for the session's first TTL.
    const UNSETTLED_COVERS_FIRST_TTL: bool = true;
    /// R15: after a restart or a membership change a voter waits for the bound, not for the current limit.
    const RESET_WAITS_FOR_BOUND: bool = true;
    /// R15: a guard shortens its lease to the limit of a new epoch before it confirms that epoch.
    const NEW_EPOCH_SHORTENS_LEASE: bool = true;
    /// R15: acks of older epochs count for at most the smallest limit that the guard has held.
    const OLD_ACKS_ARE_CAPPED: bool = true;

    /// R29: a suspended guard sends heartbeats only while a majority answers its probes.
    const HEARTBEATS_FOLLOW_PROBES: bool = true;
    /// R29: the reply to a probe does not count as an ack.
    const PROBE_RENEWS_NOTHING: bool = true;
    /// R29: a voter also reports each age without clock slew.
    const REPORTS_RAW_AGE: bool = true;
}

/// The rules as LEASES.md states them: the only ones that production uses.
#[derive(Clone, Copy, Debug, Default)]
pub struct Sound;

impl Rules for Sound {}
