//! Terminals for exec sessions ([`super::exec_session`]). The agent creates the pseudo-terminal and passes the command's end.

use std::io::{self, IsTerminal, Write};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;

use nix::errno::Errno;

use super::identity::Identity;
use crate::launch::Launch;

/// The byte that tells the agent that this version supports terminals.
const KNOWN: u8 = 1;

/// Acknowledges the terminal, and returns it as the command's standard input, output and error.
pub(super) fn take(terminal: OwnedFd, launch: &Launch, caller: &mut UnixStream) -> io::Result<[OwnedFd; 3]> {
    if let Ok(Some(identity)) = Identity::find(&launch.spec) {
        // Programs such as `su` and `tmux` reopen the terminal by name. A guard that may not chown it runs tasks as its own user anyway.
        let _refused = nix::unistd::fchown(&terminal, Some(identity.ids().0), None);
    }
    caller.write_all(&[KNOWN])?;
    Ok([terminal.try_clone()?, terminal.try_clone()?, terminal])
}

/// If standard input is a terminal, makes it the session's controlling terminal, so that keys such as Ctrl-C send signals.
pub(super) fn set_controlling_terminal() -> nix::Result<()> {
    if !io::stdin().is_terminal() {
        return Ok(());
    }
    // SAFETY: the request takes an integer and accesses no memory.
    Errno::result(unsafe { libc::ioctl(libc::STDIN_FILENO, libc::TIOCSCTTY, 0) }).map(drop)
}
