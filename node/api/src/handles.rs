//! The handles through which the API reaches the other parts of the agent.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;

use muster_core::id::{NodeId, SessionId};
use muster_core::problem::HostReport;
use muster_tls::ReloadableCredentials;
use tokio::sync::{mpsc, watch};

use muster_auth::authorizer::Authorizer;
use muster_auth::join_rate::JoinRate;
use muster_auth::notice::VerifiedNotice;
use muster_auth::recorder::Recorder;
use muster_auth::rejections::Rejections;
use muster_cluster::followers::Followers;
use muster_cluster::leader_view::LeaderView;
use muster_cluster::lease_voter::LeaseVoter;
use muster_cluster::peers::Peers;
use muster_cluster::proposer::Proposer;
use muster_cluster::raft::RaftHandle;
use muster_cluster::replica::Published;
use muster_cluster::secrets::Keyring;
use muster_cluster::session_health::Healths;
use muster_host::agent::AgentHandle;
use muster_storage::history::History;

/// Measurements of usage, which are not replicated.
#[derive(Clone, Default)]
pub struct UsageRecords {
    /// The usage of services on this node in the last hour.
    pub(crate) history: watch::Sender<crate::usage_history::UsageHistory>,
    /// The latest measurements of all nodes, for the status.
    pub(crate) latest: watch::Sender<crate::ops::measurements::Measurements>,
}

/// Everything that the API needs of this agent.
#[derive(Clone)]
pub struct Handles {
    /// This node.
    pub me: NodeId,
    /// Its name.
    pub name: Arc<str>,
    /// The data directory.
    pub data_dir: PathBuf,
    /// The dashboards that this agent knows, its own first.
    pub dashboard_urls: Arc<[String]>,
    /// `balancer.listen` of this host.
    pub balancer_addresses: Arc<[std::net::IpAddr]>,
    /// State, events and entries as they are applied.
    pub published: Published,
    /// Whether this node, while it is outside Raft, follows an agent that is in contact with the cluster.
    pub is_in_touch: watch::Receiver<bool>,
    /// The nodes outside Raft that follow this one.
    pub followers: Followers,
    pub proposer: Proposer,
    /// The leader, to the extent that this node can rely on it.
    pub leader_view: LeaderView,
    /// Raft: leadership, barriers, membership.
    pub raft: RaftHandle,
    /// Channels to the other agents.
    pub peers: Peers,
    /// The voter side of the leases.
    pub lease_voter: LeaseVoter,
    /// The history of events.
    pub history: History,
    /// The detector's view of the sessions, while this node is the leader.
    pub healths: watch::Receiver<Healths>,
    /// While this node leads: the members whose log does not advance.
    pub stalled: watch::Receiver<BTreeSet<NodeId>>,
    /// This host's current report, which the state may not have yet.
    pub report: watch::Receiver<Arc<HostReport>>,
    /// Sessions whose guards have proved that none of their tasks is left; the controller closes them.
    pub fenced: mpsc::Sender<SessionId>,
    /// The per-node part of the agent: instances, guard, logs.
    pub agent: AgentHandle,
    /// Warnings for `status` that were found at start-up.
    pub warnings: Arc<[String]>,
    pub authorizer: Authorizer,
    /// The rate limit for join requests.
    pub joins: JoinRate,
    /// This node's credentials; none in a simulation without TLS.
    pub live: Option<ReloadableCredentials>,
    /// The keys that secrets are encrypted with.
    pub keyring: Keyring,
    /// The parsed certificates of routes that users have supplied.
    pub supplied: crate::supplied_certificates::SuppliedCertificates,
    /// The results of exporting traces.
    pub traces: watch::Sender<crate::trace_status::TraceStatus>,
    /// The autoscaler's latest samples, while this node leads.
    pub autoscaler: watch::Sender<crate::autoscaler_status::AutoscalerStatus>,
    /// The state of this node's load balancer.
    pub balancer: watch::Sender<crate::balancer_status::BalancerStatus>,
    /// The state of this node's ingress.
    pub ingress: watch::Sender<crate::ingress_status::IngressStatus>,
    /// The measurements that are kept in memory.
    pub usage_records: UsageRecords,
    /// The counters of this node's DNS server.
    pub dns: crate::dns_status::DnsStatus,
    /// The problems that the agent's components report about themselves.
    pub problems: muster_base::problems::Problems,
    /// The counts of refused connections and calls.
    pub rejections: Rejections,
    /// Records refused calls in the audit trail.
    pub recorder: Recorder,
    /// Set when a verified notice says that a recovered cluster has replaced this node's. The agent then stops.
    pub superseded: watch::Sender<Option<VerifiedNotice>>,
}
