//! The reasons why a node cannot run an instance.

use std::fmt;
use std::time::Duration;

use crate::id::{NodeName, ServiceName, SlotId};
use crate::spec::{Fence, HostPath};
use crate::state::image::is_pulling;
use crate::state::node::LostCause;

/// One reason for rejecting a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Refused {
    /// It has no session.
    NoSession {
        /// The cause of the loss, and the time since.
        lost: Option<(LostCause, Duration)>,
    },
    /// Its heartbeats have stopped, and its session has not expired yet.
    Overdue,
    /// Its guard is running, but its agent, which would start the instance, is down.
    NoAgent {
        /// The time since the agent went down.
        gone: Duration,
    },
    /// Its agent is running but cannot replicate the log, so it would not learn of the instance.
    NotReplicating {
        /// The time since replication stopped.
        time: Duration,
    },
    /// It only votes.
    Witness,
    /// It is in maintenance.
    Maintenance,
    /// It is being drained.
    Draining,
    /// It accepts no new placements.
    Cordoned,
    /// The instance must leave it.
    ToBeLeft,
    /// The slot has an instance there already.
    Occupied,
    /// An instance of an `everywhere`, promotable or pinned service, or one with local data, belongs to one node.
    OtherNode(NodeName),
    /// Another instance of the pinned service belongs to it.
    OtherMember(SlotId),
    /// The data of the instance was on a host that has left the cluster.
    NoData,
    /// It has yet to delete the data of a removed service with the same name.
    Deleting,
    /// Its labels do not satisfy the spec.
    Requirement {
        /// The requirement.
        required: String,
        /// The label's value on the node.
        value: Option<String>,
    },
    /// It satisfies the spec only through self-assigned labels, which are ignored on a worker for a service with secrets.
    OwnWord {
        /// The requirement.
        required: String,
    },
    /// Its guard or a task's driver cannot provide the required kernel enforcement.
    Enforcement,
    /// It has no device or watchdog for the fence that the service requires.
    NoFence(Fence),
    /// The slot waits for the fence of its previous host, which is named.
    FenceHold(String),
    /// A disaster recovery is not finished.
    RestoreHold,
    /// It has a service with which this one has anti-affinity.
    Apart(ServiceName),
    /// It lacks a service with which this one has affinity.
    With(ServiceName),
    /// The node does not meet a requirement of another service in the group.
    Partner {
        service: ServiceName,
        /// The requirement that is not met.
        required: String,
    },
    /// A service that must run first is not running.
    After(ServiceName),
    /// It already has the maximum number of the service's instances.
    Siblings {
        /// `max_per_node`.
        most: u32,
    },
    /// The service names the node for a read-only standby.
    ReadOnly,
    /// Another instance uses a required port.
    Port {
        port: u16,
        /// The service of that instance.
        by: ServiceName,
    },
    /// It has too little free CPU or memory.
    Room {
        resource: Resource,
        /// The amount that the instance needs.
        needs: u64,
        /// The amount that is free.
        free: u64,
    },
    /// It is reserved for a higher-priority instance.
    Kept(SlotId),
    /// Its host currently lacks something that a task requires.
    Missing(HostPath),
    /// Its agent has not yet reported whether the host meets the service's requirements.
    NotChecked,
    /// The instance waits for this other node, which is pulling an image or has not reported yet.
    Awaits(NodeName),
    /// It has no usable copy of the volumes.
    Volume(crate::volume::Objection),
    /// It does not have the primary or the data that a job needs.
    Data(&'static str),
    /// A probe shows that the service would not work on it.
    Probe {
        /// One of [`crate::probe::kind`].
        kind: String,
        /// The cause of the failure.
        cause: String,
    },
    /// The instance failed on it recently.
    Failed {
        /// The time since the failure.
        ago: Duration,
        /// Describes the failure.
        message: String,
    },
}

/// A limited resource of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Resource {
    /// In thousandths of a core.
    Cpu,
    /// In mebibytes.
    Memory,
}

impl Refused {
    /// Whether it ends without an operator's help, once a host has finished a check or a pull.
    pub(super) fn is_pending(&self) -> bool {
        matches!(self, Self::NotChecked | Self::Awaits(_) | Self::Deleting)
            || matches!(self, Self::Missing(path) if is_pulling(path))
            || matches!(self, Self::Volume(objection) if objection.is_pending)
    }

    /// A stable identifier for scripts and metrics.
    #[must_use]
    pub fn code(&self) -> &'static str {
        match self {
            Self::NoSession { .. } => "no-session",
            Self::Overdue => "overdue",
            Self::NoAgent { .. } => "no-agent",
            Self::NotReplicating { .. } => "deaf",
            Self::Witness => "witness",
            Self::Maintenance => "maintenance",
            Self::Draining => "draining",
            Self::Cordoned => "cordoned",
            Self::ToBeLeft => "to-be-left",
            Self::Occupied => "occupied",
            Self::OtherNode(_) | Self::NoData => "other-node",
            Self::Requirement { .. } | Self::OwnWord { .. } => "requirement",
            Self::Enforcement => "enforcement",
            Self::NoFence(_) => "no-fence",
            Self::FenceHold(_) => "fence-pending",
            Self::RestoreHold => "restore-pending",
            Self::Apart(_) => "apart",
            Self::With(_) => "with",
            Self::Partner { .. } => "partner",
            Self::After(_) => "after",
            Self::Siblings { .. } | Self::OtherMember(_) => "siblings",
            Self::ReadOnly => "read-only",
            Self::Port { .. } => "port",
            Self::Room { .. } => "room",
            Self::Kept(_) => "kept",
            Self::Missing(_) => "missing",
            Self::NotChecked => "not-checked",
            Self::Awaits(_) => "awaits",
            Self::Volume(_) => "volume",
            Self::Data(_) | Self::Deleting => "data",
            Self::Probe { .. } => "probe",
            Self::Failed { .. } => "failed",
        }
    }
}

