//! Tests of the init's handling of guard messages, in states that are too brief to test with real processes.

use std::os::unix::process::ExitStatusExt;

use super::*;
use crate::fixture::{ends_within, idle, launch};
use crate::protocol::TaskSpec;
use crate::timer_page::TimerPage;

/// Returns an init with these messages queued, and the guard's end of its socket.
pub(super) fn init_with_messages(messages: &[ToInit]) -> (Init, OwnedFd) {
    let launch = launch(TaskSpec::default());
    let (guard, wire) = link::pair().unwrap();
    for message in messages {
        link::send_json(guard.as_fd(), message).unwrap();
    }
    let signals = SignalFd::new(&SigSet::empty()).unwrap();
    (Init::new(launch, wire, link::pair().unwrap().0, signals).unwrap(), guard)
}

#[test]
fn init_starts_the_task_only_after_go() {
    let starts = |messages: &[ToInit]| {
        let (mut init, guard) = init_with_messages(messages);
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
    let (mut init, guard) = init_with_messages(&[ToInit::Deadline]);
    assert!(matches!(init.handle_message(), Ok(Some(End::Killed))));
    let (page, deadline) = (TimerPage::new().unwrap(), serde_json::to_vec(&ToInit::Deadline).unwrap());
    link::send_fds(guard.as_fd(), &deadline, &[page.file()]).unwrap();
    assert!(matches!(init.handle_message(), Ok(None)));
    link::send_bytes(guard.as_fd(), &deadline).unwrap();
    assert!(matches!(init.handle_message(), Ok(None)), "it has come nearer on the page that is known");
}

#[test]
#[expect(clippy::disallowed_methods, reason = "somebody has to get the signals")]
fn signal_before_exec_is_not_forwarded() {
    let (mut init, guard) =
        init_with_messages(&[libc::SIGKILL, libc::SIGUSR1].map(|signal| ToInit::Signal { signal }));
    let mut main = std::process::Command::new("sleep").arg("20").spawn().unwrap();
    init.reaper = Reaper::adopting(Pid::from_raw(main.id().cast_signed()));
    for starting in [guard.try_clone().ok(), None] {
        init.starting = starting;
        assert!(matches!(init.handle_message(), Ok(None)));
    }
    assert_eq!(main.wait().unwrap().signal(), Some(libc::SIGUSR1));
}

#[test]
fn an_init_wakes_at_its_deadline_by_itself() {
    crate::fixture::apart(|| {
        let ((mut init, guard), page) = (init_with_messages(&[]), TimerPage::new().unwrap());
        init.life = guard;
        init.timer = TimerView::map(&page.file().try_clone_to_owned().unwrap()).ok();
        page.set(clock::now().boottime_ns + 20_000_000);
        assert!(matches!(init.turn(), Ok(Some(End::Lapsed))));
    });
}

#[test]
fn holder_that_ignores_the_release_signal_gets_one_second() {
    crate::fixture::apart(|| {
        let (mut init, main, begun_ns) = (init_with_messages(&[]).0, idle(0), clock::now().boottime_ns);
        init.reaper = Reaper::adopting(main);
        init.launch.spec.release_signal = Some(libc::SIGURG);
        init.release_resource();
        assert!(clock::now().boottime_ns >= begun_ns + 1_000_000_000 && !ends_within(main, 0));
    });
}
