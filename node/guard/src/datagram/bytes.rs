//! Encoding and decoding of datagram fields.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use muster_core::id::{Epoch, MembershipId, NodeId, Revision};
use muster_core::lease::membership::MAX_CONFIGS;
use muster_core::lease::message::{MAX_ADDRESSES, MAX_LISTED};
use muster_core::lease::{AckTerms, LeaseReport, ListVersion, Membership, VoterAddresses, VoterList};

use super::DatagramError;

/// Reads fields from the front of a byte slice.
pub(super) struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    pub(super) fn new(bytes: &'a [u8]) -> Self {
        Self(bytes)
    }

    fn take<const N: usize>(&mut self) -> Result<[u8; N], DatagramError> {
        let (head, rest) = self.0.split_first_chunk::<N>().ok_or(DatagramError::Malformed)?;
        self.0 = rest;
        Ok(*head)
    }

    fn u8(&mut self) -> Result<u8, DatagramError> {
        Ok(self.take::<1>()?[0])
    }

    fn u32(&mut self) -> Result<u32, DatagramError> {
        Ok(u32::from_be_bytes(self.take()?))
    }

    pub(super) fn u64(&mut self) -> Result<u64, DatagramError> {
        Ok(u64::from_be_bytes(self.take()?))
    }

    pub(super) fn u128(&mut self) -> Result<u128, DatagramError> {
        Ok(u128::from_be_bytes(self.take()?))
    }

    pub(super) fn flag(&mut self) -> Result<bool, DatagramError> {
        Ok(self.u8()? & 1 == 1)
    }

    pub(super) fn version(&mut self) -> Result<ListVersion, DatagramError> {
        Ok(ListVersion { membership: MembershipId(self.u64()?), addresses: Revision(self.u64()?) })
    }

    /// Reads a heartbeat's lease report.
    pub(super) fn lease_report(&mut self) -> Result<Option<LeaseReport>, DatagramError> {
        if self.0.is_empty() || !self.flag()? {
            return Ok(None);
        }
        Ok(Some(LeaseReport { epoch: Epoch(self.u64()?), remaining_ms: self.u32()? }))
    }

    /// Reads an ack's lease terms. An ack of epoch 0 has none.
    pub(super) fn terms(&mut self) -> Result<Option<AckTerms>, DatagramError> {
        if self.0.is_empty() {
            return Ok(None);
        }
        let terms = AckTerms {
            epoch: Epoch(self.u64()?),
            grant_ms: self.u32()?,
            limit_ms: self.u32()?,
            heartbeat_ms: self.u32()?,
            kill_budget_ms: self.u32()?,
        };
        if terms.heartbeat_ms == 0 { Err(DatagramError::Malformed) } else { Ok(Some(terms)) }
    }

    /// Reads a voter list: the version, the numbers of voter sets and voters, then each voter with a bit mask of its sets and its
    /// addresses.
    pub(super) fn list(&mut self) -> Result<VoterList, DatagramError> {
        let version = self.version()?;
        let sets = usize::from(self.u8()?);
        let count = usize::from(self.u8()?);
        if sets > MAX_CONFIGS || count > MAX_LISTED {
            return Err(DatagramError::Malformed);
        }
        let membership = Membership { id: version.membership, configs: vec![BTreeSet::new(); sets] };
        let mut list = VoterList { membership, addresses_revision: version.addresses, voters: Vec::new() };
        for _ in 0..count {
            let node = NodeId(self.u64()?);
            let bits = self.u8()?;
            let addresses = usize::from(self.u8()?);
            for (index, set) in list.membership.configs.iter_mut().enumerate() {
                if bits & (1 << index) != 0 {
                    set.insert(node);
                }
            }
            if addresses > MAX_ADDRESSES {
                return Err(DatagramError::Malformed);
            }
            let addresses = (0..addresses).map(|_| self.address()).collect::<Result<_, _>>()?;
            list.voters.push(VoterAddresses { node, addresses });
        }
        if list.is_well_formed() { Ok(list) } else { Err(DatagramError::Malformed) }
    }

    fn address(&mut self) -> Result<SocketAddr, DatagramError> {
        let ip = match self.u8()? {
            4 => IpAddr::V4(Ipv4Addr::from(self.take::<4>()?)),
            6 => IpAddr::V6(Ipv6Addr::from(self.take::<16>()?)),
            _ => return Err(DatagramError::Malformed),
        };
        Ok(SocketAddr::new(ip, u16::from_be_bytes(self.take()?)))
    }
}

/// Appends fields to a buffer. Only a voter list can approach the buffer's size, and it is trimmed to fit.
pub(super) struct Writer<'a> {
    bytes: &'a mut [u8],
    used: usize,
}

impl<'a> Writer<'a> {
    pub(super) fn new(bytes: &'a mut [u8]) -> Self {
        Self { bytes, used: 0 }
    }

    pub(super) fn length(&self) -> usize {
        self.used
    }

    pub(super) fn put(&mut self, field: &[u8]) {
        self.bytes[self.used..self.used + field.len()].copy_from_slice(field);
        self.used += field.len();
    }

