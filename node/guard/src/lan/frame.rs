//! Builds and parses address resolution frames: ARP for IPv4, and neighbour discovery (NDP) for IPv6.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// A MAC address.
pub type Mac = [u8; 6];

/// A buffer size that is sufficient for these frames.
pub const BYTES_MAX: usize = 256;

const BROADCAST_MAC: Mac = [0xff; 6];
const ZERO_MAC: Mac = [0; 6];
const ARP: [u8; 2] = [0x08, 0x06];
const IPV6: [u8; 2] = [0x86, 0xdd];
/// Ethernet and IPv4, with addresses of 6 and 4 bytes.
const ARP_HEAD: [u8; 6] = [0, 1, 8, 0, 6, 4];
const REQUEST: u8 = 1;
const REPLY: u8 = 2;
pub(super) const ICMPV6: u8 = 58;
/// The hop limit that NDP requires. A packet with a lower one did not originate on this link.
const HOPS: u8 = 255;
pub(super) const SOLICITATION: u8 = 135;
pub(super) const ADVERTISEMENT: u8 = 136;
/// Advertisement flags: it responds to a solicitation, and it overrides cached entries.
const SOLICITED: u8 = 0x40;
const OVERRIDE: u8 = 0x20;
const OWN_MAC: [u8; 2] = [2, 1];
/// The option of a solicitation that carries the sender's MAC address.
const SOURCE_MAC: [u8; 2] = [1, 1];
const ALL_NODES: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1);

/// The meaning of a received frame for one IP address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NeighbourMessage {
    /// An ARP request or neighbour solicitation for the address.
    Request {
        /// The sender's MAC address.
        by: Mac,
        /// The sender's IP address. Unspecified if the sender is probing for duplicates before taking the address.
        from: IpAddr,
    },
    /// The sender claims to have the address.
    Claim {
        /// The sender's MAC address.
        by: Mac,
    },
}

/// Formats a MAC address as colon-separated hexadecimal.
pub fn text(mac: Mac) -> String {
    mac.map(|byte| format!("{byte:02x}")).join(":")
}

/// Parses a frame. Returns `None` if it does not concern `address`, or was sent from one of the `own` MAC addresses.
pub fn read(frame: &[u8], address: IpAddr, own: &[Mac]) -> Option<NeighbourMessage> {
    let kind = frame.get(12..14)?;
    let payload = frame.get(14..)?;
    let message = match address {
        IpAddr::V4(address) if kind == ARP => read_arp(payload, address),
        IpAddr::V6(address) if kind == IPV6 => read_ndp(frame.get(6..12)?.try_into().ok()?, payload, address),
        IpAddr::V4(_) | IpAddr::V6(_) => None,
    };
    message.filter(|message| match message {
        NeighbourMessage::Request { by, .. } | NeighbourMessage::Claim { by } => !own.contains(by),
    })
}

fn read_arp(arp: &[u8], address: Ipv4Addr) -> Option<NeighbourMessage> {
    let by = arp.get(8..14)?.try_into().ok()?;
    let from = arp.get(14..18)?;
    let about = arp.get(24..28)?;
    if arp.get(..6)? != ARP_HEAD {
        return None;
    }
    if from == address.octets() {
        return Some(NeighbourMessage::Claim { by });
    }
    let from = <[u8; 4]>::try_from(from).ok()?;
    let is_asked = arp.get(6..8)? == [0, REQUEST] && about == address.octets();
    is_asked.then_some(NeighbourMessage::Request { by, from: from.into() })
}

fn read_ndp(by: Mac, packet: &[u8], address: Ipv6Addr) -> Option<NeighbourMessage> {
    let (header, icmp) = packet.split_at_checked(40)?;
    let is_of_this_link = header.get(6..8)? == [ICMPV6, HOPS];
    if !is_of_this_link || icmp.get(8..24)? != address.octets() {
        return None;
    }
    match *icmp.first()? {
        SOLICITATION => {
            let from = <[u8; 16]>::try_from(header.get(8..24)?).ok()?;
            Some(NeighbourMessage::Request { by, from: from.into() })
        }
        ADVERTISEMENT => Some(NeighbourMessage::Claim { by }),
        _ => None,
    }
}

