//! Temporarily changes the mode of the user's terminal.

use std::io::{self, IsTerminal};

use rustix::termios::{OptionalActions, Termios, tcgetattr, tcsetattr};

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
