//! Safe wrappers for the system calls that a virtual IP (VIP) holder needs: a TUN device that is removed when the holder exits, and
//! packet sockets for ARP, NDP and TCP handshakes.

pub mod frame;
mod gateway;
pub mod segment;

use std::fs::File;
use std::io;
use std::net::IpAddr;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};

use nix::errno::Errno;

pub use self::gateway::GatewayProbe;

pub(crate) const TUN_DEVICE: &str = "/dev/net/tun";
/// The kernel replaces `%d` with the first free number.
const DEVICE_NAME: &[u8] = b"muster%d";
const NAME_BYTES: usize = libc::IFNAMSIZ;
/// The size of the rest of `ifreq` after the flags.
const REST_BYTES: usize = 22;
// The operations of BPF filters.
const LOAD_BYTE: u16 = 0x30;
const IF_EQUAL: u16 = 0x15;
const IF_ANY_BIT: u16 = 0x45;
const RETURN: u16 = 0x06;

/// The address resolution protocol of an address family.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Neighbours {
    /// ARP.
    V4,
    /// NDP: ICMPv6 neighbour solicitations and advertisements.
    V6,
}

impl Neighbours {
    /// The protocol for the family of this address.
    #[must_use]
    pub fn of(address: IpAddr) -> Self {
        if address.is_ipv4() { Self::V4 } else { Self::V6 }
    }
}

/// Whether an interface name has the form that [`make_device`] assigns.
#[must_use]
pub fn is_holder_device(name: &str) -> bool {
    name.strip_prefix("muster").is_some_and(|number| number.parse::<u32>().is_ok())
}

/// Creates a non-persistent TUN device, and returns it with its name. The kernel removes it when its last descriptor is closed,
/// including when the holder is killed.
///
/// # Errors
/// If the host does not support TUN devices, or permission is denied.
pub fn make_device() -> io::Result<(File, String)> {
    #[repr(C)]
    struct Request {
        name: [u8; NAME_BYTES],
        flags: libc::c_short,
        rest: [u8; REST_BYTES],
    }
    let device = File::options().read(true).write(true).open(TUN_DEVICE)?;
    let flags = libc::IFF_TUN | libc::IFF_NO_PI;
    let flags = libc::c_short::try_from(flags).expect("small constants");
    let mut request = Request { name: [0; NAME_BYTES], flags, rest: [0; REST_BYTES] };
    request.name[..DEVICE_NAME.len()].copy_from_slice(DEVICE_NAME);
    // SAFETY: the request is as long as the kernel's `ifreq` and outlives the call.
    Errno::result(unsafe { libc::ioctl(device.as_raw_fd(), libc::TUNSETIFF, &raw mut request) })?;
    let name = request.name.split(|byte| *byte == 0).next().unwrap_or_default();
    Ok((device, String::from_utf8_lossy(name).into_owned()))
}

/// Opens a raw packet socket that receives only ARP or NDP frames on the interface with this index.
///
/// # Errors
/// If the socket cannot be created, filtered or bound.
pub fn open_socket(neighbours: Neighbours, interface: u32) -> io::Result<OwnedFd> {
    match neighbours {
        Neighbours::V4 => open_packet_socket(libc::ETH_P_ARP, &mut [], interface),
        Neighbours::V6 => open_packet_socket(libc::ETH_P_IPV6, &mut ndp_filter(), interface),
    }
}

/// Opens a raw packet socket that receives only the TCP SYN segments of this address's family.
///
/// # Errors
/// If the socket cannot be created, filtered or bound.
pub fn open_syn_socket(address: IpAddr, interface: u32) -> io::Result<OwnedFd> {
    // The offsets of the protocol number and of TCP's flags in a frame without IP options.
    match address {
        IpAddr::V4(_) => open_packet_socket(libc::ETH_P_IP, &mut syn_filter(23, 47), interface),
        IpAddr::V6(_) => open_packet_socket(libc::ETH_P_IPV6, &mut syn_filter(20, 67), interface),
    }
}

