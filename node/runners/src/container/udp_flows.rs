//! Makes the kernel forget the UDP flows to a container's published ports.
//!
//! Connection tracking translates a flow's destination once, at its first packet. A client that keeps its socket would go on sending
//! to the previous container's address, or to the host itself, for as long as it keeps sending.

use std::io;
use std::net::IpAddr;
use std::os::fd::{AsRawFd, OwnedFd};

use nix::ifaddrs::getifaddrs;
use nix::sys::socket::{AddressFamily, MsgFlags, SockFlag, SockProtocol, SockType, recv, send, socket};
use serde_json::Value;

// From linux/netlink.h and linux/netfilter/nfnetlink_conntrack.h.
const NLMSG_ERROR: u16 = 2;
const NLMSG_DONE: u16 = 3;
const NLM_F_REQUEST: u16 = 1;
const NLM_F_DUMP: u16 = 0x300;
const NLA_F_NESTED: u16 = 0x8000;
const NLA_TYPE_MASK: u16 = 0x3fff;
const CT_GET: u16 = 0x101;
const CT_DELETE: u16 = 0x102;
const CTA_TUPLE_ORIG: u16 = 1;
const CTA_TUPLE_REPLY: u16 = 2;
const CTA_ZONE: u16 = 18;
const CTA_TUPLE_IP: u16 = 1;
const CTA_TUPLE_PROTO: u16 = 2;
/// Each for IPv4 and IPv6.
const CTA_IP_SRC: [u16; 2] = [1, 3];
const CTA_IP_DST: [u16; 2] = [2, 4];
const CTA_PROTO_NUM: u16 = 1;
const CTA_PROTO_DST_PORT: u16 = 3;
const UDP: u8 = 17;
/// `nlmsghdr`, `nfgenmsg` and `nlattr`.
const HEADER_BYTES: usize = 16;
const FAMILY_BYTES: usize = 4;
const ATTRIBUTE_BYTES: usize = 4;
/// The kernel sends a dump in parts of at most 32 KiB.
const PART_BYTES: usize = 64 << 10;

/// A published UDP port, on one address of the host or on all.
pub(super) type Published = (Option<IpAddr>, u16);

/// The UDP ports in a container's description.
pub(super) fn published(container: &Value) -> Vec<Published> {
    let bindings = container["HostConfig"]["PortBindings"].as_object().into_iter().flatten();
    let udp = bindings.filter(|(inside, _)| inside.ends_with("/udp"));
    let port = |outside: &Value| {
        let address = outside["HostIp"].as_str().and_then(|text| text.parse::<IpAddr>().ok());
        Some((
            address.filter(|address| !address.is_unspecified()),
            outside["HostPort"].as_str()?.parse().ok()?,
        ))
    };
    udp.filter_map(|(_, outside)| outside.as_array()).flatten().filter_map(port).collect()
}

/// Deletes the flows to these ports. Call it once the engine forwards them to the new container.
pub(super) fn forget(ports: &[Published]) -> io::Result<()> {
    let own = getifaddrs()?.filter_map(|interface| {
        let address = interface.address?;
        let v4 = address.as_sockaddr_in().map(|v4| IpAddr::from(v4.ip()));
        v4.or_else(|| address.as_sockaddr_in6().map(|v6| IpAddr::from(v6.ip())))
    });
    let own: Vec<IpAddr> = own.collect();
    let protocol = SockProtocol::NetlinkNetFilter;
    let kernel = socket(AddressFamily::Netlink, SockType::Raw, SockFlag::SOCK_CLOEXEC, protocol)?;
    let mut deletions = Vec::new();
    dump(&kernel, |flow| deletions.extend(deletion(flow, ports, &own)))?;
    // The kernel handles each within the call. It answers only for a flow that has expired meanwhile.
    deletions.iter().try_for_each(|body| request(&kernel, CT_DELETE, 0, body))
}

