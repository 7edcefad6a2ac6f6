//! The system calls of a virtual IP holder, tested in a separate network namespace.

use std::os::fd::OwnedFd;
use std::process::Command;

use libtest_mimic::Trial;
use muster_guard::lan::{Neighbours, make_device, open_socket};
use nix::fcntl::{FcntlArg, FdFlag, OFlag, fcntl};
use nix::net::if_::if_nametoindex;
use nix::sched::{CloneFlags, unshare};

use crate::harness::{TestResult, eventually, skipped, trial};

pub fn trials() -> Vec<Trial> {
    vec![
        trial("a_device_ends_with_its_descriptor", true, || apart(a_device_ends_with_its_descriptor)),
        trial("socket_receives_only_arp_and_ndp", true, || apart(socket_receives_only_arp_and_ndp)),
    ]
}

/// Runs the test on a separate thread, which alone enters the namespace.
fn apart(test: fn() -> TestResult) -> TestResult {
    let thread = std::thread::spawn(move || {
        let is_up =
            || Command::new("ip").args(["link", "set", "lo", "up"]).status().is_ok_and(|end| end.success());
        if unshare(CloneFlags::CLONE_NEWNET).is_err() || !is_up() || !std::fs::exists("/dev/net/tun")? {
            return Ok(false);
        }
        test().map(|()| true)
    });
    let has_run = thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))?;
    if has_run { Ok(()) } else { skipped("needs a network namespace, ip and /dev/net/tun") }
}

fn a_device_ends_with_its_descriptor() -> TestResult {
    let ((first, name), (_second, other)) = (make_device()?, make_device()?);
    assert_eq!([name, other], ["muster0", "muster1"]);
    drop(first);
    // A child that another test has just forked may still have the descriptor.
    eventually("the device is gone", || if_nametoindex("muster0").err())?;
    if_nametoindex("muster1")?;
    Ok(())
}

fn socket_receives_only_arp_and_ndp() -> TestResult {
    let frame = |kind: u16, next_header, icmp_type| {
        let mut frame = [0; 60];
        frame[12..14].copy_from_slice(&kind.to_be_bytes());
        (frame[20], frame[54]) = (next_header, icmp_type);
        frame
    };
    let (udp, ping) = (frame(0x86dd, 17, 135), frame(0x86dd, 58, 128));
    let (question, answer, arp) = (frame(0x86dd, 58, 135), frame(0x86dd, 58, 136), frame(0x0806, 0, 0));
    let open = |neighbours| open_socket(neighbours, if_nametoindex("lo")?);
    let (v4, v6) = (open(Neighbours::V4)?, open(Neighbours::V6)?);
    assert!(OFlag::from_bits_retain(fcntl(&v4, FcntlArg::F_GETFL)?).contains(OFlag::O_NONBLOCK));
    assert_eq!(fcntl(&v4, FcntlArg::F_GETFD)?, FdFlag::FD_CLOEXEC.bits());
    for frame in [udp, ping, question, answer, arp] {
        nix::unistd::write(&v4, &frame)?;
    }
    let next = |socket: &OwnedFd| {
        let mut frame = [0; 60];
        eventually("a frame comes", || nix::unistd::read(socket, &mut frame).ok().map(|_| frame))
    };
    let mut received = [next(&v6)?, next(&v6)?];
    received.sort_unstable();
    assert_eq!((received, next(&v4)?), ([question, answer], arp));
    Ok(())
}
