//! Determines from the error of a write whether the write may have been applied.

use tonic::{Code, Status};

/// The metadata key under which an agent reports the progress of a failed call.
pub const OUTCOME_KEY: &str = "muster-outcome";
/// The call proposed a change, which was or may still be applied.
pub const UNKNOWN: &str = "unknown";
/// The call changed nothing in the log. An earlier attempt of the same request may have.
pub const NOT_APPLIED: &str = "not-applied";

/// The codes that can follow a proposal: no leader, no quorum, a timeout, an unreachable node and an internal error.
const UNCERTAIN_CODES: [&str; 5] = ["MU2001", "MU2002", "MU2010", "MU2011", "MU2012"];

/// Whether the attempt that failed with `status` may have reached the log.
///
/// Without [`OUTCOME_KEY`], which a broken connection does not supply, the error code decides.
#[must_use]
pub fn may_be_applied(status: &Status) -> bool {
    let text = |key| status.metadata().get(key).and_then(|value| value.to_str().ok());
    match (text(OUTCOME_KEY), text("muster-code")) {
        (Some(outcome), _) => outcome != NOT_APPLIED,
        (None, Some(code)) => UNCERTAIN_CODES.contains(&code),
        (None, None) => matches!(
            status.code(),
            Code::Unavailable | Code::Unknown | Code::Cancelled | Code::Internal | Code::DeadlineExceeded
        ),
    }
}

/// Whether the log has recorded a refusal of the request, so that none of its attempts can take effect.
#[must_use]
pub fn is_recorded_refusal(status: &Status) -> bool {
    status.metadata().contains_key("muster-judged") && !may_be_applied(status)
}
