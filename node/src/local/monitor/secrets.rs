//! Finds the instances that were started with a previous value of a secret.

use std::collections::BTreeSet;
use std::path::Path;

use muster_core::id::SecretName;
use muster_core::problem::{Problem, kind};
use muster_core::state::State;
use muster_host::agent::LocalInstance;
use muster_host::driver::TaskId;
use muster_host::driver::under_guard::secret_revisions;

use super::{Findings, Inspection, Monitor, TICK, record};

impl Monitor {
    pub(super) async fn watch_secrets(&self, findings: &Findings) {
        let Some(run_dir) = self.agent.run_dir() else { return };
        loop {
            let state = self.state();
            let mut problems = Vec::new();
            for instance in self.agent.local_instances().iter() {
                let outdated = outdated_secrets(&state, run_dir, instance).await;
                problems.extend(self.secret_problem(&state, instance, &outdated));
            }
            // A full report omits the last problems.
            problems.sort_by_key(Problem::is_advisory);
            record(findings, Inspection::Secrets, problems);
            tokio::time::sleep(TICK).await;
        }
    }

    /// One problem for each instance is enough, because its restart renews all values.
    fn secret_problem(
        &self,
        state: &State,
        instance: &LocalInstance,
        outdated: &BTreeSet<&SecretName>,
    ) -> Option<Problem> {
        let (kind, name, effect) = match outdated.iter().find(|name| state.is_database_password(name)) {
            Some(name) => (kind::PASSWORD_OUTDATED, name, ", which its database no longer accepts"),

            None => (kind::SECRET_OUTDATED, outdated.first()?, ""),
        };
        let slot = &instance.slot;
        let service = &instance.slot.service;
        let message = format!(
            "{slot} on {} runs with a previous value of secret {name}{effect}; run 'musterctl service restart {service}'",
            self.name
        );
        Some(Problem::new(kind, message).of(service))
    }
}

/// The next run of a job gets the new values, and so does an instance that a running update is about to replace.
async fn outdated_secrets<'a>(
    state: &'a State,
    run_dir: &Path,
    instance: &LocalInstance,
) -> BTreeSet<&'a SecretName> {
    let mut outdated = BTreeSet::new();
    let generation = instance.generation;
    let service = state.services.get(&instance.slot.service).filter(|service| service.job.is_none());
    let placement = state.slots.get(&instance.slot).and_then(|slot| slot.placement(generation));
    let Some((service, placement)) = service.zip(placement) else { return outdated };
    if placement.is_revoking()
        || (service.is_outdated(placement) && service.fallback().is_none() && !service.is_paused())
    {
        return outdated;
    }
    let tasks = service.declaration_of(placement).tasks.iter();
    for task in tasks.filter(|task| instance.pids.iter().any(|(running, _)| *running == task.name)) {
        let id = TaskId { slot: instance.slot.clone(), task: task.name.clone() };
        for name in task.secrets_read_at_start() {
            if let Some(secret) = state.secrets.get(name).filter(|secret| secret.revision.0 > generation.0)
                && secret.revision > secret_revisions::at_start(run_dir, &id, generation).await
            {
                outdated.insert(name);
            }
        }
    }
    outdated
}
