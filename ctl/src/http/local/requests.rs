//! Detects the operator's requests for another link: Enter at the terminal, or SIGUSR1.

use std::io::{IsTerminal, Stdin};

use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::failure::Failure;

/// The sources of requests for another link.
pub struct LinkRequests {
    signal: Signal,
    terminal: Option<AsyncFd<Stdin>>,
}

impl LinkRequests {
    /// Starts listening. Call it before printing the first link, because SIGUSR1 terminates the process until then.
    ///
    /// # Errors
    /// If the signal handler cannot be installed.
    pub fn listen() -> Result<Self, Failure> {
        let signal = signal(SignalKind::user_defined1());
        let signal = signal.map_err(|source| Failure::Io { doing: "installing a signal handler", source })?;
        let terminal = Some(std::io::stdin()).filter(IsTerminal::is_terminal);
        let terminal = terminal.and_then(|stdin| AsyncFd::with_interest(stdin, Interest::READABLE).ok());
        Ok(Self { signal, terminal })
    }

    /// Returns a sentence that explains how to get another link.
    #[must_use]
    pub fn instructions(&self) -> String {
        let how = if self.terminal.is_some() && is_in_foreground() {
            "press Enter".to_owned()
        } else {
            format!("run 'kill -USR1 {}'", std::process::id())
        };
        format!("The link can be used once, within one minute. For another link, {how}.")
    }

    /// Waits for the next request. It is safe to cancel.
    pub async fn next(&mut self) {
        tokio::select! {
            Some(()) = self.signal.recv() => {}
            () = next_line(self.terminal.as_ref()) => {}
        }
    }
}

/// A background process that reads its terminal is stopped by SIGTTIN.
fn is_in_foreground() -> bool {
    let foreground = rustix::termios::tcgetpgrp(std::io::stdin());
    foreground.is_ok_and(|group| group.as_raw_nonzero().get() == nix::unistd::getpgrp().as_raw())
}

/// Waits for a line. The terminal stays in blocking mode, because other processes share it.
async fn next_line(terminal: Option<&AsyncFd<Stdin>>) {
    while let Some(terminal) = terminal {
        let Ok(mut guard) = terminal.readable().await else { break };
        if guard.ready().is_read_closed() {
            break;
        }
        guard.clear_ready();
        let mut has_read = false;
        while is_in_foreground()
            && rustix::io::ioctl_fionread(terminal).is_ok_and(|available| available > 0)
            && rustix::io::read(terminal, &mut [0_u8; 256]).is_ok()
        {
            has_read = true;
        }
        if has_read {
            return;
        }
    }
    std::future::pending().await
}
