//! Finds the voter processes of the old cluster, which renew leases without their agents (LEASES.md R17, R28).

use std::collections::BTreeSet;

use muster_cluster::lease_voter::presence;
use muster_config::Config;
use muster_core::id::NodeName;
use muster_core::lease::membership::majority_of;

use super::source::Source;
use crate::guard_session;

/// Returns the hosts on which a voter responds. A voter that does not answer the query may still acknowledge the
/// heartbeats of this host's guard meanwhile.
pub(super) async fn running(config: &Config, source: &Source) -> BTreeSet<NodeName> {
    let guard = guard_session::local_guard(config);
    let known = &source.known;
    // A guard that does not respond gives no evidence, and fails the recovery at a later step.
    let before = guard_session::links(&guard).await.unwrap_or_default();
    let mut running =
        presence::running(source.cluster.id, None, known.hosts.iter().collect(), &known.voters).await;
    if before.is_empty() {
        return running;
    }
    for link in guard_session::links(&guard).await.unwrap_or_default() {
        if before.iter().any(|earlier| earlier.address == link.address && earlier.acked < link.acked) {
            let hosts =
                known.hosts.iter().filter(|(_, addresses)| addresses.contains(&link.address.to_string()));
            running.extend(hosts.map(|(name, _)| name.clone()));
        }
    }
    running
}

/// Whether these hosts can renew leases on their own.
pub(super) fn are_majority(source: &Source, hosts: &BTreeSet<NodeName>) -> bool {
    source.known.voters.iter().any(|voters| voters.intersection(hosts).count() >= majority_of(voters.len()))
}
