//! The DNS server for service discovery.
//!
//! ```text
//!   server (UDP, TCP) ──bytes──▶ request ──▶ lookup ──▶ response ──bytes──▶ server
//!                                              ▲
//!                              View: zone, state, name index, freshness
//! ```
//!
//! [`respond`] is a pure function. Only [`server`] performs I/O.
//!
//! # Where to make a change
//!
//! - Names and records: `lookup.rs`.

#![forbid(unsafe_code)]

mod index;
mod lookup;
mod request;
mod response;
pub mod server;
mod zone;

use std::sync::Arc;

use muster_core::state::State;

pub use self::index::NameIndex;
pub use self::zone::Zone;

/// The time to live of all records and of negative answers, in seconds.
pub const TTL_SECONDS: u32 = 1;
/// The largest UDP response. It is not fragmented on any IPv6 path.
pub const MAX_UDP_BYTES: u16 = 1232;

/// The inputs of a response, other than the query.
#[derive(Clone, Debug)]
pub struct View {
    /// The zone that is served.
    pub zone: Arc<Zone>,
    /// This node's copy of the replicated state.
    pub state: Arc<State>,
    /// The index of that state.
    pub index: Arc<NameIndex>,
    /// How far the state can be trusted.
    pub freshness: Freshness,
}

/// How far a node's copy of the state can be trusted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Freshness {
    /// The agent has not caught up with a leader since it started. The state may be of any age, or empty.
    Starting,
    /// The agent was in contact with a leader less than a lease ago.
    Current,
    /// The agent has lost contact. Exclusive services and primaries may have moved, and new names may exist.
    Stale,
}

/// The transport of a query.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Transport {
    /// A datagram.
    Udp,
    /// A connection.
    Tcp,
}

impl Transport {
    /// All transports.
    pub const ALL: [Self; 2] = [Self::Udp, Self::Tcp];

    /// The stable name in metrics.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Udp => "udp",
            Self::Tcp => "tcp",
        }
    }
}

/// The result of a query.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// `NOERROR` with records.
    Answered,
    /// `NOERROR` without records.
    Empty,
    /// `NXDOMAIN`.
    UnknownName,
    /// The answer does not fit in a datagram. The client must use TCP.
    Truncated,
    /// `SERVFAIL`: the state is not fresh enough for this name.
    Stale,
    /// `SERVFAIL`: the answer does not fit in a TCP message.
    TooLarge,
    /// `REFUSED`: another zone or class, or a zone transfer.
    Refused,
    /// `FORMERR`, `NOTIMP` or `BADVERS`.
    Invalid,
    /// No response: the message is not a query, or is too short or too long.
    Dropped,
}

impl Outcome {
    /// All outcomes.
    pub const ALL: [Self; 9] = [
        Self::Answered,
        Self::Empty,
        Self::UnknownName,
        Self::Truncated,
        Self::Stale,
        Self::TooLarge,
        Self::Refused,
        Self::Invalid,
        Self::Dropped,
    ];

    /// The stable name in metrics.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Answered => "answered",
            Self::Empty => "empty",
            Self::UnknownName => "unknown_name",
            Self::Truncated => "truncated",
            Self::Stale => "stale",
            Self::TooLarge => "too_large",
            Self::Refused => "refused",
            Self::Invalid => "invalid",
            Self::Dropped => "dropped",
        }
    }
}

/// The response to a query.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Response {
    /// The message, without the length prefix of TCP.
    pub bytes: Vec<u8>,
    /// Its summary.
    pub outcome: Outcome,
}

/// Responds to a message of any content. `seed` determines the order of the records.
///
/// Returns `None` if the message must be ignored. Responding to a response could start a loop between two servers.
#[must_use]
pub fn respond(message: &[u8], view: &View, transport: Transport, seed: u64) -> Option<Response> {
    let request = request::parse(message)?;
    let mut answer = match request.question() {
        Ok(question) => lookup::answer(view, question),
        Err(failure) => lookup::Answer::Failure(failure),
    };
    answer.shuffle(seed);
    response::encode(&request, &answer, view, transport)
}
