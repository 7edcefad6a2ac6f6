//! The guard's side of the connections from the agent and from observers.

use std::os::unix::net::UnixStream;

use nix::errno::Errno;
use serde::{Deserialize, Serialize};

use crate::handle::Handle;
use crate::protocol::codec::{FrameDecoder, encode_frame};
use crate::protocol::{ClientRole, GuardFrame, Outcome, Refusal, Reply, RequestFrame};

/// The maximum number of concurrent connections.
pub(crate) const CLIENTS_MAX: usize = 32;
/// A client with more unsent output than this is disconnected. It can reconnect and repeat its requests.
const UNSENT_BYTES_MAX: usize = 4 << 20;
/// The maximum number of bytes read from one client in one iteration of the loop.
const READ_BYTES: usize = 64 * 1024;

/// One connection.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Client {
    pub(crate) number: u64,
    pub(crate) stream: Handle,
    /// `None` until the client has sent `Hello`.
    pub(crate) role: Option<ClientRole>,
    pub(crate) wants_events: bool,
    decoder: FrameDecoder,
    unsent: Vec<u8>,
    pub(crate) gone: bool,
}

/// A received request. One that cannot be parsed keeps its ID, so that it can be refused.
pub(crate) struct Incoming {
    pub(crate) id: u64,
    pub(crate) request: Result<crate::protocol::Request, Refusal>,
}

impl Incoming {
    /// Returns `None` for a frame without an ID, which cannot be answered.
    fn parse(frame: &[u8]) -> Option<Self> {
        match serde_json::from_slice(frame) {
            Ok(RequestFrame { id, request }) => Some(Self { id, request: Ok(request) }),
            Err(error) => {
                let OnlyId { id } = serde_json::from_slice(frame).ok()?;
                Some(Self { id, request: Err(Refusal::UnknownRequest { reason: error.to_string() }) })
            }
        }
    }
}

#[derive(Deserialize)]
struct OnlyId {
    id: u64,
}

impl Client {
    pub(crate) fn new(number: u64, stream: UnixStream) -> Self {
        Self {
            number,
            stream: Handle::from(stream),
            role: None,
            wants_events: false,
            decoder: FrameDecoder::new(),
            unsent: Vec::new(),
            gone: false,
        }
    }

    pub(crate) fn is_agent(&self) -> bool {
        self.came_as_agent() && !self.gone
    }

    /// Whether it has the agent role, even if it has just disconnected.
    pub(crate) fn came_as_agent(&self) -> bool {
        self.role == Some(ClientRole::Agent)
    }

    /// Whether output is waiting for the socket to become writable.
    pub(crate) fn has_unsent(&self) -> bool {
        !self.unsent.is_empty()
    }

    /// Reads the available input and returns the complete requests.
    pub(crate) fn read(&mut self) -> Vec<Incoming> {
        let mut bytes = [0; 4096];
        for _ in 0..READ_BYTES / bytes.len() {
            match nix::unistd::read(&self.stream, &mut bytes) {
                Ok(0) => {
                    self.gone = true;
                    break;
                }
                Ok(count) => self.decoder.push(&bytes[..count]),
                Err(Errno::EAGAIN) => break,
                Err(Errno::EINTR) => {}
                Err(_) => {
                    self.gone = true;
                    break;
                }
            }
        }
        self.requests()
    }

    fn requests(&mut self) -> Vec<Incoming> {
        let mut requests = Vec::new();
        loop {
            let frame = match self.decoder.next_bytes() {
                Ok(Some(frame)) => frame,
                Ok(None) => return requests,
                Err(_) => {
                    self.gone = true;
                    return requests;
                }
            };

            match Incoming::parse(frame) {
                Some(incoming) => requests.push(incoming),
                None => self.gone = true,
            }
        }
    }

    pub(crate) fn answer(&mut self, id: u64, outcome: Result<Reply, Refusal>) {
        let outcome = match outcome {
            Ok(reply) => Outcome::Done(reply),
            Err(refusal) => Outcome::Refused(refusal),
        };
        self.send(&GuardFrame::Reply { id, outcome });
    }

    /// Queues a frame and writes as much as possible without blocking.
    pub(crate) fn send(&mut self, frame: &GuardFrame) {
        match encode_frame(frame) {
            Ok(bytes) if self.unsent.len() + bytes.len() <= UNSENT_BYTES_MAX => {
                self.unsent.extend_from_slice(&bytes);
                self.flush();
            }
            Ok(_) | Err(_) => self.gone = true,
        }
    }

    /// Writes queued output until the socket would block.
    pub(crate) fn flush(&mut self) {
        while !self.unsent.is_empty() && !self.gone {
            match nix::unistd::write(&self.stream, &self.unsent) {
                Ok(count) => drop(self.unsent.drain(..count)),
                Err(Errno::EAGAIN) => return,
                Err(Errno::EINTR) => {}
                Err(_) => self.gone = true,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_per_turn_are_bounded_and_a_stalled_client_is_dropped() {
        let (ours, theirs) = UnixStream::pair().unwrap();
        ours.set_nonblocking(true).unwrap();
        let mut client = Client::new(1, ours);
        let frame =
            encode_frame(&RequestFrame { id: 1, request: crate::protocol::Request::ListTasks }).unwrap();
        let a_turn = READ_BYTES / frame.len();
        nix::unistd::write(&theirs, &frame.repeat(a_turn + 1)).unwrap();
        assert_eq!([client.read().len(), client.read().len()], [a_turn, 1]);

        client.unsent = vec![0; UNSENT_BYTES_MAX];
        client.answer(1, Ok(Reply::Ok));
        assert!(client.gone);
    }
}
