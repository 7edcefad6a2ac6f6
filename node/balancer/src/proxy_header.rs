//! The header of the PROXY protocol, version 2, which tells a server the address of its client.

use std::net::{IpAddr, Ipv6Addr, SocketAddr};

const SIGNATURE: &[u8; 12] = b"\r\n\r\n\0\r\nQUIT\n";
const VERSION_2_PROXY: u8 = 0x21;
const TCP_OVER_IPV4: u8 = 0x11;
const TCP_OVER_IPV6: u8 = 0x21;

/// Encodes the header of a connection from `client` to `local`.
#[must_use]
pub fn encode(client: SocketAddr, local: SocketAddr) -> Vec<u8> {
    let (family, length, addresses) = match (client.ip().to_canonical(), local.ip().to_canonical()) {
        (IpAddr::V4(from), IpAddr::V4(to)) => (TCP_OVER_IPV4, 12, [from.octets(), to.octets()].concat()),
        (from, to) => (TCP_OVER_IPV6, 36, [as_v6(from).octets(), as_v6(to).octets()].concat()),
    };
    let ports = [client.port().to_be_bytes(), local.port().to_be_bytes()];
    [SIGNATURE.as_slice(), &[VERSION_2_PROXY, family, 0, length], &addresses, ports.as_flattened()].concat()
}

fn as_v6(address: IpAddr) -> Ipv6Addr {
    match address {
        IpAddr::V4(address) => address.to_ipv6_mapped(),
        IpAddr::V6(address) => address,
    }
}
