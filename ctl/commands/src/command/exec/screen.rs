//! Raw terminal mode for `service exec`: every key, including Ctrl-C, goes to the remote command.

use std::io::{self, IsTerminal};

use muster_proto::v1 as pb;
use rustix::termios::{Termios, tcgetwinsize};
use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::failure::Failure;
use crate::local;
use crate::terminal::Mode;

/// Without TERM, and what every terminal can do.
const USUAL_TERM: &str = "xterm";

/// What the terminal is like.
///
/// # Errors
/// When stdin is none.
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

/// What happens to the terminal.
pub enum Change {
    /// It has another size.
    Size(pb::TerminalSize),
    /// This process is to end.
    End,
}

/// The terminal without a will of its own; that comes back when this is dropped.
pub struct Screen {
    _mode: Option<Mode>,
    resized: Signal,
    ending: [Signal; 3],
}

impl Screen {
    /// Hands all keys over.
    ///
    /// # Errors
    /// When signals can't be heard.
    pub fn take() -> io::Result<Self> {
        // First the signals: none may end this process in between.
        let ending = [
            signal(SignalKind::interrupt())?,
            signal(SignalKind::terminate())?,
            signal(SignalKind::hangup())?,
        ];
        let resized = signal(SignalKind::window_change())?;
        Ok(Self { _mode: Mode::change(Termios::make_raw), resized, ending })
    }

    /// The next thing that happens.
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
