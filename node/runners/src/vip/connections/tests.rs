use std::io::{ErrorKind, Read};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::mpsc;

use muster_test_support::PATIENCE;
use nix::sched::{CloneFlags, unshare};
use nix::unistd::{Pid, gettid};

use super::super::holder::tests::{enter_network, eventually, ip};
use super::*;

/// Moves the calling thread to a network of its own, whose router is the network of `host`.
fn enter_client_network(host: Pid) {
    unshare(CloneFlags::CLONE_NEWNET).unwrap();
    let lines = [
        &format!("link add uplink up type veth peer name clients netns {host}"),
        "address add 198.51.100.2/24 dev uplink",
        "address add 2001:db8:1::2/64 dev uplink nodad",
        "route add default via 198.51.100.1",
        "route add default via 2001:db8:1::1",
    ];
    assert!(lines.into_iter().all(ip));
}

fn connect(server: SocketAddr) -> io::Result<TcpStream> {
    TcpStream::connect_timeout(&server, Duration::from_millis(200))
}

#[test]
fn the_wait_for_an_idle_address_ends_with_its_last_connection_or_at_the_limit() {
    let listener = TcpListener::bind("127.0.0.77:0").unwrap();
    let server = listener.local_addr().unwrap();
    let client = TcpStream::connect(server).unwrap();
    let _accepted = listener.accept().unwrap();

    let begin = task_clock::now();
    await_idle(server.ip(), 4 * IDLE_POLL);
    assert!(begin.elapsed() >= 4 * IDLE_POLL);
    assert_eq!(established(server.ip()).unwrap().len(), 1);

    let waiter = std::thread::spawn(move || {
        await_idle(server.ip(), Duration::MAX);
        established(server.ip()).unwrap().len()
    });
    drop(client);
    assert_eq!(waiter.join().unwrap(), 0);
}

#[test]
fn a_client_is_reset_and_cannot_connect_again_before_the_address_is_removed() {
    for address in ["192.0.2.50", "2001:db8::50"] {
        if !enter_network() {
            return;
        }
        let address: IpAddr = address.parse().unwrap();
        let device = Device::with(address).unwrap();
        let listener = eventually(|| TcpListener::bind((address, 0)).ok());
        let (server, host) = (listener.local_addr().unwrap(), gettid());
        let (connected, is_connected) = mpsc::sync_channel(1);
        let (finished, is_finished) = mpsc::sync_channel(1);
        let client = std::thread::spawn(move || {
            enter_client_network(host);
            let mut waiting = eventually(|| connect(server).ok());
            connected.send(()).unwrap();
            is_finished.recv().unwrap();
            waiting.set_read_timeout(Some(PATIENCE)).unwrap();
            (waiting.read(&mut [0]).map_err(|error| error.kind()), connect(server).is_ok())
        });
        eventually(|| ip("link set clients up").then_some(()));
        assert!(ip("address add 198.51.100.1/24 dev clients"));
        assert!(ip("address add 2001:db8:1::1/64 dev clients nodad"));
        is_connected.recv().unwrap();
        let _accepted = listener.accept().unwrap();

        match close_all(&device) {
            Err(error) if error.raw_os_error().map(Errno::from_raw) == Some(Errno::EOPNOTSUPP) => {
                muster_test_support::skip_or_panic("needs CONFIG_INET_DIAG_DESTROY");
                return;
            }
            closed => closed.unwrap(),
        }
        finished.send(()).unwrap();
        assert_eq!(client.join().unwrap(), (Err(ErrorKind::ConnectionReset), false), "{address}");
        device.withdraw().unwrap();
    }
}
