//! The heartbeat socket. Each response is sent from the address and port that received the request, even on a wildcard
//! socket, because firewalls and redundant links depend on that.

use std::io::{IoSlice, IoSliceMut};
use std::net::{SocketAddr, UdpSocket};
use std::os::fd::AsRawFd;

use muster_guard::datagram::{Buffer, DATAGRAM_BYTES_MAX};
use nix::cmsg_space;
use nix::libc::{in_addr, in_pktinfo, in6_pktinfo};
use nix::sys::socket::{
    ControlMessage, ControlMessageOwned, MsgFlags, MultiHeaders, SockaddrStorage, getsockopt, recvmmsg,
    sendmmsg, setsockopt, sockopt,
};

/// Absorbs bursts of heartbeats while the thread is not running.
const BUFFER_BYTES: usize = 4 << 20;

/// Binds a heartbeat socket with a large receive buffer.
///
/// # Errors
/// If the address is in use or unavailable.
pub fn bind(address: SocketAddr) -> std::io::Result<UdpSocket> {
    let socket = UdpSocket::bind(address)?;
    match receive_buffer(&socket) {
        Ok(granted) if granted < BUFFER_BYTES => tracing::info!(
            %address,
            granted,
            wished = BUFFER_BYTES,
            "the kernel limits the receive buffer for heartbeats: raise net.core.rmem_max in large clusters"
        ),
        Ok(_) => {}
        Err(error) => tracing::info!(%address, %error, "cannot resize the receive buffer for heartbeats"),
    }
    Ok(socket)
}

/// Requests a large receive buffer, and returns the granted size.
fn receive_buffer(socket: &UdpSocket) -> nix::Result<usize> {
    // Without privileges, the kernel silently caps it at net.core.rmem_max.
    if setsockopt(socket, sockopt::RcvBufForce, &BUFFER_BYTES).is_err() {
        setsockopt(socket, sockopt::RcvBuf, &BUFFER_BYTES)?;
    }
    // The kernel doubles the granted size for its own overhead (socket(7)).
    Ok(getsockopt(socket, sockopt::RcvBuf)? / 2)
}

/// A receive buffer for one datagram. The extra byte reveals an oversized datagram.
pub(super) type Space = [u8; DATAGRAM_BYTES_MAX + 1];

/// A socket, and the last drop count that the kernel reported for it.
pub(super) struct Listening {
    pub(super) socket: UdpSocket,
    overflowed: u32,
}

/// The metadata of a received datagram.
pub(super) struct Received {
    pub(super) length: usize,
    from: Option<SockaddrStorage>,
    asked: Option<Asked>,
    /// The number of datagrams that the kernel dropped since the previous one.
    pub(super) dropped: u32,
}

/// The response to a received datagram.
pub(super) struct Reply {
    pub(super) to: Received,
    pub(super) bytes: Buffer,
    pub(super) length: usize,
}

/// The local address at which a datagram arrived. The interface is cleared, so that the kernel chooses the return route.
#[derive(Clone, Copy, PartialEq)]
enum Asked {
    V4(in_pktinfo),
    V6(in6_pktinfo),
}

impl Listening {
    pub(super) fn new(socket: UdpSocket) -> std::io::Result<Self> {
        socket.set_nonblocking(true)?;
        setsockopt(&socket, sockopt::RxqOvfl, &1)?;
        match socket.local_addr()? {
            SocketAddr::V4(_) => setsockopt(&socket, sockopt::Ipv4PacketInfo, &true)?,
            SocketAddr::V6(_) => setsockopt(&socket, sockopt::Ipv6RecvPacketInfo, &true)?,
        }
        Ok(Self { socket, overflowed: 0 })
    }

    /// Receives the queued datagrams, one into each buffer, without blocking.
    pub(super) fn receive(&mut self, spaces: &mut [Space]) -> nix::Result<Vec<Received>> {
        // The headers cannot be reused, because the kernel overwrites their buffer lengths with the lengths that it used.
        let control = cmsg_space!(u32, in6_pktinfo);
        let mut headers = MultiHeaders::<SockaddrStorage>::preallocate(spaces.len(), Some(control));
        let mut spaces: Vec<_> = spaces.iter_mut().map(|space| [IoSliceMut::new(space)]).collect();
        let fd = self.socket.as_raw_fd();
        let messages = recvmmsg(fd, &mut headers, &mut spaces, MsgFlags::MSG_DONTWAIT, None)?;
        let received = messages.map(|message| {
            let mut asked = None;
            let mut total = self.overflowed;
            for part in message.cmsgs().into_iter().flatten() {
                match part {
                    ControlMessageOwned::RxqOvfl(count) => total = count,
                    ControlMessageOwned::Ipv4PacketInfo(info) => {
                        let ipi_addr = in_addr { s_addr: 0 };
                        asked = Some(Asked::V4(in_pktinfo { ipi_ifindex: 0, ipi_addr, ..info }));
                    }
                    ControlMessageOwned::Ipv6PacketInfo(info) => {
                        asked = Some(Asked::V6(in6_pktinfo { ipi6_ifindex: 0, ..info }));
                    }
                    _ => {}
                }
            }
            // The kernel's counter is cumulative since the socket was opened, and wraps around.
            let dropped = total.wrapping_sub(std::mem::replace(&mut self.overflowed, total));
            Received { length: message.bytes, from: message.address, asked, dropped }
        });
        Ok(received.collect())
    }

