//! The output of an exec session. Engines report a command that cannot be executed in the same stream, as if it were output.

use std::collections::VecDeque;
use std::io;
use std::time::Duration;

use bytes::{Buf, BytesMut};
use futures::StreamExt;
use tokio::io::{AsyncWriteExt, ReadHalf};
use tokio_util::codec::{Decoder, FramedRead};

use super::standard_stream;
use crate::engine::Duplex;
use crate::task_clock;

/// Without a terminal, each frame starts with its stream, three zeros and its length.
const HEADER_BYTES: usize = 8;
const STDERR: u8 = 2;
/// The engine closes the connection within this time after an error.
const ERROR_TIME: Duration = Duration::from_secs(3);
/// The maximum number of pieces in an error.
const MAX_ERROR_PIECES: usize = 4;
/// The exit statuses of a shell.
const NOT_EXECUTABLE: i32 = 126;
const NOT_FOUND: i32 = 127;

/// Some bytes of one stream.
#[derive(Debug)]
struct Piece {
    is_stderr: bool,
    bytes: BytesMut,
}

/// Separates stdout from stderr. It does not wait for complete frames, so it buffers none.
#[derive(Default)]
struct Frames {
    has_terminal: bool,
    is_stderr: bool,
    /// The bytes that remain of the current frame.
    remaining: usize,
}

/// Copies the output of a command without a terminal to standard output, for as long as the engine sends any.
pub(in crate::container) async fn print(
    mut response: crate::engine::Stream,
) -> Result<(), crate::engine::EngineError> {
    let mut frames = Frames::default();
    let mut buffer = BytesMut::new();
    while let Some(part) = response.next().await? {
        buffer.extend_from_slice(&part);
        while let Ok(Some(piece)) = frames.decode(&mut buffer) {
            // The command's result does not depend on a reader of its output.
            let _unread = nix::unistd::write(io::stdout(), &piece.bytes);
        }
    }
    Ok(())
}

impl Decoder for Frames {
    type Item = Piece;
    type Error = io::Error;

    fn decode(&mut self, buffer: &mut BytesMut) -> io::Result<Option<Piece>> {
        if self.has_terminal {
            self.remaining = buffer.len();
        }
        while self.remaining == 0 && buffer.len() >= HEADER_BYTES {
            let mut header = buffer.split_to(HEADER_BYTES);
            self.is_stderr = header.get_u32().to_be_bytes()[0] >= STDERR;
            self.remaining = usize::try_from(header.get_u32()).map_err(io::Error::other)?;
        }
        let count = self.remaining.min(buffer.len());
        self.remaining -= count;
        Ok((count > 0).then(|| Piece { is_stderr: self.is_stderr, bytes: buffer.split_to(count) }))
    }
}

/// The engine's side of the output.
pub(super) struct Output {
    frames: FramedRead<ReadHalf<Duplex>, Frames>,
    /// The pieces that were read but not relayed.
    held: VecDeque<Piece>,
    has_ended: bool,
}

impl Output {
    pub fn new(from_engine: ReadHalf<Duplex>, has_terminal: bool) -> Self {
        let frames = FramedRead::new(from_engine, Frames { has_terminal, ..Frames::default() });
        Self { frames, held: VecDeque::new(), has_ended: false }
    }

    /// Reads one more piece, and returns false at the end. An engine that has unread input ends with a reset.
    async fn read(&mut self) -> bool {
        if !self.has_ended {
            match self.frames.next().await {
                Some(Ok(piece)) => self.held.push_back(piece),
                None | Some(Err(_)) => self.has_ended = true,
            }
        }
        !self.has_ended
    }

    /// Waits for the first output. Returns it if it looks like an error of the runtime, and the output ends there.
    pub async fn runtime_error(&mut self) -> Option<String> {
        self.read().await;
        let text = String::from_utf8_lossy(&self.held.front()?.bytes).lines().next()?.to_owned();
        if !(text.starts_with("OCI runtime exec failed")
            || (text.starts_with("Error: ") && text.contains("OCI ")))
        {
            return None;
        }
        let rest = async { while self.held.len() <= MAX_ERROR_PIECES && self.read().await {} };
        task_clock::timeout(ERROR_TIME, rest).await.ok()?;
        self.has_ended.then_some(text)
    }

    /// Copies all output to this process's stdout and stderr.
    pub async fn relay(&mut self) -> io::Result<()> {
        let mut stdout = standard_stream(io::stdout())?;
        let mut stderr = standard_stream(io::stderr())?;
        loop {
            while let Some(piece) = self.held.pop_front() {
                let target = if piece.is_stderr { &mut stderr } else { &mut stdout };
                target.write_all(&piece.bytes).await?;
                target.flush().await?;
            }
            if !self.read().await {
                return Ok(());
            }
        }
    }

    /// Discards the output for at most this time, and returns whether it has ended.
    pub async fn discard_for(&mut self, limit: Duration) -> bool {
        let discarding = async {
            while self.read().await {
                self.held.clear();
            }
        };
        task_clock::timeout(limit, discarding).await.is_ok()
    }
}

/// The exit status and the message for an error of the runtime.
pub(super) fn explain(error: &str, program: &str) -> (i32, String) {
    let lower = error.to_lowercase();
    // The working directory may be at fault instead.
    let has = |text| lower.contains(text) && !lower.contains("chdir");
    if has("not found in $path") || has("no such file or directory") {
        let remedy = "use a program of its image, or add --on-host to run a program of the host";
        (NOT_FOUND, format!("{program}: not found in the container; {remedy}"))
    } else if has("permission denied") {
        (NOT_EXECUTABLE, format!("{program}: not executable by the container's user"))
    } else {
        (NOT_EXECUTABLE, format!("{program}: cannot be executed in the container: {error}"))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    #[test]
    fn a_missing_directory_is_not_blamed_on_the_program() {
        let crun = "Error: crun: executable file `psql` not found in $PATH: OCI runtime attempted to invoke a command";
        assert_eq!(explain(crun, "psql").0, NOT_FOUND);
        let directory = "OCI runtime exec failed: chdir to cwd (\"/a\") failed: no such file or directory";
        assert!(explain(directory, "psql").1.ends_with(directory));
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn each_byte_reaches_its_stream_wherever_frames_are_cut(
            sent in prop::collection::vec((any::<bool>(), prop::collection::vec(any::<u8>(), 0..20)), 0..6),
            cut in 1_usize..30,
        ) {
            let (mut wire, mut expected) = (Vec::<u8>::new(), Vec::new());
            for (is_stderr, bytes) in &sent {
                wire.extend([1 + u8::from(*is_stderr), 0, 0, 0]);
                wire.extend(u32::try_from(bytes.len()).unwrap().to_be_bytes());
                wire.extend(bytes);
                expected.extend(bytes.iter().map(|byte| (*is_stderr, *byte)));
            }
            let (mut frames, mut buffer, mut received) = (Frames::default(), BytesMut::new(), Vec::new());
            for part in wire.chunks(cut) {
                buffer.extend_from_slice(part);
                while let Some(piece) = frames.decode(&mut buffer).unwrap() {
                    received.extend(piece.bytes.iter().map(|byte| (piece.is_stderr, *byte)));
                }
            }
            prop_assert_eq!(received, expected);
        }
    }
}
