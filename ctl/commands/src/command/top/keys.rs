//! Reads single key presses from the terminal, without echo.

use std::io::{self, Read};

use rustix::termios::LocalModes;
use tokio::sync::mpsc;

use crate::terminal::Mode;

/// Keys that nobody has looked at yet; more are dropped.
const WAITING: usize = 8;

/// The terminal's keys; its own way with them comes back in the end.
pub struct Keys {
    _mode: Option<Mode>,
    pressed: mpsc::Receiver<u8>,
}

impl Keys {
    /// None are heard where stdin is no terminal.
    pub fn listen() -> Self {
        let (sender, pressed) = mpsc::channel(WAITING);
        // Ctrl-C stays a signal.
        let mode = Mode::change(|modes| modes.local_modes.remove(LocalModes::ICANON | LocalModes::ECHO));
        if mode.is_some() {
            // It ends with the process: nobody can call a read off.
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

    /// Returns when one of these was pressed, or never.
    pub async fn wait_for(&mut self, keys: &[u8]) {
        while let Some(key) = self.pressed.recv().await {
            if keys.contains(&key) {
                return;
            }
        }
        std::future::pending::<()>().await;
    }
}
