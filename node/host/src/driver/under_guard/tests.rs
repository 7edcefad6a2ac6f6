//! Tests of the code shared by all drivers.

use muster_core::id::{Generation, NodeName, SessionId};

use super::*;

#[test]
fn guard_refusals_have_readable_messages() {
    let text = str::to_owned;
    let cases = [
        (Refusal::CommandNotFound { path: text("/bin/x") }, "/bin/x: no such file"),
        (Refusal::CommandNotFound { path: text("x") }, "x: not found in PATH"),
        (Refusal::CommandNotExecutable { path: text("/x") }, "/x: not executable"),
        (Refusal::NoSuchUser { user: text("web") }, "user web does not exist on n1"),
        (Refusal::NoSuchGroup { group: text("web") }, "group web does not exist on n1"),
        (Refusal::NoSuchDirectory { path: text("/d") }, "directory /d does not exist or can't be entered"),
        (
            Refusal::MayNotBecome { user: text("web") },
            "the guard on n1 lacks the privilege to switch to user web",
        ),
        (
            Refusal::StartFailed { step: text("make its namespaces"), errno: Errno::ENOSPC as i32 },
            "make its namespaces: No space left on device",
        ),
        (Refusal::NotPromotable, &Refusal::NotPromotable.to_string()),
    ];
    for (refusal, words) in cases {
        assert_eq!(cause_of(refusal, NodeName::new("n1").unwrap()).to_string(), words);
    }
    let check = |refusal| check_cause(refusal).to_string();
    assert_eq!(check(Refusal::CommandNotFound { path: text("x") }), "x: no such file");
    assert_eq!(check(Refusal::CommandNotExecutable { path: text("x") }), "x: not executable");
    assert_eq!(check(Refusal::NotPromotable), Refusal::NotPromotable.to_string());
}

#[test]
fn transient_guard_errors_are_not_task_failures() {
    let driver_error = |error| refused(error, |refusal| DriverError::Unknown(GuardError::Refused(refusal)));
    let (session, generation) = (SessionId(7), Generation(9));
    let without_lease = [
        Refusal::NoValidLease,
        Refusal::WrongSession { held: None },
        Refusal::SessionEnding { session },
        Refusal::KilledAtStart,
        Refusal::Stopping,
    ];
    for refusal in without_lease {
        assert_eq!(driver_error(GuardError::Refused(refusal)), DriverError::NoLease);
    }
    let revoked = Refusal::GenerationRevoked { revoked: generation };
    assert_eq!(driver_error(GuardError::Refused(revoked)), DriverError::Revoked(generation));
    let busy = Refusal::SlotBusy { running: generation };
    assert_eq!(driver_error(GuardError::Refused(busy)), DriverError::Busy(generation));
    assert_eq!(driver_error(GuardError::Refused(Refusal::NoSuchTask)), DriverError::NotRunning);
    assert_eq!(driver_error(GuardError::TimedOut), DriverError::Unknown(GuardError::TimedOut));
    let other = GuardError::Refused(Refusal::NotPromotable);
    assert_eq!(driver_error(other.clone()), DriverError::Unknown(other));
}
