//! Temporarily changes the mode of the user's terminal.

use std::io::{self, IsTerminal, Read};

use rustix::termios::{LocalModes, OptionalActions, SpecialCodeIndex, Termios, tcgetattr, tcsetattr};

use crate::failure::Failure;
use crate::output;

/// The longest line that a terminal delivers.
const MAX_LINE_BYTES: usize = 4096;

/// Asks for a line that is not echoed.
pub fn ask_hidden(label: &str) -> Result<String, Failure> {
    // Ctrl-C ends the line instead of sending a signal, so that the echo is always restored.
    let _mode = Mode::change(|modes| {
        modes.local_modes.remove(LocalModes::ECHO | LocalModes::ISIG);
        modes.special_codes[SpecialCodeIndex::VEOL] = modes.special_codes[SpecialCodeIndex::VINTR];
    });
    output::write_stderr(&format!("{label} (hidden): "));
    let mut line = zeroize::Zeroizing::new([0; MAX_LINE_BYTES]);
    let read = io::stdin().read(line.as_mut_slice());
    output::write_stderr("\n");
    let length = read.map_err(|source| Failure::Io { doing: "reading the answer", source })?;
    let answer = line[..length].strip_suffix(b"\n").ok_or(Failure::Interrupted("nothing was changed"))?;
    Ok(String::from_utf8_lossy(answer).into_owned())
}

/// The previous mode is restored when this is dropped.
pub struct Mode {
    own: Termios,
}

impl Mode {
    /// Returns `None` if stdin is not a terminal.
    pub fn change(change: impl FnOnce(&mut Termios)) -> Option<Self> {
        let own =
            Some(io::stdin()).filter(IsTerminal::is_terminal).and_then(|stdin| tcgetattr(stdin).ok())?;
        let mut other = own.clone();
        change(&mut other);
        tcsetattr(io::stdin(), OptionalActions::Now, &other).ok().map(|()| Self { own })
    }
}

impl Drop for Mode {
    fn drop(&mut self) {
        // The terminal may have been closed; the error cannot be handled.
        let _restored = tcsetattr(io::stdin(), OptionalActions::Now, &self.own);
    }
}
