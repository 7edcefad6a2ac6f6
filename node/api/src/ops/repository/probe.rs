//! Tests a store from every host (B1).

use std::collections::BTreeMap;
use std::time::Duration;

use futures::StreamExt;
use muster_auth::api_error::ApiError;
use muster_base::clock;
use muster_core::command::Role;
use muster_core::id::NodeId;
use muster_core::refusal::Refusal;
use muster_core::repository::{Access, Store};
use muster_core::spec::PostgresSpec;
use muster_core::state::State;
use muster_proto::v1;
use muster_runners::backup::store::Request;

use super::{cannot_enable, keys};
use crate::ops::{CallContext, OpResult, Operations};

/// The number of hosts that test the store at once, so that a large cluster does not exceed the store's rate limit.
const CONCURRENT_PROBES: usize = 64;
/// The part of the caller's timeout that is left for reporting the hosts that have not responded.
const RESERVE: Duration = Duration::from_secs(1);
/// The number of causes that an error quotes. It travels in a header of limited size.
const MAX_CAUSES: usize = 3;
/// The number of hosts that are named with each cause.
const MAX_NAMED: usize = 10;

impl Operations {
    /// Tests a store from this host.
    pub(crate) async fn probe_store(
        &self,
        context: &CallContext,
        request: v1::ProbeStoreRequest,
    ) -> OpResult<v1::ProbeStoreReply> {
        let v1::ProbeStoreRequest { store, token } = request;
        let (location, keys) = keys::parse_store(store)?;
        if blake3::Hash::from_hex(&token).is_err() {
            return Err(ApiError::Invalid("the token is not 256 bits in hexadecimal".to_owned()).into());
        }
        // Workers run this too, so it must not need the password of the cluster's state.
        let access = keys.lineage_access(&location, &format!("{}/_probe", cluster_id(&self.state())?));
        let result = self.probe_here(context, access, token, false).await;
        Ok(v1::ProbeStoreReply { failure: result.err().unwrap_or_default() })
    }

    /// Tests a store from this host, and then from the others. Witnesses never use it.
    ///
    /// With `access`, this host also checks that an existing backup of the state belongs to the same kit.
    pub(super) async fn probe_all_hosts(
        &self,
        context: &CallContext,
        state: &State,
        access: Access,
        store: Option<v1::StoreSettings>,
    ) -> Result<(), ApiError> {
        let me = self.handles.me;
        let url = access.location.url.clone();
        let token = keys::random_text()?;
        let deadline = clock::monotonic() + context.timeout.saturating_sub(RESERVE);
        let remaining = || context.within(deadline.saturating_duration_since(clock::monotonic()));
        let own = self.probe_here(&remaining(), access.clone(), token.clone(), true).await;
        // In a directory, the other hosts look for the token that this one has written.
        let is_directory = matches!(access.location.store(), Ok(Store::Directory(_)));
        let skips_others = is_directory && own.is_err();
        let others =
            state.nodes.values().filter(|node| node.id != me && node.role != Role::Witness && !skips_others);
        let others: Vec<NodeId> = others.map(|node| node.id).collect();
        let results = futures::stream::iter(others).map(|node| {
            let request = v1::ProbeStoreRequest { store: store.clone(), token: token.clone() };
            async move { (node, self.probe_peer(&remaining(), state, node, request).await) }
        });
        let mut results: Vec<_> = results.buffer_unordered(CONCURRENT_PROBES).collect().await;
        results.push((me, own));
        let failures: BTreeMap<String, String> = results
            .into_iter()
            .filter_map(|(node, result)| Some((state.name_of(node), result.err()?)))
            .collect();
        if is_directory {
            let end = Request::EndProbe { access, token, has_passed: failures.is_empty() };
            // A token that remains does no harm.
            let _ended = self.use_store(&remaining(), &end).await;
        }
        if failures.is_empty() {
            return Ok(());
        }
        let note = if skips_others { "; no other host was tested" } else { "" };
        Err(cannot_enable(format!("the test of {url} has failed {}{note}", describe(&failures))))
    }

    async fn probe_here(
        &self,
        context: &CallContext,
        access: Access,
        token: String,
        is_first: bool,
    ) -> Result<(), String> {
        let probe = Request::Probe { access, token, is_first, postgres: covered_databases(&self.state()) };
        self.use_store(context, &probe).await.map(drop)
    }

    async fn probe_peer(
        &self,
        context: &CallContext,
        state: &State,
        node: NodeId,
        request: v1::ProbeStoreRequest,
    ) -> Result<(), String> {
        if state.session_of(node).is_none() {
            return Err("the host is down; start it, or remove it with 'musterctl node remove'".to_owned());
        }
        let replies =
            self.on_node(context, state, node, &[request]).await.map_err(|error| error.message())?;
        replies.into_iter().map(|reply| reply.failure).find(|failure| !failure.is_empty()).map_or(Ok(()), Err)
    }
}

pub(super) fn cluster_id(state: &State) -> Result<String, Refusal> {
    state.cluster.as_ref().map(|cluster| cluster.id.to_string()).ok_or(Refusal::NoCluster)
}

/// The databases that pgBackRest will have to support.
fn covered_databases(state: &State) -> Vec<PostgresSpec> {
    let specs = state.services.values().map(|service| &service.spec).filter(|spec| !spec.backup.is_disabled);
    specs.filter(|spec| !spec.has_own_archive()).filter_map(|spec| spec.postgres().cloned()).collect()
}

/// Lists the failures by host, with each cause once.
fn describe(failures: &BTreeMap<String, String>) -> String {
    let mut by_cause: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for (host, cause) in failures {
        by_cause.entry(cause).or_default().push(host);
    }
    let named = |hosts: &[&str]| match hosts.len().saturating_sub(MAX_NAMED) {
        0 => hosts.join(", "),
        more => format!("{} and {more} more", hosts[..MAX_NAMED].join(", ")),
    };
    let mut groups = by_cause.into_iter();
    let quoted = groups.by_ref().take(MAX_CAUSES);
    let mut parts: Vec<String> =
        quoted.map(|(cause, hosts)| format!("on {}: {cause}", named(&hosts))).collect();
    let rest: Vec<&str> = groups.flat_map(|(_, hosts)| hosts).collect();
    parts.extend((!rest.is_empty()).then(|| format!("and on {}", named(&rest))));
    parts.join("; ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_failing_host_is_named() {
        let failures =
            (1..).zip("abacde".chars()).map(|(host, cause)| (format!("n{host}"), cause.to_string()));
        assert_eq!(describe(&failures.collect()), "on n1, n3: a; on n2: b; on n4: c; and on n5, n6");
    }
}
