//! Reads single key presses from the terminal, without echo.

use std::io::{self, Read};

use rustix::termios::LocalModes;
use tokio::sync::mpsc;

use crate::terminal::Mode;

/// The maximum number of unread key presses; further ones are dropped.
const WAITING: usize = 8;

/// Key presses from the terminal. Dropping this value restores the terminal's mode.
pub struct Keys {
    _mode: Option<Mode>,
    pressed: mpsc::Receiver<u8>,
}

impl Keys {
    /// Starts reading keys. None are received if stdin is not a terminal.
    pub fn listen() -> Self {
        let (sender, pressed) = mpsc::channel(WAITING);
        // Ctrl-C still raises a signal.
        let mode = Mode::change(|modes| modes.local_modes.remove(LocalModes::ICANON | LocalModes::ECHO));
        if mode.is_some() {
            // The thread runs until the process exits, because a blocking read cannot be cancelled.
            std::thread::spawn(move || {
                for key in io::stdin().lock().bytes() {
                    let Ok(key) = key else { return };
                    if sender.blocking_send(key).is_err() {
                        return;
                    }
                }
            });
        }
        Self { _mode: mode, pressed }
    }

    /// Waits until one of these keys is pressed, possibly forever.
    pub async fn wait_for(&mut self, keys: &[u8]) {
        while let Some(key) = self.pressed.recv().await {
            if keys.contains(&key) {
                return;
            }
        }
        std::future::pending::<()>().await;
    }
}
