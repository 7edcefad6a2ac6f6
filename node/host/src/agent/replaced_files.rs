//! Asks the guard which processes of this host execute a file that has been replaced on disk, and keeps the result.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use muster_base::blocking;
use muster_core::id::{SlotId, TaskName};
use muster_guard::protocol::Refusal;
pub use muster_runners::replaced_files::Replaced;
use muster_runners::replaced_files::{Response, SUBCOMMAND, Scope, Target};

use super::AgentHandle;
use super::daemons::Daemon;
use crate::driver::one_shot::{NotStarted, OneShot};
use crate::guard_link::GuardError;

/// The time limit of an inspection. That of the most processes takes a few seconds.
const INSPECTION_TIME: Duration = Duration::from_secs(30);

/// The owner of a process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Owner {
    /// A task of an instance.
    Task(SlotId, TaskName),
    /// A task of a daemon. That of the ingress stands for its HAProxy processes.
    Daemon(Daemon),
    /// The guard.
    Guard,
    /// This agent.
    Agent,
}

/// A process that executes replaced files, itself or in the other processes of its task.
#[derive(Clone, Debug)]
pub struct Outdated {
    /// Its owner.
    pub owner: Owner,
    /// Its ID.
    pub pid: i32,
    /// The files.
    pub replaced: Replaced,
}

/// The reason why an inspection has no result.
#[derive(Debug, thiserror::Error)]
pub enum InspectionError {
    /// The guard is absent, stalled, stopping or too old.
    #[error("the guard cannot run it")]
    NoGuard,
    /// The program has failed.
    #[error("'muster {SUBCOMMAND}' failed: {0}")]
    Failed(String),
}

impl AgentHandle {
    /// Inspects these processes and Muster's own, and updates [`Self::outdated`]. Returns the paths whose change calls for
    /// another inspection.
    ///
    /// # Errors
    /// If the inspection has no result. The previous one then remains.
    pub async fn find_replaced_files(
        &self,
        tasks: &[(Owner, i32)],
    ) -> Result<BTreeSet<String>, InspectionError> {
        let run_dir = self.run_dir.as_deref().ok_or(InspectionError::NoGuard)?;
        if !self.has_guard() {
            return Err(InspectionError::NoGuard);
        }

        let pid_file = run_dir.join("guard.pid");
        let guard = blocking::run(move || std::fs::read_to_string(pid_file).ok()?.trim().parse().ok()).await;
        let own =
            [(Owner::Guard, guard.ok().flatten()), (Owner::Agent, Some(nix::unistd::getpid().as_raw()))];
        let mut processes: Vec<_> = own.into_iter().filter_map(|(owner, pid)| Some((owner, pid?))).collect();
        for daemon in [Daemon::Ingress, Daemon::Balancer, Daemon::Voter] {
            let alive = self.daemon_tasks(daemon).await.map_err(|_| InspectionError::NoGuard)?.alive;
            processes.extend(alive.into_values().map(|pid| (Owner::Daemon(daemon), pid)));
        }
        processes.extend_from_slice(tasks);

        let targets: Vec<_> =
            processes.iter().map(|(it, pid)| Target { pid: *pid, scope: scope(it) }).collect();
        let program = OneShot {
            guard: &self.guard,
            run_dir,
            subcommand: SUBCOMMAND,
            kind: "libraries",
            subject: "",
            among_mounts: None,
            limit: INSPECTION_TIME,
        };
        let response: Response = match program.run_in_host_namespaces(&targets).await {
            Ok(response) => response.map_err(|error| InspectionError::Failed(error.to_string()))?,
            Err(NotStarted::Guard(
                GuardError::Unreachable | GuardError::TimedOut | GuardError::Refused(Refusal::Stopping),
            )) => {
                return Err(InspectionError::NoGuard);
            }
            Err(error) => return Err(InspectionError::Failed(error.to_string())),
        };

        let found = processes.into_iter().zip(response.targets).filter(|(_, it)| !it.files.is_empty());
        let found = found.map(|((owner, pid), replaced)| Outdated { owner, pid, replaced });
        self.outdated.send_replace(Arc::new(found.collect()));
        Ok(response.watched)
    }

    /// The result of the latest inspection. A process may have exited since.
    #[must_use]
    pub fn outdated(&self) -> Arc<Vec<Outdated>> {
        Arc::clone(&self.outdated.borrow())
    }

    /// The entries of [`Self::outdated`] for one daemon: [`Replaced::installed_ns`] by process ID.
    #[must_use]
    pub fn outdated_daemons(&self, daemon: Daemon) -> BTreeMap<i32, i64> {
        let all = self.outdated();
        let own = all.iter().filter(|it| it.owner == Owner::Daemon(daemon));
        own.map(|it| (it.pid, it.replaced.installed_ns)).collect()
    }
}

/// Upgrades of Muster and of HAProxy replace the processes of those executables by other means.
fn scope(owner: &Owner) -> Scope {
    match owner {
        Owner::Task(..) => Scope::Task,
        Owner::Daemon(Daemon::Ingress) => Scope::TaskLibraries,
        Owner::Daemon(Daemon::Balancer | Daemon::Voter) | Owner::Guard | Owner::Agent => Scope::Process,
    }
}
