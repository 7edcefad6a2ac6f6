//! Nodes.

use std::collections::BTreeMap;

use muster_core::reason::Cause;
use muster_proto::v1 as pb;
use schemars::JsonSchema;
use serde::Serialize;

use crate::service::Instance;
use crate::state::{AgentState, LeaseState, LinkState, NodeRole, NodeState};
use crate::status::Problem;
use crate::usage::{HostUsage, Usage};
use crate::{Resources, iso, some, time};

/// A node.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct Node {
    /// Node name.
    pub name: String,
    /// Node ID.
    pub id: String,
    /// voter, standby, worker or witness.
    pub role: NodeRole,
    /// The role that its configuration requested when it joined: auto, worker or witness.
    pub wanted_role: Option<String>,
    /// joining, alive, suspect, lost or left.
    pub state: NodeState,
    /// ID of the open session; null if there is none.
    pub session: Option<u64>,
    /// Whether the node is closed to new instances.
    pub cordoned: bool,
    /// Whether the node is in maintenance mode, in which Muster does not change its instances.
    pub maintenance: bool,
    /// Drain progress; null if the node is not being drained.
    pub drain: Option<Drain>,
    /// Its wait for a turn to reboot; null if it does not wait.
    pub reboot_wait: Option<RebootWait>,
    /// State of the agent: up, down or unknown.
    pub agent: AgentState,
    /// Labels, by name.
    pub labels: BTreeMap<String, String>,
    /// The addresses at which other nodes reach the agent.
    pub addresses: Vec<String>,
    /// The addresses at which clients reach the node's instances.
    pub service_addresses: Vec<String>,
    /// The agent's version and commit.
    pub version: String,
    /// The running guard's version and commit; null if not reported.
    pub guard_version: Option<String>,
    /// The node's lease.
    pub lease: Lease,
    /// Whether its guard holds the configured lease: current, pending or old-guard; null without a session, or if the responding agent does not know.
    pub lease_state: Option<LeaseState>,
    /// The duration so far of a suspension of its exclusive tasks; null if there is none, or if another node responded.
    pub suspended_ms: Option<u64>,
    /// The last suspension in the open session; null if there was none.
    pub last_suspension: Option<Suspension>,
    /// voter or non-voter if an operator has pinned the node; otherwise null.
    pub vote_pin: Option<String>,
    /// The links from this node to the other voters that have several addresses.
    pub links: Vec<Link>,
    /// The watchdog that its guard feeds; null if there is none.
    pub watchdog: Option<Watchdog>,
    /// Number of instances placed on the node.
    pub instances: u32,
    /// Total resources.
    pub capacity: Resources,
    /// The resources that its instances reserve; not a measurement.
    pub used: Resources,
    /// Its measured memory and disk space; present only in `status`, if the node has reported them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub space: Option<HostUsage>,
    /// The mechanism that kills exclusive tasks before the lease expires: kernel or user; null without a session.
    pub enforcement: Option<String>,
    /// Time at which the node joined.
    pub joined: Option<String>,
    /// Expiration time of the node's certificate.
    pub certificate_ends: Option<String>,
    /// `certificate_ends` in milliseconds since the Unix epoch.
    #[serde(skip)]
    pub certificate_ends_ms: u64,
    /// Time at which the node was declared lost.
    pub lost_since: Option<String>,
    /// `joined` in milliseconds since the Unix epoch.
    #[serde(skip)]
    pub joined_ms: u64,
    /// `lost_since` in milliseconds since the Unix epoch.
    #[serde(skip)]
    pub lost_since_ms: Option<u64>,
}

/// A node's lease.
#[derive(Clone, Copy, Debug, Serialize, JsonSchema)]
pub struct Lease {
    /// Time to live.
    pub ttl_ms: u32,
    /// Time remaining when the status was taken; null if the responding agent does not have this value.
    pub headroom_ms: Option<i64>,
    /// Lowest time remaining in the last ten minutes, as seen by the leader; null if the responding agent does not have this value.
    pub least_ms: Option<i64>,
}

/// A suspension of a node's exclusive tasks, after which they were resumed.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct Suspension {
    /// Time at which the cluster recorded its end.
    pub ended: String,
    /// Its duration.
    pub duration_ms: u64,
    /// `ended` in milliseconds since the Unix epoch.
    #[serde(skip)]
    pub ended_ms: u64,
}

/// The heartbeat path from a node to one address of a voter.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct Link {
    /// The voter.
    pub voter: String,
    /// The voter's address.
    pub address: String,
    /// up, down or unknown.
    pub state: LinkState,
}

/// A watchdog device.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct Watchdog {
    /// The name that its driver reports.
    pub identity: String,
    /// The time after which it resets the host.
    pub timeout_ms: u32,
}

/// A drain in progress.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct Drain {
    /// Start time.
    pub since: Option<String>,
    /// Time at which the remaining instances are stopped; null if there is no deadline.
    pub deadline: Option<String>,
    /// Number of instances still on the node.
    pub remaining: u32,
    /// The instances that block the drain.
    pub blocked: Vec<Blocked>,
}

/// The wait of a node for its turn to reboot.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct RebootWait {
    /// Start time.
    pub since: Option<String>,
    /// Time after which the node reboots in any case.
    pub until: Option<String>,
    /// The reason for the wait; null if the node is about to get its turn.
    pub obstacle: Option<String>,
}

/// An instance that cannot be moved off a draining node.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct Blocked {
    /// SERVICE/INDEX.
    pub instance: String,
    /// The reason why it cannot be moved.
    pub reason: String,
    /// The cause that `reason` describes.
    #[serde(skip)]
    pub cause: Cause,
}

