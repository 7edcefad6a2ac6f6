//! Moves bytes between two sockets.
//!
//! All connections share one buffer and one pipe. A connection holds memory only for bytes that were read and that the
//! destination did not take, and reads nothing more until it has. Once all connections together hold [`MAX_HELD_BYTES`], data
//! is peeked instead of read, so that the remainder stays in the kernel. The parts of a routed response that are translated
//! are always read.

use std::io::{self, PipeReader, PipeWriter, Read, Write};
use std::net::Shutdown;

use mio::event::Event;
use mio::net::TcpStream;
use nix::errno::Errno;
use nix::fcntl::{FcntlArg, SpliceFFlags, fcntl, splice};

use super::response::Response;

const BUFFER_BYTES: usize = 32 << 10;
/// A flow that fills the buffer is spliced through a pipe of this size, which avoids two copies.
const PIPE_BYTES: usize = 256 << 10;
const MAX_HELD_BYTES: usize = 32 << 20;
/// The most reads of one direction in a turn, so that a bulk transfer does not starve other connections.
const READS_PER_TURN: usize = 4;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Side {
    Client = 0,
    Backend = 1,
}

/// The state of a connection after a transfer.
pub(super) enum Progress {
    /// It waits for an event.
    Blocked,
    /// It has used its share of this turn.
    Interrupted,
    /// All data was passed on: close both sockets.
    Finished,
    /// Reset both sockets.
    Failed,
}

/// The memory that all connections share.
pub(super) struct Buffers {
    bytes: Box<[u8]>,
    /// Empty between transfers.
    pipe: Option<(PipeReader, PipeWriter)>,
    held: usize,
}

impl Buffers {
    pub fn new() -> Self {
        // Without a pipe everything is copied, and a small pipe is only slower.
        let pipe = io::pipe().ok();
        if let (Some((_, writer)), Ok(size)) = (&pipe, i32::try_from(PIPE_BYTES)) {
            fcntl(writer, FcntlArg::F_SETPIPE_SZ(size)).ok();
        }
        Self { bytes: vec![0; BUFFER_BYTES].into(), pipe, held: 0 }
    }
}

enum Fault {
    Read,
    Write(io::ErrorKind),
}

/// One direction of a connection.
#[derive(Default)]
struct Flow {
    is_readable: bool,
    is_writable: bool,
    /// A short read does not prove that the source is empty, because its end, an error or urgent data follows.
    is_irregular: bool,
    is_bulk: bool,
    /// The source has ended, and all its data was passed on.
    has_ended: bool,
    write_error: Option<io::ErrorKind>,
    held: Vec<u8>,
    held_from: usize,
}

impl Flow {
    fn can_continue(&self) -> bool {
        !self.has_ended
            && self.write_error.is_none()
            && self.is_writable
            && (self.is_readable || !self.held.is_empty())
    }

    /// Makes one read and passes it on. Returns the number of bytes that were taken from the source.
    fn step(&mut self, from: &TcpStream, to: &TcpStream, buffers: &mut Buffers) -> Result<usize, Fault> {
        if !self.held.is_empty() {
            self.held_from += write(to, &self.held[self.held_from..])?;
            self.is_writable = self.held_from == self.held.len();
            if self.is_writable {
                self.hold(Vec::new(), buffers);
            }
            return Ok(0);
        }
        let may_hold = buffers.held < MAX_HELD_BYTES;
        if self.is_bulk
            && !self.is_irregular
            && may_hold
            && let Some(pipe) = buffers.pipe.take()
        {
            return self.splice(from, to, pipe, buffers);
        }
        self.copy(from, to, may_hold, buffers)
    }

