//! The causes in an agent's status, on which commands base their decisions.

use muster_core::id::SlotId;
use muster_core::reason::{Cause, Reason};
use muster_proto::v1 as pb;

/// Encodes an instance that blocks a drain.
#[must_use]
pub fn blocked_instance(slot: &SlotId, reason: Reason) -> pb::BlockedInstance {
    let cause = match reason.cause {
        Cause::MinReady => pb::BlockedCause::MinReady,
        Cause::MinReadyTemporary => pb::BlockedCause::MinReadyTemporary,
        Cause::WaitingForHosts | Cause::Other => pb::BlockedCause::Other,
    };
    pb::BlockedInstance { instance: slot.to_string(), reason: reason.text.into_owned(), cause: cause.into() }
}

/// Why the instance blocks a drain.
#[must_use]
pub fn of_blocked(blocked: &pb::BlockedInstance) -> Cause {
    match blocked.cause() {
        pb::BlockedCause::Unspecified | pb::BlockedCause::Other => Cause::Other,
        pb::BlockedCause::MinReady => Cause::MinReady,
        pb::BlockedCause::MinReadyTemporary => Cause::MinReadyTemporary,
    }
}

/// Whether an instance of the service is unplaced only until a host has pulled an image or sent its report.
#[must_use]
pub fn waits_for_hosts(service: &pb::ServiceStatus) -> bool {
    service.waits_for_hosts.unwrap_or(false)
}

#[cfg(test)]
mod tests {
    use muster_core::id::ServiceName;

    use super::*;

    #[test]
    fn the_cause_of_a_blocked_drain_does_not_depend_on_its_text() {
        let slot = SlotId { service: ServiceName::new("db").unwrap(), index: 0 };
        for cause in [Cause::MinReady, Cause::MinReadyTemporary, Cause::Other] {
            let blocked = blocked_instance(&slot, Reason { cause, text: "reworded".into() });
            assert_eq!(of_blocked(&blocked), cause);
        }
    }
}
