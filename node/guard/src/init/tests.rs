//! Tests of the init's handling of guard messages, in states that are too brief to test with real processes.

use std::os::unix::process::ExitStatusExt;

use super::*;
use crate::fixture::{ends_within, idle, launch};
use crate::protocol::TaskSpec;
use crate::timer_page::TimerPage;

/// Returns an init with these messages queued, and the guard's end of its socket.
pub(super) fn told(messages: &[ToInit]) -> (Init, OwnedFd) {
    let launch = launch(TaskSpec::default());
    let (guard, wire) = link::pair().unwrap();
    for message in messages {
        link::send_json(guard.as_fd(), message).unwrap();
    }
    let signals = SignalFd::new(&SigSet::empty()).unwrap();
    (Init::new(launch, wire, link::pair().unwrap().0, signals).unwrap(), guard)
}

#[test]
fn nothing_starts_unless_the_guard_says_so() {
    let starts = |messages: &[ToInit]| {
        let (mut init, guard) = told(messages);
        drop(guard);
        init.wait_for_go().is_some()
    };
    assert!(starts(&[ToInit::Signal { signal: libc::SIGHUP }, ToInit::Go]));
    assert!(!starts(&[]), "the guard is gone");
    assert!(!starts(&[ToInit::Kill, ToInit::Go]) && !starts(&[ToInit::KillNow, ToInit::Go]));
    assert!(!starts(&[ToInit::Deadline, ToInit::Go]), "it has a deadline, and does not know which");
}

#[test]
fn a_deadline_that_can_not_be_read_ends_the_task() {
    let (mut init, guard) = told(&[ToInit::Deadline]);
    assert!(matches!(init.obey(), Ok(Some(End::Killed))));
    let (page, deadline) = (TimerPage::new().unwrap(), serde_json::to_vec(&ToInit::Deadline).unwrap());
    link::send_fds(guard.as_fd(), &deadline, &[page.file()]).unwrap();
    assert!(matches!(init.obey(), Ok(None)));
    link::send_bytes(guard.as_fd(), &deadline).unwrap();
    assert!(matches!(init.obey(), Ok(None)), "it has come nearer on the page that is known");
}

#[test]
#[expect(clippy::disallowed_methods, reason = "somebody has to get the signals")]
fn a_signal_before_the_exec_is_not_passed_on() {
    let (mut init, guard) = told(&[libc::SIGKILL, libc::SIGUSR1].map(|signal| ToInit::Signal { signal }));
    let mut main = std::process::Command::new("sleep").arg("20").spawn().unwrap();
    init.main = Some(Pid::from_raw(main.id().cast_signed()));
    for starting in [guard.try_clone().ok(), None] {
        init.starting = starting;
        assert!(matches!(init.obey(), Ok(None)));
    }
    assert_eq!(main.wait().unwrap().signal(), Some(libc::SIGUSR1));
}

#[test]
fn an_init_wakes_at_its_deadline_by_itself() {
    crate::fixture::apart(|| {
        let ((mut init, guard), page) = (told(&[]), TimerPage::new().unwrap());
        init.life = guard;
        init.timer = TimerView::map(&page.file().try_clone_to_owned().unwrap()).ok();
        page.set(clock::now().boottime_ns + 20_000_000);
        assert!(matches!(init.turn(), Ok(Some(End::Lapsed))));
    });
}

#[test]
fn a_holder_that_does_not_let_go_is_waited_for_a_second() {
    crate::fixture::apart(|| {
        let (mut init, main, begun_ns) = (told(&[]).0, idle(0), clock::now().boottime_ns);
        (init.main, init.launch.spec.release_signal) = (Some(main), Some(libc::SIGURG));
        init.let_go();
        assert!(clock::now().boottime_ns >= begun_ns + 1_000_000_000 && !ends_within(main, 0));
    });
}
