//! Maps the states of nodes, services, instances and recoveries to labels and severities.

use muster_view::event::{EVENTS_MISSING, Event};
use muster_view::node::Node;
use muster_view::recoveries::{ABANDONED, IN_PROGRESS, RETURNED, Recovery};
use muster_view::service::{Instance, Service};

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
    match (&service.job, service.state.as_str()) {
        (Some(status), "idle" | "queued" | "running") if status.has_failed() => {
            (Tone::Warn, "last run failed")
        }
        // One tone, so that a job keeps its row in lists while it runs.
        (Some(_), state @ ("idle" | "queued" | "running")) => (Tone::Ok, state),
        _ => long_running(service),
    }
}

/// The state of a job, whatever its last result.
pub fn job(service: &Service) -> (Tone, &str) {
    match service.state.as_str() {
        "idle" => (Tone::Ok, "idle"),
        state @ ("queued" | "running") => (Tone::Info, state),
        _ => long_running(service),
    }
}

/// The state of a run or an attempt.
pub fn run(state: &str) -> (Tone, &str) {
    match state {
        "succeeded" => (Tone::Ok, state),
        "queued" | "running" | "cancelling" => (Tone::Info, state),
        "cancelled" => (Tone::Plain, state),
        "timed_out" => (Tone::Bad, "timed out"),
        _ => (Tone::Bad, state),
    }
}

fn long_running(service: &Service) -> (Tone, &str) {
    match service.state.as_str() {
        state @ ("down" | "unplaced") => (Tone::Bad, state),
        "starting" => (Tone::Info, "starting"),
        "running" => match service.rollout_status.as_ref().map(|rollout| rollout.state.as_str()) {
            Some("paused") => (Tone::Warn, "rollout paused"),
            Some("canary") => (Tone::Info, "awaiting approval"),
            Some("running") => (Tone::Info, "updating"),
            _ => (Tone::Ok, "running"),
        },
        state @ ("stopped" | "ended") => (Tone::Plain, state),
        state => (Tone::Warn, state),
    }
}

pub fn instance(instance: &Instance) -> Tone {
    match instance.state.as_str() {
        "running" => Tone::Ok,
        "placed" | "starting" | "stopping" => Tone::Info,
        "failed" | "lost" => Tone::Bad,
        "stopped" => Tone::Plain,
        _ => Tone::Warn,
    }
}

pub fn node(node: &Node) -> (Tone, &str) {
    match (node.state.as_str(), &node.drain) {
        ("lost", _) => (Tone::Bad, "lost"),
        ("left", _) => (Tone::Plain, "left"),
        ("joining", _) => (Tone::Info, "joining"),
        ("alive", _) if node.agent == "down" => (Tone::Warn, "agent down"),
        ("alive", _) if node.lease_is_short() => (Tone::Warn, "lease low"),
        ("alive", Some(drain)) if !drain.blocked.is_empty() => (Tone::Warn, "drain blocked"),
        ("alive", Some(drain)) => (Tone::Info, if drain.remaining == 0 { "drained" } else { "draining" }),
        ("alive", None) if node.maintenance => (Tone::Info, "maintenance"),
        ("alive", None) if node.cordoned => (Tone::Info, "cordoned"),
        ("alive", None) => (Tone::Ok, "alive"),
        (state, _) => (Tone::Warn, state),
    }
}

/// The result of a recovery, measured against its recovery time objective.
pub fn recovery(recovery: &Recovery) -> (Tone, &'static str) {
    match recovery.state.as_str() {
        IN_PROGRESS if recovery.rto_missed => (Tone::Bad, "overdue"),
        IN_PROGRESS => (Tone::Info, "in progress"),
        _ if recovery.rto_missed => (Tone::Bad, "missed"),
        ABANDONED => (Tone::Plain, "abandoned"),
        RETURNED => (Tone::Ok, "returned"),
        _ if recovery.rto_ms.is_some() => (Tone::Ok, "met"),
        _ => (Tone::Ok, "recovered"),
    }
}

pub fn event(event: &Event) -> Tone {
    match event.kind.as_str() {
        "NodeLost" | "AgentGone" | "InstanceLost" | "InstanceFailed" | "PrimaryLost" => Tone::Bad,
        EVENTS_MISSING | "BackupFailed" | "PlanRefused" | "JobFailed" => Tone::Bad,
        "JobSkipped" | "JobRetried" => Tone::Warn,
        "ProblemFound" | "RolloutPaused" | "SwitchoverAbandoned" | "FenceAwaited" => Tone::Warn,
        "NodeAlive" | "AgentBack" | "InstanceRunning" | "InstanceRecovered" => Tone::Ok,
        "PrimaryReady" | "ProblemResolved" | "JobSucceeded" => Tone::Ok,
        "InstancePlaced" | "InstanceRevoked" | "PrimaryPromoted" | "DrainStarted" => Tone::Info,
        _ => Tone::Plain,
    }
}

/// The node's `zone` label.
pub fn zone(node: &Node) -> Option<&str> {
    node.labels.get("zone").map(String::as_str)
}
