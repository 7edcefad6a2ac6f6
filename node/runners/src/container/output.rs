//! Copies the container's output to the task's output.

use std::io::Write;
use std::time::Duration;

use hyper::Method;
use tokio::sync::watch;
use tokio::task::AbortHandle;

use crate::engine::{Engine, EngineError, EngineRequest, Stream};
use crate::task_clock;

/// A restarting engine is available again within seconds.
const ATTACH_PAUSE: Duration = Duration::from_secs(1);
const ATTACH_TIME: Duration = Duration::from_secs(60);
/// Each frame has a header with its stream and its length.
const HEADER_BYTES: usize = 8;
/// Enough for the last few lines.
const TAIL_BYTES: usize = 512;

/// Forwards a container's output.
pub struct Output {
    passing: AbortHandle,
    /// Whether the container's output is currently attached.
    is_attached: watch::Receiver<bool>,
    /// The last [`TAIL_BYTES`] of the output.
    tail: watch::Receiver<Vec<u8>>,
}

impl Output {
    /// Call this before the container starts, so that no output is missed.
    pub async fn attach(engine: Engine, id: &str) -> Result<Self, EngineError> {
        let first = attach(engine, id).await?;
        let (attached, is_attached) = watch::channel(true);
        let (last, tail) = watch::channel(Vec::new());
        let id = id.to_owned();
        let passing = tokio::spawn(async move {
            pass_on(first, &last).await;
            loop {
                attached.send_replace(false);
                // Output is not received while the engine restarts.
                task_clock::sleep(ATTACH_PAUSE).await;
                match attach(engine, &id).await {
                    Ok(stream) => {
                        attached.send_replace(true);
                        pass_on(stream, &last).await;
                    }
                    // The container is gone.
                    Err(error) if error.is_not_found() => return,
                    Err(_) => {}
                }
            }
        });
        Ok(Self { passing: passing.abort_handle(), is_attached, tail })
    }

    /// Waits at most `limit` for the remaining output. Returns its last lines.
    pub async fn finish(mut self, limit: Duration) -> Vec<u8> {
        let _late = task_clock::timeout(limit, self.is_attached.wait_for(|is_attached| !is_attached)).await;
        self.passing.abort();
        self.tail.borrow().clone()
    }
}

async fn attach(engine: Engine, id: &str) -> Result<Stream, EngineError> {
    let path = format!("/containers/{id}/attach?stream=1&stdout=1&stderr=1");
    let step = "attaching to the container";
    engine
        .open(EngineRequest { step, method: Method::POST, path: &path, body: None, limit: ATTACH_TIME })
        .await
}

async fn pass_on(mut stream: Stream, tail: &watch::Sender<Vec<u8>>) {
    let mut pieces = Pieces::default();
    while let Ok(Some(part)) = stream.next().await {
        let written = pieces.take(&part);
        tail.send_modify(|tail| {
            tail.extend_from_slice(&written[written.len().saturating_sub(TAIL_BYTES)..]);
            tail.drain(..tail.len().saturating_sub(TAIL_BYTES));
        });
        let write = move || {
            let mut stdout = std::io::stdout().lock();
            stdout.write_all(&written).and_then(|()| stdout.flush())
        };
        // Signals are still handled during the write. If there is no reader, the error is ignored.
        let _unread = tokio::task::spawn_blocking(write).await;
    }
}

/// Strips the frame headers from a stream, regardless of how it is split.
#[derive(Default)]
pub(super) struct Pieces {
    header: Vec<u8>,
    left: usize,
}

impl Pieces {
    /// Returns the container's output in these bytes.
    pub(super) fn take(&mut self, mut bytes: &[u8]) -> Vec<u8> {
        let mut written = Vec::with_capacity(bytes.len());
        while !bytes.is_empty() {
            if self.left == 0 {
                let (header, rest) = bytes.split_at(bytes.len().min(HEADER_BYTES - self.header.len()));
                self.header.extend_from_slice(header);
                bytes = rest;
                if let [_, _, _, _, length @ ..] = self.header.as_slice()
                    && let Ok(length) = <[u8; 4]>::try_from(length)
                {
                    self.left = usize::try_from(u32::from_be_bytes(length)).unwrap_or_default();
                    self.header.clear();
                }
            } else {
                let (piece, rest) = bytes.split_at(bytes.len().min(self.left));
                written.extend_from_slice(piece);
                self.left -= piece.len();
                bytes = rest;
            }
        }
        written
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn frames_are_reassembled_at_any_chunk_boundary(
            payloads in prop::collection::vec(prop::collection::vec(any::<u8>(), 0..20), 0..6),
            cut in 1_usize..9,
        ) {
            let piece = |text: &Vec<u8>| {
                let length = u32::try_from(text.len()).unwrap().to_be_bytes();
                [&[1, 0, 0, 0][..], &length, text].concat()
            };
            let sent: Vec<u8> = payloads.iter().flat_map(piece).collect();
            let mut pieces = Pieces::default();
            let received: Vec<u8> = sent.chunks(cut).flat_map(|part| pieces.take(part)).collect();
            prop_assert_eq!(received, payloads.concat());
        }

        #[test]
        fn arbitrary_engine_output_does_not_panic(sent in prop::collection::vec(any::<u8>(), 0..64)) {
            prop_assert!(Pieces::default().take(&sent).len() <= sent.len());
        }
    }
}
