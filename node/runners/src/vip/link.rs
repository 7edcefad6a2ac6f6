//! The packet socket on the interface through which neighbours reach the address.

use std::net::{IpAddr, Ipv6Addr, UdpSocket};
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::time::Duration;

use muster_core::spec::VipSpec;
use muster_guard::lan::frame::{self, Mac, NeighbourMessage};
use muster_guard::lan::{self, Neighbours};
use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::signalfd::{SfdFlags, SignalFd};
use nix::sys::socket::{MsgFlags, recv, send};

use super::interfaces::Interface;
use super::orders::{IDLE_WAIT, Orders};
use super::{HoldError, STOP, failed};
use muster_base::clock;

/// An interface with neighbours.
#[derive(Debug)]
pub(super) struct Link {
    pub interface: Interface,
    /// The MAC addresses of all interfaces of this host: its kernel may answer for the address on any in the same network.
    pub own: Vec<Mac>,
    address: IpAddr,
    gateway: Option<IpAddr>,
    socket: OwnedFd,
    /// Readable while the blocked stop signal is pending.
    stop: SignalFd,
    /// A multicast membership, so that the interface and snooping switches deliver the solicitations for an IPv6 address.
    _member: Option<UdpSocket>,
}

/// A received frame that matters to the holder.
#[derive(Clone, Copy, Debug)]
pub(super) enum Received {
    /// It is about the virtual IP.
    Vip(NeighbourMessage),
    /// It shows that the gateway is reachable.
    Gateway,
}

impl Link {
    pub fn open(vip: &VipSpec, interface: Interface, own: Vec<Mac>) -> Result<Self, HoldError> {
        let address = vip.address;
        let gateway = vip.gateway;
        let member = match address {
            IpAddr::V4(_) => None,
            IpAddr::V6(v6) => Some(join(v6, interface.index)?),
        };
        let socket = lan::open_socket(Neighbours::of(address), interface.index)
            .map_err(failed("listen on the LAN"))?;
        let stop = SignalFd::with_flags(&STOP.into(), SfdFlags::SFD_CLOEXEC)
            .map_err(failed("install signal handlers"))?;
        Ok(Self { interface, own, address, gateway, socket, stop, _member: member })
    }

    /// Sends a frame. An interface that is down or gone is left to the holder's periodic check.
    pub fn send(&self, frame: &[u8]) -> Result<(), HoldError> {
        match send(self.socket.as_raw_fd(), frame, MsgFlags::MSG_DONTWAIT) {
            Ok(_) | Err(Errno::ENETDOWN | Errno::ENXIO | Errno::ENOBUFS | Errno::EAGAIN) => Ok(()),
            Err(errno) => Err(failed("send to the LAN")(errno)),
        }
    }

    /// The next frame about the address or from the gateway, unless `limit` expires or an order arrives first.
    pub fn receive(&self, limit: Duration, orders: &Orders) -> Result<Option<Received>, HoldError> {
        let begin = clock::monotonic();
        let mut bytes = [0; frame::BYTES_MAX];
        while !orders.is_pending() {
            let left = limit.saturating_sub(begin.elapsed());
            // Round up, because waking too early would cause repeated polling.
            let left_ms = u16::try_from(left.as_micros().div_ceil(1000)).unwrap_or(u16::MAX);
            let sockets = [self.socket.as_fd(), self.stop.as_fd()].into_iter().chain(orders.socket());
            let mut wanted: Vec<_> = sockets.map(|fd| PollFd::new(fd, PollFlags::POLLIN)).collect();
            match poll(&mut wanted, PollTimeout::from(left_ms)) {
                Ok(_) if wanted[1].any() == Some(true) => return Err(HoldError::Stopped),
                Ok(_) | Err(Errno::EINTR) => {}
                Err(errno) => return Err(failed("wait for the LAN")(errno)),
            }
            let received = match recv(self.socket.as_raw_fd(), &mut bytes, MsgFlags::MSG_DONTWAIT) {
                Ok(length) => self.read(bytes.get(..length).unwrap_or_default()),
                Err(Errno::EAGAIN | Errno::EINTR | Errno::ENETDOWN) => None,
                Err(errno) => return Err(failed("receive from the LAN")(errno)),
            };
            // Also on a busy network, where the socket is never empty.
            if received.is_some() || begin.elapsed() >= limit {
                return Ok(received);
            }
        }
        Ok(None)
    }

    /// Waits for an order or a frame, and discards the frame.
    pub fn discard(&self, orders: &Orders) -> Result<(), HoldError> {
        self.receive(IDLE_WAIT, orders).map(drop)
    }

    fn read(&self, bytes: &[u8]) -> Option<Received> {
        frame::read(bytes, self.address, &self.own).map(Received::Vip).or_else(|| {
            let parsed = frame::read(bytes, self.gateway?, &self.own)?;
            matches!(parsed, NeighbourMessage::Claim { .. }).then_some(Received::Gateway)
        })
    }
}

fn join(address: Ipv6Addr, interface: u32) -> Result<UdpSocket, HoldError> {
    let socket = UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 0)).map_err(failed("use IPv6"))?;
    socket
        .join_multicast_v6(&frame::group_of(address), interface)
        .map_err(failed("join the multicast group of the address"))?;
    Ok(socket)
}
