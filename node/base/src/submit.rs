//! The interface through which the agent's components write to the replicated state, whichever node is the leader.

use futures::future::BoxFuture;
use muster_core::command::Command;
use muster_core::refusal::Refusal;
use muster_core::state::apply::Reply;

/// Delivers commands to the leader and returns its response.
///
/// A command that the leader may or may not have received is retried under the same request id, so that it is applied once.
/// Callers need not handle this.
pub trait Submit: Send + Sync {
    /// Proposes the command and waits until it was applied or refused.
    fn submit(&self, command: Command) -> BoxFuture<'_, Result<Reply, SubmitError>>;
}

/// Why a command was not applied.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SubmitError {
    /// The replicated state refuses it. A retry of the same command gets the same result.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// There is no leader, or it can't be reached. Whether the command was applied is unknown.
    #[error("the cluster can't be reached: {0}")]
    Unavailable(String),
}
