//! The TCP segments that end or redirect the connections of a virtual IP.

use std::net::{IpAddr, SocketAddr};

use super::frame::{Mac, checksum};

/// The protocol number.
pub(crate) const TCP: u8 = 6;
// The flags.
pub(super) const SYN: u8 = 2;
pub(crate) const RST: u8 = 4;
const ACK: u8 = 16;
const HOPS: u8 = 64;
const TCP_BYTES: u8 = 20;
const ETHERNET_BYTES: usize = 14;

/// Builds a reset. The peer accepts only the sequence number that it expects.
pub(crate) fn reset(from: SocketAddr, to: SocketAddr, sequence_number: u32) -> Vec<u8> {
    packet(from, to, sequence_number, RST)
}

/// Builds a tickle ACK. Its sequence number is wrong, so the peer responds with an acknowledgement. A host that does not know the
/// connection resets it then.
#[must_use]
pub fn tickle(from: SocketAddr, to: SocketAddr) -> Vec<u8> {
    packet(from, to, 0, ACK)
}

/// Builds an IP packet for a raw socket. The kernel completes the header of IPv4.
fn packet(from: SocketAddr, to: SocketAddr, sequence_number: u32, flags: u8) -> Vec<u8> {
    let octets = |address: SocketAddr| match address.ip() {
        IpAddr::V4(ip) => ip.octets().to_vec(),
        IpAddr::V6(ip) => ip.octets().to_vec(),
    };
    let addresses = [octets(from), octets(to)].concat();
    let ports = [from.port(), to.port()].map(u16::to_be_bytes);
    let start =
        [ports.as_flattened(), &sequence_number.to_be_bytes(), &[0; 4], &[TCP_BYTES << 2, flags, 0, 0]]
            .concat();
    // The pseudo-headers of both versions have the same sum.
    let sum = checksum(&[&addresses[..], &[0, TCP, 0, TCP_BYTES], &start].concat());
    let header: &[u8] = if from.is_ipv4() {
        &[0x45, 0, 0, 0, 0, 0, 0, 0, HOPS, TCP, 0, 0]
    } else {
        &[0x60, 0, 0, 0, 0, TCP_BYTES, TCP, HOPS]
    };
    [header, &addresses, &start, &sum.to_be_bytes(), &[0; 2]].concat()
}

/// The Ethernet frame with which a client opens a connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Syn(Vec<u8>);

impl Syn {
    /// Parses a frame for this address and MAC address. A SYN with data is ignored, because a server may have processed the data.
    #[must_use]
    pub fn read(frame: &[u8], address: IpAddr, own: Mac) -> Option<Self> {
        let (ethernet, packet) = frame.split_at_checked(ETHERNET_BYTES)?;
        let length_at =
            |offset: usize| Some(usize::from(u16::from_be_bytes(*packet.get(offset..)?.first_chunk()?)));
        let (addresses, header_bytes, packet_bytes) = match address {
            IpAddr::V4(v4) if packet.first() == Some(&0x45) && packet.get(9) == Some(&TCP) => {
                (packet.get(12..20).filter(|both| both.ends_with(&v4.octets()))?, 20, length_at(2)?)
            }
            IpAddr::V6(v6) if packet.get(6) == Some(&TCP) => {
                (packet.get(8..40).filter(|both| both.ends_with(&v6.octets()))?, 40, 40 + length_at(4)?)
            }
            _ => return None,
        };
        let mut tcp = packet.get(header_bytes..packet_bytes)?.to_vec();
        let tcp_bytes = (tcp.get(12)? >> 4) * 4;
        let has_only_header = tcp_bytes >= TCP_BYTES && usize::from(tcp_bytes) == tcp.len();
        if !ethernet.starts_with(&own) || !has_only_header || tcp[13] & (SYN | ACK | RST) != SYN {
            return None;
        }

        // A virtual interface delivers frames whose checksum was left to the hardware.
        tcp[16..18].fill(0);
        let sum = checksum(&[addresses, &[0, TCP, 0, tcp_bytes], &tcp].concat());
        tcp[16..18].copy_from_slice(&sum.to_be_bytes());
        Some(Self([ethernet, &packet[..header_bytes], &tcp].concat()))
    }

    /// The same frame, sent from its first recipient to another MAC address.
    #[must_use]
    pub fn redirected(&self, to: Mac) -> Vec<u8> {
        [&to, &self.0[..6], &self.0[12..]].concat()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OWN: Mac = [2, 0, 0, 0, 0, 1];
    const NEXT: Mac = [2, 0, 0, 0, 0, 2];

    fn frame(client: SocketAddr, server: SocketAddr, flags: u8, data: &[u8]) -> Vec<u8> {
        let mut packet = [&packet(client, server, 7, flags), data].concat();
        let (offset, uncounted) = if server.is_ipv4() { (3, 0) } else { (5, 40) };
        packet[offset] = u8::try_from(packet.len() - uncounted).unwrap();
        [&OWN[..], &[9; 6], &[8, 0], &packet].concat()
    }

    #[test]
    fn only_a_whole_syn_without_data_for_this_host_is_redirected() {
        for pair in [["192.0.2.7:40000", "192.0.2.50:443"], ["[2001:db8::7]:40000", "[2001:db8::50]:443"]] {
            let [client, server] = pair.map(|text| text.parse::<SocketAddr>().unwrap());
            let read = |frame: &[u8]| Syn::read(frame, server.ip(), OWN);
            let syn = frame(client, server, SYN, &[]);

            let mut received = syn.clone();
            received[syn.len() - 4] ^= 1;
            received.extend([0; 6]);
            assert_eq!(read(&received).unwrap().redirected(NEXT), [&NEXT, &OWN, &syn[12..]].concat());

            assert!((0..syn.len()).all(|end| read(&syn[..end]).is_none()));
            assert_eq!(read(&frame(client, server, SYN, b"POST")), None);
            assert_eq!(read(&frame(client, server, SYN | ACK, &[])), None);
            assert_eq!(read(&frame(server, client, SYN, &[])), None);
            assert_eq!(Syn::read(&syn, server.ip(), NEXT), None);
        }
    }
}
