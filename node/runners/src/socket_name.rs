//! The names of the abstract sockets on which runners serve the agent.
//!
//! A name can be derived again after an agent restart, and fits the 107 bytes of a socket address. It includes the cluster,
//! because several clusters can share a network namespace.

use std::io;

use muster_base::task::{StartOrder, TaskId};
use muster_core::id::{ClusterId, Generation};
use tokio::net::UnixStream;

/// The kind of a runner's socket.
#[derive(Clone, Copy, Debug)]
pub enum Socket {
    /// The reports of a backup, test or restore job.
    Backup,
    /// The reports of a `claim` task.
    Claim,
    /// The reload requests of a `unit` or `ocf` task.
    Reload,
    /// The directives and reports of a database.
    Replica,
}

impl Socket {
    /// The name on which a new runner listens.
    #[must_use]
    pub fn for_start(self, order: &StartOrder) -> String {
        self.name(order.cluster, order.node.as_str(), &order.id, order.generation)
    }

    /// The name on which the runner of a task listens.
    #[must_use]
    pub fn name(self, cluster: ClusterId, node: &str, id: &TaskId, generation: Generation) -> String {
        let kind = match self {
            Self::Backup => "backup",
            Self::Claim => "claim",
            Self::Reload => "reload",
            Self::Replica => "replica",
        };
        let task = crc32c::crc32c(format!("{node} {} {}", id.slot, id.task).as_bytes());
        format!("muster-{kind}-{generation}-{task:08x}-{cluster}")
    }
}

/// Connects to a socket. The caller must check the peer's credentials.
pub(crate) async fn connect(name: &str) -> io::Result<UnixStream> {
    UnixStream::connect(format!("\0{name}")).await
}

#[cfg(test)]
mod tests {
    use muster_core::id::{ServiceName, SlotId, TaskName};

    use super::*;

    /// Runners outlive the upgrade of their agent.
    #[test]
    fn the_name_is_that_of_the_previous_release() {
        let slot = SlotId { service: ServiceName::new("db").unwrap(), index: 0 };
        let id = TaskId { slot, task: TaskName::new("server").unwrap() };
        let expected = format!("muster-replica-7-{:08x}-{}", crc32c::crc32c(b"n1 db/0 server"), ClusterId(2));
        assert_eq!(Socket::Replica.name(ClusterId(2), "n1", &id, Generation(7)), expected);
    }
}
