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
        pb::BlockedCause::Unspecified => of_old_text(&blocked.reason),
        pb::BlockedCause::Other => Cause::Other,
        pb::BlockedCause::MinReady => Cause::MinReady,
        pb::BlockedCause::MinReadyTemporary => Cause::MinReadyTemporary,
    }
}

/// Whether an instance of the service is unplaced only until a host has pulled an image or sent its report.
#[must_use]
pub fn waits_for_hosts(service: &pb::ServiceStatus) -> bool {
    service.waits_for_hosts.unwrap_or_else(|| of_old_text(&service.reason) == Cause::WaitingForHosts)
}

/// Agents up to 0.5.0 send only a sentence. These are copies of their words, and must not follow a rewording.
fn of_old_text(reason: &str) -> Cause {
    if reason.ends_with(" (waiting for instances that have just started)") {
        Cause::MinReadyTemporary
    } else if reason.starts_with("min_ready is ") {
        Cause::MinReady
    } else if reason.starts_with("waiting for a host to become ready") {
        Cause::WaitingForHosts
    } else {
        Cause::Other
    }
}

#[cfg(test)]
mod tests {
    use muster_core::id::ServiceName;

    use super::*;

    const OLD_MIN_READY: &str = "min_ready is 2, and the stop would leave 1 ready instance";
    const OLD_WAITING: &str = "waiting for a host to become ready: n1 pulls the image";

    #[test]
    fn the_cause_of_a_blocked_drain_does_not_depend_on_its_text() {
        let slot = SlotId { service: ServiceName::new("db").unwrap(), index: 0 };
        for cause in [Cause::MinReady, Cause::MinReadyTemporary, Cause::Other] {
            for text in ["reworded", OLD_MIN_READY] {
                let blocked = blocked_instance(&slot, Reason { cause, text: text.into() });
                assert_eq!(of_blocked(&blocked), cause);
            }
        }
    }

    #[test]
    fn a_blocked_drain_of_an_older_agent_is_recognised_by_its_text() {
        let cause =
            |text: &str| of_blocked(&pb::BlockedInstance { reason: text.into(), ..Default::default() });
        let temporary = format!("{OLD_MIN_READY} (waiting for instances that have just started)");

        assert_eq!(cause(OLD_MIN_READY), Cause::MinReady);
        assert_eq!(cause(&temporary), Cause::MinReadyTemporary);
        assert_eq!(cause("there is no other node"), Cause::Other);
    }

    #[test]
    fn the_text_of_a_wait_for_hosts_counts_only_without_the_field() {
        let waits = |field, text: &str| {
            waits_for_hosts(&pb::ServiceStatus {
                waits_for_hosts: field,
                reason: text.into(),
                ..Default::default()
            })
        };

        assert!(waits(Some(true), "reworded"));
        assert!(!waits(Some(false), OLD_WAITING));
        assert!(waits(None, OLD_WAITING));
        assert!(!waits(None, "there are no nodes"));
    }
}
