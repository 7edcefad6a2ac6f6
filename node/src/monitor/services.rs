//! Looks for conflicts between services and this host: units that systemd also runs, hidden data, replaced executables.

use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

use muster_core::id::{NodeId, NodeName, Revision};
use muster_core::problem::{Problem, kind};
use muster_core::spec::{Driver, ServiceSpec};
use muster_core::state::State;
use muster_core::state::labels::suits;
use muster_foreign::unit::claim::{self, Claim};

use super::{Findings, Monitor, Probe, off_thread, programs, record};
use crate::agent::LocalInstance;

/// The interval between two inspections. A changed service spec starts one sooner.
const INTERVAL: Duration = Duration::from_secs(10);
/// The minimum interval between two inspections.
const MIN_INTERVAL: Duration = Duration::from_secs(1);

impl Monitor {
    pub(super) async fn watch_services(&self, findings: &Findings) {
        let not_inspected = |why: &str| {
            let message =
                format!("the units, mount points and programs on {} were not inspected: {why}", self.name);
            vec![Problem::new(kind::NOT_INSPECTED, message)]
        };
        loop {
            let (state, instances) = (self.state(), self.agent.local_instances());
            let (me, name, topology, specs) =
                (self.me, self.name.clone(), state.topology, newest_spec(&state));
            let on_hang =
                || record(findings, Probe::Services, not_inspected("a file system does not respond"));
            let found = off_thread(move || inspect(&state, me, &name, &instances), on_hang).await;
            record(
                findings,
                Probe::Services,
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

fn inspect(state: &State, me: NodeId, name: &NodeName, instances: &[LocalInstance]) -> Vec<Problem> {
    let Some(node) = state.nodes.get(&me) else { return Vec::new() };
    let labels = node.all_labels();
    let mut problems = Vec::new();
    // On a host that a service can never run on, the same unit or path is unrelated.
    for spec in state.services.values().filter(|service| service.wanted).map(|service| &service.spec) {
        if suits(node, &labels, false, spec) {
            problems.extend(
                claimed_units(name, spec).chain(hidden_data(name, spec)).map(|found| found.of(&spec.name)),
            );
        }
    }
    for instance in instances {
        let Some(service) = state.services.get(&instance.slot.service) else { continue };
        // The paths of a container's programs are not paths of the host.
        let is_container =
            |task| service.spec.tasks.iter().any(|t| t.name == task && t.driver.as_container().is_some());
        let processes = instance.pids.iter().filter(|(task, _)| !is_container(task.clone()));
        if let Some(program) = processes.filter_map(|(_, pid)| programs::replaced(*pid)).min() {
            let (slot, service) = (&instance.slot, &instance.slot.service);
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
        let (unit, service) = (unit.name(), &spec.name);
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

fn hidden_data<'a>(node: &'a NodeName, spec: &'a ServiceSpec) -> impl Iterator<Item = Problem> + 'a {
    let tasks = spec.tasks.iter().filter(|task| task.driver.as_container().is_none());
    // A tmpfs holds no data that could be mistaken for the host's.
    let mounts = tasks.flat_map(|task| &task.mounts).filter(|mount| mount.kind != "tmpfs");
    mounts.filter(|mount| has_content(Path::new(&mount.path))).map(move |mount| {
        let message = format!(
            "{} on {node} is not empty: service {} sees its own file system there, while backups and commands on the host \
             see these other files; move them away",
            mount.path, spec.name
        );
        Problem::new(kind::HIDDEN_DATA, message)
    })
}

fn has_content(directory: &Path) -> bool {
    match directory.read_dir() {
        Ok(mut entries) => entries.next().is_some(),
        // The agent has no capabilities. The link count of another user's private directory still shows subdirectories.
        Err(error) if error.kind() == ErrorKind::PermissionDenied => {
            directory.metadata().is_ok_and(|meta| meta.nlink() > 2)
        }
        Err(_) => false,
    }
}
