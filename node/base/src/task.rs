//! Task identity, start orders and the source of secret values: the types shared by the host and the cluster.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use muster_core::id::{ClusterId, Generation, NodeName, Revision, SecretName, SessionId, SlotId, TaskName};
use muster_core::spec::{ServiceSpec, TaskSpec};
use muster_core::time::Timestamp;
use muster_guard::protocol::{Binding, EnvText};

/// Identifies a task of an instance.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TaskId {
    /// The instance's slot.
    pub slot: SlotId,
    /// The task.
    pub task: TaskName,
}

impl std::fmt::Display for TaskId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}/{}", self.slot, self.task)
    }
}

/// An order to start a task.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StartOrder {
    pub id: TaskId,
    /// The placement.
    pub generation: Generation,
    /// The fencing token; the task sees it as `MUSTER_GENERATION`. It differs from `generation` only for a task of a primary.
    pub token: Generation,
    /// The session under which it was placed; the task sees it as `MUSTER_SESSION`.
    pub session: SessionId,
    /// The task sees it as `MUSTER_NODE`.
    pub node: NodeName,
    /// It is part of the name of the runner's socket.
    pub cluster: ClusterId,
    /// How the task is bound to the lease.
    pub binding: Binding,
    /// Whether a task that is not exclusive is killed too when the lease expires.
    pub stop_on_quorum_loss: bool,
    /// How long an orderly stop may take, when the guard itself has to stop the task.
    pub stop_timeout: Duration,
    /// The task's spec.
    pub spec: TaskSpec,
    /// The service that the task belongs to.
    pub service: Arc<ServiceSpec>,
    /// Set for the task of a job.
    pub run: Option<RunContext>,
}

/// The run of a job that a placement is an attempt of.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RunContext {
    /// The task sees it as `MUSTER_RUN`.
    pub id: Revision,
    /// Counted from 1; the task sees it as `MUSTER_RUN_ATTEMPT`.
    pub attempt: usize,
    /// The time of its tick; the task sees it as `MUSTER_RUN_SCHEDULED`.
    pub scheduled: Option<Timestamp>,
}

/// The values of secrets by their names; wiped from memory when they are dropped.
pub type SecretValues = BTreeMap<SecretName, EnvText>;

/// Why a task's secrets are not available now. The message contains no secret values.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct NoSecrets(pub String);

/// Supplies the values of the secrets that a task references.
pub trait SecretSource: Send + Sync {
    /// Fetches the values for this start. None of them is cached.
    fn fetch<'a>(&'a self, order: &'a StartOrder) -> BoxFuture<'a, Result<SecretValues, NoSecrets>>;

    /// Fetches the registry login of a service that may be placed on this node.
    fn fetch_login<'a>(&'a self, name: &'a SecretName) -> BoxFuture<'a, Result<EnvText, NoSecrets>> {
        Box::pin(async move { Err(NoSecrets(format!("secret {name} is not available on this node"))) })
    }
}
