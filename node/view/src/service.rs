//! Services and their instances.

use std::collections::BTreeMap;

use muster_core::spec::file::ServiceEntry;
use muster_proto::v1 as pb;
use schemars::JsonSchema;
use serde::Serialize;

use crate::autoscaling::Autoscaling;
use crate::endpoint::Port;
use crate::job::JobStatus;
use crate::replication::Replication;
use crate::state::{InstanceState, RolloutState, ServiceState};
use crate::usage::Usage;
use crate::{some, time};

/// The status of a service.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct Service {
    /// Service name.
    pub name: String,
    /// Labels, by key.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,
    /// exclusive, replicated, everywhere, promotable or job.
    pub mode: String,
    /// Whether each instance keeps its node; present only if true.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub pinned: bool,
    /// Why its data keeps it from failing over, with the remedy; present only if it does.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bound: Option<String>,
    /// The node of each instance that is pinned, or bound by its local data, running or not, by SERVICE/INDEX.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub pinned_nodes: BTreeMap<String, String>,
    /// Desired number of instances.
    pub wanted: u32,
    /// Number of running instances, healthy or not.
    pub running: u32,
    /// Number of running and healthy instances.
    pub healthy: u32,
    /// running, ended (all tasks exited normally), degraded, starting, crashing (no instance is healthy and a task keeps
    /// failing), down, stopped or unplaced; for a job also idle or queued.
    pub state: ServiceState,
    /// The reason why the service is not in its desired state.
    pub reason: Option<String>,
    /// The revision of the service spec, or of the last scale or rollback.
    pub revision: u64,
    /// Instances with a lower generation use a previous service spec and will be replaced.
    pub rollout: u64,
    /// Progress of the rolling update or restart.
    pub rollout_status: Option<Rollout>,
    /// Scheduling priority, from 0 to 100.
    pub priority: u32,
    /// The service's instances.
    pub instances: Vec<Instance>,
    /// The primary and the standbys; present only for promotable services.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub replication: Option<Replication>,
    /// The named ports.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub ports: Vec<Port>,
    /// The settings and the latest sample; present only for autoscaled services.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub autoscaling: Option<Autoscaling>,
    /// The schedule and the latest runs; present only for jobs.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub job: Option<Box<JobStatus>>,
    /// The service that it backs up, tests, restores or releases; present only for jobs that Muster generates.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub generated_for: Option<String>,
    /// Present while a new version waits for a release command, and after a failed one has reverted the service.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub release: Option<Box<Release>>,
}

/// The release commands and updates that a new version waits for.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct Release {
    /// The services whose release commands have yet to succeed.
    pub awaited: Vec<String>,
    /// The services that have yet to accept their own new versions; present only if there are any.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub awaited_updates: Vec<String>,
    /// The job that runs the service's own release command.
    pub job: Option<String>,
    /// The ID of that job's latest run for this version.
    pub run: Option<u64>,
    /// Whether that run did not succeed, and has halted the rollout.
    pub failed: bool,
}

/// The progress of a rolling update or restart.
#[derive(Clone, Debug, Default, Serialize, JsonSchema)]
pub struct Rollout {
    /// done, running, canary, paused or reverted.
    pub state: RolloutState,
    /// The cause of the failure, or the release command that it waits for.
    pub message: Option<String>,
    /// Number of updated instances.
    pub updated: u32,
    /// Number of instances still to be replaced.
    pub outdated: u32,
    /// Whether it waits for a new instance to serve a route; present only if true.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub awaits_evidence: bool,
    /// When it began, in milliseconds since the Unix epoch; 0 if unknown.
    #[serde(skip)]
    pub began_ms: u64,
    /// The instance that has halted it.
    #[serde(skip)]
    pub failure: Option<pb::RolloutFailure>,
    /// Whether there is no version to revert to.
    #[serde(skip)]
    pub is_first_version: bool,
}

/// An instance of a service.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct Instance {
    /// SERVICE/INDEX.
    pub id: String,
    /// The node on which the instance is placed.
    pub node: Option<String>,
    /// placed, starting, running, unhealthy, stopping, stopped, failed or lost.
    pub state: InstanceState,
    /// Placement number, which only increases; also the fencing token.
    pub generation: u64,
    /// Time at which the instance entered this state.
    pub since: Option<String>,
    /// Number of restarts on this node.
    pub restarts: u32,
    /// The condition that the instance is waiting for, or the cause of its failure.
    pub message: Option<String>,
    /// The reason for this placement.
    pub reason: Option<String>,
    /// Whether a newer placement of the same index exists.
    pub superseded: bool,
    /// Whether the instance uses a previous service spec and will be replaced.
    pub outdated: bool,
    /// Whether the instance keeps failing and has not stayed up since; present only if true.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub crash_loop: bool,
    /// The main processes of its tasks; present only if the host was queried.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub processes: Vec<Process>,
    /// Its measured CPU time and memory; present only if the host was queried and responded.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub usage: Option<Usage>,
    /// `since` in milliseconds since the Unix epoch.
    #[serde(skip)]
    pub since_ms: u64,
    /// When it was placed, in milliseconds since the Unix epoch.
    #[serde(skip)]
    pub placed_ms: u64,
}

/// The main process of a task.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct Process {
    /// The task's name.
    pub task: String,
    /// Process ID, as seen by the host.
    pub pid: i32,
}

