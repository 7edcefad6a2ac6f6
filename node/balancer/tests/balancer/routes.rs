//! The listeners of routed ports.

use std::io::{Read, Write};
use std::net::Shutdown;
use std::os::unix::net::UnixStream;
use std::time::Duration;

use muster_balancer::table::{Admission, Backend, Route, RouteId, Table};
use muster_test_support::PATIENCE;
use socket2::{Domain, SockAddr, SockRef, Socket, Type};

use crate::harness::{Balancer, accept, echo, listen, wait_for};

fn table(balancer: &Balancer, id: RouteId, service: &str, wait_ms: u32, backends: &[Backend]) -> Table {
    let route =
        Route { id, service: service.to_owned(), wait_ms, is_sticky: false, backends: backends.to_vec() };
    Table { routes: vec![route], ..balancer.table(&[]) }
}

fn connect(id: RouteId) -> UnixStream {
    let socket = Socket::new(Domain::UNIX, Type::STREAM, None).expect("a socket");
    socket.set_read_timeout(Some(PATIENCE)).expect("a valid timeout");
    socket.connect(&SockAddr::unix(id.socket_path()).expect("a valid path")).expect("a listener");
    socket.into()
}

/// Sends a request, closes the sending side, and returns the response.
fn exchange(mut stream: &UnixStream) -> String {
    stream.write_all(b"?").and_then(|()| stream.shutdown(Shutdown::Write)).expect("an open connection");
    let mut response = String::new();
    stream.read_to_string(&mut response).expect("a response");
    response
}

#[test]
fn a_waiting_request_follows_its_route_to_another_service() {
    let (balancer, id) = (Balancer::start(), RouteId(fastrand::u64(..)));
    balancer.set(table(&balancer, id, "blue", 60_000, &[]));
    let stream = connect(id);
    wait_for("the request to wait", || balancer.report().routes[0].counters.waiting == 1);
    balancer.set(table(&balancer, id, "green", 60_000, &[echo(b'g')]));
    assert_eq!(exchange(&stream), "g?");
}

#[test]
fn a_sticky_request_reaches_the_instance_that_an_earlier_response_has_named() {
    let (balancer, id, (listener, backend)) = (Balancer::start(), RouteId(fastrand::u64(..)), listen());
    let set = |backends: &[Backend]| {
        let mut table = table(&balancer, id, "web", 60_000, backends);
        table.routes[0].is_sticky = true;
        balancer.set(table);
    };
    let ask = |tag: &str, client: u8| {
        let (mut stream, mut bytes) = (connect(id), [0; 512]);
        let request = format!("GET / HTTP/1.1\r\nmuster-sticky: {tag};192.0.2.{client}\r\n\r\n");
        let (first, second) = request.as_bytes().split_at(20);
        stream.write_all(first).and_then(|()| stream.write_all(second)).unwrap();
        let mut server = accept(&listener);
        server.read_exact(&mut bytes[..request.len()]).unwrap();
        assert_eq!(&bytes[..request.len()], request.as_bytes());
        server.write_all(b"HTTP/1.1 204 No Content\r\n\r\n").unwrap();
        let count = stream.read(&mut bytes).unwrap();
        String::from_utf8_lossy(&bytes[..count]).into_owned()
    };
    set(&[backend]);
    let response = ask("", 0);
    let tag = response.lines().nth(1).unwrap().strip_prefix("muster-sticky: ").unwrap();
    let backends = [echo(b'a'), backend, echo(b'b')];
    for admission in [Admission::Ready, Admission::Fallback] {
        set(&backends.map(|backend| Backend { admission, ..backend }));
        for client in 0..20 {
            assert_eq!(ask(tag, client), "HTTP/1.1 204 No Content\r\n\r\n");
        }
    }
}

#[test]
fn a_request_without_an_instance_gets_503() {
    let (balancer, id) = (Balancer::start(), RouteId(fastrand::u64(..)));
    balancer.set(table(&balancer, id, "web", 0, &[]));
    let (mut stream, mut bytes) = (connect(id), [0; 512]);
    let count = stream.read(&mut bytes).unwrap();
    let (head, body) = str::from_utf8(&bytes[..count]).unwrap().split_once("\r\n\r\n").unwrap();
    assert!(head.starts_with("HTTP/1.1 503 ") && head.contains(&format!("content-length: {}\r", body.len())));
    drop(stream);
    wait_for("the connection to close", || balancer.report().connections == 0);
}

