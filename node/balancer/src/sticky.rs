//! Sticky sessions (INGRESS.md I22). Every node must compute the same values, so the hashes may not change between releases.

use std::net::IpAddr;

use crate::table::Backend;

/// In a request, `TAG;CLIENT`, where the tag comes from a cookie and may be empty. In a response, the tag of the instance.
pub const HEADER: &str = "muster-sticky";

/// The instance that a request should reach.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Affinity {
    tag: Option<u64>,
    client: u64,
}

/// The result of a search in the first bytes of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Search {
    /// More bytes are needed.
    Incomplete,
    /// The head does not have the header.
    Absent,
    /// It has.
    Found(Affinity),
}

/// Searches the head of a request for [`HEADER`], which the ingress writes in lower case.
#[must_use]
pub fn search(bytes: &[u8]) -> Search {
    for line in bytes.split_inclusive(|byte| *byte == b'\n').filter_map(|line| line.strip_suffix(b"\r\n")) {
        if line.is_empty() {
            return Search::Absent;
        }
        if let Some(value) = line.strip_prefix(HEADER.as_bytes()).and_then(|rest| rest.strip_prefix(b": ")) {
            let value = String::from_utf8_lossy(value);
            let Some((tag, client)) = value.rsplit_once(';') else { return Search::Absent };
            let tag = u64::from_str_radix(tag, 16).ok();
            return Search::Found(Affinity { tag, client: hash(0, client.as_bytes()) });
        }
    }
    Search::Incomplete
}

impl Affinity {
    /// Returns a hash of the client's address.
    #[must_use]
    pub fn client(&self) -> u64 {
        self.client
    }

    /// Returns whether the cookie names this instance.
    #[must_use]
    pub fn names(&self, backend: &Backend) -> bool {
        self.tag == Some(tag_of(backend))
    }

    /// The instance with the highest rank gets the request. An instance that is added or removed does not reorder the others.
    #[must_use]
    pub fn rank(&self, backend: &Backend) -> (bool, u64) {
        let tag = tag_of(backend);
        (self.tag == Some(tag), mix(tag ^ self.client))
    }

    /// Returns the line for the response of this instance, unless the cookie already names it.
    #[must_use]
    pub fn response_line(&self, backend: &Backend) -> Option<String> {
        (!self.names(backend)).then(|| format!("{HEADER}: {:016x}\r\n", tag_of(backend)))
    }
}

fn tag_of(backend: &Backend) -> u64 {
    let seed = hash(backend.generation, &backend.address.port().to_be_bytes());
    match backend.address.ip() {
        IpAddr::V4(address) => hash(seed, &address.octets()),
        IpAddr::V6(address) => hash(seed, &address.octets()),
    }
}

fn hash(seed: u64, bytes: &[u8]) -> u64 {
    bytes.iter().fold(mix(seed), |state, byte| mix(state ^ u64::from(*byte)))
}

/// One step of SplitMix64.
fn mix(value: u64) -> u64 {
    let value = value.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let value = (value ^ (value >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let value = (value ^ (value >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    value ^ (value >> 31)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_whole_line_of_the_head_counts() {
        let request = b"POST / HTTP/1.1\r\nmuster-sticky: ff;192.0.2.1\r\n";
        assert!((0..request.len()).all(|end| search(&request[..end]) == Search::Incomplete));
        // Nodes of different releases must agree on this value.
        assert_eq!(
            search(request),
            Search::Found(Affinity { tag: Some(255), client: 0x29b0_34a0_106d_cbe4 })
        );
        assert_eq!(search(b"POST / HTTP/1.1\r\n\r\nmuster-sticky: ff;192.0.2.1\r\n"), Search::Absent);
    }
}
