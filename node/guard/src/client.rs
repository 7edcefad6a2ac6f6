//! A small synchronous client for the guard's socket, for tests and one-off requests.
//!
//! The agent, which is asynchronous, uses [`crate::protocol::codec`] on its own socket instead.

use std::collections::VecDeque;
use std::io::{Read, Write};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;

use crate::protocol::codec::{FrameDecoder, FrameError, encode_frame};
use crate::protocol::{
    ClientRole, Event, GuardFrame, Hello, Outcome, PROTOCOL_HIGHEST, PROTOCOL_LOWEST, Refusal, Reply,
    Request, RequestFrame, Welcome,
};

/// The most events that are kept for [`Client::next_event`]; older ones are dropped.
const EVENTS_MAX: usize = 1024;
const READ_BYTES: usize = 4096;

/// The reason why a request failed.
#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    /// The guard is unreachable, the connection was lost, or the response timed out.
    #[error("I/O on the guard's socket failed")]
    Io(#[source] std::io::Error),
    /// A frame could not be encoded or decoded.
    #[error("cannot read the guard's response")]
    Frame(#[source] FrameError),
    /// The guard refused the request.
    #[error("the guard refused the request")]
    Refused(#[source] Refusal),
    /// The response has the wrong type for the request.
    #[error("the guard's response does not match the request")]
    Unexpected,
}

/// A connection to the guard.
#[derive(Debug)]
pub struct Client {
    stream: UnixStream,
    decoder: FrameDecoder,
    events: VecDeque<Event>,
    last_id: u64,
}

impl Client {
    /// Connects to the guard's socket and performs the `Hello` handshake.
    ///
    /// # Errors
    /// [`ClientError`]; [`Refusal::Version`] when the versions do not overlap.
    pub fn connect(socket: &Path, role: ClientRole) -> Result<(Self, Welcome), ClientError> {
        let stream = UnixStream::connect(socket).map_err(ClientError::Io)?;
        let mut client = Self { stream, decoder: FrameDecoder::new(), events: VecDeque::new(), last_id: 0 };
        let hello = Hello {
            lowest: PROTOCOL_LOWEST,
            highest: PROTOCOL_HIGHEST,
            role,
            events: true,
            name: format!("muster {}", crate::version::get()),
        };
        match client.call(Request::Hello(hello))? {
            Reply::Welcome(welcome) => Ok((client, welcome)),
            _ => Err(ClientError::Unexpected),
        }
    }

    /// Sets the read timeout of [`Self::call`] and [`Self::next_event`]. `None` disables it.
    ///
    /// # Errors
    /// If the socket option cannot be set.
    pub fn set_timeout(&self, timeout: Option<Duration>) -> Result<(), ClientError> {
        self.stream.set_read_timeout(timeout).map_err(ClientError::Io)
    }

    /// Sends a request and waits for its response.
    ///
    /// # Errors
    /// [`ClientError`].
    pub fn call(&mut self, request: Request) -> Result<Reply, ClientError> {
        let asked = self.send(request)?;
        loop {
            match self.receive()? {
                GuardFrame::Reply { id, outcome } if id == asked => {
                    return match outcome {
                        Outcome::Done(reply) => Ok(reply),
                        Outcome::Refused(refusal) => Err(ClientError::Refused(refusal)),
                    };
                }
                // The response to an earlier request that timed out or was not awaited.
                GuardFrame::Reply { .. } => {}
                GuardFrame::Event(event) => self.keep(event),
            }
        }
    }

    /// Sends a request and returns its ID without waiting. The response is discarded when it arrives.
    ///
    /// # Errors
    /// [`ClientError`].
    pub fn send(&mut self, request: Request) -> Result<u64, ClientError> {
        self.last_id += 1;
        let frame = encode_frame(&RequestFrame { id: self.last_id, request }).map_err(ClientError::Frame)?;
        self.stream.write_all(&frame).map_err(ClientError::Io)?;
        Ok(self.last_id)
    }

    /// Returns the next event, blocking until there is one.
    ///
    /// # Errors
    /// [`ClientError`].
    pub fn next_event(&mut self) -> Result<Event, ClientError> {
        loop {
            if let Some(event) = self.events.pop_front() {
                return Ok(event);
            }
            if let GuardFrame::Event(event) = self.receive()? {
                self.keep(event);
            }
        }
    }

    fn keep(&mut self, event: Event) {
        if self.events.len() == EVENTS_MAX {
            self.events.pop_front();
        }
        self.events.push_back(event);
    }

    fn receive(&mut self) -> Result<GuardFrame, ClientError> {
        loop {
            if let Some(frame) = self.decoder.next().map_err(ClientError::Frame)? {
                return Ok(frame);
            }
            let mut bytes = [0; READ_BYTES];
            match self.stream.read(&mut bytes).map_err(ClientError::Io)? {
                0 => return Err(ClientError::Io(std::io::ErrorKind::UnexpectedEof.into())),
                count => self.decoder.push(&bytes[..count]),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn client_keeps_the_newest_events_and_calls_time_out() {
        crate::fixture::apart(|| {
            let (stream, _guard) = UnixStream::pair().unwrap();
            let mut client =
                Client { stream, decoder: FrameDecoder::new(), events: VecDeque::new(), last_id: 0 };
            let event = |number| Event::ReleaseRequested { session: muster_core::id::SessionId(number) };
            (0..=EVENTS_MAX as u64).for_each(|number| client.keep(event(number)));
            assert_eq!(client.next_event().unwrap(), event(1));
            client.set_timeout(Some(Duration::from_millis(1))).unwrap();
            assert!(matches!(client.call(Request::LeaseStatus), Err(ClientError::Io(_))));
        });
    }
}
