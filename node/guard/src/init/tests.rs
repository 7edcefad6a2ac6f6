//! What an init makes of the guard's messages, in moments that real processes pass too quickly to be tested.

use std::os::unix::process::ExitStatusExt;

use super::*;
use crate::launch::Ordinary;
use crate::protocol::TaskSpec;
use crate::timer_page::TimerPage;

/// One that was told these, and the guard's end of its wire.
fn told(messages: &[ToInit]) -> (Init, OwnedFd) {
    let launch = Launch {
        isolation: Isolation::Nothing,
        spec: TaskSpec::default(),
        ordinary: Ordinary { nice: 0, oom_score_adj: 0, core_bytes: None },
        cgroup: None,
        mounts_of: None,
        name: String::new(),
    };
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
