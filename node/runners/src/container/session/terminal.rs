//! The terminal of an exec session. The command gets its own terminal from the engine, so this one only passes bytes and its size.

use std::convert::Infallible;
use std::io::{self, IsTerminal};

use hyper::Method;
use rustix::termios::{OptionalActions, Termios, tcgetattr, tcgetwinsize, tcsetattr};
use tokio::signal::unix::{SignalKind, signal};

use crate::container::ask;
use crate::engine::Engine;

/// Disables echo, line editing and signal keys until it is dropped.
pub(super) struct RawMode(Termios);

impl RawMode {
    /// Returns `None` if the session has no terminal.
    pub fn enter() -> io::Result<Option<Self>> {
        if !io::stdin().is_terminal() {
            return Ok(None);
        }
        let before = tcgetattr(io::stdin())?;
        let mut raw = before.clone();
        raw.make_raw();
        tcsetattr(io::stdin(), OptionalActions::Now, &raw)?;
        Ok(Some(Self(before)))
    }
}

impl Drop for RawMode {
    fn drop(&mut self) {
        // The agent may have closed the terminal.
        tcsetattr(io::stdin(), OptionalActions::Now, &self.0).ok();
    }
}

/// The rows and columns, if there is a terminal.
pub(super) fn size() -> Option<(u16, u16)> {
    tcgetwinsize(io::stdin()).ok().map(|size| (size.ws_row, size.ws_col))
}

/// Returns a future that sends the size to the engine, at first and after each change. Docker before version 23 has no other
/// way to set the initial size.
pub(super) fn follow_size(engine: Engine, id: &str) -> io::Result<impl Future<Output = Infallible>> {
    let mut changes = signal(SignalKind::window_change())?;
    Ok(async move {
        while let Some((rows, columns)) = size() {
            let path = format!("/exec/{id}/resize?h={rows}&w={columns}");
            // The command may have exited.
            ask(&engine, "resizing a terminal", Method::POST, &path, None).await.ok();
            if changes.recv().await.is_none() {
                break;
            }
        }
        std::future::pending().await
    })
}
