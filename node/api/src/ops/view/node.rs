//! Builds the status of a node.

use std::time::Duration;

use muster_core::command::Role;
use muster_core::detector::SessionHealth;
use muster_core::id::NodeId;
use muster_core::lease::voter::AgentHeard;
use muster_core::scheduler;
use muster_core::state::node::{LostCause, Node};
use muster_core::state::reboot::{self, RebootStage};
use muster_core::state::session::{Contact, Session};
use muster_proto::v1;
use muster_view::state::{AgentState, NodeRole, NodeState};

use super::{View, leases};

/// An agent is shown as down once its guard has reported that for this many heartbeats, so that an operator who restarts it can
/// see that. The leader waits slightly longer, so that a restart moves nothing (`controller/agents.rs`).
const AGENT_DOWN_HEARTBEATS: u32 = 3;

impl View<'_> {
    /// The status of one node.
    pub(super) fn node(&self, node: &Node) -> v1::NodeStatus {
        let state = self.state;
        let session = node.session.and_then(|id| state.sessions.get(&id));
        let health = node.session.and_then(|id| self.live_status.healths.get(&id));
        let load = self.load.get(&node.id).copied().unwrap_or_default();
        let timing = session
            .map(|s| leases::timing_in_use(s, health))
            .or(state.cluster.as_ref().map(|c| c.timing.into()));
        let measured = health.filter(|health| !session.is_some_and(|s| s.is_silent_with_long_lease(health)));
        v1::NodeStatus {
            name: node.name.to_string(),
            id: node.id.to_string(),
            role: self.role(node).to_string(),
            state: self.state_of(node, health).to_string(),
            session: node.session.map(|id| id.0),
            cordoned: node.cordoned,
            maintenance: node.maintenance,
            drain: self.drain(node),
            reboot_wait: self.reboot_wait(node),
            agent: session.map_or(AgentState::Undetermined, |s| agent_of(s, health)).to_string(),
            labels: self.labels.get(&node.id).cloned().unwrap_or_default().into_iter().collect(),
            addresses: node.description.addresses.clone(),
            service_addresses: node.service_addresses().iter().map(ToString::to_string).collect(),
            version: node.description.version.clone(),
            guard_version: self.report_of(node).guard_version.clone(),
            lease_ttl_ms: timing.map(|t| t.ttl_ms).unwrap_or_default(),
            lease_headroom_ms: measured.and_then(|h| left_ms(h, h.headroom)),
            lease_least_ms: measured.and_then(|h| left_ms(h, h.least)),
            instances: load.instances,
            capacity: Some(muster_wire::resources_to_proto(node.capacity())),
            used: Some(muster_wire::resources_to_proto(load.used)),
            enforcement: session.map(|s| s.enforcement.as_str().to_owned()).unwrap_or_default(),
            joined_ms: node.joined.0,
            usage: None,
            lost_since_ms: node.lost.filter(|l| l.cause != LostCause::Joining).map(|l| l.since.0),
            wanted_role: node.role.as_str().to_owned(),
            certificate_ends_ms: Some(node.certificates.ends.0),
            vote_pin: state.voting.pins.get(&node.id).map(|pin| pin.as_str().to_owned()).unwrap_or_default(),
            lease_state: session
                .and_then(|session| self.lease_state(session))
                .map(|state| state.to_string())
                .unwrap_or_default(),
            links: self.links(node),
            watchdog: session
                .and_then(|session| session.watchdog.as_ref())
                .map(muster_wire::watchdog_to_proto),
            last_suspension: session
                .and_then(|session| session.last_suspension.as_ref())
                .map(|last| v1::SuspensionStatus { ended_ms: last.ended.0, duration_ms: last.duration_ms }),
            suspended_ms: self.suspended_ms(node.id),
        }
    }

    /// Whether a node has a session, but its agent is not responding.
    pub(super) fn is_agent_down(&self, node: NodeId) -> bool {
        let session = self.state.session_of(node);
        session.is_some_and(|session| {
            agent_of(session, self.live_status.healths.get(&session.id)) == AgentState::Down
        })
    }

    /// Without a quorum, leases say nothing about a voter, so its state depends on whether it responds.
    fn state_of(&self, node: &Node, health: Option<&SessionHealth>) -> NodeState {
        if !self.lacks_quorum || node.session.is_none() || !self.state.membership.contains(node.id) {
            let is_overdue = self.state.session_of(node.id).is_some_and(|it| it.contact != Contact::Heard);
            if is_overdue { NodeState::Suspect } else { state_of(node, health) }
        } else if self.live_status.voters_alive.contains(&node.id) {
            NodeState::Alive
        } else {
            NodeState::Suspect
        }
    }

    /// The node's current role in the control plane.
    fn role(&self, node: &Node) -> NodeRole {
        let votes = self.state.membership.contains(node.id);
        match node.role {
            Role::Witness => NodeRole::Witness,
            Role::Auto | Role::Worker if votes => NodeRole::Voter,
            Role::Auto | Role::Worker if self.state.standbys.contains(&node.id) => NodeRole::Standby,
            Role::Auto | Role::Worker => NodeRole::Worker,
        }
    }

    fn reboot_wait(&self, node: &Node) -> Option<v1::RebootWait> {
        let state = self.state;
        let now = self.live_status.now;
        let request = node.reboot?;
        if state.reboot_stage(node, now) != Some(RebootStage::Waiting) {
            return None;
        }

        let obstacles = self.reboot_obstacles.get_or_init(|| state.reboot_obstacles(now));
        Some(v1::RebootWait {
            since_ms: request.since.0,
            until_ms: request.since.plus(reboot::MAX_WAIT).0,
            obstacle: state.reboot_obstacle(obstacles, node, now).unwrap_or_default().to_owned(),
        })
    }

    fn drain(&self, node: &Node) -> Option<v1::DrainStatus> {
        let drain = node.drain?;
        let blocked = scheduler::drain_blocked(self.state, node.id, self.live_status.now);
        let blocked =
            blocked.into_iter().map(|(slot, reason)| muster_view::cause::blocked_instance(&slot, reason));
        Some(v1::DrainStatus {
            since_ms: drain.since.0,
            deadline_ms: drain.options.deadline.map(|after| drain.since.plus(after).0),
            remaining: self.load.get(&node.id).map_or(0, |load| load.instances),
            blocked: blocked.collect(),
        })
    }
}

