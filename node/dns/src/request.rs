//! Parses and validates queries.

use domain::base::iana::{Opcode, Rtype};
use domain::base::opt::{Opt, OptRecord};
use domain::base::{Header, Message, ToName};

use crate::lookup::Failure;
use crate::zone::Name;

pub(crate) type Question = domain::base::Question<Name>;

/// A message that gets a response.
pub(crate) struct Request {
    pub(crate) header: Header,
    /// `None` if the message is malformed or does not have exactly one question.
    pub(crate) question: Option<Question>,
    pub(crate) edns: Option<Edns>,
}

/// The OPT record of a query (RFC 6891).
#[derive(Clone, Copy)]
pub(crate) struct Edns {
    pub(crate) version: u8,
    pub(crate) udp_bytes: u16,
    pub(crate) dnssec_ok: bool,
}

struct Malformed;

/// Returns `None` for a response, and for a message that is shorter than a header.
pub(crate) fn parse(bytes: &[u8]) -> Option<Request> {
    let message = Message::from_octets(bytes).ok().filter(|message| !message.header().qr())?;
    let header = message.header();
    let Ok(edns) = edns(&message) else { return Some(Request { header, question: None, edns: None }) };
    let question = message.sole_question().ok();
    let question =
        question.map(|asked| Question::new(asked.qname().to_name(), asked.qtype(), asked.qclass()));
    Some(Request { header, question, edns })
}

fn edns(message: &Message<&[u8]>) -> Result<Option<Edns>, Malformed> {
    let mut found = None;
    for record in message.additional().map_err(|_| Malformed)? {
        let record = record.map_err(|_| Malformed)?;
        if record.rtype() != Rtype::OPT {
            continue;
        }
        if found.is_some() || !record.owner().is_root() {
            return Err(Malformed);
        }
        let opt = OptRecord::from_record(record.into_record::<Opt<_>>().ok().flatten().ok_or(Malformed)?);
        found = Some(Edns {
            version: opt.version(),
            udp_bytes: opt.udp_payload_size(),
            dnssec_ok: opt.dnssec_ok(),
        });
    }
    Ok(found)
}

impl Request {
    /// The question, if the query is valid and supported.
    pub(crate) fn question(&self) -> Result<&Question, Failure> {
        if self.edns.is_some_and(|edns| edns.version != 0) {
            return Err(Failure::EdnsVersion);
        }
        if self.header.opcode() != Opcode::QUERY {
            return Err(Failure::Opcode);
        }
        self.question.as_ref().ok_or(Failure::Malformed)
    }
}
