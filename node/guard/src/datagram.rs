//! The wire format of the UDP datagrams between guards and voters (LEASES.md R1, R2). The messages are defined in `muster_core::lease`.
//!
//! ```text
//! magic "Mu" · version · kind · cluster (16) · incarnation (8) · session (8) · body · tag (16)
//! ```
//! Numbers are big-endian. The tag is the first 16 bytes of a keyed BLAKE3 hash, with the session key, of a direction byte and
//! everything before the tag. The direction byte prevents a datagram from being reflected to its sender.
//!
//! A receiver calls [`Header::read`] to find the key, and then authenticates the datagram. To prevent traffic amplification, an
//! unauthenticated datagram is never answered, and a guard's datagrams are padded to the size of the plain response. Only a voter
//! list makes an ack longer, and it is sent only for a new, authenticated heartbeat. Nothing but a voter list needs an allocation.

mod bytes;
mod rejection;

use std::sync::Arc;

use muster_core::id::{BootId, ClusterId, Incarnation, NodeId, SessionId};
use muster_core::lease::{Ack, Answer, Closed, Fenced, Heartbeat, Probe, ProbeReply, SessionIdentity};

pub use self::rejection::{Rejection, Rejections};
use crate::key::SessionKey;
use bytes::{Reader, Writer};

/// The maximum size of a datagram, in bytes. It is below all common MTUs.
pub const DATAGRAM_BYTES_MAX: usize = 1200;
/// A buffer for one datagram.
pub type Buffer = [u8; DATAGRAM_BYTES_MAX];

const MAGIC: [u8; 2] = *b"Mu";
const VERSION: u8 = 1;
const HEADER_BYTES: usize = 2 + 1 + 1 + 16 + 8 + 8;
const TAG_BYTES: usize = 16;
/// The size of an ack without a voter list: node, voter, boot, seq, list version and two flags. Heartbeats are padded to this size.
const ACK_BYTES: usize = HEADER_BYTES + 8 + 8 + 8 + 8 + 16 + 1 + 1 + TAG_BYTES;
/// The size of the lease terms at the end of an ack (R15). A heartbeat that can be answered with terms is padded by this much more.
const TERMS_BYTES: usize = 8 + 4 * 4;
/// The size of `Closed`: node and voter. `Fenced` is padded to this size.
const CLOSED_BYTES: usize = HEADER_BYTES + 8 + 8 + TAG_BYTES;

/// A datagram from a guard to a voter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FromGuard {
    /// The host is alive and asks for a lease renewal.
    Heartbeat(Heartbeat),
    /// No exclusive task of the session remains.
    Fenced(Fenced),
    /// The host's tasks are suspended, and it asks whether a heartbeat would be acked.
    Probe(Probe),
}

/// The header of every datagram.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Header {
    /// The message type.
    pub kind: Kind,
    /// The cluster.
    pub cluster: ClusterId,
    /// Its incarnation.
    pub incarnation: Incarnation,
    /// The session, which identifies the key.
    pub session: SessionId,
}

/// The kinds of datagrams.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Kind {
    /// [`FromGuard::Heartbeat`].
    Heartbeat = 1,
    /// [`FromGuard::Fenced`].
    Fenced = 2,
    /// [`Answer::Ack`].
    Ack = 3,
    /// [`Answer::Closed`].
    Closed = 4,
    /// [`FromGuard::Probe`], which is longer than both of its responses.
    Probe = 5,
    /// [`Answer::ProbeReply`].
    ProbeReply = 6,
}

impl Kind {
    const fn from_number(number: u8) -> Option<Self> {
        Some(match number {
            1 => Self::Heartbeat,
            2 => Self::Fenced,
            3 => Self::Ack,
            4 => Self::Closed,
            5 => Self::Probe,
            6 => Self::ProbeReply,
            _ => return None,
        })
    }

    /// Whether this kind is sent from a guard to a voter.
    #[must_use]
    pub const fn goes_to_voters(self) -> bool {
        self.direction() == 1
    }

    /// 1 towards voters, 2 towards guards.
    const fn direction(self) -> u8 {
        match self {
            Self::Heartbeat | Self::Fenced | Self::Probe => 1,
            Self::Ack | Self::Closed | Self::ProbeReply => 2,
        }
    }
}

/// The reason why a datagram is rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DatagramError {
    /// It is not a Muster datagram.
    #[error("not a Muster datagram")]
    Foreign,
    /// Its format version is not supported.
    #[error("a datagram of unsupported version {0}")]
    Version(u8),
    /// Its kind is unknown to this build.
    #[error("a datagram of unknown kind {0}")]
    Kind(u8),
    /// Its kind is not valid in this direction.
    #[error("a datagram of kind {0}, which is not valid in this direction")]
    Direction(u8),
    /// It is too short or too long, or a value is out of range.
    #[error("a malformed datagram")]
    Malformed,
    /// Its authentication tag is invalid for the key.
    #[error("a datagram with an invalid authentication tag")]
    Tag,
}

