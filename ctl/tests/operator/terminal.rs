//! `service exec -t`, driven through a pseudo-terminal of the test.

use std::fs::File;
use std::io::{Read, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::process::Child;
use std::time::Duration;

use muster_proto::v1 as pb;
use muster_test_support::PATIENCE;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use rustix::pty::{OpenptFlags, grantpt, ioctl_tiocgptpeer, openpt, unlockpt};
use rustix::termios::{LocalModes, Winsize, tcgetattr, tcsetwinsize};

use crate::fake::Fake;
use crate::run::command;

const LOOK_EVERY: Duration = Duration::from_millis(5);

/// `musterctl` with a terminal.
struct Typed {
    screen: File,
    its_end: OwnedFd,
    child: Child,
}

impl Typed {
    fn start(fake: &Fake) -> Self {
        let flags = OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC;
        let screen = openpt(flags).unwrap();
        grantpt(&screen).unwrap();
        unlockpt(&screen).unwrap();
        let its_end = ioctl_tiocgptpeer(&screen, flags).unwrap();
        let endpoint = fake.address.to_string();
        let mut command =
            command(&["--endpoint", &endpoint, "service", "exec", "-it", "web/1", "--", "vi", "a"]);
        command.env("TERM", "screen").stdin(its_end.try_clone().unwrap());
        command.stdout(its_end.try_clone().unwrap()).stderr(its_end.try_clone().unwrap());
        let typed = Self { screen: screen.into(), its_end, child: command.spawn().unwrap() };
        typed.resize(30, 100);
        typed
    }

    fn resize(&self, rows: u16, columns: u16) {
        let size = Winsize { ws_row: rows, ws_col: columns, ws_xpixel: 0, ws_ypixel: 0 };
        tcsetwinsize(&self.screen, size).unwrap();
    }

    fn is_in_cooked_mode(&self) -> bool {
        tcgetattr(&self.its_end)
            .unwrap()
            .local_modes
            .contains(LocalModes::ICANON | LocalModes::ECHO | LocalModes::ISIG)
    }

    /// Reads until this is shown.
    fn shows(&mut self, text: &str) {
        let (mut shown, mut bytes) = (String::new(), [0; 100]);
        while !shown.contains(text) {
            let mut entries = [PollFd::new(self.screen.as_fd(), PollFlags::POLLIN)];
            let patience = PollTimeout::try_from(PATIENCE).unwrap();
            assert_eq!(poll(&mut entries, patience), Ok(1), "waited for {text}, saw {shown}");
            let count = self.screen.read(&mut bytes).unwrap();
            shown.push_str(std::str::from_utf8(&bytes[..count]).unwrap());
        }
    }

    fn signal(&self, signal: Signal) {
        kill(Pid::from_raw(self.child.id().try_into().unwrap()), signal).unwrap();
    }

    fn ends(&mut self) -> Option<i32> {
        for _ in 0..PATIENCE.as_millis() / LOOK_EVERY.as_millis() {
            if let Some(status) = self.child.try_wait().unwrap() {
                return status.code();
            }
            std::thread::sleep(LOOK_EVERY);
        }
        panic!("it does not end");
    }
}

#[test]
fn keys_and_resizes_reach_the_command_and_the_terminal_is_restored() {
    let fake = Fake::start();
    let mut typed = Typed::start(&fake);
    typed.shows("ready");
    assert!(!typed.is_in_cooked_mode());
    // Ctrl-C and Ctrl-Z are forwarded like any other key.
    typed.screen.write_all(&[3]).unwrap();
    typed.shows("x03");
    typed.screen.write_all(&[26]).unwrap();
    typed.shows("x1a");
    typed.resize(50, 132);
    // The process is not in the terminal's session, so send the signal that the kernel would.
    typed.signal(Signal::SIGWINCH);
    typed.shows("50x132");
    typed.screen.write_all(&[4]).unwrap();
    assert_eq!(typed.ends(), Some(3));
    assert!(typed.is_in_cooked_mode());
    let terminal = fake.scene().orders[0].terminal.clone().unwrap();
    assert_eq!(terminal.name, "screen");
}

#[test]
fn terminal_is_restored_after_a_signal() {
    for signal in [Signal::SIGTERM, Signal::SIGHUP, Signal::SIGINT] {
        let fake = Fake::start();
        let mut typed = Typed::start(&fake);
        typed.shows("ready");
        typed.signal(signal);
        assert_eq!(typed.ends(), Some(130));
        assert!(typed.is_in_cooked_mode(), "{signal}");
    }
}

#[test]
fn exec_with_tty_requires_a_terminal_on_stdin() {
    let fake = Fake::start();
    let ended = fake.ctl(&["service", "exec", "-t", "web/1", "--", "vi"]).expect(64);
    assert!(ended.stderr.contains("requires standard input to be a terminal"), "{}", ended.stderr);
    assert_eq!(fake.scene().orders, Vec::<pb::ExecOrder>::new());
}
