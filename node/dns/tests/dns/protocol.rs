//! Headers, EDNS, truncation and invalid messages.

use std::collections::BTreeSet;

use domain::base::iana::{OptRcode, Rtype};
use muster_dns::{Outcome, Transport, View, respond};

use crate::client::{ID, Reply, ask, expect, query, send};
use crate::cluster::Cluster;

const WEB: &str = "web.service.muster";
const WEB_SRV: &str = "_http._tcp.web.service.muster";
/// The size of an OPT record without options.
const OPT_BYTES: usize = 11;

fn web_with(instances: u16) -> View {
    let mut cluster = Cluster::new(instances);
    cluster.replicated("web", &(1..=u64::from(instances)).collect::<Vec<_>>());
    cluster.view()
}

#[test]
fn a_response_is_authoritative_and_keeps_the_case_of_the_question() {
    let view = Cluster::example().view();
    let message = query("LoCk.SERVICE.musteR", Rtype::A, None);
    let bytes = respond(&message, &view, Transport::Udp, 1).unwrap().bytes;
    assert_eq!(bytes[12..message.len()], message[12..]);
    let Reply { header, answers, has_edns, .. } = Reply::decode(&bytes);
    assert_eq!(answers, ["LoCk.SERVICE.musteR 10.0.0.3"]);
    assert_eq!(header.id(), ID);
    assert!(header.qr() && header.aa() && header.rd() && !header.ra() && !has_edns);
}

#[test]
fn the_seed_determines_the_order() {
    let view = web_with(3);
    for message in [query(WEB, Rtype::A, None), query(WEB_SRV, Rtype::SRV, None)] {
        let bytes = |seed| respond(&message, &view, Transport::Udp, seed).unwrap().bytes;
        assert_eq!(bytes(7), bytes(7));
        assert_eq!((0..100).map(bytes).collect::<BTreeSet<_>>().len(), 6);
    }
}

#[test]
fn other_zones_classes_and_transfers_are_refused() {
    let view = Cluster::example().view();
    expect(&view, Rtype::A, &[("example.org", "REFUSED"), ("notmuster", "REFUSED"), (".", "REFUSED")]);
    for rtype in [Rtype::AXFR, Rtype::IXFR] {
        assert_eq!(send(&view, &query("muster", rtype, None), Transport::Tcp).rcode, OptRcode::REFUSED);
    }
    let mut chaos = query(WEB, Rtype::A, None);
    *chaos.last_mut().unwrap() = 3;
    let reply = send(&view, &chaos, Transport::Udp);
    assert_eq!((reply.rcode, reply.header.aa()), (OptRcode::REFUSED, false));
}

#[test]
fn the_type_any_gets_one_small_record() {
    let view = web_with(50);
    for name in [WEB, WEB_SRV, "muster"] {
        let reply = ask(&view, name, Rtype::ANY);
        assert_eq!((reply.answers.len(), reply.additional.len()), (1, 0));
        assert!(reply.answers[0].contains("RFC8482"), "{reply:?}");
    }
}

#[test]
fn responses_and_fragments_are_ignored() {
    let (view, message) = (web_with(1), query(WEB, Rtype::A, None));
    let response = respond(&message, &view, Transport::Udp, 1).unwrap().bytes;
    assert_eq!(respond(&response, &view, Transport::Udp, 1), None);
    assert_eq!(respond(&message[..11], &view, Transport::Udp, 1), None);
}

#[test]
fn invalid_queries_get_their_error_codes() {
    let (view, valid) = (web_with(1), query(WEB, Rtype::A, Some(1232)));
    let opt = valid.len() - OPT_BYTES;
    let changed = |at: usize, value: u8| {
        let mut message = valid.clone();
        message[at] = value;
        message
    };
    for (case, message, rcode) in [
        ("UPDATE", changed(2, 5 << 3), OptRcode::NOTIMP),
        ("EDNS version 1", changed(opt + 6, 1), OptRcode::BADVERS),
        ("no question", vec![0; 12], OptRcode::FORMERR),
        ("two questions", changed(5, 2), OptRcode::FORMERR),
        ("two OPT records", [&changed(11, 2), &valid[opt..]].concat(), OptRcode::FORMERR),
        ("a partial question", valid[..20].to_vec(), OptRcode::FORMERR),
        ("a name that points to itself", [&valid[..12], &[0xc0, 12, 0, 1, 0, 1]].concat(), OptRcode::FORMERR),
    ] {
        let reply = send(&view, &message, Transport::Udp);
        assert_eq!((reply.rcode, reply.answers.len()), (rcode, 0), "{case}");
    }
}

#[test]
fn an_answer_is_truncated_exactly_at_the_limit() {
    let view = web_with(40);
    let outcome = |udp_bytes| respond(&query(WEB, Rtype::A, udp_bytes), &view, Transport::Udp, 1).unwrap();
    let size = u16::try_from(outcome(Some(1232)).bytes.len()).unwrap();
    assert_eq!(outcome(Some(size)).outcome, Outcome::Answered);
    for udp_bytes in [Some(size - 1), None] {
        let reply = Reply::decode(&outcome(udp_bytes).bytes);
        assert!(reply.header.tc() && reply.answers.is_empty() && reply.has_edns == udp_bytes.is_some());
    }
}

#[test]
fn a_datagram_is_truncated_if_only_the_addresses_of_the_targets_do_not_fit() {
    let view = web_with(22);
    let message = query(WEB_SRV, Rtype::SRV, Some(u16::MAX));
    assert!(send(&view, &message, Transport::Udp).header.tc());
    let reply = send(&view, &message, Transport::Tcp);
    assert_eq!((reply.answers.len(), reply.additional.len()), (22, 22));
}

#[test]
fn a_large_tcp_response_loses_all_additional_records_before_it_fails() {
    let message = query(WEB_SRV, Rtype::SRV, Some(1232));
    for (instances, rcode, answers, additional) in [
        (700, OptRcode::NOERROR, 700, 700),
        (1200, OptRcode::NOERROR, 1200, 0),
        (1600, OptRcode::SERVFAIL, 0, 0),
    ] {
        let reply = send(&web_with(instances), &message, Transport::Tcp);
        assert_eq!((reply.rcode, reply.answers.len(), reply.additional.len()), (rcode, answers, additional));
        // Compression pointers reach only the first 16 KiB.
        assert!(reply.additional.iter().all(|record| record.contains(".web.instance.muster 10.0.")));
        assert!(!reply.header.tc());
    }
}
