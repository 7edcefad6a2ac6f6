//! The interface through which neighbours reach the address.

use std::net::{IpAddr, Ipv6Addr, UdpSocket};
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::time::Duration;

use muster_guard::lan::{self, Neighbours};
use nix::errno::Errno;
use nix::ifaddrs::getifaddrs;
use nix::net::if_::{InterfaceFlags, if_nametoindex};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::signalfd::{SfdFlags, SignalFd};
use nix::sys::socket::{LinkAddr, MsgFlags, SockaddrStorage, recv, send};

use super::frame::{self, Heard, Mac};
use super::{HoldError, STOP, failed};
use crate::clock;

/// Longer than any frame that is meant here.
const FRAME_BYTES: usize = 256;
/// Nothing is heard on an interface that was made anew, so it is looked for this often.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// An interface with neighbours.
#[derive(Debug)]
pub struct Link {
    /// Its name.
    pub name: String,
    /// Its hardware address.
    pub mac: Mac,
    /// Those of all interfaces of this host: its kernel may answer for the address on any in the same network.
    own: Vec<Mac>,
    /// The number by which the socket knows the interface; one that is made anew has another.
    index: u32,
    socket: OwnedFd,
    /// Can be read while a stop is held back.
    stop: SignalFd,
    /// Keeps the interface, and switches that look, listening to questions about an address of IPv6.
    _member: Option<UdpSocket>,
}

/// An address of the host with its network.
#[derive(Clone, Debug)]
struct Place {
    interface: String,
    address: IpAddr,
    mask: IpAddr,
}

impl Link {
    /// The interface of that name, or else the one that is in the network of the address.
    pub fn find(address: IpAddr, interface: Option<&str>) -> Result<Self, HoldError> {
        let all: Vec<_> = getifaddrs().map_err(failed("look at the host's interfaces"))?.collect();
        let hardware = |name: &str| {
            let of_it = all.iter().filter(|entry| entry.interface_name == name);
            of_it.filter_map(|entry| entry.address.as_ref()?.as_link_addr().copied()).next()
        };
        let name = match interface {
            Some(name) => name.to_owned(),
            None => {
                let is_link = |entry: &&nix::ifaddrs::InterfaceAddress| {
                    entry.flags.contains(InterfaceFlags::IFF_UP | InterfaceFlags::IFF_BROADCAST)
                };
                let places = all.iter().filter(is_link).filter_map(|entry| {
                    let (address, mask) = (ip(entry.address.as_ref()?)?, ip(entry.netmask.as_ref()?)?);
                    Some(Place { interface: entry.interface_name.clone(), address, mask })
                });
                nearest(places, address).ok_or(HoldError::NoNetwork(address))?
            }
        };
        let missing = || HoldError::NoInterface(name.clone());
        let place = hardware(&name).ok_or_else(missing)?;
        let mac = mac_of(&place).ok_or_else(missing)?;
        let own = all.iter().filter_map(|entry| mac_of(entry.address.as_ref()?.as_link_addr()?)).collect();
        Self::open(address, name, (mac, own), &place)
    }

    fn open(
        address: IpAddr,
        name: String,
        (mac, own): (Mac, Vec<Mac>),
        place: &LinkAddr,
    ) -> Result<Self, HoldError> {
        let index = u32::try_from(place.ifindex()).unwrap_or_default();
        let (kind, member) = match address {
            IpAddr::V4(_) => (Neighbours::V4, None),
            IpAddr::V6(v6) => (Neighbours::V6, Some(join(v6, index)?)),
        };
        let socket = lan::open_socket(kind, index).map_err(failed("listen on the LAN"))?;
        let stop =
            SignalFd::with_flags(&STOP.into(), SfdFlags::SFD_CLOEXEC).map_err(failed("hear signals"))?;
        Ok(Self { name, mac, own, index, socket, stop, _member: member })
    }

    /// Sends a frame. An interface that is down now may be up again for the next one.
    pub fn send(&self, frame: &[u8]) -> Result<(), HoldError> {
        match send(self.socket.as_raw_fd(), frame, MsgFlags::MSG_DONTWAIT) {
            Ok(_) | Err(Errno::ENETDOWN | Errno::ENOBUFS | Errno::EAGAIN) => Ok(()),
            Err(errno) => Err(failed("send to the LAN")(errno)),
        }
    }

