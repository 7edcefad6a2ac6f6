//! Pseudo-terminals for exec sessions, with the operator's input on one side and the command on the other.

use std::io;
use std::os::fd::OwnedFd;

use rustix::pty::{OpenptFlags, grantpt, ioctl_tiocgptpeer, openpt, unlockpt};
use rustix::termios::{Winsize, tcsetwinsize};
use tokio::net::unix::pipe;

/// The properties of the operator's terminal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Terminal {
    /// The terminal type, as in the variable `TERM`.
    pub name: String,
    pub size: Size,
}

/// The size of a terminal, in characters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Size {
    pub rows: u16,
    pub columns: u16,
}

/// The operator's side of a pseudo-terminal.
#[derive(Debug)]
pub struct Screen(OwnedFd);

impl Screen {
    /// Opens a pseudo-terminal, and also returns the command's side.
    pub(super) fn open(size: Size) -> io::Result<(Self, OwnedFd)> {
        let flags = OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC;
        let end = openpt(flags)?;
        grantpt(&end)?;
        unlockpt(&end)?;
        let theirs = ioctl_tiocgptpeer(&end, flags)?;
        let screen = Self(end);
        screen.resize(size)?;
        Ok((screen, theirs))
    }

    /// Changes the size. The command is notified by a signal.
    ///
    /// # Errors
    /// If the system call fails.
    pub fn resize(&self, Size { rows, columns }: Size) -> io::Result<()> {
        Ok(tcsetwinsize(&self.0, Winsize { ws_row: rows, ws_col: columns, ws_xpixel: 0, ws_ypixel: 0 })?)
    }

    /// Returns the streams for writing the terminal's input and reading its output.
    pub(super) fn streams(&self) -> io::Result<(pipe::Sender, pipe::Receiver)> {
        rustix::io::ioctl_fionbio(&self.0, true)?;
        // The runtime can treat the terminal as a pipe.
        let typed = pipe::Sender::from_owned_fd_unchecked(self.0.try_clone()?)?;
        Ok((typed, pipe::Receiver::from_owned_fd_unchecked(self.0.try_clone()?)?))
    }
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::io::{Read, Write};

    use rustix::termios::tcgetwinsize;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    #[tokio::test]
    async fn terminal_relays_input_output_and_size() {
        let (screen, theirs) = Screen::open(Size { rows: 30, columns: 100 }).unwrap();
        let flags = rustix::io::fcntl_getfd(&screen.0).unwrap();
        assert_eq!(flags, rustix::io::FdFlags::CLOEXEC, "a guard that is started meanwhile does not get it");
        let (mut typed, mut shown) = screen.streams().unwrap();
        typed.write_all(b"a\n").await.unwrap();
        let mut command = File::from(theirs.try_clone().unwrap());
        let mut bytes = [0; 10];
        assert_eq!((command.read(&mut bytes).unwrap(), &bytes[..2]), (2, b"a\n".as_slice()));
        command.write_all(b"b").unwrap();
        let mut seen = Vec::new();
        // The terminal echoes its input.
        while !seen.ends_with(b"b") {
            seen.push(shown.read_u8().await.unwrap());
        }
        assert_eq!(seen, b"a\r\nb");
        screen.resize(Size { rows: 50, columns: 132 }).unwrap();
        let size = tcgetwinsize(&theirs).unwrap();
        assert_eq!((size.ws_row, size.ws_col), (50, 132));
        drop((command, theirs));
        assert!(shown.read_u8().await.is_err(), "nobody writes any more");
    }
}
