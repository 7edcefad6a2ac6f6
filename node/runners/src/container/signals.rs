//! Forwards the task's signals to its container.

use std::io;
use std::task::Poll;

use nix::sys::signal::Signal;
use serde_json::Value;
use tokio::signal::unix::{Signal as SignalStream, SignalKind, signal};

const PASSED_ON: [Signal; 7] = [
    Signal::SIGTERM,
    Signal::SIGINT,
    Signal::SIGQUIT,
    Signal::SIGHUP,
    Signal::SIGUSR1,
    Signal::SIGUSR2,
    Signal::SIGWINCH,
];

/// The handlers of the forwarded signals.
#[cfg_attr(test, derive(Default))]
pub struct Signals(Vec<(Signal, SignalStream)>);

impl Signals {
    /// Installs the handlers, so that these signals no longer terminate this process.
    pub fn listen() -> io::Result<Self> {
        let subscribe =
            |kind: Signal| -> io::Result<_> { Ok((kind, signal(SignalKind::from_raw(kind as i32))?)) };
        PASSED_ON.into_iter().map(subscribe).collect::<io::Result<_>>().map(Self)
    }

    /// Waits for the next signal.
    pub async fn next(&mut self) -> Signal {
        std::future::poll_fn(|context| {
            let came = self
                .0
                .iter_mut()
                .find_map(|(kind, stream)| stream.poll_recv(context).is_ready().then_some(*kind));
            came.map_or(Poll::Pending, Poll::Ready)
        })
        .await
    }

    /// Waits for the next signal that asks this process to exit. The others are meant for a container, and there is none yet.
    pub async fn next_that_ends(&mut self) -> Signal {
        loop {
            let signal = self.next().await;
            if [Signal::SIGTERM, Signal::SIGINT, Signal::SIGQUIT].contains(&signal) {
                return signal;
            }
        }
    }
}

/// The stop signal of a container, from its engine's description: `SIGQUIT`, `QUIT` or `3`.
///
/// # Errors
/// The engine's name for a signal that only the engine can send, such as systemd's `SIGRTMIN+3`.
pub fn of_image(word: &Value) -> Result<Signal, String> {
    let name = match word {
        Value::String(name) if !name.is_empty() => name.clone(),
        Value::Number(number) => number.to_string(),
        _ => return Ok(Signal::SIGTERM),
    };
    let known = match name.parse::<i32>() {
        Ok(number) => Signal::try_from(number),
        Err(_) => format!("SIG{}", name.strip_prefix("SIG").unwrap_or(&name)).parse(),
    };
    known.map_err(|_| name)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn stop_signal_of_an_image_is_parsed_in_any_notation() {
        for word in [json!("SIGQUIT"), json!("QUIT"), json!("3"), json!(3)] {
            assert_eq!(of_image(&word), Ok(Signal::SIGQUIT));
        }
        for word in [json!(null), json!("")] {
            assert_eq!(of_image(&word), Ok(Signal::SIGTERM), "{word}");
        }
        assert_eq!(of_image(&json!("SIGRTMIN+3")), Err("SIGRTMIN+3".to_owned()));
        assert_eq!(of_image(&json!(37)), Err("37".to_owned()));
    }
}