    /// Makes one read, and passes on its translation. Returns the number of bytes that were read.
    fn translate(
        &mut self,
        response: &mut Response,
        mut from: &TcpStream,
        to: &TcpStream,
        buffers: &mut Buffers,
    ) -> Result<usize, Fault> {
        let count = match from.read(&mut buffers.bytes) {
            Ok(count) => count,
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                self.is_readable = false;
                return Ok(0);
            }
            Err(_) => return Err(Fault::Read),
        };
        // An ordinary read finds the end again, once the translation has been written.
        self.is_readable = count == 0 || count == BUFFER_BYTES || self.is_irregular;
        let output = response.translate(&buffers.bytes[..count]).ok_or(Fault::Read)?;
        if !output.is_empty() {
            self.hold(output, buffers);
            self.step(from, to, buffers)?;
        }
        Ok(count)
    }

    fn copy(
        &mut self,
        mut from: &TcpStream,
        to: &TcpStream,
        may_hold: bool,
        buffers: &mut Buffers,
    ) -> Result<usize, Fault> {
        let count = match if may_hold { from.read(&mut buffers.bytes) } else { from.peek(&mut buffers.bytes) }
        {
            Ok(count) => count,
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                self.is_readable = false;
                return Ok(0);
            }
            Err(_) => return Err(Fault::Read),
        };
        self.has_ended = count == 0;
        self.is_bulk = count == BUFFER_BYTES;
        let written = write(to, &buffers.bytes[..count])?;
        self.is_writable = written == count;
        if !may_hold {
            from.read_exact(&mut buffers.bytes[..written]).map_err(|_| Fault::Read)?;
            return Ok(written);
        }
        self.is_readable = self.is_bulk || self.is_irregular;
        self.hold(buffers.bytes[written..count].to_vec(), buffers);
        Ok(count)
    }

    /// The pipe is returned to `buffers` only if it is empty, so no connection can receive another one's data.
    fn splice(
        &mut self,
        from: &TcpStream,
        to: &TcpStream,
        (mut reader, writer): (PipeReader, PipeWriter),
        buffers: &mut Buffers,
    ) -> Result<usize, Fault> {
        let flags = SpliceFFlags::SPLICE_F_NONBLOCK | SpliceFFlags::SPLICE_F_MOVE;
        let count = splice(from, None, &writer, None, PIPE_BYTES, flags);
        let mut fault = None;
        match count {
            // An ordinary read tells the end of the data from urgent data.
            Ok(0) => self.is_irregular = true,
            Ok(count) => self.is_bulk = count >= BUFFER_BYTES / 4,
            Err(Errno::EAGAIN) => self.is_readable = false,
            Err(_) => fault = Some(Fault::Read),
        }
        let count = count.unwrap_or(0);
        let mut left = count;
        while left > 0 && self.is_writable && fault.is_none() {
            match splice(&reader, None, to, None, left, flags) {
                Ok(0) | Err(Errno::EAGAIN) => self.is_writable = false,
                Ok(written) => left -= written,
                Err(errno) => fault = Some(Fault::Write(io::Error::from(errno).kind())),
            }
        }
        let mut rest = vec![0; left];
        reader.read_exact(&mut rest).map_err(|_| Fault::Read)?;
        buffers.pipe = Some((reader, writer));
        self.hold(rest, buffers);
        fault.map_or(Ok(count), Err)
    }

    fn hold(&mut self, bytes: Vec<u8>, buffers: &mut Buffers) {
        buffers.held = buffers.held - self.held.len() + bytes.len();
        self.held = bytes;
        self.held_from = 0;
    }
}

/// Writes until the socket is full, and returns the number of bytes written.
fn write(mut to: &TcpStream, bytes: &[u8]) -> Result<usize, Fault> {
    let mut written = 0;
    while written < bytes.len() {
        match to.write(&bytes[written..]) {
            Ok(0) => return Err(Fault::Write(io::ErrorKind::WriteZero)),
            Ok(count) => written += count,
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
            Err(error) => return Err(Fault::Write(error.kind())),
        }
    }
    Ok(written)
}

/// Both directions of a connection.
pub(super) struct Relay {
    /// By the side that is read.
    flows: [Flow; 2],
    /// By side: its socket has failed. Data that arrived before can still be read.
    is_broken: [bool; 2],
    /// The end of the client's data is passed on only by [`Self::forward_deferred_close`].
    defers_close: bool,
    response: Response,
}

impl Relay {
    /// `header` is sent to the instance before the client's data.
    pub fn new(header: Vec<u8>, is_route: bool, buffers: &mut Buffers) -> Self {
        let mut relay = Self {
            flows: Default::default(),
            is_broken: [false; 2],
            defers_close: is_route,
            response: Response::new(is_route),
        };
        relay.flows[Side::Client as usize].hold(header, buffers);
        relay
    }

    /// Adds a header line to the response of a route.
    pub fn add_to_response(&mut self, line: String) {
        self.response.added_line = line;
    }

    pub fn note(&mut self, side: Side, event: &Event) {
        let side = side as usize;
        let is_irregular = event.is_read_closed() || event.is_error() || event.is_priority();
        self.flows[side].is_readable |= event.is_readable() || is_irregular;
        self.flows[side].is_irregular |= is_irregular;
        self.flows[1 - side].is_writable |= event.is_writable() || event.is_error();
        self.is_broken[side] |= event.is_error();
    }

