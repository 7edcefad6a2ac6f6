//! The guard's non-blocking UDP sockets, one for each address family.

use std::io::IoSliceMut;
use std::net::SocketAddr;
use std::os::fd::AsRawFd;

use nix::sys::socket::{
    AddressFamily, ControlMessageOwned, MsgFlags, SockFlag, SockType, SockaddrIn, SockaddrIn6,
    SockaddrStorage, bind, recvmsg, sendto, setsockopt, socket, sockopt,
};
use serde::{Deserialize, Serialize};

use crate::datagram::DATAGRAM_BYTES_MAX;
use crate::handle::Handle;

/// The requested size of each receive buffer. It holds several seconds of acks from seven voters with four addresses each.
const RECEIVE_BYTES: usize = 1 << 20;
/// The maximum number of datagrams per socket and iteration, so that a flood cannot delay the guard's timers.
const DATAGRAMS_A_TURN: usize = 256;

/// Both sockets; a host may lack one of the families.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Network {
    pub(crate) v4: Option<Handle>,
    pub(crate) v6: Option<Handle>,
    /// Datagrams that the kernel dropped because a buffer was full.
    pub(crate) overflowed: u64,
}

impl Network {
    /// Opens the sockets on ports that the kernel chooses.
    pub(crate) fn open() -> Self {
        let v4 = open(AddressFamily::Inet).ok();
        let v6 = open(AddressFamily::Inet6).ok();
        Self { v4, v6, overflowed: 0 }
    }

    /// Sends one datagram. An error is treated like packet loss, because the next heartbeat follows shortly.
    pub(crate) fn send(&self, datagram: &[u8], to: SocketAddr) {
        let flags = MsgFlags::MSG_DONTWAIT | MsgFlags::MSG_NOSIGNAL;
        let _sent = match (to, &self.v4, &self.v6) {
            (SocketAddr::V4(to), Some(v4), _) => {
                sendto(v4.as_raw_fd(), datagram, &SockaddrIn::from(to), flags)
            }
            (SocketAddr::V6(to), _, Some(v6)) => {
                sendto(v6.as_raw_fd(), datagram, &SockaddrIn6::from(to), flags)
            }
            _ => return,
        };
    }

    /// Passes each waiting datagram and its source to `take`.
    pub(crate) fn receive(&mut self, mut take: impl FnMut(&[u8], Option<SocketAddr>)) {
        let mut overflowed = 0;
        for socket in [&self.v4, &self.v6].into_iter().flatten() {
            let mut buffer = [0; DATAGRAM_BYTES_MAX];
            let mut control = [0; 64];
            let mut dropped = 0;
            for _ in 0..DATAGRAMS_A_TURN {
                let mut space = [IoSliceMut::new(&mut buffer)];
                let flags = MsgFlags::MSG_DONTWAIT;
                let received =
                    recvmsg::<SockaddrStorage>(socket.as_raw_fd(), &mut space, Some(&mut control), flags);
                let (length, from) = match received {
                    Ok(message) => {
                        for part in message.cmsgs().into_iter().flatten() {
                            if let ControlMessageOwned::RxqOvfl(total) = part {
                                dropped = u64::from(total);
                            }
                        }
                        (message.bytes, message.address.as_ref().and_then(socket_address))
                    }
                    // An ICMP error for an earlier datagram is reported on the socket; keep reading.
                    Err(nix::errno::Errno::ECONNREFUSED) => continue,
                    Err(_) => break,
                };
                take(&buffer[..length], from);
            }
            overflowed += dropped;
        }
        // The kernel's counter is cumulative, and is reported only along with a received datagram.
        self.overflowed = self.overflowed.max(overflowed);
    }
}

fn socket_address(address: &SockaddrStorage) -> Option<SocketAddr> {
    let v4 = address.as_sockaddr_in().map(|v4| SocketAddr::from(*v4));
    v4.or_else(|| address.as_sockaddr_in6().map(|v6| SocketAddr::from(*v6)))
}

fn open(family: AddressFamily) -> nix::Result<Handle> {
    let flags = SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK;
    let fd = socket(family, SockType::Datagram, flags, None)?;
    if setsockopt(&fd, sockopt::RcvBufForce, &RECEIVE_BYTES).is_err() {
        // Without privileges the kernel grants up to net.core.rmem_max.
        setsockopt(&fd, sockopt::RcvBuf, &RECEIVE_BYTES)?;
    }
    setsockopt(&fd, sockopt::RxqOvfl, &1)?;
    match family {
        AddressFamily::Inet6 => {
            setsockopt(&fd, sockopt::Ipv6V6Only, &true)?;
            let any = SocketAddr::from((std::net::Ipv6Addr::UNSPECIFIED, 0));
            bind(fd.as_raw_fd(), &SockaddrStorage::from(any))?;
        }
        _ => {
            let any = SocketAddr::from((std::net::Ipv4Addr::UNSPECIFIED, 0));
            bind(fd.as_raw_fd(), &SockaddrStorage::from(any))?;
        }
    }
    Ok(fd.into())
}

#[cfg(test)]
mod tests {
    use std::net::UdpSocket;
    use std::os::fd::AsFd;

    use super::*;

    fn address_of(socket: &Handle) -> SocketAddr {
        UdpSocket::from(socket.as_fd().try_clone_to_owned().unwrap()).local_addr().unwrap()
    }

    fn received(network: &mut Network) -> Vec<Vec<u8>> {
        let mut all = Vec::new();
        network.receive(|datagram, _| all.push(datagram.to_vec()));
        all
    }

    #[test]
    fn voters_are_reached_over_ipv4_and_ipv6() {
        let mut network = Network::open();
        for (own, here) in [(&network.v4, "127.0.0.1:0"), (&network.v6, "[::1]:0")] {
            // A host may lack one.
            let Ok(voter) = UdpSocket::bind(here) else { continue };
            let own = own.as_ref().unwrap();
            assert!(crate::fixture::is_closed_by_exec(own));
            network.send(b"heartbeat", voter.local_addr().unwrap());
            let mut buffer = [0; 100];
            let (length, from) = voter.recv_from(&mut buffer).unwrap();
            assert_eq!((&buffer[..length], from.port()), (&b"heartbeat"[..], address_of(own).port()));
            voter.send_to(here.as_bytes(), from).unwrap();
        }
        assert_eq!(received(&mut network)[0], b"127.0.0.1:0");
    }

    #[test]
    fn receive_buffer_overflows_are_counted() {
        const SENT: u64 = 5000;
        let mut network = Network { v6: None, ..Network::open() };
        let mut to = address_of(network.v4.as_ref().unwrap());
        to.set_ip([127, 0, 0, 1].into());
        let voter = UdpSocket::bind("127.0.0.1:0").unwrap();
        for _ in 0..SENT {
            voter.send_to(&[0; 1000], to).unwrap();
        }
        while !received(&mut network).is_empty() {}
        // The kernel reports the drop count with the next datagram.
        voter.send_to(b"next", to).unwrap();
        assert_eq!(received(&mut network).len(), 1);
        assert!((1..SENT).contains(&network.overflowed), "{}", network.overflowed);
    }
}
