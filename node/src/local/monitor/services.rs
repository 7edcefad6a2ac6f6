//! Looks for conflicts between services and this host: units that systemd also runs, hidden data, replaced executables.

use std::time::Duration;

use muster_core::id::{NodeId, NodeName, Revision};
use muster_core::problem::{Problem, kind};
use muster_core::spec::{Driver, ServiceSpec};
use muster_core::state::State;
use muster_core::state::labels::suits;
use muster_unit_ocf::unit::claim::{self, Claim};

use super::{Findings, Inspection, Monitor, TICK, off_thread, programs, record};
use muster_host::agent::LocalInstance;

/// The interval between two inspections. A changed service spec starts one sooner.
const INTERVAL: Duration = Duration::from_secs(10);
/// The minimum interval between two inspections.
const MIN_INTERVAL: Duration = Duration::from_secs(1);
/// The maximum number of paths that are reported individually. One hung file system can affect many.
const MAX_PATHS_NAMED: usize = 4;

impl Monitor {
    pub(super) async fn watch_paths(&self, findings: &Findings) {
        let problem = |path: String| {
            let message = format!(
                "the check of {path} on {} timed out, and is being retried; check the host's load and file systems",
                self.name
            );
            Problem::new(kind::NOT_INSPECTED, message)
        };
        loop {
            let paths = self.agent.unresponsive_paths().into_iter().take(MAX_PATHS_NAMED);
            record(findings, Inspection::Paths, paths.map(problem).collect());
            tokio::time::sleep(TICK).await;
        }
    }

    async fn hidden_data(&self, state: &State) -> Option<Vec<Problem>> {
        let specs = eligible(state, self.me).into_iter();
        let mounts: Vec<_> =
            specs.flat_map(|spec| mount_points(spec).map(move |path| (&spec.name, path))).collect();
        let paths: Vec<String> = mounts.iter().map(|(_, path)| (*path).clone()).collect();
        let non_empty = self.agent.non_empty(paths.into_iter()).await.ok()?;
        let problem = |(service, path)| {
            let message = format!(
                "{path} on {} is not empty: service {service} sees its own file system there, while backups and commands \
                 on the host see these other files; move them away",
                self.name
            );
            Problem::new(kind::HIDDEN_DATA, message).of(service)
        };
        Some(mounts.into_iter().filter(|(_, path)| non_empty.contains(*path)).map(problem).collect())
    }

    pub(super) async fn watch_services(&self, findings: &Findings) {
        let not_inspected = |why: &str| {
            let message =
                format!("the units, mount points and programs on {} were not inspected: {why}", self.name);
            vec![Problem::new(kind::NOT_INSPECTED, message)]
        };
        loop {
            let state = self.state();
            let instances = self.agent.local_instances();
            let me = self.me;
            let name = self.name.clone();
            let topology = state.topology;
            let specs = newest_spec(&state);
            // Without a guard the last findings stand. Its absence is reported as the loss of the node.
            if let Some(found) = self.hidden_data(&state).await {
                record(findings, Inspection::Mounts, found);
            }
            let on_hang =
                || record(findings, Inspection::Services, not_inspected("a file system does not respond"));
            let found = off_thread(move || inspect(&state, me, &name, &instances), on_hang).await;
            record(
                findings,
                Inspection::Services,
                found.unwrap_or_else(|error| not_inspected(&error.to_string())),
            );
            let spec_changes = async {
                let mut seen = topology;
                loop {
                    tokio::time::sleep(MIN_INTERVAL).await;
                    let state = self.state();
                    if std::mem::replace(&mut seen, state.topology) != seen && newest_spec(&state) != specs {
                        return;
                    }
                }
            };
            let _timed_out = tokio::time::timeout(INTERVAL, spec_changes).await;
        }
    }
}

/// Returns a value that changes when a service is applied, started, stopped or removed.
fn newest_spec(state: &State) -> (Option<Revision>, usize) {
    let wanted = || state.services.values().filter(|service| service.wanted);
    (wanted().map(|service| service.declared).max(), wanted().count())
}

/// Returns the services that may run on a node. On any other host the same unit or path is unrelated.
pub(super) fn eligible(state: &State, me: NodeId) -> Vec<&ServiceSpec> {
    let Some(node) = state.nodes.get(&me) else { return Vec::new() };
    let labels = node.all_labels();
    let wanted = state.services.values().filter(|service| service.wanted);
    wanted.map(|service| &*service.spec).filter(|spec| suits(node, &labels, false, spec)).collect()
}

fn inspect(state: &State, me: NodeId, name: &NodeName, instances: &[LocalInstance]) -> Vec<Problem> {
    let units =
        |spec: &ServiceSpec| Vec::from_iter(claimed_units(name, spec).map(|found| found.of(&spec.name)));
    let mut problems: Vec<Problem> = eligible(state, me).into_iter().flat_map(units).collect();
    for instance in instances {
        // The next run of a job starts the new program.
        let Some(service) = state.services.get(&instance.slot.service).filter(|it| it.job.is_none()) else {
            continue;
        };
        // The paths of a container's programs are not paths of the host.
        let is_container =
            |task| service.spec.tasks.iter().any(|t| t.name == task && t.driver.as_container().is_some());
        let processes = instance.pids.iter().filter(|(task, _)| !is_container(task.clone()));
        if let Some(program) = processes.filter_map(|(_, pid)| programs::replaced(*pid)).min() {
            let slot = &instance.slot;
            let service = &instance.slot.service;
            let message = format!(
                "{slot} on {name} still runs an old version of {}, which has been replaced on disk; run 'musterctl service \
                 restart {service}'",
                program.display()
            );
            problems.push(Problem::new(kind::PROGRAM_REPLACED, message).of(service));
        }
    }
    problems
}

fn claimed_units<'a>(node: &'a NodeName, spec: &'a ServiceSpec) -> impl Iterator<Item = Problem> + 'a {
    spec.tasks.iter().filter_map(move |task| {
        let Driver::Unit(unit) = &task.driver else { return None };
        let unit = unit.name();
        let service = &spec.name;
        let remedy = format!("run 'systemctl mask --now {unit}' there, or 'disable --now' if its file is in /etc");
        Some(match claim::of(unit)? {
            Claim::Active => Problem::new(
                kind::SECOND_COPY,
                format!("systemd on {node} runs {unit}, a second copy of service {service}; {remedy}"),
            ),
            Claim::Enabled => Problem::new(
                kind::UNIT_ENABLED,
                format!("{unit} is enabled on {node}, so systemd will start a second copy of service {service}; {remedy}"),
            ),
        })
    })
}

/// Returns the host directories that a service's file systems cover.
fn mount_points(spec: &ServiceSpec) -> impl Iterator<Item = &String> {
    let tasks = spec.tasks.iter().filter(|task| task.driver.as_container().is_none());
    // A tmpfs holds no data that could be mistaken for the host's.
    tasks.flat_map(|task| &task.mounts).filter(|mount| mount.kind != "tmpfs").map(|mount| &mount.path)
}
