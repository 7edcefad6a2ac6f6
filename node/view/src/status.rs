//! Cluster status.

use muster_proto::v1 as pb;
use schemars::JsonSchema;
use serde::Serialize;

use crate::health::{self, Finding};
use crate::node::Node;
use crate::route::{self, AcmeSettings, IngressSettings};
use crate::service::Service;
use crate::site::Site;
use crate::state::LocalLease;
use crate::volume::{VolumePool, VolumeSet};
use crate::{iso, some};

/// `status`.
#[derive(Debug, Serialize, JsonSchema)]
pub struct Status {
    /// Cluster-wide status.
    pub cluster: Cluster,
    /// All nodes, sorted by name.
    pub nodes: Vec<Node>,
    /// All services, sorted by name.
    pub services: Vec<Service>,
    /// The replicated volumes of each service, sorted by service.
    pub volume_sets: Vec<VolumeSet>,
    /// The nodes' pools for replicated volumes, sorted by node.
    pub volume_pools: Vec<VolumePool>,
    /// At most ten services with routes, those without a ready instance first.
    pub sites: Vec<Site>,
    /// The number of further services with routes.
    pub unlisted_sites: u32,
}

/// Cluster-wide status.
#[derive(Debug, Serialize, JsonSchema)]
pub struct Cluster {
    /// Cluster ID.
    pub id: String,
    /// Cluster name.
    pub name: String,
    /// The current revision of the cluster state.
    pub revision: u64,
    /// Raft term.
    pub term: u64,
    /// The leader, if one is known.
    pub leader: Option<String>,
    /// Voter counts and failure tolerance.
    pub quorum: Quorum,
    /// Timing settings.
    pub timing: Option<Timing>,
    /// The responding agent.
    pub answered_by: Option<String>,
    /// Whether this is the responding agent's local state, which may be out of date.
    pub stale: bool,
    /// The lease of the responding agent's host: valid, suspended or ended; null if it is unknown, or valid but no longer renewed.
    pub local_lease: Option<LocalLease>,
    /// All problems of the cluster, its nodes and its services, worst first.
    pub health: Vec<Finding>,
    /// Warnings for the operator. They are also in `health`.
    pub warnings: Vec<String>,
    /// Problems on hosts. All but the advisory ones are also in `warnings`.
    pub problems: Vec<Problem>,
    /// The settings for voters.
    pub voting: Option<Voting>,
    /// The pause in effect; null if there is none.
    pub pause: Option<Pause>,
    /// The settings for certificate orders.
    pub acme: Option<AcmeSettings>,
    /// The settings for ingress nodes.
    pub ingress: Option<IngressSettings>,
}

/// The configured number of voters, and the losses that the voters survive.
#[derive(Debug, Serialize, JsonSchema)]
pub struct Voting {
    /// The setting: auto, 1, 3, 5 or 7.
    pub setting: String,
    /// The number of voters that the setting asks for now.
    pub target: u32,
    /// Why the voters differ from the settings; null if they do not.
    pub waiting: Option<String>,
    /// The zones that have a voter.
    pub zones: Vec<String>,
    /// The zones whose loss would lose the quorum.
    pub critical_zones: Vec<String>,
    /// Whether every voter has a zone, and the quorum survives the loss of any one zone.
    pub survives_any_zone: bool,
}

impl From<pb::VotingStatus> for Voting {
    fn from(wire: pb::VotingStatus) -> Self {
        let pb::VotingStatus { setting, target, waiting, zones, critical_zones, survives_any_zone, .. } =
            wire;
        Self { setting, target, waiting: some(&waiting), zones, critical_zones, survives_any_zone }
    }
}

/// A pause in effect.
#[derive(Debug, Serialize, JsonSchema)]
pub struct Pause {
    /// Start time.
    pub since: String,
    /// Time at which it ends by itself.
    pub until: String,
    /// A host that fails during the pause is not replaced before this time.
    pub replace_after: String,
    /// The operator's reason.
    pub reason: Option<String>,
}

impl From<pb::PauseStatus> for Pause {
    fn from(wire: pb::PauseStatus) -> Self {
        Self {
            since: iso(wire.since_ms),
            until: iso(wire.until_ms),
            replace_after: iso(wire.replace_after_ms),
            reason: some(&wire.reason),
        }
    }
}

/// Something on a host that needs attention.
#[derive(Debug, Serialize, JsonSchema)]
pub struct Problem {
    /// Its kind, such as `disk_hung` or `second_copy`.
    pub kind: String,
    /// The node that it was found on; empty if it concerns the whole cluster.
    pub node: String,
    /// The affected service, if any.
    pub service: Option<String>,
    /// The cause and the remedy.
    pub message: String,
    /// Whether nothing is broken yet, and only a further failure would cause an outage.
    pub advisory: bool,
}

