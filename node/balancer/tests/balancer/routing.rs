//! Which instance a connection reaches, and when it is reset.

use std::io::Write;
use std::net::TcpListener;

use muster_balancer::table::{Admission, Backend, Table};

use crate::harness::*;

#[test]
fn connections_are_spread_and_counted() {
    let balancer = Balancer::start();
    balancer.route(&[echo(b'a'), echo(b'b')]);
    let streams: Vec<_> = (0..20).map(|_| balancer.connect()).collect();
    assert_eq!(streams.iter().filter(|stream| name_of(stream) == b'a').count(), 10);
    assert!(streams.iter().all(echoes));
    let counters = balancer.counters();
    assert_eq!(
        [counters.accepted, counters.open, counters.received_bytes, counters.sent_bytes],
        [20, 20, 20, 40]
    );
    drop(streams);
    wait_for("the connections to end", || balancer.report().connections == 0);
}

#[test]
fn a_refused_or_unanswered_connect_goes_to_another_instance_with_the_data_intact() {
    let (balancer, (_guard, silent)) = (Balancer::start(), silent());
    balancer.set(Table { connect_timeout_ms: 200, ..balancer.table(&[refusing(), silent, echo(b'a')]) });
    wait_for("both instances to be set aside", || {
        let mut stream = balancer.connect();
        stream.write_all(b"x").unwrap();
        assert_eq!([name_of(&stream), name_of(&stream)], *b"ax");
        balancer.report().ports[0].set_aside_backends == 2
    });
}

#[test]
fn a_connection_waits_for_an_instance_and_a_leaving_one_gets_none() {
    let (balancer, leaving) = (Balancer::start(), echo(b'a'));
    balancer.route(&[leaving]);
    let established = balancer.connect();
    assert_eq!(name_of(&established), b'a');
    balancer.route(&[Backend { admission: Admission::Closed, ..leaving }]);
    let waiting = balancer.connect();
    wait_for("the connection to wait", || balancer.counters().waiting == 1);
    balancer.route(&[echo(b'b')]);
    assert_eq!(name_of(&waiting), b'b');
    assert!(echoes(&established), "it is no longer listed, but its session is open");
}

#[test]
fn a_connect_to_a_crashed_host_is_redirected_by_the_next_table() {
    let (balancer, (_guard, silent)) = (Balancer::start(), silent());
    balancer.set(Table { connect_timeout_ms: u32::MAX, ..balancer.table(&[silent]) });
    let stream = balancer.connect();
    wait_for("the connect", || balancer.counters().open == 1);
    balancer.route(&[echo(b'b')]);
    assert_eq!(name_of(&stream), b'b');
}

#[test]
fn the_only_instance_is_retried_until_it_listens() {
    let (balancer, backend) = (Balancer::start(), refusing());
    balancer.route(&[backend]);
    let stream = balancer.connect();
    wait_for("two failed connects", || balancer.counters().connect_failures >= 2);
    accept(&TcpListener::bind(backend.address).unwrap()).write_all(b"a").unwrap();
    assert_eq!(name_of(&stream), b'a');
}

#[test]
fn the_wait_is_limited() {
    let balancer = Balancer::start();
    balancer.set(Table { wait_ms: 50, ..balancer.table(&[]) });
    assert!(is_refused(balancer.address));
    let counters = balancer.counters();
    assert_eq!([counters.no_instance, counters.waiting, counters.open], [1, 0, 0]);
}

#[test]
fn the_queue_and_the_connections_are_limited() {
    let balancer = Balancer::start_with(own_ip(), 80);
    balancer.route(&[]);
    let limit = balancer.report().connection_limit;
    assert_eq!(limit, 11);
    let mut streams: Vec<_> = (0..3).map(|_| balancer.connect()).collect();
    assert!(is_refused(balancer.address));
    balancer.route(&[echo(b'a')]);
    streams.extend((3..limit).map(|_| balancer.connect()));
    assert!(streams.iter().all(|stream| name_of(stream) == b'a'));
    assert!(is_refused(balancer.address));
    assert_eq!([balancer.counters().queue_full, balancer.counters().over_limit], [1, 1]);
    streams.pop();
    wait_for("a connection to end", || balancer.report().connections < limit);
    assert_eq!(name_of(&balancer.connect()), b'a');
}

#[test]
fn a_waiting_connection_does_not_reach_the_next_service_of_its_port() {
    let balancer = Balancer::start();
    balancer.route(&[]);
    let stream = balancer.connect();
    wait_for("the connection to wait", || balancer.counters().waiting == 1);
    let mut table = balancer.table(&[echo(b'a')]);
    table.ports[0].service = "other".to_owned();
    balancer.set(table);
    assert!(is_reset(&stream));
}

#[test]
fn the_connections_of_an_exclusive_instance_end_with_its_session_or_its_role() {
    let (balancer, primary) = (Balancer::start(), Backend { is_exclusive: true, ..echo(b'a') });
    let closed = Table { sessions: [].into(), ..balancer.table(&[]) };
    for next in [closed, balancer.table(&[Backend { admission: Admission::Demoted, ..primary }])] {
        balancer.route(&[primary]);
        let stream = balancer.connect();
        assert_eq!(name_of(&stream), b'a');
        balancer.set(next);
        assert!(is_reset(&stream));
    }
    assert_eq!(balancer.counters().instance_lost, 2);
}

#[test]
fn the_connections_of_a_lost_instance_end_only_when_a_connect_fails() {
    let (balancer, (listener, reachable), (other_listener, unreachable)) =
        (Balancer::start(), listen(), listen());
    balancer.route(&[reachable]);
    let (stream, mut server) = (balancer.connect(), accept(&listener));
    balancer.route(&[Backend { admission: Admission::Closed, ..reachable }, unreachable]);
    let (other_stream, _other_server) = (balancer.connect(), accept(&other_listener));
    drop(other_listener);

    // A server does not see a probe. Both instances are probed in the same turn, so the reset shows that it has happened.
    balancer.set(Table { sessions: [].into(), ..balancer.table(&[]) });
    assert!(is_reset(&other_stream));
    server.write_all(b"a").unwrap();
    assert_eq!(name_of(&stream), b'a');
    drop(listener);
    assert!(is_reset(&stream));
}

#[test]
fn an_instance_whose_validity_has_ended_gets_no_client_until_the_table_is_confirmed() {
    let (balancer, server) = (Balancer::start(), echo(b'a'));
    balancer.set(Table { validity_ms: Some(0), ..balancer.table(&[server]) });
    let client = balancer.connect();
    wait_for("the client to wait", || balancer.counters().waiting == 1);
    balancer.set(Table { validity_ms: Some(600_000), ..balancer.table(&[server]) });
    assert_eq!(balancer.report().ports[0].usable_backends, 0);
    balancer.control.confirm_table().unwrap();
    assert_eq!(name_of(&client), b'a');
}

#[test]
fn an_unconfirmed_instance_is_probed_without_a_connection_that_its_program_sees() {
    let (balancer, (listener, open), closed) = (Balancer::start(), listen(), refusing());
    balancer.set(Table { validity_ms: Some(6000), ..balancer.table(&[open, closed]) });
    // Both are probed in the same turn, and the closed port again one turn later.
    wait_for("two rounds of probes", || balancer.counters().connect_failures >= 2);
    listener.set_nonblocking(true).unwrap();
    assert!(listener.accept().is_err());
    assert_eq!(balancer.report().ports[0].usable_backends, 1);
}