    /// What is said next about the address, unless `limit` passes before.
    pub fn hear(&self, address: IpAddr, limit: Duration) -> Result<Option<Heard>, HoldError> {
        let begin = clock::monotonic();
        let mut bytes = [0; FRAME_BYTES];
        loop {
            let left = limit.saturating_sub(begin.elapsed()).min(LOOK_EVERY);
            // Rounded up: to look too early would be to look again and again.
            let left_ms = u16::try_from(left.as_micros().div_ceil(1000)).unwrap_or(u16::MAX);
            let mut wanted =
                [self.socket.as_fd(), self.stop.as_fd()].map(|fd| PollFd::new(fd, PollFlags::POLLIN));
            match poll(&mut wanted, PollTimeout::from(left_ms)) {
                Ok(0) => {
                    check_there(&self.name, self.index)?;
                    if begin.elapsed() >= limit {
                        return Ok(None);
                    }
                }
                Ok(_) if wanted[1].any() == Some(true) => return Err(HoldError::Stopped),
                Ok(_) | Err(Errno::EINTR) => {}
                Err(errno) => return Err(failed("wait for the LAN")(errno)),
            }
            match recv(self.socket.as_raw_fd(), &mut bytes, MsgFlags::MSG_DONTWAIT) {
                Ok(length) => {
                    let heard = frame::read(bytes.get(..length).unwrap_or_default(), address, &self.own);
                    if heard.is_some() {
                        return Ok(heard);
                    }
                }
                Err(Errno::EAGAIN | Errno::EINTR) => {}
                Err(Errno::ENETDOWN) => check_there(&self.name, self.index)?,
                Err(errno) => return Err(failed("hear the LAN")(errno)),
            }
        }
    }
}

/// Fails if the interface of that name is not the one any more that it was.
fn check_there(name: &str, index: u32) -> Result<(), HoldError> {
    match if_nametoindex(name) {
        Ok(now) if now == index => Ok(()),
        Ok(_) | Err(_) => Err(HoldError::Replaced(name.to_owned())),
    }
}

fn mac_of(place: &LinkAddr) -> Option<Mac> {
    place.addr().filter(|mac| *mac != [0; 6] && place.halen() == 6)
}

fn join(address: Ipv6Addr, interface: u32) -> Result<UdpSocket, HoldError> {
    let socket = UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 0)).map_err(failed("use IPv6"))?;
    socket
        .join_multicast_v6(&frame::group_of(address), interface)
        .map_err(failed("listen to questions about the address"))?;
    Ok(socket)
}

/// The interface on which this host has the address, whoever put it there.
pub fn own_interface(address: IpAddr) -> Result<Option<String>, HoldError> {
    let mut all = getifaddrs().map_err(failed("look at the host's interfaces"))?;
    let has_it = all.find(|entry| entry.address.as_ref().and_then(ip) == Some(address));
    Ok(has_it.map(|entry| entry.interface_name))
}

fn ip(address: &SockaddrStorage) -> Option<IpAddr> {
    let v4 = address.as_sockaddr_in().map(|v4| IpAddr::V4(v4.ip()));
    v4.or_else(|| address.as_sockaddr_in6().map(|v6| IpAddr::V6(v6.ip())))
}

/// As a number, so that networks can be compared.
fn bits(address: IpAddr) -> u128 {
    match address {
        IpAddr::V4(v4) => u128::from(v4.to_bits()),
        IpAddr::V6(v6) => v6.to_bits(),
    }
}

/// The interface whose network has the address; of several the one with the smallest.
fn nearest(places: impl Iterator<Item = Place>, address: IpAddr) -> Option<String> {
    let has_it = |place: &Place| {
        place.address.is_ipv4() == address.is_ipv4()
            && bits(place.mask) != 0
            && (bits(place.address) ^ bits(address)) & bits(place.mask) == 0
    };
    places.filter(has_it).max_by_key(|place| bits(place.mask)).map(|place| place.interface)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_host_knows_its_own_addresses() {
        let found = |address: &str| own_interface(address.parse().unwrap()).unwrap();
        assert_eq!(found("127.0.0.1").as_deref(), Some("lo"));
        assert_eq!(found("192.0.2.1"), None, "an address for documents");
    }

    #[test]
    fn an_interface_that_was_made_anew_is_another_one() {
        let index = if_nametoindex("lo").unwrap();
        assert!(check_there("lo", index).is_ok());
        let replaced = check_there("lo", index + 1).unwrap_err().to_string();
        assert_eq!(replaced, "the interface lo was removed or made anew");
        assert!(check_there("none", index).is_err());
    }

    #[test]
    fn the_link_is_the_one_in_the_same_network() {
        let place = |interface: &str, address: &str, mask: &str| Place {
            interface: interface.to_owned(),
            address: address.parse().unwrap(),
            mask: mask.parse().unwrap(),
        };
        let places = [
            place("eth0", "10.0.0.1", "255.0.0.0"),
            place("eth1", "10.0.0.2", "255.255.255.0"),
            place("eth2", "fd00::1", "ffff:ffff:ffff:ffff::"),
            place("tun0", "10.0.0.3", "0.0.0.0"),
        ];
        for (address, expected) in [
            ("10.0.0.50", Some("eth1")),
            ("10.9.0.50", Some("eth0")),
            ("192.168.0.1", None),
            ("fd00::50", Some("eth2")),
            ("fd01::50", None),
        ] {
            let found = nearest(places.iter().cloned(), address.parse().unwrap());
            assert_eq!(found.as_deref(), expected, "{address}");
        }
    }
}