impl From<pb::NodeStatus> for Node {
    fn from(wire: pb::NodeStatus) -> Self {
        Self {
            name: wire.name,
            id: wire.id,
            role: wire.role.as_str().into(),
            space: wire.usage.map(HostUsage::from),
            wanted_role: some(&wire.wanted_role),
            state: wire.state.as_str().into(),
            session: wire.session,
            cordoned: wire.cordoned,
            maintenance: wire.maintenance,
            drain: wire.drain.map(Drain::from),
            reboot_wait: wire.reboot_wait.map(|wait| RebootWait {
                since: time(wait.since_ms),
                until: time(wait.until_ms),
                obstacle: some(&wait.obstacle),
            }),
            agent: wire.agent.as_str().into(),
            labels: wire.labels.into_iter().collect(),
            addresses: wire.addresses,
            service_addresses: wire.service_addresses,
            version: wire.version,
            guard_version: some(&wire.guard_version),
            lease: Lease {
                ttl_ms: wire.lease_ttl_ms,
                headroom_ms: wire.lease_headroom_ms,
                least_ms: wire.lease_least_ms,
            },
            lease_state: some(&wire.lease_state).as_deref().map(LeaseState::from),
            suspended_ms: wire.suspended_ms,
            last_suspension: wire.last_suspension.map(|pb::SuspensionStatus { ended_ms, duration_ms }| {
                Suspension { ended: iso(ended_ms), duration_ms, ended_ms }
            }),
            vote_pin: some(&wire.vote_pin),
            links: wire
                .links
                .into_iter()
                .map(|pb::LinkStatus { voter, address, state }| Link {
                    voter,
                    address,
                    state: state.as_str().into(),
                })
                .collect(),
            watchdog: wire
                .watchdog
                .map(|pb::Watchdog { identity, timeout_ms }| Watchdog { identity, timeout_ms }),
            instances: wire.instances,
            capacity: wire.capacity.into(),
            used: wire.used.into(),
            enforcement: some(&wire.enforcement),
            joined: time(wire.joined_ms),
            certificate_ends: wire.certificate_ends_ms.and_then(time),
            certificate_ends_ms: wire.certificate_ends_ms.unwrap_or_default(),
            lost_since: wire.lost_since_ms.and_then(time),
            joined_ms: wire.joined_ms,
            lost_since_ms: wire.lost_since_ms,
        }
    }
}

impl From<pb::DrainStatus> for Drain {
    fn from(wire: pb::DrainStatus) -> Self {
        let blocked = |b: pb::BlockedInstance| Blocked {
            cause: crate::cause::of_blocked(&b),
            instance: b.instance,
            reason: b.reason,
        };
        Self {
            since: time(wire.since_ms),
            deadline: wire.deadline_ms.and_then(time),
            remaining: wire.remaining,
            blocked: wire.blocked.into_iter().map(blocked).collect(),
        }
    }
}

impl Node {
    /// Returns whether less than a quarter of the lease remains.
    pub fn lease_is_short(&self) -> bool {
        self.is_short(self.lease.headroom_ms)
    }

    /// Returns whether less than a quarter of the lease remained at some time in the last ten minutes.
    pub fn lease_was_short(&self) -> bool {
        self.is_short(self.lease.least_ms)
    }

    fn is_short(&self, left_ms: Option<i64>) -> bool {
        left_ms.is_some_and(|left| left * 4 < i64::from(self.lease.ttl_ms))
    }
}

/// `node list`.
#[derive(Debug, Serialize, JsonSchema)]
pub struct NodeList {
    /// All nodes, sorted by name.
    pub nodes: Vec<Node>,
    /// The leader's name; empty if there is none.
    #[serde(skip)]
    pub leader: String,
}

/// `node show`: a node and its instances.
#[derive(Debug, Serialize, JsonSchema)]
pub struct NodeDetail {
    /// The node.
    #[serde(flatten)]
    pub node: Node,
    /// The instances placed on the node.
    pub placements: Vec<Instance>,
    /// The measured usage of the whole host; null if the node did not report it.
    pub usage: Option<Usage>,
    /// The node's recent probes, failures first; null if the node did not respond. The result of any other probe is unknown.
    pub probes: Option<Vec<NodeProbe>>,
    /// The problems that were found on the node, including advice.
    pub problems: Vec<Problem>,
}

/// The recent outcome of one of a node's probes.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct NodeProbe {
    /// replication, archive, write, drbd, ingress, http-port, https-port, start or packet-filter. Later versions may add values.
    pub kind: String,
    /// The tested service; null if the probe concerns the whole host.
    pub service: Option<String>,
    /// The node at the other end of a tested connection; otherwise null.
    pub peer: Option<String>,
    /// passed or failed.
    pub result: String,
    /// The cause of a failure; null if the probe passed.
    pub cause: Option<String>,
}

impl NodeProbe {
    /// Converts the probes in a reply about one node, and puts failures first. Returns `None` if the node did not respond.
    pub fn of_node(reply: &pb::ListProcessesReply) -> Option<Vec<Self>> {
        let convert = |wire: &pb::NodeProbe| Self {
            kind: wire.kind.clone(),
            service: some(&wire.service),
            peer: some(&wire.peer),
            result: if wire.failure.is_some() { "failed" } else { "passed" }.to_owned(),
            cause: wire.failure.clone(),
        };
        let mut probes: Vec<Self> = reply.probes.iter().map(convert).collect();
        probes.sort_by_key(|probe| probe.cause.is_none());
        reply.unheard.is_empty().then_some(probes)
    }
}

/// `node show` with several names.
#[derive(Debug, Serialize, JsonSchema)]
#[serde(transparent)]
pub struct NodeDetails(pub Vec<NodeDetail>);