/// Builds a duplicate address probe, which asks for the address without claiming it.
pub fn question(address: IpAddr, own: Mac) -> Vec<u8> {
    match address {
        IpAddr::V4(address) => arp(BROADCAST_MAC, REQUEST, (own, Ipv4Addr::UNSPECIFIED), (ZERO_MAC, address)),
        IpAddr::V6(address) => {
            let group = group_of(address);
            ndp((own, Ipv6Addr::UNSPECIFIED), (mac_of(group), group), &solicitation(address))
        }
    }
}

/// Builds a request that resolves `target`, with `source` as the sender's address. Both must be of one family.
pub fn request(target: IpAddr, own: Mac, source: IpAddr) -> Vec<u8> {
    match (target, source) {
        (IpAddr::V4(target), IpAddr::V4(source)) => {
            arp(BROADCAST_MAC, REQUEST, (own, source), (ZERO_MAC, target))
        }
        (IpAddr::V6(target), IpAddr::V6(source)) => {
            let group = group_of(target);
            let body = [&solicitation(target)[..], &SOURCE_MAC, &own].concat();
            ndp((own, source), (mac_of(group), group), &body)
        }
        _ => question(target, own),
    }
}

/// Builds a gratuitous ARP or an unsolicited neighbour advertisement for the address.
pub fn claim(address: IpAddr, own: Mac) -> Vec<u8> {
    match address {
        IpAddr::V4(address) => arp(BROADCAST_MAC, REQUEST, (own, address), (ZERO_MAC, address)),
        IpAddr::V6(address) => {
            let body = advertisement(address, own, OVERRIDE);
            ndp((own, address), (mac_of(ALL_NODES), ALL_NODES), &body)
        }
    }
}

/// Builds the reply to a request from the MAC address `by` and the IP address `from`.
pub fn answer(address: IpAddr, own: Mac, by: Mac, from: IpAddr) -> Vec<u8> {
    match (address, from) {
        (IpAddr::V4(address), IpAddr::V4(from)) => arp(by, REPLY, (own, address), (by, from)),
        (IpAddr::V6(address), IpAddr::V6(from)) if !from.is_unspecified() => {
            ndp((own, address), (by, from), &advertisement(address, own, SOLICITED | OVERRIDE))
        }
        // A sender that has no IPv6 address yet is answered by multicast to all nodes.
        _ => claim(address, own),
    }
}

fn arp(to: Mac, act: u8, from: (Mac, Ipv4Addr), about: (Mac, Ipv4Addr)) -> Vec<u8> {
    let parts: [&[u8]; 9] =
        [&to, &from.0, &ARP, &ARP_HEAD, &[0, act], &from.0, &from.1.octets(), &about.0, &about.1.octets()];
    parts.concat()
}

fn solicitation(address: Ipv6Addr) -> Vec<u8> {
    [&[SOLICITATION, 0, 0, 0, 0, 0, 0, 0][..], &address.octets()].concat()
}

fn advertisement(address: Ipv6Addr, own: Mac, flags: u8) -> Vec<u8> {
    [&[ADVERTISEMENT, 0, 0, 0, flags, 0, 0, 0][..], &address.octets(), &OWN_MAC, &own].concat()
}

/// Returns the solicited-node multicast group of an address.
pub fn group_of(address: Ipv6Addr) -> Ipv6Addr {
    let [.., a, b, c] = address.octets();
    Ipv6Addr::from([0xff, 2, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1, 0xff, a, b, c])
}

fn mac_of(group: Ipv6Addr) -> Mac {
    let [.., a, b, c, d] = group.octets();
    [0x33, 0x33, a, b, c, d]
}

fn ndp(from: (Mac, Ipv6Addr), to: (Mac, Ipv6Addr), icmp: &[u8]) -> Vec<u8> {
    let length = u8::try_from(icmp.len()).unwrap_or(u8::MAX);
    let source = from.1.octets();
    let target = to.1.octets();
    let counted = [&source[..], &target, &[0, 0, 0, length, 0, 0, 0, ICMPV6], icmp].concat();
    let [high, low] = checksum(&counted).to_be_bytes();
    let (head, rest) = icmp.split_at(2);
    let parts: [&[u8]; 9] = [
        &to.0,
        &from.0,
        &IPV6,
        &[0x60, 0, 0, 0, 0, length, ICMPV6, HOPS],
        &source,
        &target,
        head,
        &[high, low],
        rest.get(2..).unwrap_or_default(),
    ];
    parts.concat()
}

