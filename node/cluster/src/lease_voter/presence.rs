//! Asks whether a host runs a voter, with or without its agent (LEASES.md R17, R19).
//!
//! ```text
//! magic (4) · cluster (16) · incarnation (8; zero in a query)
//! ```
//! Neither a backup nor a recovered state has a session key, so these datagrams are not authenticated. A query affects no lease,
//! and a response can only cause a refusal. An agent tells the same two values to any client.

use std::collections::BTreeSet;
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use futures::future::join_all;
use muster_core::id::{ClusterId, Incarnation, NodeName};
use muster_core::lease::voter::VoterIdentity;
use muster_guard::datagram::{Buffer, DATAGRAM_BYTES_MAX};
use tokio::net::UdpSocket;

/// These differ from the magic of the lease protocol, so an older voter ignores a query.
const QUERY: [u8; 4] = *b"MVq1";
const RESPONSE: [u8; 4] = *b"MVr1";
/// The size of both datagrams, so that a response amplifies no traffic.
const BYTES: usize = 4 + 16 + 8;
/// The minimum time between two responses of a voter, so that a flood of queries cannot fill the send buffer of its acks.
pub(super) const RESPONSE_INTERVAL: Duration = Duration::from_millis(50);
/// A silent address gets this many queries, and each has this time limit. A late response counts for the next one.
const ATTEMPTS: usize = 5;
const ATTEMPT_TIMEOUT: Duration = Duration::from_millis(200);
/// The maximum number of addresses that are asked. Each needs a socket.
const MAX_ASKED: usize = 256;

fn encode(magic: [u8; 4], cluster: ClusterId, incarnation: Incarnation) -> (Buffer, usize) {
    let mut buffer = [0; DATAGRAM_BYTES_MAX];
    buffer[..4].copy_from_slice(&magic);
    buffer[4..20].copy_from_slice(&cluster.0.to_be_bytes());
    buffer[20..BYTES].copy_from_slice(&incarnation.0.to_be_bytes());
    (buffer, BYTES)
}

fn decode(magic: [u8; 4], cluster: ClusterId, datagram: &[u8]) -> Option<Incarnation> {
    let rest = datagram.strip_prefix(&magic)?.strip_prefix(&cluster.0.to_be_bytes())?;
    Some(Incarnation(u64::from_be_bytes(rest.try_into().ok()?)))
}

/// Returns the response, if the datagram is a query for this voter's cluster.
pub(super) fn respond(voter: &VoterIdentity, datagram: &[u8]) -> Option<(Buffer, usize)> {
    decode(QUERY, voter.cluster, datagram).map(|_| encode(RESPONSE, voter.cluster, voter.incarnation))
}

/// Returns the hosts on which a voter of the cluster responds, unless it belongs to the incarnation `except`. If there are too
/// many hosts, those in `voters` have priority.
pub async fn running(
    cluster: ClusterId,
    except: Option<Incarnation>,
    mut hosts: Vec<(&NodeName, &Vec<String>)>,
    voters: &[BTreeSet<NodeName>],
) -> BTreeSet<NodeName> {
    hosts.sort_by_key(|(name, _)| !voters.iter().any(|set| set.contains(*name)));
    let mut queries = Vec::new();
    for (name, addresses) in hosts {
        for address in addresses.iter().filter_map(|address| address.parse().ok()) {
            queries.push(async move {
                // An address that cannot be reached gives no evidence.
                let incarnation = ask(cluster, address).await.ok()?;
                (Some(incarnation) != except).then(|| name.clone())
            });
        }
    }
    queries.truncate(MAX_ASKED);
    join_all(queries).await.into_iter().flatten().collect()
}

async fn ask(cluster: ClusterId, address: SocketAddr) -> io::Result<Incarnation> {
    let own: SocketAddr =
        if address.is_ipv4() { (Ipv4Addr::UNSPECIFIED, 0).into() } else { (Ipv6Addr::UNSPECIFIED, 0).into() };
    let socket = UdpSocket::bind(own).await?;
    socket.connect(address).await?;
    let (query, length) = encode(QUERY, cluster, Incarnation(0));
    let mut response = [0; BYTES];
    for _ in 0..ATTEMPTS {
        socket.send(&query[..length]).await?;
        if let Ok(received) = tokio::time::timeout(ATTEMPT_TIMEOUT, socket.recv(&mut response)).await
            && let Some(incarnation) = decode(RESPONSE, cluster, &response[..received?])
        {
            return Ok(incarnation);
        }
    }
    Err(io::ErrorKind::TimedOut.into())
}

#[cfg(test)]
mod tests {
    use muster_base::clock;
    use muster_core::id::{BootId, NodeId};

    use super::*;
    use crate::lease_voter::view::View;
    use crate::lease_voter::voter::{Legacy, Start, Voter};

    #[test]
    fn only_queries_for_the_cluster_are_answered_and_at_a_limited_rate() {
        let (cluster, incarnation) = (ClusterId(7), Incarnation(3));
        let identity = VoterIdentity { cluster, incarnation, node: NodeId(1), boot: BootId(1) };
        let (view, legacy) = (View::default(), Legacy::default());
        let voter = Voter::new(Start { identity, view, pending: BTreeSet::new(), legacy });
        let answer = |magic, cluster, length: usize| {
            voter.answer(&encode(magic, cluster, Incarnation(0)).0[..length], &|_| {})
        };
        assert!(answer(QUERY, ClusterId(8), BYTES).is_none());
        assert!(answer(QUERY, cluster, BYTES - 1).is_none());
        assert!(answer(RESPONSE, cluster, BYTES).is_none());

        let start = clock::host_now();
        let (response, length) = answer(QUERY, cluster, BYTES).unwrap();
        assert_eq!((decode(RESPONSE, cluster, &response[..length]), length), (Some(incarnation), BYTES));
        let more: u32 = (0..1000).map(|_| u32::from(answer(QUERY, cluster, BYTES).is_some())).sum();
        assert!(RESPONSE_INTERVAL * more <= clock::host_now().longest_since(start));
    }
}
