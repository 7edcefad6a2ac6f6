//! The terminal of an exec session. The command gets its own terminal from the engine, so this one only passes bytes and its size.

use std::convert::Infallible;
use std::io::{self, IsTerminal};
use std::time::Duration;

use hyper::Method;
use rustix::termios::{OptionalActions, Termios, tcgetattr, tcgetwinsize, tcsetattr};
use tokio::signal::unix::{SignalKind, signal};

use crate::container::ask;
use crate::engine::Engine;
use crate::task_clock;

/// Podman refuses a size until it has recorded the command as running, which can be seconds after the command's first output.
const RESIZE_ATTEMPTS: u32 = 100;
const RESIZE_INTERVAL: Duration = Duration::from_millis(100);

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
            resize(&engine, &format!("/exec/{id}/resize?h={rows}&w={columns}")).await;
            if changes.recv().await.is_none() {
                break;
            }
        }
        std::future::pending().await
    })
}

/// Repeats a refused request. A final failure is ignored, because the command may have exited.
async fn resize(engine: &Engine, path: &str) {
    for _ in 0..RESIZE_ATTEMPTS {
        if ask(engine, "resizing a terminal", Method::POST, path, None).await.is_ok() {
            return;
        }
        task_clock::sleep(RESIZE_INTERVAL).await;
    }
}
