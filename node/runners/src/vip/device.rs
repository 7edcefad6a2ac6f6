//! The device that carries the virtual IP, and the route to its subnet. Both disappear when this process exits for any
//! reason.

use std::fs::File;
use std::io;
use std::net::IpAddr;
use std::os::fd::{AsRawFd, OwnedFd};

use muster_core::spec::VipSpec;
use muster_guard::lan;
use nix::errno::Errno;
use nix::net::if_::if_nametoindex;
use nix::sys::socket::{
    AddressFamily, MsgFlags, NetlinkAddr, SockFlag, SockProtocol, SockType, recv, sendto, socket,
};

use super::{HoldError, failed};

const NEW_LINK: u16 = 16;
const NEW_ADDRESS: u16 = 20;
const DELETE_ADDRESS: u16 = 21;
/// `NLM_F_REQUEST | NLM_F_ACK`.
const FLAGS: u16 = 1 | 4;
const NEW_ROUTE: u16 = 24;
const DELETE_ROUTE: u16 = 25;
/// `NLM_F_CREATE | NLM_F_APPEND`: other holders may have routes to the same subnet.
const APPEND: u16 = 0x400 | 0x800;
/// The fields of `rtmsg`: the main table, a static route, link scope, unicast.
const ON_LINK: [u8; 4] = [254, 4, 253, 1];
/// The same fields for local delivery: the local table, a route of the kernel, host scope, local.
const TO_HOST: [u8; 4] = [255, 2, 254, 2];
const DESTINATION: u16 = 1;
const INTERFACE: u16 = 4;
const METRIC: u16 = 6;
const SOURCE: u16 = 7;
const EXPIRES: u16 = 23;
/// Higher than the defaults of the kernel and of network managers, so that the host's own routes win.
const ROUTE_METRIC: u32 = 4096;
/// The lifetime of an IPv6 route in seconds. The holder renews it several times a second.
const ROUTE_LIFETIME_S: u32 = 10;
const UP: u32 = 1;
pub(super) const IPV4: u8 = 2;
pub(super) const IPV6: u8 = 10;
/// Disables duplicate address detection: the LAN has been probed already, and this device has no neighbours.
const NO_QUESTIONS: u8 = 2;
const REMOTE: u16 = 1;
const LOCAL: u16 = 2;
const MAC_ADDRESS: u16 = 1;
/// The header and the error number.
const ANSWER_BYTES: usize = 20;

/// A TUN device.
#[derive(Debug)]
pub struct Device {
    pub name: String,
    pub address: IpAddr,
    index: u32,
    _file: File,
}

impl Device {
    /// Creates a device that is up and has the address, with a full-length prefix.
    pub fn with(address: IpAddr) -> Result<Self, HoldError> {
        let (file, name) = lan::make_device().map_err(HoldError::NoTun)?;
        let index = if_nametoindex(name.as_str()).map_err(failed("find the TUN device"))?;
        let kernel = Kernel::open().map_err(failed("access the kernel's network configuration"))?;
        kernel.ask(NEW_ADDRESS, 0, &address_message(address, index)).map_err(failed("set the address"))?;
        let up = [&[0; 4][..], &index.to_ne_bytes(), &UP.to_ne_bytes(), &UP.to_ne_bytes()].concat();
        kernel.ask(NEW_LINK, 0, &up).map_err(failed("bring the TUN device up"))?;
        Ok(Self { name, address, index, _file: file })
    }

    /// Removes the address, which is much faster than closing the device. Its TCP connections stay open.
    pub fn withdraw(&self) -> Result<(), HoldError> {
        let is_gone = |errno| matches!(errno, Errno::EADDRNOTAVAIL | Errno::ENODEV | Errno::ENXIO);
        match self.change_address(DELETE_ADDRESS) {
            Err(error) if error.raw_os_error().map(Errno::from_raw).is_some_and(is_gone) => Ok(()),
            removed => removed.map_err(failed("remove the address")),
        }
    }

    /// Removes the address's local route. The host then accepts no packet for the address, but can still send from it.
    pub fn stop_receiving(&self) -> io::Result<()> {
        let (family, bytes) = family_and_bytes(self.address);
        let whole = u8::try_from(bytes.len() * 8).unwrap_or(u8::MAX);
        let message = [
            [[family, whole, 0, 0], TO_HOST, [0; 4]].concat(),
            attribute(DESTINATION, &bytes),
            attribute(INTERFACE, &self.index.to_ne_bytes()),
        ];
        match Kernel::open()?.ask(DELETE_ROUTE, 0, &message.concat()) {
            // A suspension has removed the route with the address.
            Err(error) if error.raw_os_error().map(Errno::from_raw) == Some(Errno::ESRCH) => Ok(()),
            removed => removed,
        }
    }

    /// Adds the address again. After a failure, the holder's next check replaces the device.
    pub fn restore(&self) {
        let _left_to_the_check = self.change_address(NEW_ADDRESS);
    }

    fn change_address(&self, request: u16) -> io::Result<()> {
        Kernel::open()?.ask(request, 0, &address_message(self.address, self.index))
    }
}

