//! The names of the abstract sockets on which runners serve the agent.
//!
//! A name can be derived again after an agent restart, and fits the 107 bytes of a socket address. It includes the cluster,
//! because several clusters can share a network namespace. Below feature level 16 it does not, so that an older agent finds it.

use std::io::{self, ErrorKind};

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
        self.name(order.socket_cluster, order.node.as_str(), &order.id, order.generation)
    }

    /// The names on which a running runner may listen, in the order in which to try them.
    #[must_use]
    pub fn candidates(
        self,
        cluster: ClusterId,
        node: &str,
        id: &TaskId,
        generation: Generation,
    ) -> [String; 2] {
        [Some(cluster), None].map(|cluster| self.name(cluster, node, id, generation))
    }

    fn name(self, cluster: Option<ClusterId>, node: &str, id: &TaskId, generation: Generation) -> String {
        let kind = match self {
            Self::Backup => "backup",
            Self::Claim => "claim",
            Self::Reload => "reload",
            Self::Replica => "replica",
        };
        let task = crc32c::crc32c(format!("{node} {} {}", id.slot, id.task).as_bytes());
        let suffix = cluster.map(|cluster| format!("-{cluster}")).unwrap_or_default();
        format!("muster-{kind}-{generation}-{task:08x}{suffix}")
    }
}

/// Connects to the first of these names that has a listener. The caller must check the peer's credentials.
pub(crate) async fn connect(names: &[String]) -> io::Result<UnixStream> {
    for name in names {
        match UnixStream::connect(format!("\0{name}")).await {
            Err(error) if error.kind() == ErrorKind::ConnectionRefused => {}
            result => return result,
        }
    }
    Err(ErrorKind::ConnectionRefused.into())
}

#[cfg(test)]
mod tests {
    use std::os::linux::net::SocketAddrExt;

    use muster_core::id::{ServiceName, SlotId, TaskName};
    use tokio::net::UnixListener;

    use super::*;

    #[tokio::test]
    async fn each_cluster_reaches_its_own_runner_and_one_of_an_older_version() {
        let slot = SlotId { service: ServiceName::new("db").unwrap(), index: 0 };
        let id = TaskId { slot, task: TaskName::new("server").unwrap() };
        let generation = Generation(u64::MAX - u64::from(std::process::id()));
        let [one, two, old] =
            [1, 2, 3].map(|number| Socket::Replica.candidates(ClusterId(number), "n1", &id, generation));
        let task = crc32c::crc32c(format!("n1 {} server", id.slot).as_bytes());
        let bound = [one[0].clone(), two[0].clone(), format!("muster-replica-{generation}-{task:08x}")];
        let _listeners = bound.each_ref().map(|name| UnixListener::bind(format!("\0{name}")).unwrap());
        for (names, expected) in [one, two, old].iter().zip(bound) {
            let peer = connect(names).await.unwrap().into_std().unwrap().peer_addr().unwrap();
            assert_eq!(peer.as_abstract_name(), Some(expected.as_bytes()));
        }
    }
}