impl From<pb::ServiceStatus> for Service {
    fn from(wire: pb::ServiceStatus) -> Self {
        Self {
            name: wire.name,
            labels: wire.labels,
            ports: Port::all(wire.ports, &wire.mode),
            mode: wire.mode,
            pinned: wire.pinned,
            bound: some(&wire.bound),
            pinned_nodes: wire.pinned_nodes,
            wanted: wire.wanted,
            running: wire.running,
            healthy: wire.healthy,
            state: wire.state.as_str().into(),
            reason: some(&wire.reason),
            revision: wire.revision,
            rollout: wire.rollout,
            rollout_status: wire.rollout_status.map(Rollout::from),
            priority: wire.priority,
            instances: wire.instances.into_iter().map(Instance::from).collect(),
            replication: wire.replication.map(Replication::from),
            autoscaling: wire.autoscaling.map(Autoscaling::from),
            job: wire.job.map(|job| Box::new(JobStatus::from(*job))),
            generated_for: some(&wire.generated_for),
            release: wire.release.map(|pb::ReleaseStatus { awaited, job, run, failed, awaited_updates }| {
                Box::new(Release { awaited, awaited_updates, job: some(&job), run, failed })
            }),
        }
    }
}

impl From<pb::RolloutStatus> for Rollout {
    fn from(wire: pb::RolloutStatus) -> Self {
        Self {
            state: wire.state.as_str().into(),
            message: some(&wire.message),
            updated: wire.updated,
            outdated: wire.outdated,
            awaits_evidence: wire.awaits_evidence,
            began_ms: wire.began_ms,
            failure: wire.failure,
            is_first_version: wire.is_first_version,
        }
    }
}

impl From<pb::InstanceStatus> for Instance {
    fn from(wire: pb::InstanceStatus) -> Self {
        Self {
            id: wire.id,
            node: some(&wire.node),
            state: wire.state.as_str().into(),
            generation: wire.generation,
            since: time(wire.since_ms),
            restarts: wire.restarts,
            message: some(&wire.message),
            reason: some(&wire.reason),
            superseded: wire.superseded,
            outdated: wire.outdated,
            crash_loop: wire.crash_loop,
            processes: Vec::new(),
            usage: None,
            since_ms: wire.since_ms,
            placed_ms: wire.placed_ms,
        }
    }
}

impl Service {
    /// Returns whether the service is in its desired state; only an operator stops a service.
    pub fn is_in_desired_state(&self) -> bool {
        let is_settled = match self.state {
            ServiceState::Running
            | ServiceState::Ended
            | ServiceState::Stopped
            | ServiceState::Idle
            | ServiceState::Queued => true,
            ServiceState::Degraded
            | ServiceState::Starting
            | ServiceState::Down
            | ServiceState::Unplaced
            | ServiceState::Crashing
            | ServiceState::Unknown(_) => false,
        };
        is_settled && self.paused().is_none() && !self.has_crash_loop()
    }

    /// Returns whether an instance is in a crash loop. Between two crashes, the state of the service can be `running`.
    pub fn has_crash_loop(&self) -> bool {
        self.instances.iter().any(|instance| instance.crash_loop)
    }

    /// Returns whether all tasks exited normally and will not be restarted.
    pub fn has_ended(&self) -> bool {
        let current = || self.instances.iter().filter(|instance| !instance.superseded);
        let ended = |instance: &Instance| instance.state == InstanceState::Stopped && instance.node.is_some();
        self.job.is_none() && self.wanted > 0 && current().next().is_some() && current().all(ended)
    }

    /// Returns whether canary instances wait for an operator's approval.
    pub fn awaits_approval(&self) -> bool {
        self.rollout_status.as_ref().is_some_and(|rollout| rollout.state == RolloutState::Canary)
    }

    /// Describes why the rollout is paused, if it is.
    pub fn paused(&self) -> Option<String> {
        let rollout = self.rollout_status.as_ref().filter(|rollout| rollout.state == RolloutState::Paused)?;
        let why = rollout.message.as_deref().map(|why| format!(": {why}")).unwrap_or_default();
        Some(format!("the rollout is paused{why}"))
    }

    /// Adds the processes that the hosts reported to their instances.
    pub fn take_processes(&mut self, processes: Vec<pb::Process>) {
        for process in processes {
            let is_its = |i: &&mut Instance| i.id == process.instance && i.generation == process.generation;
            if let Some(instance) = self.instances.iter_mut().find(is_its) {
                instance.processes.push(Process { task: process.task, pid: process.pid });
            }
        }
    }
}

/// `service list`.
#[derive(Debug, Serialize, JsonSchema)]
pub struct ServiceList {
    /// All services, sorted by name.
    pub services: Vec<Service>,
}

/// `service show`: a service's status and spec.
#[derive(Debug, Serialize, JsonSchema)]
pub struct ServiceDetail {
    /// The current status.
    #[serde(flatten)]
    pub service: Service,
    /// The service spec; null if this version of `musterctl` cannot read it.
    pub spec: Option<ServiceEntry>,
    /// The service spec as TOML.
    #[serde(skip)]
    pub file: String,
    /// The name of the PostgreSQL database, if exactly one is declared.
    #[serde(skip)]
    pub only_database: Option<String>,
    /// The URL of the published port of Redis, Valkey or MariaDB.
    #[serde(skip)]
    pub local_address: Option<String>,
    /// Annotations, by key.
    pub annotations: BTreeMap<String, String>,
    /// Creation time.
    pub created: Option<String>,
    /// Number of previous versions available to `rollback`.
    pub former: u32,
    /// The revisions of the previous versions, which `rollback --to` accepts.
    pub kept: Vec<u64>,
    /// Its replicated volumes; null if it has none.
    pub volume_set: Option<crate::volume::VolumeSet>,
    /// The latest restore of its data; present only if there is one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub restore: Option<crate::data_backup::DataRestore>,
}
