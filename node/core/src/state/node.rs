//! Nodes.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use crate::command::{DrainOptions, NodeDescription, Role};
use crate::id::{BootId, NodeId, NodeName, SessionId};
use crate::lease::message::MAX_ADDRESSES;
use crate::problem::HostReport;
use crate::spec::selector::NODE_LABEL;
use crate::spec::{Labels, Resources};
use crate::state::reboot::{Reboot, RebootStage};
use crate::state::trust::Certificates;
use crate::time::Timestamp;

/// A node whose drain has its deadline within this time counts as shutting down, as in `deploy/systemd/handoff`.
const SHUTDOWN_TIME: Duration = Duration::from_secs(90);

/// A host with an agent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Node {
    pub id: NodeId,
    pub name: NodeName,
    /// The part that it may take in the control plane.
    pub role: Role,
    /// The latest description from its agent.
    pub description: NodeDescription,
    /// Labels set by operators; they override those of the description.
    pub labels: Labels,
    /// The node accepts no new placements.
    pub cordoned: bool,
    /// The node's instances are left unchanged.
    pub maintenance: bool,
    /// All instances are moved off the node.
    pub drain: Option<Drain>,
    /// Its latest request for a turn to reboot.
    pub reboot: Option<Reboot>,
    /// Its open session, if any.
    pub session: Option<SessionId>,
    /// The start and the cause of its time without a session; `None` while it has one.
    pub lost: Option<Lost>,
    /// Its newest `VoterUp`.
    pub boot: Option<BootId>,
    /// When it joined.
    pub joined: Timestamp,
    /// The certificates that authenticate this node.
    pub certificates: Certificates,
    /// Its agent's last report.
    pub report: Arc<HostReport>,
}

/// A drain that is in progress or finished.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Drain {
    /// When the drain started.
    pub since: Timestamp,
    pub options: DrainOptions,
}

/// The time and cause of a node's loss.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lost {
    /// The start of the time without a session.
    pub since: Timestamp,
    pub cause: LostCause,
}

/// Why a node has no session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LostCause {
    /// It joined and has not opened one yet.
    Joining,
    /// Its lease expired on a majority of voters.
    Silent,
    /// Its guard proved that its lease has expired and none of its instances is still running.
    Fenced,
    /// A fence device or an administrator confirmed that its host is off (LEASES.md R20).
    PoweredOff,
}

impl Node {
    /// Starts a drain, or changes the options of the current one.
    pub(crate) fn start_drain(&mut self, options: DrainOptions, now: Timestamp) {
        self.drain = Some(Drain { since: self.drain.map_or(now, |drain| drain.since), options });
    }

    /// Ends the drain. This marks the return from a reboot, and withdraws a request that still waits.
    pub(crate) fn end_drain(&mut self, now: Timestamp) {
        self.drain = None;
        self.reboot = self.reboot.and_then(|reboot| match reboot.stage {
            RebootStage::Waiting => None,
            RebootStage::Rebooting => Some(Reboot { stage: RebootStage::Returned, since: now, ..reboot }),
            RebootStage::Returned => Some(reboot),
        });
    }

    /// The deadline of its drain, if it has one.
    pub(crate) fn drain_deadline(&self) -> Option<Timestamp> {
        let drain = self.drain?;
        Some(drain.since.plus(drain.options.deadline?))
    }

    /// Whether its drain has a deadline that has passed or is near.
    pub(crate) fn is_shutting_down(&self, now: Timestamp) -> bool {
        self.drain_deadline().is_some_and(|deadline| deadline <= now.plus(SHUTDOWN_TIME))
    }

    /// Whether it has ever had a session.
    pub(crate) fn has_been_alive(&self) -> bool {
        self.lost.is_none_or(|lost| lost.cause != LostCause::Joining)
    }

    /// Its labels: the configuration's, overlaid with the operators'.
    #[must_use]
    pub fn all_labels(&self) -> Labels {
        let mut labels = self.description.labels.clone();
        labels.extend(self.labels.iter().map(|(k, v)| (k.clone(), v.clone())));
        labels
    }

    /// Whether a port with `near = label` makes this node avoid the instances on `other`. A node without the label avoids none.
    #[must_use]
    pub fn is_remote(&self, other: &Self, label: &str) -> bool {
        self.label(label).is_some_and(|own| other.label(label) != Some(own))
    }

    /// One of [`Self::all_labels`], or the node's name for the label `node`.
    fn label(&self, key: &str) -> Option<&str> {
        if key == NODE_LABEL {
            return Some(self.name.as_str());
        }
        self.labels.get(key).or_else(|| self.description.labels.get(key)).map(String::as_str)
    }

    /// Its addresses for datagrams: those written as IP:PORT, link-local ones left out, at most [`MAX_ADDRESSES`].
    #[must_use]
    pub fn socket_addresses(&self) -> Vec<SocketAddr> {
        let usable = |address: &SocketAddr| match address {
            SocketAddr::V4(v4) => !v4.ip().is_link_local(),
            SocketAddr::V6(v6) => !v6.ip().is_unicast_link_local(),
        };
        let parsed = self.description.addresses.iter().filter_map(|a| a.parse().ok());
        parsed.filter(usable).take(MAX_ADDRESSES).collect()
    }

    /// The resources that it offers.
    #[must_use]
    pub fn capacity(&self) -> Resources {
        self.description.capacity
    }
}