fn open_packet_socket(
    protocol: libc::c_int,
    filter: &mut [libc::sock_filter],
    interface: u32,
) -> io::Result<OwnedFd> {
    let protocol = u16::try_from(protocol).expect("it has 16 bits").to_be();
    let kind = libc::SOCK_RAW | libc::SOCK_CLOEXEC | libc::SOCK_NONBLOCK;
    // With protocol 0 the socket receives nothing until it is bound. Rebinding a socket that already receives takes 10 ms or more.
    // SAFETY: integers only; the result is a new descriptor that nobody else owns.
    let socket = Errno::result(unsafe { libc::socket(libc::AF_PACKET, kind, 0) })?;
    // SAFETY: as above.
    let socket = unsafe { OwnedFd::from_raw_fd(socket) };
    if !filter.is_empty() {
        attach_filter(&socket, filter)?;
    }
    let place = libc::sockaddr_ll {
        sll_family: u16::try_from(libc::AF_PACKET).expect("a small constant"),
        sll_protocol: protocol,
        sll_ifindex: interface.cast_signed(),
        sll_hatype: 0,
        sll_pkttype: 0,
        sll_halen: 0,
        sll_addr: [0; 8],
    };
    let length = libc::socklen_t::try_from(size_of_val(&place)).expect("a small structure");
    // SAFETY: the address is that long and outlives the call.
    Errno::result(unsafe { libc::bind(socket.as_raw_fd(), (&raw const place).cast(), length) })?;
    Ok(socket)
}

/// An instruction of a BPF filter, with the numbers of instructions that it skips if its condition is true and false.
fn step(code: u16, jt: u8, jf: u8, k: u32) -> libc::sock_filter {
    libc::sock_filter { code, jt, jf, k }
}

/// Passes only NDP. Otherwise all of the host's IPv6 traffic would wake the holder.
fn ndp_filter() -> [libc::sock_filter; 7] {
    const NEXT_HEADER: u32 = 20;
    const ICMP_TYPE: u32 = 54;
    [
        step(LOAD_BYTE, 0, 0, NEXT_HEADER),
        step(IF_EQUAL, 0, 4, frame::ICMPV6.into()),
        step(LOAD_BYTE, 0, 0, ICMP_TYPE),
        step(IF_EQUAL, 1, 0, frame::SOLICITATION.into()),
        step(IF_EQUAL, 0, 1, frame::ADVERTISEMENT.into()),
        step(RETURN, 0, 0, u32::MAX),
        step(RETURN, 0, 0, 0),
    ]
}

fn syn_filter(protocol_offset: u32, flags_offset: u32) -> [libc::sock_filter; 6] {
    [
        step(LOAD_BYTE, 0, 0, protocol_offset),
        step(IF_EQUAL, 0, 3, segment::TCP.into()),
        step(LOAD_BYTE, 0, 0, flags_offset),
        step(IF_ANY_BIT, 0, 1, segment::SYN.into()),
        step(RETURN, 0, 0, u32::MAX),
        step(RETURN, 0, 0, 0),
    ]
}

fn attach_filter(socket: &OwnedFd, steps: &mut [libc::sock_filter]) -> io::Result<()> {
    let len = u16::try_from(steps.len()).expect("a short filter");
    let program = libc::sock_fprog { len, filter: steps.as_mut_ptr() };
    let length = libc::socklen_t::try_from(size_of::<libc::sock_fprog>()).expect("a small structure");
    // SAFETY: the program and its instructions outlive the call, which copies them.
    let attached = unsafe {
        libc::setsockopt(
            socket.as_raw_fd(),
            libc::SOL_SOCKET,
            libc::SO_ATTACH_FILTER,
            (&raw const program).cast(),
            length,
        )
    };
    Ok(Errno::result(attached).map(drop)?)
}
