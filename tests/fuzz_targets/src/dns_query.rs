//! A DNS message from an unauthenticated client, over both transports and with each freshness of the state.

use std::sync::{Arc, LazyLock};

use domain::base::iana::Rtype;
use domain::base::{Message, MessageBuilder, Name};
use muster_core::id::NodeName;
use muster_core::spec::PortSpec;
use muster_core::state::slot::InstanceState;
use muster_dns::{Freshness, MAX_UDP_BYTES, NameIndex, Outcome, Transport, View, Zone, respond};

use super::scene;

/// The size of a DNS header.
const HEADER_BYTES: usize = 12;
/// The largest UDP response to a query without EDNS.
const PLAIN_UDP_BYTES: u16 = 512;

/// The scene, in which all instances run and all services have the port `http`.
static VIEW: LazyLock<View> = LazyLock::new(|| {
    let mut state = scene::cluster();
    for (id, mut slot) in state.slots.clone() {
        for placement in &mut slot.placements {
            placement.observed.state = InstanceState::Running;
        }
        state.slots.insert(id, slot);
    }
    for (name, mut service) in state.services.clone() {
        Arc::make_mut(&mut Arc::make_mut(&mut service).spec).named_ports = vec![PortSpec::new("http", 8080)];
        state.services.insert(name, service);
    }
    let zone = Zone::new("muster", NodeName::new("n1").expect("a valid name")).expect("a valid zone");
    let index = Arc::new(NameIndex::new(&state));
    View { zone: Arc::new(zone), state: Arc::new(state), index, freshness: Freshness::Current }
});

pub(super) fn body(bytes: &[u8]) {
    for freshness in [Freshness::Current, Freshness::Stale, Freshness::Starting] {
        for transport in Transport::ALL {
            check(bytes, &View { freshness, ..VIEW.clone() }, transport);
        }
    }
}

fn check(bytes: &[u8], view: &View, transport: Transport) {
    let is_query = bytes.len() >= HEADER_BYTES && bytes[2] & 0x80 == 0;
    let response = respond(bytes, view, transport, 1);
    assert_eq!(response.is_some(), is_query, "queries, and only queries, get a response");
    let Some(response) = response else { return };
    let message = Message::from_slice(&response.bytes).expect("a response has a header");
    assert!(message.iter().all(|record| record.is_ok()), "a response can be parsed");
    assert_eq!(response.bytes[..2], bytes[..2], "a response has the ID of its query");
    assert_eq!(respond(&response.bytes, view, transport, 1), None, "two servers must not form a loop");
    assert!(!message.header().tc() || message.header_counts().ancount() == 0, "an answer is never partial");
    if transport == Transport::Udp {
        let limit = if message.opt().is_some() { MAX_UDP_BYTES } else { PLAIN_UDP_BYTES };
        assert!(response.bytes.len() <= usize::from(limit), "a datagram is too large");
    }
    if view.freshness != Freshness::Current {
        assert_ne!(response.outcome, Outcome::UnknownName, "an old state cannot deny a name");
    }
}

pub(super) fn seeds() -> Vec<(String, Vec<u8>)> {
    let seeds = [
        ("service", "web.service.muster", Rtype::A, Outcome::Answered),
        ("exclusive", "DB.Service.Muster", Rtype::ANY, Outcome::Answered),
        ("srv", "_http._tcp.logs.service.muster", Rtype::SRV, Outcome::Answered),
        ("instance", "1.web.instance.muster", Rtype::A, Outcome::Answered),
        ("node", "n2.node.muster", Rtype::AAAA, Outcome::Empty),
        ("apex", "muster", Rtype::NS, Outcome::Answered),
        ("role", "replica.db.service.muster", Rtype::A, Outcome::UnknownName),
        ("transfer", "muster", Rtype::AXFR, Outcome::Refused),
    ];
    let mut all = Vec::new();
    for (label, name, rtype, outcome) in seeds {
        let mut question = MessageBuilder::new_vec().question();
        question.push((Name::vec_from_str(name).expect("a valid name"), rtype)).expect("room for a question");
        let plain = question.as_slice().to_vec();
        assert_eq!(respond(&plain, &VIEW, Transport::Udp, 1).map(|response| response.outcome), Some(outcome));
        let mut additional = question.additional();
        let added = additional.opt(|opt| {
            opt.set_udp_payload_size(MAX_UDP_BYTES);
            Ok(())
        });
        added.expect("room for an OPT record");
        all.extend([(label.to_owned(), plain), (format!("{label}-edns"), additional.finish())]);
    }
    all
}
