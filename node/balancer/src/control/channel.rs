//! Sends and receives lines of JSON with attached sockets. All calls block.

use std::io::{self, IoSlice, IoSliceMut, Write};
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd, RawFd};
use std::os::unix::net::UnixStream;

use nix::errno::Errno;
use nix::sys::socket::{ControlMessage, ControlMessageOwned, MsgFlags, recvmsg, sendmsg};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::{FORMAT, MAX_SOCKETS};

/// Holds a table of about 400,000 instances.
const MAX_MESSAGE_BYTES: usize = 64 << 20;
const READ_BYTES: usize = 16 << 10;

#[derive(Serialize, Deserialize)]
struct Envelope<T> {
    format: u32,
    message: T,
}

#[derive(Deserialize)]
struct Header {
    format: u32,
}

pub(super) fn send(mut stream: &UnixStream, message: &impl Serialize, sockets: &[OwnedFd]) -> io::Result<()> {
    let mut line = serde_json::to_vec(&Envelope { format: FORMAT, message })?;
    line.push(b'\n');
    if line.len() > MAX_MESSAGE_BYTES {
        return Err(too_large());
    }
    let mut sent = 0;
    if !sockets.is_empty() {
        let sockets: Vec<RawFd> = sockets.iter().map(AsRawFd::as_raw_fd).collect();
        let data = [IoSlice::new(&line)];
        let rights = [ControlMessage::ScmRights(&sockets)];
        sent = sendmsg::<()>(stream.as_raw_fd(), &data, &rights, MsgFlags::MSG_NOSIGNAL, None)?;
    }
    stream.write_all(&line[sent..])
}

/// Receives one message. The peer must not send the next one before it has the reply. A complete line that cannot be decoded
/// is an error of the kind `InvalidData`.
pub(super) fn receive<T: DeserializeOwned>(stream: &UnixStream) -> io::Result<(T, Vec<OwnedFd>)> {
    let mut line = Vec::new();
    let mut sockets = Vec::new();
    while line.last() != Some(&b'\n') {
        if line.len() > MAX_MESSAGE_BYTES || sockets.len() > MAX_SOCKETS {
            return Err(too_large());
        }
        receive_part(stream, &mut line, &mut sockets)?;
    }
    let invalid = |text: String| io::Error::new(io::ErrorKind::InvalidData, text);
    let Header { format } = serde_json::from_slice(&line).map_err(|error| invalid(error.to_string()))?;
    if format != FORMAT {
        return Err(invalid(format!(
            "the control message has format {format}, but this release uses {FORMAT}"
        )));
    }
    let envelope: Envelope<T> = serde_json::from_slice(&line).map_err(|error| invalid(error.to_string()))?;
    Ok((envelope.message, sockets))
}

fn receive_part(stream: &UnixStream, line: &mut Vec<u8>, sockets: &mut Vec<OwnedFd>) -> io::Result<()> {
    let mut bytes = [0; READ_BYTES];
    let mut control = nix::cmsg_space!([RawFd; MAX_SOCKETS]);
    let mut data = [IoSliceMut::new(&mut bytes)];
    let flags = MsgFlags::MSG_CMSG_CLOEXEC;
    let message = match recvmsg::<()>(stream.as_raw_fd(), &mut data, Some(&mut control), flags) {
        Err(Errno::EINTR) => return Ok(()),
        Err(Errno::EAGAIN) => return Err(io::ErrorKind::TimedOut.into()),
        result => result?,
    };
    for part in message.cmsgs()? {
        if let ControlMessageOwned::ScmRights(received) = part {
            #[expect(unsafe_code, reason = "nix returns received descriptors as numbers")]
            // SAFETY: the kernel has just created these descriptors for this process, and nothing else owns them.
            sockets.extend(received.into_iter().map(|fd| unsafe { OwnedFd::from_raw_fd(fd) }));
        }
    }
    let count = message.bytes;
    if count == 0 {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    line.extend_from_slice(&bytes[..count]);
    Ok(())
}

fn too_large() -> io::Error {
    io::Error::other(format!("the control message is larger than {} MiB", MAX_MESSAGE_BYTES >> 20))
}