    pub fn has_failed_write(&self) -> bool {
        self.flows.iter().any(|flow| flow.write_error.is_some())
    }

    pub fn awaits_response(&self) -> bool {
        self.response.is_awaited()
    }

    pub fn response(&self) -> &Response {
        &self.response
    }

    /// Returns whether the client has closed its connection.
    pub fn is_abandoned(&self) -> bool {
        self.flows[Side::Client as usize].has_ended || self.is_broken[Side::Client as usize]
    }

    /// Returns the last bytes for the ingress after a failure, unless closing its connection signals that.
    pub fn failure(&self) -> Option<Vec<u8>> {
        let flow = &self.flows[Side::Backend as usize];
        Some([&flow.held[flow.held_from..], self.response.failure()?].concat())
    }

    /// Returns whether a write to this side has reported a reset. That clears the error, after which a read reports an ordinary end.
    fn was_reset(&self, side: usize) -> bool {
        self.flows[1 - side].write_error.is_some_and(|kind| kind != io::ErrorKind::BrokenPipe)
    }

    /// Returns whether the client's data has ended, and the instance has not been told.
    pub fn is_deferring_close(&self) -> bool {
        self.defers_close && self.flows[Side::Client as usize].has_ended
    }

    pub fn forward_deferred_close(&mut self, backend: &TcpStream) {
        if self.is_deferring_close() {
            self.defers_close = false;
            backend.shutdown(Shutdown::Write).ok();
        }
    }

    /// Moves data in both directions. `sockets`, and the byte counts that are returned, are indexed by [`Side`].
    pub fn transfer(&mut self, sockets: [&TcpStream; 2], buffers: &mut Buffers) -> (Progress, [usize; 2]) {
        let mut counts = [0; 2];
        let had_ended = self.flows.each_ref().map(|flow| flow.has_ended);
        for (from, to) in [(0, 1), (1, 0)] {
            for _ in 0..READS_PER_TURN {
                if !self.flows[from].can_continue() {
                    break;
                }
                match self.step(from, sockets, buffers) {
                    Ok(count) => counts[from] += count,
                    Err(Fault::Read) => return (Progress::Failed, counts),
                    Err(Fault::Write(kind)) => {
                        // The destination may have sent a response before it closed.
                        self.flows[from].write_error = Some(kind);
                        self.is_broken[to] = true;
                        self.flows[to].is_readable = true;
                        self.flows[to].is_irregular = true;
                    }
                }
            }
        }
        (self.conclude(sockets, had_ended), counts)
    }

    fn step(&mut self, side: usize, sockets: [&TcpStream; 2], buffers: &mut Buffers) -> Result<usize, Fault> {
        let was_reset = self.was_reset(side);
        let flow = &mut self.flows[side];
        let from = sockets[side];
        let to = sockets[1 - side];
        if side == Side::Backend as usize && self.response.is_translated() && flow.held.is_empty() {
            if was_reset && matches!(from.peek(&mut [0]), Ok(0)) {
                return Err(Fault::Read);
            }
            return flow.translate(&mut self.response, from, to, buffers);
        }
        let count = flow.step(from, to, buffers)?;
        // The first read of a flow is never spliced.
        if side == Side::Client as usize && count > 0 && self.response.needs_request() {
            self.response.note_request(&buffers.bytes[..count]);
        }
        Ok(count)
    }

    fn conclude(&self, sockets: [&TcpStream; 2], had_ended: [bool; 2]) -> Progress {
        if self.flows.iter().all(|flow| flow.write_error.is_some()) {
            return Progress::Failed;
        }
        for (from, to) in [(0, 1), (1, 0)] {
            if !self.flows[from].has_ended {
                continue;
            }
            if self.was_reset(from) {
                return Progress::Failed;
            }
            if self.is_broken[from] || self.flows[to].has_ended {
                return Progress::Finished;
            }
            let is_deferred = self.defers_close && from == Side::Client as usize;
            if !had_ended[from] && !is_deferred {
                // If the destination has failed, its own event follows.
                sockets[to].shutdown(Shutdown::Write).ok();
            }
        }
        if self.flows.iter().any(Flow::can_continue) { Progress::Interrupted } else { Progress::Blocked }
    }

    /// Returns the held bytes to the shared budget.
    pub fn discard(self, buffers: &mut Buffers) {
        buffers.held -= self.flows.iter().map(|flow| flow.held.len()).sum::<usize>();
    }
}