/// The request that deletes this flow, if it leads to one of the ports.
fn deletion(flow: &[u8], ports: &[Published], own: &[IpAddr]) -> Option<Vec<u8>> {
    let (family, attributes) = flow.split_at_checked(FAMILY_BYTES)?;
    let original = attribute(attributes, CTA_TUPLE_ORIG)?;
    let reply = attribute(attributes, CTA_TUPLE_REPLY)?;
    let is_own = |address: IpAddr| address.is_loopback() || own.contains(&address);
    let is_published = |(to, port): (IpAddr, u16)| {
        ports.iter().any(|(only, published)| *published == port && only.is_none_or(|only| only == to))
    };
    let (to, port) = destination(original)?;
    let is_translated = address(reply, CTA_IP_SRC)? != to;
    // This host and its containers may be clients of the same port elsewhere.
    let is_inbound = (is_translated || is_own(to)) && is_published((to, port));
    // A late response, as from Docker's proxy, begins a flow in the other direction. The client's datagrams then count as its
    // replies, and are never translated.
    let is_reversed = destination(reply).is_some_and(|back| is_own(back.0) && is_published(back));
    if attribute(attribute(original, CTA_TUPLE_PROTO)?, CTA_PROTO_NUM)? != [UDP]
        || !(is_inbound || is_reversed)
    {
        return None;
    }
    let mut body = [family, &encoded(CTA_TUPLE_ORIG | NLA_F_NESTED, original)?].concat();
    if let Some(zone) = attribute(attributes, CTA_ZONE) {
        body.extend(encoded(CTA_ZONE, zone)?);
    }
    Some(body)
}

/// Calls `each` with every tracked flow of every address family.
fn dump(kernel: &OwnedFd, mut each: impl FnMut(&[u8])) -> io::Result<()> {
    request(kernel, CT_GET, NLM_F_DUMP, &[0; FAMILY_BYTES])?;
    let malformed = || io::Error::other("the kernel's response is malformed");
    let mut part = vec![0; PART_BYTES];
    loop {
        let length = recv(kernel.as_raw_fd(), &mut part, MsgFlags::empty())?;
        let mut rest = part.get(..length).unwrap_or_default();
        while let Some(&[a, b, c, d, e, f]) = rest.first_chunk() {
            let length = usize::try_from(u32::from_ne_bytes([a, b, c, d])).map_err(|_| malformed())?;
            let body = rest.get(HEADER_BYTES..length).ok_or_else(malformed)?;
            match u16::from_ne_bytes([e, f]) {
                NLMSG_DONE => return Ok(()),
                NLMSG_ERROR => {
                    let code = i32::from_ne_bytes(*body.first_chunk().ok_or_else(malformed)?);
                    return Err(io::Error::from_raw_os_error(code.saturating_neg()));
                }
                _ => each(body),
            }
            rest = rest.get(length.next_multiple_of(4)..).unwrap_or_default();
        }
    }
}

fn request(kernel: &OwnedFd, kind: u16, flags: u16, body: &[u8]) -> io::Result<()> {
    let length = u32::try_from(HEADER_BYTES + body.len()).map_err(io::Error::other)?.to_ne_bytes();
    let message = [&length[..], &kind.to_ne_bytes(), &(NLM_F_REQUEST | flags).to_ne_bytes(), &[0; 8], body];
    send(kernel.as_raw_fd(), &message.concat(), MsgFlags::empty())?;
    Ok(())
}

/// The value of the first attribute of this type.
fn attribute(mut attributes: &[u8], wanted: u16) -> Option<&[u8]> {
    loop {
        let &[a, b, c, d] = attributes.first_chunk()?;
        let length = usize::from(u16::from_ne_bytes([a, b]));
        let value = attributes.get(ATTRIBUTE_BYTES..length)?;
        if u16::from_ne_bytes([c, d]) & NLA_TYPE_MASK == wanted {
            return Some(value);
        }
        attributes = attributes.get(length.next_multiple_of(4)..)?;
    }
}

