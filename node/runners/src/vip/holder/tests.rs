use std::cell::Cell;
use std::io::{Read, Write};
use std::net::{IpAddr, TcpListener, TcpStream, UdpSocket};
use std::os::fd::AsFd;

use muster_guard::withdrawal;
use muster_test_support::PATIENCE;
use nix::sched::{CloneFlags, unshare};

use super::super::orders::tests::connected;
use super::*;

#[expect(clippy::disallowed_methods, reason = "it configures the test's network")]
pub fn ip(line: &str) -> bool {
    std::process::Command::new("ip").args(line.split(' ')).status().is_ok_and(|status| status.success())
}

/// Moves the calling thread to a network of its own, with the interface `one`. Returns false if the test is skipped.
pub fn enter_network() -> bool {
    let lines = [
        "link set lo up",
        "link add one up type veth peer name two",
        "link set two up",
        "address add 192.0.2.1/24 dev one",
        "address add 2001:db8::1/64 dev one nodad",
    ];
    let is_possible = unshare(CloneFlags::CLONE_NEWNET).is_ok()
        && lines.into_iter().all(ip)
        && muster_guard::lan::make_device().is_ok();
    if !is_possible {
        muster_test_support::skip_or_panic("needs root, iproute2, IPv6 and TUN devices");
    }
    is_possible
}

#[track_caller]
pub fn eventually<T>(attempt: impl FnMut() -> Option<T>) -> T {
    muster_test_support::wait::poll(attempt).expect("an attempt that succeeds in time")
}

fn ignore(_message: &str) {}

fn hold<'a>(vip: &'a VipSpec, orders: &'a Orders) -> Holder<'a> {
    let interface = eventually(|| Interfaces::read().unwrap().locate(vip).ok());
    Holder::take(vip, Link::open(vip, interface, Vec::new()).unwrap(), orders, &ignore).unwrap()
}

#[test]
fn a_confirmed_withdrawal_has_removed_the_address_and_keeps_its_connections() {
    if !enter_network() {
        return;
    }
    for address in ["192.0.2.50", "2001:db8::50"] {
        let address: IpAddr = address.parse().unwrap();
        let (vip, (guard, orders)) = (VipSpec::new(address), connected());
        let mut holder = hold(&vip, &orders);
        let listener = eventually(|| TcpListener::bind((address, 0)).ok());
        let place = listener.local_addr().unwrap();
        let mut client = eventually(|| TcpStream::connect_timeout(&place, Duration::from_millis(100)).ok());
        let (mut server, _) = listener.accept().unwrap();
        let was_local = std::thread::scope(|scope| {
            let guard = scope.spawn(|| {
                eventually(|| withdrawal::is_confirmed(guard.as_fd(), 1).then_some(()));
                let is_local = UdpSocket::bind((address, 0)).is_ok();
                client.write_all(b"x").unwrap();
                withdrawal::send(guard.as_fd(), Order::Restore).unwrap();
                is_local
            });
            holder.suspend(1).unwrap();
            guard.join().unwrap()
        });
        assert!(!was_local, "{address}");
        assert!(holder.announcements.take_due(clock::monotonic()));
        server.set_read_timeout(Some(PATIENCE)).unwrap();
        server.read_exact(&mut [0]).unwrap();
    }
}

#[test]
fn a_fault_ends_the_holder_only_after_a_suspension_could_have_begun() {
    const LEASE: Duration = Duration::from_secs(10);
    if !enter_network() {
        return;
    }
    let gateway = Some("192.0.2.254".parse().unwrap());
    let vip = VipSpec { gateway, ..VipSpec::new("192.0.2.50".parse().unwrap()) };
    let (guard, orders) = connected();
    let mut holder = hold(&vip, &orders);
    holder.lease = LEASE;
    let time = Cell::new(clock::monotonic());
    let fails_after = |holder: &mut Holder<'_>| {
        let begin = time.get();
        while holder.verify(time.get()).is_ok() {
            time.set(time.get() + CHECK_EVERY);
        }
        time.get() - begin
    };
    time.set(time.get() + PROBE_EVERY);
    assert_eq!(fails_after(&mut holder), LEASE, "the gateway is silent");
    assert!(ip("link set two down"));
    assert_eq!(fails_after(&mut holder), LEASE, "the carrier is lost");

    holder.lease = Duration::ZERO;
    withdrawal::send(guard.as_fd(), Order::Restore).unwrap();
    time.set(clock::monotonic());
    holder.suspend(1).unwrap();
    assert!(fails_after(&mut holder) >= RESUME_GRACE, "the carrier may return after the lease");
}