fn loss(cause: LostCause, time: Duration) -> String {
    match cause {
        LostCause::Joining => "has not opened a session yet".to_owned(),
        LostCause::Silent => format!("was lost {}", ago(time)),
        LostCause::Fenced => format!("closed its session cleanly {}", ago(time)),
        LostCause::PoweredOff => format!("was fenced {}", ago(time)),
    }
}

fn missing_fence(fence: Fence) -> &'static str {
    match fence {
        Fence::Watchdog => "has no watchdog; the service requires fence = \"watchdog\"",
        Fence::Power => "has no tested power device; see 'musterctl node fence --test'",
        Fence::Storage => "has no storage fence device; see 'musterctl fence add'",
    }
}

impl fmt::Display for Refused {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NoSession { lost: None } => write!(f, "has no session"),
            Self::NoSession { lost: Some((cause, time)) } => f.write_str(&loss(*cause, *time)),
            Self::NoFence(fence) => f.write_str(missing_fence(*fence)),
            Self::FenceHold(host) => write!(f, "must wait for the fence of {host}"),
            Self::RestoreHold => write!(f, "takes no instance until 'musterctl recover finish'"),
            Self::Overdue => write!(f, "is suspect: its lease is overdue"),
            Self::NoAgent { gone } => write!(f, "has had no agent for {}", span(*gone)),
            Self::NotReplicating { time } => write!(f, "has not replicated the log for {}", span(*time)),
            Self::NotChecked => {
                write!(f, "has not yet reported whether it meets the service's host requirements")
            }
            Self::Awaits(node) => write!(f, "is not considered until {node} is ready"),
            Self::Witness => write!(f, "is a witness: it votes and runs no services"),
            Self::Maintenance => write!(f, "is in maintenance"),
            Self::Draining => write!(f, "is being drained"),
            Self::Cordoned => write!(f, "is cordoned"),
            Self::ToBeLeft => write!(f, "is the node that the instance is leaving"),
            Self::Occupied => write!(f, "already has this instance"),
            Self::OtherNode(name) => write!(f, "cannot run an instance that belongs to {name}"),
            Self::OtherMember(slot) => write!(f, "already has the pinned instance {slot}"),
            Self::NoData => write!(f, "does not have the instance's data"),
            Self::Deleting => write!(f, "is deleting the data of the previous service with this name"),
            Self::Requirement { required, value: Some(value) } => {
                write!(f, "has the value {value}, but the service requires {required}")
            }
            Self::Requirement { required, value: None } => {
                write!(f, "lacks the label for the requirement {required}")
            }
            Self::OwnWord { required } => write!(
                f,
                "matches {required} only with a label that it assigned to itself; a service with secrets needs a \
                 label set by an operator ('musterctl node label')"
            ),
            Self::Enforcement => write!(
                f,
                "has no kernel enforcement of the lease; the service requires enforcement = \"kernel\""
            ),
            Self::Apart(service) => write!(f, "runs {service}, which anti-affinity (apart) excludes"),
            Self::With(service) => write!(f, "does not run {service}, which affinity (with) requires"),
            Self::Partner { service, required } => {
                write!(
                    f,
                    "does not match {required}, which {service} requires; the two must run on the same node"
                )
            }
            Self::After(service) => write!(f, "waits for {service} to run"),
            Self::Siblings { most: 1 } => {
                write!(f, "already runs an instance of the service (max_per_node = 1)")
            }
            Self::Siblings { most } => {
                write!(f, "already runs {most} instances of the service (max_per_node = {most})")
            }
            Self::ReadOnly => write!(f, "is reserved for a read-only standby of the service"),
            Self::Port { port, by } => write!(f, "has port {port} in use by {by}"),
            Self::Room { resource: Resource::Cpu, needs, free } => {
                write!(f, "has {free} millicores free, but the service needs {needs}")
            }
            Self::Room { resource: Resource::Memory, needs, free } => {
                write!(f, "has {free} MiB of memory free, but the service needs {needs} MiB")
            }
            Self::Kept(slot) => write!(f, "is reserved for {slot}, which has a higher priority"),
            Self::Missing(path) => write!(f, "{path}"),
            Self::Volume(objection) => f.write_str(&objection.why),
            Self::Data(why) => f.write_str(why),
            Self::Probe { kind, cause } => write!(f, "fails the probe '{kind}': {cause}"),
            Self::Failed { ago: time, message } => {
                write!(f, "is excluded because the instance failed on it {}: {message}", ago(*time))
            }
        }
    }
}

/// Formats a duration for display: 350 ms, 12 s, 2 min, 3 h.
#[must_use]
pub fn span(time: Duration) -> String {
    match time.as_secs() {
        0 => format!("{} ms", time.as_millis()),
        s @ 1..120 => format!("{s} s"),
        s @ 120..7200 => format!("{} min", s / 60),
        s @ 7200..172_800 => format!("{} h", s / 3600),
        s => format!("{} d", s / 86_400),
    }
}

/// Formats an age for display.
#[must_use]
pub fn ago(time: Duration) -> String {
    if time < Duration::from_secs(1) { "just now".to_owned() } else { format!("{} ago", span(time)) }
}