fn encoded(kind: u16, value: &[u8]) -> Option<Vec<u8>> {
    let length = u16::try_from(ATTRIBUTE_BYTES + value.len()).ok()?;
    let mut bytes = [&length.to_ne_bytes()[..], &kind.to_ne_bytes(), value].concat();
    bytes.resize(bytes.len().next_multiple_of(4), 0);
    Some(bytes)
}

fn destination(tuple: &[u8]) -> Option<(IpAddr, u16)> {
    let port = attribute(attribute(tuple, CTA_TUPLE_PROTO)?, CTA_PROTO_DST_PORT)?;
    Some((address(tuple, CTA_IP_DST)?, u16::from_be_bytes(port.try_into().ok()?)))
}

fn address(tuple: &[u8], [v4, v6]: [u16; 2]) -> Option<IpAddr> {
    let addresses = attribute(tuple, CTA_TUPLE_IP)?;
    match attribute(addresses, v4) {
        Some(bytes) => <[u8; 4]>::try_from(bytes).ok().map(IpAddr::from),
        None => <[u8; 16]>::try_from(attribute(addresses, v6)?).ok().map(IpAddr::from),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOST: [u8; 4] = [10, 0, 0, 1];
    const OTHER: [u8; 4] = [10, 0, 0, 9];

    fn flow(protocol: u8, to: [u8; 4], port: u16, answered_by: [u8; 4]) -> Vec<u8> {
        let of = |kind, value: &[u8]| encoded(kind, value).unwrap();
        let transport =
            [of(CTA_PROTO_NUM, &[protocol]), of(CTA_PROTO_DST_PORT, &port.to_be_bytes())].concat();
        let original = [of(CTA_TUPLE_IP, &of(CTA_IP_DST[0], &to)), of(CTA_TUPLE_PROTO, &transport)].concat();
        let reply = of(CTA_TUPLE_IP, &of(CTA_IP_SRC[0], &answered_by));
        [vec![2, 0, 0, 0], of(CTA_TUPLE_ORIG, &original), of(CTA_TUPLE_REPLY, &reply)].concat()
    }

    #[test]
    fn only_inbound_flows_to_published_udp_ports_are_deleted() {
        let ports = [(None, 53), (Some(IpAddr::from([127, 0, 0, 1])), 54)];
        let is_deleted = |flow: Vec<u8>| deletion(&flow, &ports, &[HOST.into()]).is_some();
        assert!(is_deleted(flow(UDP, HOST, 53, [10, 88, 0, 2])), "to the previous container");
        assert!(is_deleted(flow(UDP, HOST, 53, HOST)), "begun while no container ran");
        assert!(!is_deleted(flow(UDP, OTHER, 53, OTHER)), "this host's own query");
        assert!(!is_deleted(flow(UDP, HOST, 54, HOST)), "published on another address");
        assert!(!is_deleted(flow(UDP, HOST, 55, HOST)) && !is_deleted(flow(6, HOST, 53, HOST)));
    }

    #[test]
    fn a_flow_that_began_with_a_response_from_a_published_port_is_deleted() {
        let of = |kind, value: &[u8]| encoded(kind, value).unwrap();
        let tuple = |from: [u8; 4], to: [u8; 4], port: u16| {
            let addresses = [of(CTA_IP_SRC[0], &from), of(CTA_IP_DST[0], &to)].concat();
            let transport = [of(CTA_PROTO_NUM, &[UDP]), of(CTA_PROTO_DST_PORT, &port.to_be_bytes())].concat();
            [of(CTA_TUPLE_IP, &addresses), of(CTA_TUPLE_PROTO, &transport)].concat()
        };
        let is_deleted = |from, source_port| {
            let (original, reply) = (tuple(from, OTHER, 40_053), tuple(OTHER, from, source_port));
            let flow =
                [vec![2, 0, 0, 0], of(CTA_TUPLE_ORIG, &original), of(CTA_TUPLE_REPLY, &reply)].concat();
            deletion(&flow, &[(None, 53)], &[HOST.into()]).is_some()
        };
        assert!(is_deleted(HOST, 53));
        assert!(!is_deleted(HOST, 54) && !is_deleted([10, 0, 0, 7], 53));
    }
}