/// Sets the MAC address of the interface with this index.
pub(crate) fn set_mac_address(interface: u32, address: &[u8]) -> io::Result<()> {
    let message = [&[0; 4][..], &interface.to_ne_bytes(), &[0; 8], &attribute(MAC_ADDRESS, address)];
    Kernel::open()?.ask(NEW_LINK, 0, &message.concat())
}

/// Adds the route to the subnet given by `prefix_length` through the interface with this index, unless it exists.
///
/// The kernel removes an IPv4 route together with its source address. It does not for IPv6, so that route expires.
pub fn ensure_route(vip: &VipSpec, interface: u32) -> Result<(), HoldError> {
    let (family, address) = family_and_bytes(vip.address);
    let length = vip.prefix_length.and_then(|length| u8::try_from(length).ok());
    let Some(length) = length.filter(|length| usize::from(*length) < address.len() * 8) else {
        return Ok(());
    };
    let masked = |(at, byte): (usize, &u8)| {
        let kept_bits = usize::from(length).saturating_sub(at * 8);
        if kept_bits >= 8 { *byte } else { byte & !(0xff >> kept_bits) }
    };
    let subnet: Vec<u8> = address.iter().enumerate().map(masked).collect();
    let message = [
        [[family, length, 0, 0], ON_LINK, [0; 4]].concat(),
        attribute(DESTINATION, &subnet),
        attribute(INTERFACE, &interface.to_ne_bytes()),
        attribute(METRIC, &ROUTE_METRIC.to_ne_bytes()),
        match vip.address {
            IpAddr::V4(_) => attribute(SOURCE, &address),
            IpAddr::V6(_) => attribute(EXPIRES, &ROUTE_LIFETIME_S.to_ne_bytes()),
        },
    ];
    match Kernel::open().and_then(|kernel| kernel.ask(NEW_ROUTE, APPEND, &message.concat())) {
        // The lifetime is still renewed.
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
        added => added.map_err(failed("add the route to the subnet")),
    }
}

/// `ifaddrmsg` and its attributes.
fn address_message(address: IpAddr, index: u32) -> Vec<u8> {
    let (family, bytes) = family_and_bytes(address);
    let whole = u8::try_from(bytes.len() * 8).unwrap_or(u8::MAX);
    let head = [[family, whole, NO_QUESTIONS, 0], index.to_ne_bytes()].concat();
    [head, attribute(LOCAL, &bytes), attribute(REMOTE, &bytes)].concat()
}

fn family_and_bytes(address: IpAddr) -> (u8, Vec<u8>) {
    match address {
        IpAddr::V4(v4) => (IPV4, v4.octets().to_vec()),
        IpAddr::V6(v6) => (IPV6, v6.octets().to_vec()),
    }
}

/// `rtattr`. The length of the value must be a multiple of 4.
fn attribute(kind: u16, value: &[u8]) -> Vec<u8> {
    let length = u16::try_from(4 + value.len()).unwrap_or(u16::MAX);
    [&length.to_ne_bytes()[..], &kind.to_ne_bytes(), value].concat()
}

/// A netlink socket.
pub(super) struct Kernel(OwnedFd);

impl Kernel {
    fn open() -> io::Result<Self> {
        Self::with(SockProtocol::NetlinkRoute)
    }

    pub(super) fn with(protocol: SockProtocol) -> io::Result<Self> {
        Ok(Self(socket(AddressFamily::Netlink, SockType::Raw, SockFlag::SOCK_CLOEXEC, protocol)?))
    }

    pub(super) fn send(&self, message_type: u16, flags: u16, body: &[u8]) -> io::Result<()> {
        let length = u32::try_from(16 + body.len()).unwrap_or(u32::MAX);
        let header: [&[u8]; 5] = [
            &length.to_ne_bytes(),
            &message_type.to_ne_bytes(),
            &(FLAGS | flags).to_ne_bytes(),
            &[0; 8],
            body,
        ];
        sendto(self.0.as_raw_fd(), &header.concat(), &NetlinkAddr::new(0, 0), MsgFlags::empty())?;
        Ok(())
    }

    pub(super) fn receive<'a>(&self, buffer: &'a mut [u8]) -> io::Result<&'a [u8]> {
        let length = recv(self.0.as_raw_fd(), buffer, MsgFlags::empty())?;
        Ok(&buffer[..length])
    }

    /// Sends one request, and waits for its acknowledgement.
    pub(super) fn ask(&self, message_type: u16, flags: u16, body: &[u8]) -> io::Result<()> {
        self.send(message_type, flags, body)?;
        let mut answer = [0; 256];
        let error = self.receive(&mut answer)?.get(16..ANSWER_BYTES).and_then(|bytes| bytes.try_into().ok());
        match error.map(i32::from_ne_bytes) {
            Some(0) => Ok(()),
            Some(errno) => Err(Errno::from_raw(errno.saturating_neg()).into()),
            None => Err(io::ErrorKind::UnexpectedEof.into()),
        }
    }
}
