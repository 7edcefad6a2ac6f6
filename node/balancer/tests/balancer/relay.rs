//! The transfer of data.

use std::io::{ErrorKind, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::thread;
use std::time::Duration;

use fastrand::Rng;
use muster_balancer::proxy_header;
use muster_balancer::table::Backend;
use socket2::SockRef;

use crate::harness::*;

fn random_bytes(seed: u64, length: usize) -> Vec<u8> {
    let mut block = vec![0; length.min(65_521)];
    Rng::with_seed(seed).fill(&mut block);
    let mut bytes = block.repeat(length / block.len().max(1) + 1);
    bytes.truncate(length);
    bytes
}

fn read_all(mut stream: &TcpStream) -> Vec<u8> {
    let mut bytes = Vec::new();
    stream.read_to_end(&mut bytes).expect("an orderly end");
    bytes
}

/// Returns both ends of a connection through a new balancer.
fn pair() -> (Balancer, TcpStream, TcpStream) {
    let (balancer, (listener, backend)) = (Balancer::start(), listen());
    balancer.route(&[backend]);
    let (client, mut server) = (balancer.connect(), accept(&listener));
    server.write_all(b"a").expect("an open connection");
    assert_eq!(name_of(&client), b'a');
    (balancer, client, server)
}

#[test]
fn concurrent_transfers_of_any_size_arrive_intact() {
    let balancer = Balancer::start();
    balancer.route(&[echo(b'a')]);
    let transfer = |seed: u64, stream: TcpStream| {
        let mut rng = Rng::with_seed(seed);
        let most = 1 << rng.u32(..24);
        let data = random_bytes(seed, rng.usize(..=most));
        thread::scope(|scope| {
            scope.spawn(|| {
                data.chunks(rng.usize(1000..300_000)).for_each(|chunk| (&stream).write_all(chunk).unwrap());
                stream.shutdown(Shutdown::Write).unwrap();
            });
            assert!(read_all(&stream)[1..] == data, "seed {seed}");
        });
    };
    for round in 0..if is_long() { 100 } else { 2 } {
        thread::scope(|scope| {
            for seed in round * 24..(round + 1) * 24 {
                let stream = balancer.connect();
                scope.spawn(move || transfer(seed, stream));
            }
        });
    }
    wait_for("the connections to end", || balancer.report().connections == 0);
}

#[test]
fn either_side_can_send_after_the_other_has_finished() {
    for is_client_first in [true, false] {
        let (balancer, client, server) = pair();
        let (mut first, mut second) = if is_client_first { (client, server) } else { (server, client) };
        first.write_all(b"request").and_then(|()| first.shutdown(Shutdown::Write)).unwrap();
        assert_eq!(read_all(&second), b"request");
        second.write_all(b"response").unwrap();
        drop(second);
        assert_eq!(read_all(&first), b"response");
        wait_for("the connection to end", || balancer.report().connections == 0);
    }
}

#[test]
fn a_reset_is_passed_on_after_the_data_before_it() {
    for is_client_first in [true, false] {
        let (_balancer, client, server) = pair();
        let (mut first, second) = if is_client_first { (client, server) } else { (server, client) };
        first.write_all(b"x").unwrap();
        SockRef::from(&first).set_linger(Some(Duration::ZERO)).unwrap();
        drop(first);
        assert_eq!(name_of(&second), b'x');
        assert!(is_reset(&second));
    }
}

#[test]
fn urgent_data_does_not_stall_a_connection() {
    let (_balancer, mut client, mut server) = pair();
    for length in [10, 200_000] {
        let data = random_bytes(1, length);
        let mut received = vec![0; 2 * length];
        thread::scope(|scope| {
            scope.spawn(|| server.read_exact(&mut received).unwrap());
            client.write_all(&data).unwrap();
            SockRef::from(&client).send_out_of_band(b"!").unwrap();
            client.write_all(&data).unwrap();
        });
        assert!(received == data.repeat(2));
    }
}

/// Writes until nothing more is taken for a while, and returns the number of bytes written.
fn fill(mut stream: &TcpStream, data: &[u8]) -> usize {
    stream.set_write_timeout(Some(Duration::from_millis(20))).expect("a valid timeout");
    let mut written = 0;
    loop {
        match stream.write(&data[written..]) {
            Ok(0) => panic!("the balancer took {written} bytes that its instance has not read"),
            Ok(count) => written += count,
            Err(error) if error.kind() == ErrorKind::WouldBlock => return written,
            Err(error) => panic!("{error}"),
        }
    }
}

#[test]
fn an_instance_that_does_not_read_stops_its_clients_and_loses_nothing() {
    let (balancer, (listener, backend)) = (Balancer::start(), listen());
    balancer.route(&[backend]);
    let data = random_bytes(2, 128 << 20);
    let stalled: Vec<_> = (0..3)
        .map(|_| {
            let (client, server) = (balancer.connect(), accept(&listener));
            SockRef::from(&client).set_send_buffer_size(256 << 10).unwrap();
            let written = fill(&client, &data);
            (client, server, written)
        })
        .collect();
    for (client, server, written) in stalled.into_iter().rev() {
        drop(client);
        assert!(read_all(&server) == data[..written]);
    }
}

#[test]
fn the_proxy_header_precedes_the_data_and_needs_none() {
    let (balancer, (listener, backend)) = (Balancer::start(), listen());
    balancer.route(&[Backend { proxy_protocol: true, ..backend }]);
    let (mut client, mut server) = (balancer.connect(), accept(&listener));
    let mut header = [0; 28];
    server.read_exact(&mut header).unwrap();
    assert_eq!(header[..], proxy_header::encode(client.local_addr().unwrap(), balancer.address));
    client.write_all(b"x").unwrap();
    assert_eq!(name_of(&server), b'x');
}

#[test]
fn the_proxy_header_has_the_specified_layout() {
    let encode = |client: &str, local: &str| {
        let [client, local] = [client, local].map(|text| text.parse::<SocketAddr>().unwrap());
        proxy_header::encode(client, local)
    };
    let v4 = encode("10.0.0.200:258", "10.0.0.1:80");
    assert_eq!(v4, b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x0c\x0a\0\0\xc8\x0a\0\0\x01\x01\x02\0\x50");
    assert_eq!(encode("[::ffff:10.0.0.200]:258", "[::ffff:10.0.0.1]:80"), v4);
    let v6 = encode("[::2]:258", "[::1]:80");
    assert_eq!(
        (&v6[12..16], v6[31], v6[47], &v6[48..]),
        (&b"\x21\x21\0\x24"[..], 2, 1, &b"\x01\x02\0\x50"[..])
    );
}
