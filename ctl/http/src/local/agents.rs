//! Maintains the list of agents that a local dashboard uses, so that it outlives the agents of its context.

use std::time::Duration;

use futures::future::join_all;
use muster_commands::client::Client;
use muster_commands::context::Endpoint;
use muster_commands::exit::Exit;
use muster_commands::failure::Failure;
use muster_proto::v1 as pb;
use muster_tls::ReloadableCredentials;
use tokio::sync::watch;

use crate::{Connection, execute};

/// The interval at which the agents are probed.
const REFRESH_INTERVAL: Duration = Duration::from_secs(10);
/// The time that an agent has to answer a probe.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);
/// The most addresses of control plane members that are considered.
const MAX_LEARNED_ADDRESSES: usize = 32;

/// The agents of a context, and the control plane members that have accepted its certificate.
pub(super) struct Agents {
    configured: Vec<Endpoint>,
    credentials: Option<ReloadableCredentials>,
    /// Addresses that do not serve this user, for example because of `admin.listen`. Each probe of one would be audited.
    refused: Vec<Endpoint>,
    current: watch::Sender<Vec<Endpoint>>,
}

/// Returns a connection to exactly one agent.
pub fn connection_to(endpoint: Endpoint, credentials: Option<ReloadableCredentials>) -> Connection {
    Connection::Agents { endpoints: watch::channel(vec![endpoint]).1, credentials, filter: None }
}

/// Returns the addresses of the control plane members.
pub fn member_addresses(raft: &pb::RaftView) -> Vec<Endpoint> {
    let addresses = raft.members.iter().flat_map(|member| &member.addresses);
    let endpoints = addresses.filter_map(|address| Endpoint::parse(address).ok());
    endpoints.filter(|endpoint| matches!(endpoint, Endpoint::Tcp(_))).take(MAX_LEARNED_ADDRESSES).collect()
}

/// Whether a context can use the addresses of the members. That needs a certificate, and a route that SSH does not provide.
#[must_use]
pub fn can_use_addresses(configured: &[Endpoint], credentials: Option<&ReloadableCredentials>) -> bool {
    credentials.is_some() && configured.iter().any(|endpoint| endpoint.ssh_destination().is_none())
}

impl Agents {
    pub(super) fn new(configured: Vec<Endpoint>, credentials: Option<ReloadableCredentials>) -> Self {
        Self { current: watch::Sender::new(configured.clone()), configured, credentials, refused: Vec::new() }
    }

    pub(super) fn subscribe(&self) -> watch::Receiver<Vec<Endpoint>> {
        self.current.subscribe()
    }

    pub(super) async fn run(mut self) {
        loop {
            tokio::time::sleep(REFRESH_INTERVAL).await;
            self.refresh().await;
        }
    }

    async fn probe(&self, endpoints: Vec<Endpoint>) -> Vec<(Endpoint, Result<pb::RaftView, Failure>)> {
        let probes = endpoints.into_iter().map(|endpoint| {
            let connection = connection_to(endpoint.clone(), self.credentials.clone());
            let probe = execute::spawn(move || async move {
                Client::with_connection(&connection, PROBE_TIMEOUT)
                    .get_raft(pb::GetRaftRequest { stale: true })
                    .await
            });
            let panicked =
                |error| Failure::Io { doing: "probing an agent", source: std::io::Error::other(error) };
            async move { (endpoint, probe.await.map_err(panicked).and_then(|result| result)) }
        });
        join_all(probes.collect::<Vec<_>>()).await
    }

    /// Adds new members, drops former ones, and moves the agents that respond and know a leader to the front.
    pub(super) async fn refresh(&mut self) {
        let known = self.current.borrow().clone();
        let mut probed = self.probe(known.clone()).await;
        let views = probed.iter().filter_map(|(_, view)| view.as_ref().ok());
        let Some(members) = views.max_by_key(|view| view.applied_index).map(member_addresses) else { return };
        probed.retain(|(endpoint, _)| self.configured.contains(endpoint) || members.contains(endpoint));
        self.refused.retain(|endpoint| members.contains(endpoint));
        let is_direct = can_use_addresses(&self.configured, self.credentials.as_ref());
        let is_new =
            |member: &Endpoint| is_direct && !known.contains(member) && !self.refused.contains(member);
        let new = members.into_iter().filter(is_new).collect();
        for (endpoint, view) in self.probe(new).await {
            match view {
                Ok(view) => probed.push((endpoint, Ok(view))),
                Err(failure) if failure.exit() == Exit::Denied => self.refused.push(endpoint),
                Err(_) => {}
            }
        }
        probed.sort_by_key(|(_, view)| view.as_ref().map_or(2, |view| u8::from(view.leader.is_empty())));
        self.current.send_replace(probed.into_iter().map(|(endpoint, _)| endpoint).collect());
    }
}
