//! The control socket, listening sockets and the hand-over.

use std::io::{BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpListener};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{self, UnixStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::thread;
use std::time::Duration;

use fastrand::Rng;
use muster_balancer::control::Client;
use muster_balancer::table::{Backend, Port, Table, Version};
use muster_test_support::PATIENCE;
use nix::errno::Errno;

use crate::harness::*;

/// Returns a function that sends a line and returns the reply.
fn raw(balancer: &Balancer) -> impl FnMut(&[u8]) -> String + use<> {
    let address = net::SocketAddr::from_abstract_name(&balancer.socket).expect("a short name");
    let mut stream = BufReader::new(UnixStream::connect_addr(&address).expect("a listener"));
    move |line| {
        let mut reply = String::new();
        stream.get_mut().write_all(&[line, b"\n"].concat()).expect("an open connection");
        stream.read_line(&mut reply).expect("a reply");
        reply
    }
}

/// A table in format 1, with a field and an admission of some later release.
fn table_line(balancer: &Balancer, backend: SocketAddr) -> String {
    let entry = |address: SocketAddr, admission: &str| {
        serde_json::json!({
            "address": address, "generation": 1, "session": 7, "is_exclusive": false, "proxy_protocol": false,
            "admission": admission, "weight": 3,
        })
    };
    let backends = [entry(backend, "ready"), entry(echo(b'z').address, "warming")];
    let table = serde_json::json!({
        "listen": [balancer.address.ip()], "connect_timeout_ms": 30_000, "wait_ms": 60_000, "sessions": [7],
        "ports": [{ "number": PORT, "service": "web", "backends": backends }],
    });
    let message = serde_json::json!({ "set_table": { "version": { "incarnation": 1, "revision": 1 }, "table": table } });
    serde_json::json!({ "format": 1, "message": message }).to_string()
}

#[test]
fn format_1_is_understood_and_other_formats_are_refused() {
    let balancer = Balancer::start();
    let mut call = raw(&balancer);
    assert!(call(br#"{"format":2,"message":"report"}"#).contains("format 2"));
    let reply = call(table_line(&balancer, echo(b'a').address).as_bytes());
    assert_eq!(reply, "{\"format\":1,\"message\":\"done\"}\n");
    drop(call);
    let streams: Vec<_> = (0..4).map(|_| balancer.connect()).collect();
    assert!(streams.iter().all(|stream| name_of(stream) == b'a'), "it serves without an agent");
}

#[test]
fn a_remote_instance_differs_only_by_a_field_that_earlier_releases_ignore() {
    let local = ready(SocketAddr::from(([10, 0, 0, 1], 80)));
    let mut expected = serde_json::json!({
        "address": "10.0.0.1:80", "generation": 1, "session": SESSION, "is_exclusive": false, "proxy_protocol": false,
        "admission": "ready",
    });
    assert_eq!(serde_json::to_value(local).unwrap(), expected);
    assert_eq!(serde_json::from_value::<Backend>(expected.clone()).unwrap(), local);
    expected["is_remote"] = true.into();
    assert_eq!(serde_json::to_value(Backend { is_remote: true, ..local }).unwrap(), expected);
}

#[test]
fn every_damaged_message_gets_a_reply() {
    let balancer = Balancer::start();
    let (mut call, valid) = (raw(&balancer), table_line(&balancer, echo(b'a').address));
    for seed in 0..if is_long() { 20_000 } else { 300 } {
        let (mut rng, mut line) = (Rng::with_seed(seed), valid.clone().into_bytes());
        let at = rng.usize(..line.len());
        // No digit is written, so that no other address or port is opened.
        match rng.bool() {
            true => line.truncate(at),
            false => line[at] = rng.u8(b';'..),
        }
        assert!(call(&line).starts_with("{\"format\":1,"), "seed {seed}");
    }
}

#[test]
fn an_older_table_is_refused() {
    let balancer = Balancer::start();
    let set = |incarnation, revision, table| {
        balancer.control.set_table(Version { incarnation, revision }, Arc::new(table))
    };
    set(1, 10, balancer.table(&[echo(b'a')])).unwrap();
    assert!(set(1, 9, Table::default()).unwrap_err().to_string().contains("older"));
    assert_eq!(name_of(&balancer.connect()), b'a');
    set(2, 3, Table::default()).unwrap();
    assert!(connect(balancer.address).is_err());
}

#[test]
fn the_client_checks_which_process_listens() {
    let error = Client::connect(&Balancer::start().socket, -1, PATIENCE).unwrap_err();
    assert!(error.to_string().contains("another process"), "{error}");
}

#[test]
fn a_port_in_use_is_reported_and_bound_later() {
    let balancer = Balancer::start();
    let other = TcpListener::bind(balancer.address).unwrap();
    balancer.route(&[echo(b'a')]);
    let failures: Vec<_> =
        balancer.report().listen_failures.iter().map(|it| (it.address, it.errno)).collect();
    assert_eq!(failures, [(balancer.address, Errno::EADDRINUSE as i32)]);
    drop(other);
    wait_for("the port to be bound", || balancer.report().listen_failures.is_empty());
    assert_eq!(name_of(&balancer.connect()), b'a');
}

#[test]
fn a_hand_over_fails_no_connection() {
    let old = Balancer::start();
    let (new, address) = (Balancer::start_with(old.address.ip(), 4096), old.address);
    // More sockets than one message holds.
    let mut table = old.table(&[echo(b'a')]);
    let unused = |number| Port { number, service: "unused".to_owned(), backends: Vec::new() };
    table.ports.extend((PORT - 130..PORT).map(unused));
    old.set(table.clone());
    let established = old.connect();
    assert_eq!(name_of(&established), b'a');
    let (is_done, served) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicUsize::new(0)));
    let (stop, counter) = (Arc::clone(&is_done), Arc::clone(&served));
    let load = thread::spawn(move || {
        while !stop.load(SeqCst) {
            assert_eq!(name_of(&connect(address).unwrap()), b'a');
            counter.fetch_add(1, SeqCst);
        }
    });
    let serve_some = || {
        let target = served.load(SeqCst) + 20;
        wait_for("connections", || served.load(SeqCst) >= target || load.is_finished());
    };
    for _ in 0..2 {
        serve_some();
        old.control.share_listeners(&new.control).unwrap();
        new.set(table.clone());
    }
    old.control.retire(PATIENCE).unwrap();
    old.set(table);
    serve_some();
    is_done.store(true, SeqCst);
    load.join().unwrap();
    assert!(new.report().listen_failures.is_empty() && old.report().is_retiring);
    assert!(echoes(&established));
    drop(established);
    old.thread.join().unwrap().unwrap();
    assert_eq!(name_of(&new.connect()), b'a');
}

#[test]
fn a_retiring_process_resets_its_connections_at_the_limit() {
    let balancer = Balancer::start();
    balancer.route(&[echo(b'a')]);
    let stream = balancer.connect();
    assert_eq!(name_of(&stream), b'a');
    balancer.control.retire(Duration::ZERO).unwrap();
    assert!(is_reset(&stream));
    balancer.thread.join().unwrap().unwrap();
}