impl From<pb::Problem> for Problem {
    fn from(wire: pb::Problem) -> Self {
        let pb::Problem { kind, node, service, message, advisory } = wire;
        Self { kind, node, service: some(&service), message, advisory }
    }
}

/// The control plane's voters.
#[derive(Clone, Copy, Debug, Serialize, JsonSchema)]
pub struct Quorum {
    /// Number of voters.
    pub voters: u32,
    /// Number of live voters.
    pub alive: u32,
    /// Number of additional voters that may fail, counting only voters that can commit; negative if the quorum is lost.
    pub margin: i32,
}

impl Quorum {
    /// Whether a majority of the voters is alive. The quorum can be lost nevertheless, if too few of them can commit.
    pub fn is_majority_alive(self) -> bool {
        self.alive > self.voters / 2
    }

    /// The cause of a lost quorum.
    pub fn shortfall(self) -> String {
        if self.is_majority_alive() {
            "too few voters can commit".to_owned()
        } else {
            format!("{} of {} voters are alive", self.alive, self.voters)
        }
    }
}

/// The cluster's timing settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, JsonSchema)]
pub struct Timing {
    /// fastest, fast, lan, cloud, sites, wan or custom.
    pub profile: &'static str,
    /// Interval between a host's heartbeats.
    pub heartbeat_ms: u32,
    /// Lease duration.
    pub lease_ttl_ms: u32,
    /// Time before lease expiry at which exclusive tasks are killed.
    pub kill_budget_ms: u32,
    /// Interval between the Raft leader's heartbeats.
    pub raft_heartbeat_ms: u32,
    /// Minimum and maximum election timeout.
    pub raft_election_ms: [u32; 2],
}

impl From<&pb::Timing> for Timing {
    fn from(wire: &pb::Timing) -> Self {
        Self {
            profile: muster_wire::timing_from_proto(wire).profile_name(),
            heartbeat_ms: wire.heartbeat_ms,
            lease_ttl_ms: wire.lease_ttl_ms,
            kill_budget_ms: wire.kill_budget_ms,
            raft_heartbeat_ms: wire.raft_heartbeat_ms,
            raft_election_ms: [wire.raft_election_min_ms, wire.raft_election_max_ms],
        }
    }
}

impl From<pb::ClusterStatus> for Status {
    fn from(mut wire: pb::ClusterStatus) -> Self {
        wire.nodes.sort_by(|a, b| a.name.cmp(&b.name));
        wire.services.sort_by(|a, b| a.name.cmp(&b.name));
        let (acme, ingress) = wire.ingress.map(route::settings).unzip();
        let cluster = Cluster {
            id: wire.id,
            name: wire.name,
            revision: wire.revision,
            term: wire.term,
            leader: some(&wire.leader),
            quorum: Quorum { voters: wire.voters, alive: wire.voters_alive, margin: wire.margin },
            timing: wire.timing.as_ref().map(Timing::from),
            answered_by: some(&wire.answered_by),
            stale: wire.stale,
            local_lease: some(&wire.local_lease).as_deref().map(LocalLease::from),
            health: Vec::new(),
            warnings: wire.warnings,
            problems: wire.problems.into_iter().map(Problem::from).collect(),
            voting: wire.voting.map(Voting::from),
            pause: wire.pause.map(Pause::from),
            acme,
            ingress,
        };
        let mut status = Self {
            cluster,
            nodes: wire.nodes.into_iter().map(Node::from).collect(),
            services: wire.services.into_iter().map(Service::from).collect(),
            volume_sets: wire.volume_sets.into_iter().map(VolumeSet::from).collect(),
            volume_pools: wire.volume_pools.into_iter().map(VolumePool::from).collect(),
            sites: wire.sites.into_iter().map(Site::from).collect(),
            unlisted_sites: wire.unlisted_sites,
        };
        status.cluster.health = health::findings(&status);
        status
    }
}

impl Status {
    /// The leader's name; empty if there is none.
    pub fn leader(&self) -> &str {
        self.cluster.leader.as_deref().unwrap_or_default()
    }

    /// The services other than the jobs that Muster generates.
    pub fn declared_services(&self) -> impl Iterator<Item = &Service> {
        self.services.iter().filter(|service| service.generated_for.is_none())
    }

    /// Whether the control plane can act.
    pub fn has_quorum(&self) -> bool {
        self.cluster.quorum.margin >= 0
    }
}

/// `cluster show`.
#[derive(Debug, Serialize, JsonSchema)]
pub struct ClusterDetail {
    /// The cluster.
    pub cluster: Cluster,
}
