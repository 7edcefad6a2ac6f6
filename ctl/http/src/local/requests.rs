//! Detects the operator's requests for another link: Enter at the terminal, or SIGUSR1.

use std::io::IsTerminal;
use std::time::Duration;

use muster_commands::failure::Failure;
use tokio::signal::unix::{Signal, SignalKind, signal};

/// The interval at which the terminal is checked for input.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The sources of requests for another link.
pub struct LinkRequests {
    signal: Signal,
    has_terminal: bool,
}

impl LinkRequests {
    /// Starts listening. Call it before printing the first link, because SIGUSR1 terminates the process until then.
    ///
    /// # Errors
    /// If the signal handler cannot be installed.
    pub fn listen() -> Result<Self, Failure> {
        let signal = signal(SignalKind::user_defined1());
        let signal = signal.map_err(|source| Failure::Io { doing: "installing a signal handler", source })?;
        Ok(Self { signal, has_terminal: std::io::stdin().is_terminal() })
    }

    /// Returns a sentence that explains how to get another link.
    #[must_use]
    pub fn instructions(&self) -> String {
        let how = if self.has_terminal && is_in_foreground() {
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
            () = next_line(), if self.has_terminal => {}
            else => std::future::pending::<()>().await,
        }
    }
}

/// A background process that reads its terminal is stopped by SIGTTIN.
fn is_in_foreground() -> bool {
    let foreground = rustix::termios::tcgetpgrp(std::io::stdin());
    foreground.is_ok_and(|group| group.as_raw_nonzero().get() == nix::unistd::getpgrp().as_raw())
}

/// Waits for a line. It polls, because a blocking read cannot be cancelled, and other processes share the terminal's mode.
async fn next_line() {
    let stdin = std::io::stdin();
    loop {
        let has_line = is_in_foreground() && rustix::io::ioctl_fionread(&stdin).is_ok_and(|bytes| bytes > 0);
        if has_line && rustix::io::read(&stdin, &mut [0_u8; 4096]).is_ok() {
            return;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