impl Header {
    /// Parses the header without authenticating it, so that the receiver can look up the key.
    ///
    /// # Errors
    /// Any [`DatagramError`] that can be detected without the key.
    pub fn read(datagram: &[u8]) -> Result<Self, DatagramError> {
        if datagram.len() < HEADER_BYTES + TAG_BYTES || datagram[..2] != MAGIC {
            return Err(DatagramError::Foreign);
        }
        if datagram[2] != VERSION {
            return Err(DatagramError::Version(datagram[2]));
        }
        if datagram.len() > DATAGRAM_BYTES_MAX {
            return Err(DatagramError::Malformed);
        }
        let kind = Kind::from_number(datagram[3]).ok_or(DatagramError::Kind(datagram[3]))?;
        let mut reader = Reader::new(&datagram[4..HEADER_BYTES]);
        Ok(Self {
            kind,
            cluster: ClusterId(reader.u128()?),
            incarnation: Incarnation(reader.u64()?),
            session: SessionId(reader.u64()?),
        })
    }

    const fn tenure(&self, node: NodeId) -> SessionIdentity {
        SessionIdentity { cluster: self.cluster, incarnation: self.incarnation, node, session: self.session }
    }
}

/// Encodes a guard's message into `buffer`, and returns its length in bytes.
pub fn encode_from_guard(message: &FromGuard, key: &SessionKey, buffer: &mut Buffer) -> usize {
    match message {
        FromGuard::Heartbeat(heartbeat) => seal(Kind::Heartbeat, &heartbeat.tenure, key, buffer, |writer| {
            writer.u64(heartbeat.seq);
            writer.version(heartbeat.list);
            writer.flag(heartbeat.agent_present);
            writer.lease_report(heartbeat.lease);
            writer.pad(ACK_BYTES - TAG_BYTES + heartbeat.lease.map_or(0, |_| TERMS_BYTES));
        }),
        FromGuard::Fenced(fenced) => seal(Kind::Fenced, &fenced.tenure, key, buffer, |writer| {
            writer.pad(CLOSED_BYTES - TAG_BYTES);
        }),
        FromGuard::Probe(probe) => seal(Kind::Probe, &probe.tenure, key, buffer, |writer| {
            writer.u64(probe.seq);
            writer.version(probe.list);
        }),
    }
}

/// Encodes a voter's response into `buffer`, and returns its length in bytes. If the voter list does not fit, it is sent with fewer
/// addresses per voter, but at least one.
pub fn encode_answer(answer: &Answer, key: &SessionKey, buffer: &mut Buffer) -> usize {
    match answer {
        Answer::Ack(ack) => seal(Kind::Ack, &ack.tenure, key, buffer, |writer| {
            writer.u64(ack.voter.0);
            writer.u64(ack.boot.0);
            writer.u64(ack.seq);
            writer.version(ack.list_version);
            writer.flag(ack.release);
            writer.flag(ack.list.is_some());
            if let Some(list) = &ack.list {
                writer.list(list, TERMS_BYTES);
            }
            if let Some(terms) = ack.terms {
                writer.terms(terms);
            }
        }),
        Answer::Closed(closed) => {
            seal(Kind::Closed, &closed.tenure, key, buffer, |writer| writer.u64(closed.voter.0))
        }
        Answer::ProbeReply(reply) => seal(Kind::ProbeReply, &reply.tenure, key, buffer, |writer| {
            writer.u64(reply.voter.0);
            writer.u64(reply.seq);
        }),
    }
}

/// Authenticates and decodes a guard's message.
///
/// # Errors
/// [`DatagramError`]. A rejected datagram must not be used or answered.
pub fn open_from_guard(datagram: &[u8], key: &SessionKey) -> Result<FromGuard, DatagramError> {
    let (header, mut reader) = verify(datagram, key)?;
    let tenure = header.tenure(NodeId(reader.u64()?));
    match header.kind {
        Kind::Heartbeat => Ok(FromGuard::Heartbeat(Heartbeat {
            tenure,
            seq: reader.u64()?,
            list: reader.version()?,
            agent_present: reader.flag()?,
            lease: reader.lease_report()?,
        })),
        Kind::Fenced => Ok(FromGuard::Fenced(Fenced { tenure })),
        Kind::Probe => Ok(FromGuard::Probe(Probe { tenure, seq: reader.u64()?, list: reader.version()? })),
        Kind::Ack | Kind::Closed | Kind::ProbeReply => Err(DatagramError::Direction(header.kind as u8)),
    }
}