    /// Pads with zeros to `length`. Receivers ignore bytes after the fields that they know.
    pub(super) fn pad(&mut self, length: usize) {
        self.bytes[self.used..length].fill(0);
        self.used = length;
    }

    pub(super) fn u64(&mut self, field: u64) {
        self.put(&field.to_be_bytes());
    }

    pub(super) fn flag(&mut self, field: bool) {
        self.put(&[u8::from(field)]);
    }

    pub(super) fn version(&mut self, version: ListVersion) {
        self.u64(version.membership.0);
        self.u64(version.addresses.0);
    }

    pub(super) fn lease_report(&mut self, report: Option<LeaseReport>) {
        self.flag(report.is_some());
        if let Some(report) = report {
            self.u64(report.epoch.0);
            self.put(&report.remaining_ms.to_be_bytes());
        }
    }

    pub(super) fn terms(&mut self, terms: AckTerms) {
        self.u64(terms.epoch.0);
        for field in [terms.grant_ms, terms.limit_ms, terms.heartbeat_ms, terms.kill_budget_ms] {
            self.put(&field.to_be_bytes());
        }
    }

    /// Writes a list and leaves `reserved` bytes free. Of a malformed list, only the part within the limits is written.
    pub(super) fn list(&mut self, list: &VoterList, reserved: usize) {
        let voters = &list.voters[..list.voters.len().min(MAX_LISTED)];
        let sets = &list.membership.configs[..list.membership.configs.len().min(MAX_CONFIGS)];
        let room = self.bytes.len() - self.used - reserved;
        // One address for each of `MAX_LISTED` voters always fits: 18 + 14 · (10 + 19) bytes.
        let most = (1..=MAX_ADDRESSES).rev().find(|n| list_bytes(voters, *n) <= room).unwrap_or(1);
        self.version(list.version());
        let counts = [sets.len(), voters.len()].map(|n| u8::try_from(n).expect("below the limits"));
        self.put(&counts);
        for voter in voters {
            let bits = sets.iter().enumerate().fold(0, |bits, (index, set)| {
                if set.contains(&voter.node) { bits | (1 << index) } else { bits }
            });
            let count = u8::try_from(usable(voter, most).count()).expect("at most MAX_ADDRESSES");
            self.u64(voter.node.0);
            self.put(&[bits, count]);
            for address in usable(voter, most) {
                self.address(address);
            }
        }
    }

    fn address(&mut self, address: &SocketAddr) {
        match address.ip() {
            IpAddr::V4(ip) => {
                self.put(&[4]);
                self.put(&ip.octets());
            }
            IpAddr::V6(ip) => {
                self.put(&[6]);
                self.put(&ip.octets());
            }
        }
        self.put(&address.port().to_be_bytes());
    }
}

fn usable(voter: &VoterAddresses, most: usize) -> impl Iterator<Item = &SocketAddr> {
    voter.addresses.iter().filter(|address| is_usable(address)).take(most)
}

fn list_bytes(voters: &[VoterAddresses], most: usize) -> usize {
    let voter_bytes = |voter: &VoterAddresses| -> usize {
        10 + usable(voter, most).map(|address| if address.is_ipv4() { 7 } else { 19 }).sum::<usize>()
    };
    18 + voters.iter().map(voter_bytes).sum::<usize>()
}

/// Whether heartbeats may be sent to this address. Excludes link-local, broadcast, multicast and unspecified addresses, and port 0.
fn is_usable(address: &SocketAddr) -> bool {
    let link_local = match address.ip() {
        IpAddr::V4(ip) => ip.is_link_local() || ip.is_broadcast(),
        IpAddr::V6(ip) => (ip.segments()[0] & 0xffc0) == 0xfe80,
    };
    !link_local && !address.ip().is_multicast() && !address.ip().is_unspecified() && address.port() != 0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_longest_list_keeps_as_many_addresses_as_fit() {
        let addresses: Vec<SocketAddr> =
            (1..=4).map(|host| format!("[fd00::{host}]:1").parse().unwrap()).collect();
        let voters =
            (0..14).map(|node| VoterAddresses { node: NodeId(node), addresses: addresses.clone() }).collect();
        let configs = [0..7, 7..14].map(|nodes| nodes.map(NodeId).collect()).into();
        let list = VoterList {
            membership: Membership { id: MembershipId(1), configs },
            addresses_revision: Revision(1),
            voters,
        };
        for (room, kept) in [(689, 1), (690, 2)] {
            let mut bytes = vec![0; 8 + room];
            let mut writer = Writer::new(&mut bytes);
            writer.u64(0);
            writer.list(&list, 0);
            assert_eq!(Reader::new(&bytes[8..]).list().unwrap().voters[13].addresses, addresses[..kept]);
            // More voter sets than the bit mask can represent.
            bytes[8 + 16] = 9;
            assert_eq!(Reader::new(&bytes[8..]).list(), Err(DatagramError::Malformed));
        }
    }
}
