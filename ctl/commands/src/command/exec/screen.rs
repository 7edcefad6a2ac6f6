//! Raw terminal mode for `service exec`: every key, including Ctrl-C, goes to the remote command.

use std::io::{self, IsTerminal};

use muster_proto::v1 as pb;
use rustix::termios::{Termios, tcgetwinsize};
use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::failure::Failure;
use crate::local;
use crate::terminal::Mode;

/// The default if `TERM` is unset; every terminal supports it.
const USUAL_TERM: &str = "xterm";

/// Describes the local terminal.
///
/// # Errors
/// If stdin is not a terminal.
pub fn describe() -> Result<pb::Terminal, Failure> {
    if !io::stdin().is_terminal() {
        let why =
            "-t requires standard input to be a terminal; omit -t to forward standard input to the command";
        return Err(Failure::Usage(why.to_owned()));
    }
    let name = local::variable("TERM");
    Ok(pb::Terminal { name: name.unwrap_or_else(|| USUAL_TERM.to_owned()), size: Some(size()) })
}

fn size() -> pb::TerminalSize {
    let size = tcgetwinsize(io::stdin()).ok();
    size.map(|size| pb::TerminalSize { rows: size.ws_row.into(), columns: size.ws_col.into() })
        .unwrap_or_default()
}

/// A terminal event.
pub enum Change {
    /// The terminal was resized.
    Size(pb::TerminalSize),
    /// This process must exit.
    End,
}

/// The terminal in raw mode. Dropping this value restores the previous mode.
pub struct Screen {
    _mode: Option<Mode>,
    resized: Signal,
    ending: [Signal; 3],
}

impl Screen {
    /// Switches to raw mode, so that all keys are forwarded.
    ///
    /// # Errors
    /// If the signal handlers cannot be installed.
    pub fn take() -> io::Result<Self> {
        // Install the handlers first, so that no signal terminates this process while the terminal is in raw mode.
        let ending = [
            signal(SignalKind::interrupt())?,
            signal(SignalKind::terminate())?,
            signal(SignalKind::hangup())?,
        ];
        let resized = signal(SignalKind::window_change())?;
        Ok(Self { _mode: Mode::change(Termios::make_raw), resized, ending })
    }

    /// Waits for the next event.
    pub async fn change(&mut self) -> Change {
        let [interrupted, terminated, hung_up] = &mut self.ending;
        tokio::select! {
            _ = self.resized.recv() => Change::Size(size()),
            _ = interrupted.recv() => Change::End,
            _ = terminated.recv() => Change::End,
            _ = hung_up.recv() => Change::End,
        }
    }
}