/// Authenticates and decodes a voter's response.
///
/// # Errors
/// [`DatagramError`]. A rejected datagram must not be used.
pub fn open_answer(datagram: &[u8], key: &SessionKey) -> Result<Answer, DatagramError> {
    let (header, mut reader) = verify(datagram, key)?;
    let tenure = header.tenure(NodeId(reader.u64()?));
    let voter = NodeId(reader.u64()?);
    match header.kind {
        Kind::Ack => Ok(Answer::Ack(Ack {
            tenure,
            voter,
            boot: BootId(reader.u64()?),
            seq: reader.u64()?,
            list_version: reader.version()?,
            release: reader.flag()?,
            list: if reader.flag()? { Some(Arc::new(reader.list()?)) } else { None },
            terms: reader.terms()?,
        })),
        Kind::Closed => Ok(Answer::Closed(Closed { tenure, voter })),
        Kind::ProbeReply => Ok(Answer::ProbeReply(ProbeReply { tenure, voter, seq: reader.u64()? })),
        Kind::Heartbeat | Kind::Fenced | Kind::Probe => Err(DatagramError::Direction(header.kind as u8)),
    }
}

/// Decodes a `Closed` response without authenticating it, for the successor of a crashed guard, which has no key. A forged response
/// can only stop the sending of `Fenced`; the session is then closed when it expires (R7).
#[must_use]
pub fn read_closed_unverified(datagram: &[u8]) -> Option<SessionIdentity> {
    let header = Header::read(datagram).ok().filter(|header| header.kind == Kind::Closed)?;
    let mut reader = Reader::new(&datagram[HEADER_BYTES..datagram.len() - TAG_BYTES]);
    Some(header.tenure(NodeId(reader.u64().ok()?)))
}

fn seal(
    kind: Kind,
    tenure: &SessionIdentity,
    key: &SessionKey,
    buffer: &mut Buffer,
    body: impl FnOnce(&mut Writer<'_>),
) -> usize {
    let mut writer = Writer::new(&mut buffer[..DATAGRAM_BYTES_MAX - TAG_BYTES]);
    writer.put(&MAGIC);
    writer.put(&[VERSION, kind as u8]);
    writer.put(&tenure.cluster.0.to_be_bytes());
    writer.u64(tenure.incarnation.0);
    writer.u64(tenure.session.0);
    writer.u64(tenure.node.0);
    body(&mut writer);
    let length = writer.length();
    let tag = tag(kind, &buffer[..length], key);
    buffer[length..length + TAG_BYTES].copy_from_slice(&tag);
    length + TAG_BYTES
}

/// Checks the tag and returns a reader for the body. Trailing bytes are allowed, because a later version may add fields.
fn verify<'a>(datagram: &'a [u8], key: &SessionKey) -> Result<(Header, Reader<'a>), DatagramError> {
    let header = Header::read(datagram)?;
    let (content, received) = datagram.split_at(datagram.len() - TAG_BYTES);
    let expected = tag(header.kind, content, key);
    // Compare in constant time, so that the timing does not reveal how many bytes matched.
    if expected.iter().zip(received).fold(0, |differs, (a, b)| differs | (a ^ b)) != 0 {
        return Err(DatagramError::Tag);
    }
    Ok((header, Reader::new(&content[HEADER_BYTES..])))
}

fn tag(kind: Kind, content: &[u8], key: &SessionKey) -> [u8; TAG_BYTES] {
    let mut hasher = blake3::Hasher::new_keyed(key.as_bytes());
    hasher.update(&[kind.direction()]).update(content);
    let mut tag = [0; TAG_BYTES];
    tag.copy_from_slice(&hasher.finalize().as_bytes()[..TAG_BYTES]);
    tag
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_datagram_has_52_to_1200_bytes() {
        let bytes = [&MAGIC[..], &[VERSION, Kind::Closed as u8], &[0; 1200]].concat();
        assert_eq!(
            [51, 52, 1200, 1201].map(|length| Header::read(&bytes[..length]).is_ok()),
            [false, true, true, false]
        );
    }

    #[test]
    fn closed_response_is_readable_without_the_session_key() {
        let tenure = SessionIdentity {
            cluster: ClusterId(1),
            incarnation: Incarnation(2),
            node: NodeId(3),
            session: SessionId(4),
        };
        let (closed, mut bytes) =
            (Answer::Closed(Closed { tenure, voter: NodeId(5) }), [0; DATAGRAM_BYTES_MAX]);
        let length = encode_answer(&closed, &SessionKey([7; 32]), &mut bytes);
        assert_eq!(read_closed_unverified(&bytes[..length]), Some(tenure));
    }
}