/// Computes the Internet checksum of an even number of bytes.
pub(crate) fn checksum(bytes: &[u8]) -> u16 {
    let words = bytes.chunks_exact(2).filter_map(|pair| pair.try_into().ok());
    let mut sum: u32 = words.map(|pair| u32::from(u16::from_be_bytes(pair))).sum();
    while sum > 0xffff {
        sum = (sum & 0xffff) + (sum >> 16);
    }
    !u16::try_from(sum).unwrap_or(u16::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    const OWN: Mac = [2, 0, 0, 0, 0, 1];
    const OTHER: Mac = [2, 0, 0, 0, 0, 9];

    fn addresses() -> [(IpAddr, IpAddr); 2] {
        [("10.0.0.50", "10.0.0.9"), ("fd00::50", "fd00::9")]
            .map(|(own, other)| (own.parse().unwrap(), other.parse().unwrap()))
    }

    #[test]
    fn arp_and_ndp_frames_round_trip() {
        for (address, neighbour) in addresses() {
            let parse = |frame: Vec<u8>| read(&frame, address, &[OWN]);
            let unspecified = if address.is_ipv4() {
                Ipv4Addr::UNSPECIFIED.into()
            } else {
                IpAddr::from(Ipv6Addr::UNSPECIFIED)
            };
            assert_eq!(
                parse(question(address, OTHER)),
                Some(NeighbourMessage::Request { by: OTHER, from: unspecified })
            );
            assert_eq!(parse(claim(address, OTHER)), Some(NeighbourMessage::Claim { by: OTHER }));
            assert_eq!(
                parse(answer(address, OTHER, OWN, neighbour)),
                Some(NeighbourMessage::Claim { by: OTHER })
            );
            assert_eq!(
                parse(answer(address, OTHER, OWN, unspecified)),
                Some(NeighbourMessage::Claim { by: OTHER })
            );
            assert_eq!(parse(claim(address, OWN)), None, "its own words");
            let second_card = read(&claim(address, OTHER), address, &[OWN, OTHER]);
            assert_eq!(second_card, None, "the kernel answers on each interface in the network");
            assert_eq!(parse(claim(neighbour, OTHER)), None, "another address");
        }
    }

    #[test]
    fn frames_match_the_arp_and_ndp_standards() {
        let arp = answer("10.0.0.50".parse().unwrap(), OWN, OTHER, "10.0.0.9".parse().unwrap());
        let expected = [
            2, 0, 0, 0, 0, 9, 2, 0, 0, 0, 0, 1, 8, 6, 0, 1, 8, 0, 6, 4, 0, 2, 2, 0, 0, 0, 0, 1, 10, 0, 0, 50,
            2, 0, 0, 0, 0, 9, 10, 0, 0, 9,
        ];
        assert_eq!(arp, expected);
        let ndp = question("fd00::50".parse().unwrap(), OWN);
        assert_eq!(ndp.len(), 14 + 40 + 24);
        assert_eq!(ndp[..6], [0x33, 0x33, 0xff, 0, 0, 0x50]);
        // A message that includes its correct checksum sums to zero.
        let counted = [&ndp[22..54], &[0, 0, 0, 24, 0, 0, 0, ICMPV6], &ndp[54..]].concat();
        assert_eq!(checksum(&counted), 0);
    }

    #[test]
    fn truncated_and_routed_frames_are_ignored() {
        for (address, _) in addresses() {
            let frame = claim(address, OTHER);
            for end in 0..frame.len().min(14 + 40 + 24) {
                assert_eq!(read(&frame[..end], address, &[OWN]), None, "{end}");
            }
        }
        let address = "fd00::50".parse().unwrap();
        let mut routed = claim(address, OTHER);
        routed[21] = 64;
        assert_eq!(read(&routed, address, &[OWN]), None);
    }
}
