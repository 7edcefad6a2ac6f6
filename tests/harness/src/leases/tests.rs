use std::path::PathBuf;

use muster_core::id::{BootId, ClusterId, Incarnation, NodeId, SessionId};
use muster_core::lease::{Ack as VotersAck, Answer, Fenced, Heartbeat, ListVersion, SessionIdentity};
use muster_guard::datagram::{self, DATAGRAM_BYTES_MAX, FromGuard};
use muster_guard::key::SessionKey;

use super::*;

const MS: u64 = 1_000_000;
const SESSION_IDENTITY: SessionIdentity = SessionIdentity {
    cluster: ClusterId(1),
    incarnation: Incarnation(2),
    node: NodeId(3),
    session: SessionId(4),
};

fn at(ms: u64) -> Moment {
    Moment(ms * MS)
}

fn run(from_ms: u64, to_ms: u64) -> Run {
    let (first_ns, last_ns) = (from_ms * MS, to_ms * MS);
    Run { node: "n1".to_owned(), generation: 1, first_ns, last_ns, path: PathBuf::new() }
}

/// Prepends an IP header without options and a UDP header.
fn packet(datagram: &[u8]) -> Vec<u8> {
    let mut packet = vec![0; 28];
    packet[0] = 0x45;
    packet.extend_from_slice(datagram);
    packet
}

#[test]
fn lease_datagrams_round_trip() {
    let (key, mut buffer) = (SessionKey([7; 32]), [0; DATAGRAM_BYTES_MAX]);
    let heartbeat = Heartbeat {
        tenure: SESSION_IDENTITY,
        seq: 17,
        list: ListVersion::default(),
        agent_present: true,
        lease: None,
    };
    let length = datagram::encode_from_guard(&FromGuard::Heartbeat(heartbeat), &key, &mut buffer);
    let expected = Datagram::Heartbeat { session: 4, seq: 17 };
    assert_eq!(read(&packet(&buffer[..length])), Some(expected));
    let ack = VotersAck {
        tenure: SESSION_IDENTITY,
        voter: NodeId(5),
        boot: BootId(6),
        seq: 17,
        list_version: ListVersion::default(),
        list: None,
        release: false,
        terms: None,
    };
    let length = datagram::encode_answer(&Answer::Ack(ack), &key, &mut buffer);
    let expected = Datagram::Ack { session: 4, voter: 5, seq: 17 };
    assert_eq!(read(&packet(&buffer[..length])), Some(expected));
    let fenced = FromGuard::Fenced(Fenced { tenure: SESSION_IDENTITY });
    let length = datagram::encode_from_guard(&fenced, &key, &mut buffer);
    assert_eq!(read(&packet(&buffer[..length])), Some(Datagram::Fenced { session: 4 }));
    assert_eq!(read(b"something else"), None);
}

/// Heartbeats every 100 ms, each acked by these voters 1 ms later.
fn seen(acked: &[&[u64]]) -> Seen {
    let mut seen = Seen::default();
    for (seq, voters) in (1..).zip(acked) {
        seen.note("n2", Datagram::Heartbeat { session: 4, seq }, at(seq * 100));
        for voter in *voters {
            seen.note("n1", Datagram::Ack { session: 4, voter: *voter, seq }, at(seq * 100 + 1));
        }
    }
    seen
}

fn ends(acked: &[&[u64]]) -> Vec<Moment> {
    let seen = seen(acked);
    seen.leases(seen.acks.get("n1").map_or(&[][..], Vec::as_slice)).iter().map(|lease| lease.end).collect()
}

#[test]
fn a_lease_lasts_a_ttl_from_the_last_heartbeat_that_a_majority_acked() {
    assert_eq!(ends(&[&[1, 2, 3], &[1, 2], &[3]]), [at(1200)]);
    assert_eq!(ends(&[&[1, 2, 3], &[1], &[1], &[1]]), [at(1100)]);
    assert_eq!(ends(&[&[1], &[2], &[3]]), [at(1200)], "an ack stands for all earlier heartbeats");
    assert_eq!(ends(&[&[1], &[1]]), Vec::new());
}

#[test]
fn a_lease_is_regained_after_a_lapse_but_not_after_fenced() {
    const SILENCE: &[u64] = &[];
    let mut acked: Vec<&[u64]> = vec![&[1, 2]];
    acked.extend([SILENCE; 12]);
    acked.push(&[1, 2]);
    let mut seen = seen(&acked);
    let lease = seen.leases(&seen.acks["n1"]).remove(0);
    assert_eq!((lease.end, lease.lapses), (at(2400), vec![(at(1100), at(1400))]));
    seen.note("n2", Datagram::Fenced { session: 4 }, at(1060));
    assert_eq!(seen.leases(&seen.acks["n1"])[0].end, at(1100));
}

#[test]
fn a_run_may_outlast_a_lapse_only_without_a_stamp_in_it() {
    let lapses = vec![(at(1100), at(1400))];
    let lease = Lease { session: 4, begun: at(100), end: at(2400), fenced: None, lapses };
    let file = tempfile::NamedTempFile::new().unwrap();
    let judge = |stamps_ms: [u64; 3]| {
        std::fs::write(file.path(), stamps_ms.map(|ms| (ms * MS).to_le_bytes()).concat()).unwrap();
        outlived(&lease, &Run { path: file.path().to_owned(), ..run(200, 1500) })
    };
    assert_eq!(judge([200, 1000, 1500]), None);
    assert!(judge([200, 1101, 1500]).is_some_and(|why| why.contains("1.0 ms after its lease had lapsed")));
}

#[test]
fn run_after_lease_expiry_or_fenced_is_detected() {
    let lease = Lease { session: 4, begun: at(100), end: at(1100), fenced: None, lapses: Vec::new() };
    assert_eq!(outlived(&lease, &run(200, 1100)), None);
    assert!(
        outlived(&lease, &run(200, 1101)).is_some_and(|why| why.contains("outlived its lease by 1.0 ms"))
    );
    let fenced = Lease { fenced: Some(at(1060)), ..lease };
    assert_eq!(outlived(&fenced, &run(200, 1060)), None);
    assert!(outlived(&fenced, &run(200, 1061)).is_some_and(|why| why.contains("nothing is left")));
}

#[test]
fn a_run_belongs_to_the_lease_in_which_it_began() {
    let lease = |session, begun| Lease {
        session,
        begun: at(begun),
        end: at(begun + 1000),
        fenced: None,
        lapses: Vec::new(),
    };
    let leases = [lease(4, 100), lease(9, 5000)];
    let of = |from| of_run(&leases, &run(from, from + 1)).map(|lease| lease.session);
    assert_eq!((of(50), of(200), of(5001)), (Some(4), Some(4), Some(9)));
}