    /// Sends each reply to the source of its datagram, and returns the number sent.
    pub(super) fn answer(&self, replies: &[Reply]) -> usize {
        let mut all = 0;
        for mut rest in replies.chunk_by(|one, next| one.to.asked == next.to.asked) {
            while let [first, ..] = rest {
                let sent = self.send(first.to.asked, rest).unwrap_or_default();
                all += sent;
                // `sendmmsg` stops at the first datagram that it cannot send. Skip that one: the rest are for other hosts.
                rest = &rest[sent.max(1)..];
            }
        }
        all
    }

    fn send(&self, asked: Option<Asked>, replies: &[Reply]) -> nix::Result<usize> {
        let (from, control) = match &asked {
            Some(Asked::V4(info)) => Some((ControlMessage::Ipv4PacketInfo(info), cmsg_space!(in_pktinfo))),
            Some(Asked::V6(info)) => Some((ControlMessage::Ipv6PacketInfo(info), cmsg_space!(in6_pktinfo))),
            None => None,
        }
        .unzip();
        let mut headers = MultiHeaders::preallocate(replies.len(), control);
        let (parts, to): (Vec<_>, Vec<_>) =
            replies.iter().map(|reply| ([IoSlice::new(&reply.bytes[..reply.length])], reply.to.from)).unzip();
        let flags = MsgFlags::MSG_DONTWAIT | MsgFlags::MSG_NOSIGNAL;
        Ok(sendmmsg(self.socket.as_raw_fd(), &mut headers, &parts, to, from.as_slice(), flags)?.count())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Sends a datagram to each of the `asked` local addresses, and answers all but the `lost` one in one batch. Returns the
    /// source addresses of the responses.
    fn answerers(listen: &str, asked: &[&str], from: &str, lost: Option<usize>) -> Vec<String> {
        let mut listening = Listening::new(UdpSocket::bind(listen).unwrap()).unwrap();
        let port = listening.socket.local_addr().unwrap().port();
        let guard = UdpSocket::bind(from).unwrap();
        for ask in asked {
            guard.send_to(b"question", (*ask, port)).unwrap();
        }
        let mut replies = Vec::new();
        while replies.len() < asked.len() {
            let received = listening.receive(&mut [[0; size_of::<Space>()]; 3]).unwrap_or_default();
            replies.extend(received.into_iter().map(|to| Reply {
                length: to.length,
                bytes: [0; DATAGRAM_BYTES_MAX],
                to,
            }));
        }
        if let Some(lost) = lost {
            replies[lost].to.from = None;
        }
        let answerer = |_| guard.recv_from(&mut [0; 8]).unwrap().1.ip().to_string();
        (0..listening.answer(&replies)).map(answerer).collect()
    }

    #[test]
    fn an_answer_comes_from_the_address_that_was_asked() {
        let several = ["127.0.0.7", "127.0.0.7", "127.0.0.9", "127.0.0.7"];
        assert_eq!(answerers("0.0.0.0:0", &several, "127.0.0.1:0", None), several);
        assert_eq!(answerers("127.0.0.8:0", &["127.0.0.8"], "127.0.0.1:0", None), ["127.0.0.8"]);
        // Skipped on hosts without IPv6.
        if UdpSocket::bind("[::1]:0").is_ok() {
            assert_eq!(answerers("[::]:0", &["::1"], "[::1]:0", None), ["::1"]);
            assert_eq!(answerers("[::]:0", &several, "127.0.0.1:0", None), several);
        }
    }

    #[test]
    fn unsendable_response_does_not_block_others() {
        for lost in 0..4 {
            assert_eq!(answerers("127.0.0.1:0", &["127.0.0.1"; 4], "127.0.0.1:0", Some(lost)).len(), 3);
        }
    }
}
