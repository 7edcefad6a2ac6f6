//! Results of operations that change the cluster.

use muster_core::id::ServiceName;
use muster_proto::v1 as pb;
use muster_proto::v1::declared_service::What;
use schemars::JsonSchema;
use serde::Serialize;

use crate::service::Service;
use crate::state::ApplyResult;

/// `move`, `failover`, `node cordon`, `service stop` and other operations on one object.
#[derive(Debug, Serialize, JsonSchema)]
pub struct Outcome {
    /// The revision that the operation created.
    pub revision: u64,
    /// Whether the operation changed anything.
    pub changed: bool,
    /// A one-sentence summary.
    pub message: String,
    /// Warnings for the operator.
    pub warnings: Vec<String>,
    /// The object of the operation.
    pub subject: String,
}

impl Outcome {
    /// The outcome of an act on `subject`; `message` is used when the agent has none of its own.
    pub fn new(reply: pb::ActReply, subject: &str, message: &str) -> Self {
        let own = if reply.changed { message.to_owned() } else { format!("{message} (nothing to do)") };
        Self {
            revision: reply.revision,
            changed: reply.changed,
            message: if reply.message.is_empty() { own } else { reply.message },
            warnings: reply.warnings,
            subject: subject.to_owned(),
        }
    }

    /// The outcome of an operation that was awaited; the agent's own message says only that it has started.
    pub fn awaited(mut reply: pb::ActReply, subject: &str, message: &str) -> Self {
        if reply.changed {
            reply.message.clear();
        }
        Self::new(reply, subject, message)
    }
}

/// `node label`, `service annotate`, and other operations on several objects.
#[derive(Debug, Serialize, JsonSchema)]
#[serde(transparent)]
#[schemars(inline)]
pub struct Outcomes(pub Vec<Outcome>);

/// `service apply`, `service edit`.
#[derive(Debug, Serialize, JsonSchema)]
pub struct Applied {
    /// The revision that the operation created.
    pub revision: u64,
    /// One entry for each service.
    pub services: Vec<AppliedService>,
    /// Settings that were accepted but are probably mistakes.
    pub warnings: Vec<String>,
}

/// The result of `apply` for one service.
#[derive(Debug, Serialize, JsonSchema)]
pub struct AppliedService {
    /// Service name.
    pub name: String,
    /// created, changed, unchanged or removed.
    pub result: ApplyResult,
    /// Current status; null if the command did not wait.
    pub status: Option<Service>,
}

impl From<pb::ApplyReply> for Applied {
    fn from(wire: pb::ApplyReply) -> Self {
        let service = |declared: pb::DeclaredService| AppliedService {
            result: match declared.what() {
                What::Created => ApplyResult::Created,
                What::Changed => ApplyResult::Changed,
                What::Unchanged => ApplyResult::Unchanged,
            },
            name: declared.service,
            status: None,
        };
        Self {
            revision: wire.revision,
            services: wire.services.into_iter().map(service).collect(),
            warnings: wire.warnings,
        }
    }
}

impl AppliedService {
    /// A service that was pruned.
    pub fn removed(name: &str) -> Self {
        Self { name: name.to_owned(), result: ApplyResult::Removed, status: None }
    }
}

impl Applied {
    /// The result for services that were left unchanged.
    pub fn nothing<'a>(services: impl Iterator<Item = &'a ServiceName>, revision: u64) -> Self {
        let unchanged = |name: &ServiceName| AppliedService {
            name: name.to_string(),
            result: ApplyResult::Unchanged,
            status: None,
        };
        Self { revision, services: services.map(unchanged).collect(), warnings: Vec::new() }
    }
}

/// `service validate`.
#[derive(Debug, Serialize, JsonSchema)]
pub struct Validated {
    /// One entry for each service.
    pub services: Vec<ValidatedService>,
}

/// A valid service.
#[derive(Debug, Serialize, JsonSchema)]
pub struct ValidatedService {
    /// The file that defines the service.
    pub file: String,
    /// Service name.
    pub name: String,
}
