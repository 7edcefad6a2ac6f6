//! Builds queries and decodes responses.

use domain::base::iana::{OptRcode, Rtype};
use domain::base::{Header, Message, MessageBuilder, Name, ParsedName, RecordSection};
use domain::rdata::AllRecordData;
use muster_dns::{Transport, View, respond};

pub const ID: u16 = 0x1234;

/// A query, with EDNS if `udp_bytes` is set.
pub fn query(name: &str, rtype: Rtype, udp_bytes: Option<u16>) -> Vec<u8> {
    let mut builder = MessageBuilder::new_vec();
    builder.header_mut().set_id(ID);
    builder.header_mut().set_rd(true);
    let mut builder = builder.question();
    builder.push((Name::vec_from_str(name).unwrap(), rtype)).unwrap();
    let mut builder = builder.additional();
    if let Some(bytes) = udp_bytes {
        let set_size = builder.opt(|opt| {
            opt.set_udp_payload_size(bytes);
            Ok(())
        });
        set_size.unwrap();
    }
    builder.finish()
}

/// A decoded response. Each record is `OWNER DATA`, and each section is sorted.
#[derive(Debug)]
pub struct Reply {
    pub header: Header,
    pub rcode: OptRcode,
    pub answers: Vec<String>,
    pub authority: Vec<String>,
    pub additional: Vec<String>,
    pub has_edns: bool,
}

impl Reply {
    pub fn decode(bytes: &[u8]) -> Self {
        let message = Message::from_slice(bytes).unwrap();
        let (_, answers, authority, additional) = message.sections().unwrap();
        Self {
            header: message.header(),
            rcode: message.opt_rcode(),
            answers: records(answers),
            authority: records(authority),
            additional: records(additional),
            has_edns: message.opt().is_some(),
        }
    }

    /// The data of the answers, or the name of the response code if it is an error.
    pub fn summary(&self) -> String {
        if self.rcode != OptRcode::NOERROR {
            return self.rcode.to_string();
        }
        let data: Vec<_> = self.answers.iter().map(|record| record.split_once(' ').unwrap().1).collect();
        data.join(", ")
    }
}

fn records(section: RecordSection<'_, [u8]>) -> Vec<String> {
    let records = section.map(Result::unwrap).filter(|record| record.rtype() != Rtype::OPT).map(|record| {
        assert_eq!(record.ttl().as_secs(), 1);
        let record = record.into_any_record::<AllRecordData<&[u8], ParsedName<&[u8]>>>().unwrap();
        let data = match record.data() {
            AllRecordData::Srv(srv) => format!("{}:{}", srv.target(), srv.port()),
            AllRecordData::Ns(ns) => ns.nsdname().to_string(),
            AllRecordData::Soa(soa) => format!("SOA {} {}", soa.mname(), soa.minimum().as_secs()),
            other => other.to_string(),
        };
        format!("{} {data}", record.owner())
    });
    let mut records: Vec<_> = records.collect();
    records.sort();
    records
}

pub fn send(view: &View, message: &[u8], transport: Transport) -> Reply {
    Reply::decode(&respond(message, view, transport, 1).unwrap().bytes)
}

/// Asks over UDP with EDNS.
pub fn ask(view: &View, name: &str, rtype: Rtype) -> Reply {
    send(view, &query(name, rtype, Some(1232)), Transport::Udp)
}

/// Checks the summary of the response for each name.
#[track_caller]
pub fn expect(view: &View, rtype: Rtype, cases: &[(&str, &str)]) {
    for (name, summary) in cases {
        assert_eq!(ask(view, name, rtype).summary(), *summary, "{name} {rtype}");
    }
}
