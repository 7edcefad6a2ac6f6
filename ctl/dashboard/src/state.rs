//! Maps the states of nodes, services, instances and recoveries to labels and severities.

use muster_view::event::{EVENTS_MISSING, Event};
use muster_view::health::{Finding, Severity};
use muster_view::node::Node;
use muster_view::recoveries::Recovery;
use muster_view::service::{Instance, Service};
use muster_view::state::{
    AgentState, InstanceState, NodeState, RecoveryState, ReplicaRole, ReplicaState, RolloutState, RunState,
    ServiceState,
};
use muster_view::status::Status;

/// A severity, most severe first. Each has a colour and an icon of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Tone {
    Bad,
    Warn,
    Info,
    Ok,
    Plain,
}

impl Tone {
    pub fn class(self) -> &'static str {
        match self {
            Self::Bad => "bad",
            Self::Warn => "warn",
            Self::Info => "info",
            Self::Ok => "ok",
            Self::Plain => "plain",
        }
    }

    pub fn icon(self) -> &'static str {
        match self {
            Self::Bad => "x",
            Self::Warn => "warn",
            Self::Info => "clock",
            Self::Ok => "check",
            Self::Plain => "dash",
        }
    }
}

pub fn service(service: &Service) -> (Tone, &str) {
    let is_working =
        matches!(service.state, ServiceState::Idle | ServiceState::Queued | ServiceState::Running);
    if !is_working {
        return long_running(service);
    }

    match &service.job {
        Some(status) if status.has_failed() => (Tone::Warn, "last run failed"),
        // One tone, so that a job keeps its row in lists while it runs.
        Some(_) => (Tone::Ok, service.state.as_str()),
        None => long_running(service),
    }
}

/// The findings that mean an outage, worst first.
pub fn critical(status: &Status) -> impl Iterator<Item = &Finding> {
    let findings = status.cluster.health.iter();
    findings.filter(|finding| finding.severity == Severity::Critical && finding.caused_by.is_none())
}

/// Splits a finding's message at its first colon or semicolon, into a heading and the cause.
pub fn headline(finding: &Finding) -> (String, Option<&str>) {
    let message = finding.message.as_str();
    let end = [": ", "; "].into_iter().filter_map(|separator| message.find(separator)).min();
    let (heading, cause) = end.map_or((message, None), |end| (&message[..end], Some(&message[end + 2..])));
    // Names are case-sensitive, so only these words are capitalized.
    let word = ["the ", "service ", "node ", "commits ", "volume ", "writes "]
        .into_iter()
        .find(|word| heading.starts_with(word));
    let (first, rest) = heading.split_at(usize::from(word.is_some()));
    (first.to_ascii_uppercase() + rest, cause)
}

/// Returns whether an instance of a promotable service is its primary and is not down.
pub fn is_primary(service: &Service, instance: &str) -> bool {
    let mut replicas = service.replication.iter().flat_map(|replication| &replication.instances);
    replicas.any(|it| {
        it.instance == instance && it.role == ReplicaRole::Primary && it.state != ReplicaState::Down
    })
}

/// The state of a job. A run in progress takes precedence over the last result.
pub fn job(service: &Service) -> (Tone, &str) {
    match service.state {
        ServiceState::Idle if service.job.as_ref().is_some_and(|job| job.has_failed()) => {
            (Tone::Warn, "last run failed")
        }
        ServiceState::Idle => (Tone::Ok, "idle"),
        ServiceState::Queued | ServiceState::Running => (Tone::Info, service.state.as_str()),
        ServiceState::Ended
        | ServiceState::Degraded
        | ServiceState::Starting
        | ServiceState::Down
        | ServiceState::Stopped
        | ServiceState::Unplaced
        | ServiceState::Crashing
        | ServiceState::Unknown(_) => long_running(service),
    }
}

/// The state of a run or an attempt.
pub fn run(state: &RunState) -> (Tone, &str) {
    match state {
        RunState::Succeeded => (Tone::Ok, state.as_str()),
        RunState::Queued | RunState::Running | RunState::Cancelling => (Tone::Info, state.as_str()),
        RunState::Cancelled => (Tone::Plain, state.as_str()),
        RunState::TimedOut => (Tone::Bad, "timed out"),
        RunState::Failed | RunState::Lost | RunState::Unknown(_) => (Tone::Bad, state.as_str()),
    }
}