#[test]
fn an_empty_response_is_replaced_by_an_invalid_one() {
    let (balancer, id, (listener, backend)) = (Balancer::start(), RouteId(fastrand::u64(..)), listen());
    balancer.set(table(&balancer, id, "web", 60_000, &[backend]));
    let (mut stream, mut bytes) = (connect(id), [0; 512]);
    drop(accept(&listener));
    let count = stream.read(&mut bytes).unwrap();
    assert_eq!(&bytes[..count], b"no response\r\n\r\n");
    drop(stream);
    wait_for("the connection to close", || balancer.report().connections == 0);
}

#[test]
fn an_incomplete_head_is_replaced_too_even_after_an_interim_response() {
    let (balancer, id, (listener, backend)) = (Balancer::start(), RouteId(fastrand::u64(..)), listen());
    balancer.set(table(&balancer, id, "web", 60_000, &[backend]));
    for (rest, expected) in [("", "no response\r\n\r\n"), ("b\r\n\r\n", "HTTP/1.1 200 OK\r\na: b\r\n\r\n")] {
        let (mut stream, mut bytes) = (connect(id), [0; 512]);
        let mut server = accept(&listener);
        server.write_all(b"HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 200 OK\r\na: ").unwrap();
        let count = stream.read(&mut bytes).unwrap();
        assert_eq!(&bytes[..count], b"HTTP/1.1 100 Continue\r\n\r\n");
        server.write_all(rest.as_bytes()).unwrap();
        drop(server);
        let count = stream.read(&mut bytes).unwrap();
        assert_eq!(&bytes[..count], expected.as_bytes());
    }
}

#[test]
fn only_an_orderly_close_completes_a_body_without_a_length() {
    let (balancer, id, (listener, backend)) = (Balancer::start(), RouteId(fastrand::u64(..)), listen());
    balancer.set(table(&balancer, id, "web", 60_000, &[backend]));
    let request = b"GET / HTTP/1.1\r\n\r\n";
    for (linger, end) in
        [(None, "\r\n\r\n3\r\nrow\r\n0\r\n\r\n"), (Some(Duration::ZERO), "\r\n\r\n3\r\nrow\r\n")]
    {
        let mut stream = connect(id);
        stream.write_all(request).unwrap();
        let mut server = accept(&listener);
        server.read_exact(&mut vec![0; request.len()]).unwrap();
        server.write_all(b"HTTP/1.0 200 OK\r\n\r\nrow").unwrap();
        let mut first = [0; 8];
        stream.read_exact(&mut first).unwrap();
        SockRef::from(&server).set_linger(linger).unwrap();
        drop(server);
        let mut rest = String::new();
        stream.read_to_string(&mut rest).unwrap();
        assert!(first == *b"HTTP/1.1" && rest.ends_with(end), "{rest:?}");
    }
}

#[test]
fn the_health_check_fails_only_if_no_route_reaches_its_ready_instances() {
    let (balancer, id, health) = (Balancer::start(), RouteId(fastrand::u64(..)), RouteId(fastrand::u64(..)));
    for (validity_ms, backends, expected) in [
        (0, vec![], b"HTTP/1.1 200"),
        (600_000, vec![echo(b'a')], b"HTTP/1.1 200"),
        (0, vec![echo(b'b')], b"HTTP/1.1 503"),
    ] {
        let routed = table(&balancer, id, "web", 60_000, &backends);
        balancer.set(Table { health: Some(health), validity_ms: Some(validity_ms), ..routed });
        let mut status = [0; 12];
        connect(health).read_exact(&mut status).unwrap();
        assert_eq!(&status, expected);
    }
}

#[test]
fn the_instance_learns_that_the_ingress_has_closed() {
    let (balancer, id, (listener, backend)) = (Balancer::start(), RouteId(fastrand::u64(..)), listen());
    balancer.set(table(&balancer, id, "web", 60_000, &[backend]));
    let stream = connect(id);
    let mut server = accept(&listener);
    drop(stream);
    assert_eq!(server.read(&mut [0]).unwrap(), 0);
}

#[test]
fn a_successor_takes_over_the_listeners_of_routes() {
    let (old, id) = (Balancer::start(), RouteId(fastrand::u64(..)));
    let new = Balancer::start_with(old.address.ip(), 4096);
    let table = table(&old, id, "web", 60_000, &[echo(b'a')]);
    old.set(table.clone());
    new.set(table.clone());
    assert_eq!(new.report().route_failures.len(), 1);
    old.control.share_listeners(&new.control).unwrap();
    new.set(table);
    old.control.retire(PATIENCE).unwrap();
    let report = new.report();
    assert!(report.route_failures.is_empty() && report.listen_failures.is_empty());
    assert_eq!(exchange(&connect(id)), "a?");
}
