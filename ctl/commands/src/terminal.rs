//! Temporarily changes the mode of the user's terminal.

use std::io::{self, IsTerminal};

use rustix::termios::{OptionalActions, Termios, tcgetattr, tcsetattr};

/// Its own mode comes back when this is dropped.
pub struct Mode {
    own: Termios,
}

impl Mode {
    /// `None` where stdin is no terminal.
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
        // Nothing can be done about a terminal that is gone.
        let _restored = tcsetattr(io::stdin(), OptionalActions::Now, &self.own);
    }
}