fn long_running(service: &Service) -> (Tone, &str) {
    let label = service.state.as_str();
    match service.state {
        ServiceState::Down | ServiceState::Unplaced | ServiceState::Crashing => (Tone::Bad, label),
        ServiceState::Starting => (Tone::Info, label),
        ServiceState::Running if service.has_crash_loop() => (Tone::Warn, "crash loop"),
        ServiceState::Running => match service.rollout_status.as_ref().map(|rollout| &rollout.state) {
            Some(RolloutState::Paused) => (Tone::Warn, "rollout paused"),
            Some(RolloutState::Canary) => (Tone::Info, "awaiting approval"),
            Some(RolloutState::Running) => (Tone::Info, "updating"),
            Some(RolloutState::Done | RolloutState::Reverted | RolloutState::Unknown(_)) | None => {
                (Tone::Ok, label)
            }
        },
        ServiceState::Stopped | ServiceState::Ended => (Tone::Plain, label),
        ServiceState::Degraded | ServiceState::Idle | ServiceState::Queued | ServiceState::Unknown(_) => {
            (Tone::Warn, label)
        }
    }
}

pub fn instance(instance: &Instance) -> Tone {
    match instance.state {
        InstanceState::Running => Tone::Ok,
        InstanceState::Placed | InstanceState::Starting | InstanceState::Stopping => Tone::Info,
        InstanceState::Failed | InstanceState::Lost => Tone::Bad,
        InstanceState::Stopped => Tone::Plain,
        InstanceState::Unhealthy | InstanceState::Unknown(_) => Tone::Warn,
    }
}

pub fn node(node: &Node) -> (Tone, &str) {
    let label = node.state.as_str();
    match node.state {
        NodeState::Lost => (Tone::Bad, label),
        NodeState::Left => (Tone::Plain, label),
        NodeState::Joining => (Tone::Info, label),
        NodeState::Alive => match &node.drain {
            _ if node.suspended_ms.is_some() => (Tone::Bad, "suspended"),
            _ if node.agent == AgentState::Down => (Tone::Warn, "agent down"),
            _ if node.lease_is_short() => (Tone::Warn, "lease low"),
            Some(drain) if !drain.blocked.is_empty() => (Tone::Warn, "drain blocked"),
            Some(drain) => (Tone::Info, if drain.remaining == 0 { "drained" } else { "draining" }),
            None if node.reboot_wait.is_some() => (Tone::Info, "waits to reboot"),
            None if node.maintenance => (Tone::Info, "maintenance"),
            None if node.cordoned => (Tone::Info, "cordoned"),
            None => (Tone::Ok, label),
        },
        NodeState::Suspect | NodeState::Unknown(_) => (Tone::Warn, label),
    }
}

/// The result of a recovery, measured against its recovery time objective.
pub fn recovery(recovery: &Recovery) -> (Tone, &'static str) {
    match recovery.state {
        RecoveryState::InProgress if recovery.rto_missed => (Tone::Bad, "overdue"),
        RecoveryState::InProgress => (Tone::Info, "in progress"),
        _ if recovery.rto_missed => (Tone::Bad, "missed"),
        RecoveryState::Abandoned => (Tone::Plain, "abandoned"),
        RecoveryState::Returned => (Tone::Ok, "returned"),
        _ if recovery.rto_ms.is_some() => (Tone::Ok, "met"),
        RecoveryState::Recovered | RecoveryState::Unknown(_) => (Tone::Ok, "recovered"),
    }
}

pub fn event(event: &Event) -> Tone {
    match event.kind.as_str() {
        "NodeLost" | "AgentGone" | "InstanceLost" | "InstanceFailed" | "PrimaryLost" => Tone::Bad,
        EVENTS_MISSING | "BackupFailed" | "PlanRefused" | "JobFailed" | "CertificateOrderFailed" => Tone::Bad,
        "NodeResumed" | "JobSkipped" | "JobRetried" | "VolumeCopyStale" | "VolumeLossAccepted" => Tone::Warn,
        "ProblemFound" | "RolloutPaused" | "SwitchoverAbandoned" | "ReplicationSlotLost" | "FenceAwaited" => {
            Tone::Warn
        }
        "NodeAlive" | "AgentBack" | "InstanceRunning" | "InstanceRecovered" => Tone::Ok,
        "PrimaryReady" | "ProblemResolved" | "JobSucceeded" | "VolumeCopyCurrent" => Tone::Ok,
        "InstancePlaced" | "InstanceRevoked" | "PrimaryPromoted" | "DrainStarted" => Tone::Info,
        _ => Tone::Plain,
    }
}

/// The node's `zone` label.
pub fn zone(node: &Node) -> Option<&str> {
    node.labels.get("zone").map(String::as_str)
}