fn state_of(node: &Node, health: Option<&SessionHealth>) -> NodeState {
    match (node.session, node.lost) {
        (Some(_), _) if health.is_some_and(|h| h.overdue) => NodeState::Suspect,
        (Some(_), _) => NodeState::Alive,
        (None, Some(lost)) if lost.cause == LostCause::Joining => NodeState::Joining,
        (None, _) => NodeState::Lost,
    }
}

fn agent_of(session: &Session, health: Option<&SessionHealth>) -> AgentState {
    let limit = Duration::from_millis(u64::from(leases::timing_in_use(session, health).heartbeat_ms))
        * AGENT_DOWN_HEARTBEATS;
    match health {
        _ if session.agent_gone.is_some() => AgentState::Down,
        // The state of an overdue session's agent is unknown.
        Some(health) if health.overdue || health.lease_age.is_none() => AgentState::Undetermined,
        Some(health) => match health.agent {
            AgentHeard::Absent(time) if time > limit => AgentState::Down,
            AgentHeard::Absent(_) | AgentHeard::Present => AgentState::Up,
            AgentHeard::Nothing => AgentState::Undetermined,
        },
        None => AgentState::Undetermined,
    }
}

/// The remaining time of a lease; `None` while its age is unknown.
fn left_ms(health: &SessionHealth, left: Duration) -> Option<i64> {
    health.lease_age?;
    i64::try_from(left.as_millis()).ok()
}
