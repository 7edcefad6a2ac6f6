//! DNS over UDP.
//!
//! Clients ignore a response from an address that they did not query. On a wildcard socket the kernel would choose the source
//! address by route, so each response names the destination address of its query as its source.

use std::convert::Infallible;
use std::io::{self, IoSlice, IoSliceMut};
use std::net::SocketAddr;
use std::os::fd::AsRawFd;

use nix::libc::{in_pktinfo, in6_pktinfo};
use nix::sys::socket::{
    ControlMessage, ControlMessageOwned, MsgFlags, SockaddrStorage, recvmsg, sendmsg, setsockopt, sockopt,
};
use socket2::Type;
use tokio::io::Interest;
use tokio::net::UdpSocket;

use super::{Backend, ERROR_PAUSE, MAX_QUERY_BYTES, handle};
use crate::{Outcome, Transport};

/// A received datagram.
struct Datagram {
    length: usize,
    is_complete: bool,
    client: Option<SockaddrStorage>,
    destination: Option<Destination>,
}

/// The local address of a datagram. The interface is unset, so that the response follows the routing table.
enum Destination {
    V4(in_pktinfo),
    V6(in6_pktinfo),
}

pub(super) fn bind(address: SocketAddr) -> io::Result<UdpSocket> {
    // No SO_REUSEADDR: on UDP it would let two servers share the address without an error.
    let socket = super::socket(address, Type::DGRAM)?;
    match address {
        SocketAddr::V4(_) => setsockopt(&socket, sockopt::Ipv4PacketInfo, &true)?,
        SocketAddr::V6(_) => setsockopt(&socket, sockopt::Ipv6RecvPacketInfo, &true)?,
    }
    socket.bind(&address.into())?;
    UdpSocket::from_std(socket.into())
}

pub(super) async fn serve(socket: &UdpSocket, backend: &dyn Backend) -> Infallible {
    let mut buffer = vec![0; MAX_QUERY_BYTES];
    let mut control = nix::cmsg_space!(in6_pktinfo);
    loop {
        let received =
            socket.async_io(Interest::READABLE, || receive(socket, &mut buffer, &mut control)).await;
        match received {
            Ok(datagram) if datagram.is_complete => {
                let response = handle(backend, &buffer[..datagram.length], Transport::Udp);
                // Waiting for room in the send buffer would delay all other clients. This one retries.
                if let Some(Err(error)) = response.map(|response| send(socket, &response.bytes, &datagram)) {
                    tracing::debug!(%error, "failed to send a DNS response");
                }
            }
            Ok(_) => backend.count_query(Transport::Udp, Outcome::Dropped),
            Err(error) => {
                tracing::warn!(%error, "failed to receive a DNS query");
                tokio::time::sleep(ERROR_PAUSE).await;
            }
        }
        // A flood of datagrams must not starve the other sockets.
        tokio::task::coop::consume_budget().await;
    }
}

fn receive(socket: &UdpSocket, buffer: &mut [u8], control: &mut [u8]) -> io::Result<Datagram> {
    let mut parts = [IoSliceMut::new(buffer)];
    let message =
        recvmsg::<SockaddrStorage>(socket.as_raw_fd(), &mut parts, Some(control), MsgFlags::empty())?;
    let destination = message.cmsgs()?.find_map(|control| match control {
        ControlMessageOwned::Ipv4PacketInfo(info) => {
            Some(Destination::V4(in_pktinfo { ipi_ifindex: 0, ..info }))
        }
        ControlMessageOwned::Ipv6PacketInfo(info) => {
            Some(Destination::V6(in6_pktinfo { ipi6_ifindex: 0, ..info }))
        }
        _ => None,
    });
    let is_complete = !message.flags.contains(MsgFlags::MSG_TRUNC);
    Ok(Datagram { length: message.bytes, is_complete, client: message.address, destination })
}

fn send(socket: &UdpSocket, response: &[u8], query: &Datagram) -> nix::Result<usize> {
    let source = query.destination.as_ref().map(|destination| match destination {
        Destination::V4(info) => ControlMessage::Ipv4PacketInfo(info),
        Destination::V6(info) => ControlMessage::Ipv6PacketInfo(info),
    });
    let parts = [IoSlice::new(response)];
    sendmsg(socket.as_raw_fd(), &parts, source.as_slice(), MsgFlags::empty(), query.client.as_ref())
}
