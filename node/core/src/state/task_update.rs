//! Updates that restart only the changed containers of an exclusive instance. It keeps its host, its generation and its volumes.
//!
//! The guard does not know the version of a task. The state therefore lists the tasks until the host confirms that it has stopped
//! them, so an agent that restarts halfway repeats the update.

use std::collections::BTreeSet;

use super::State;
use super::service::Service;
use super::slot::{InstanceState, Phase, Placement};
use crate::id::{Revision, SlotId, TaskName};
use crate::lifecycle::{Order, is_holder};
use crate::spec::{ContainerSpec, Driver, Mode, PortSpec, ServiceSpec, TaskSpec, mount};
use crate::state::rules::Rules;

/// The restart of some tasks with another version.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TaskUpdate {
    /// The revision at which it began. Reports of the host count only if they name it.
    pub revision: Revision,
    /// The changed tasks, and those that depend on them.
    pub tasks: BTreeSet<TaskName>,
    pub stage: UpdateStage,
    /// Whether the other tasks were serving, and keep their clients although the instance is not ready.
    pub keeps_clients: bool,
}

/// The progress of a [`TaskUpdate`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UpdateStage {
    /// The tasks may still run a previous version.
    Stopping,
    /// They have been stopped, and not all have come up again.
    Starting,
    Finished,
}

impl TaskUpdate {
    /// Follows a report that names this update.
    pub fn observe(&mut self, state: InstanceState) {
        if matches!(state, InstanceState::Running | InstanceState::Stopped) {
            self.stage = UpdateStage::Finished;
            self.keeps_clients = false;
        } else if self.stage == UpdateStage::Stopping {
            self.stage = UpdateStage::Starting;
        }
    }
}

/// Whether a port is known to belong to another task than these.
pub(super) fn is_spared(port: &PortSpec, all: &[PortSpec], restarted: &BTreeSet<TaskName>) -> bool {
    let socket = all.iter().find(|other| Some(other.name.as_str()) == port.socket());
    let owner = socket.and_then(|socket| socket.automatic.as_ref()?.task.as_ref());
    owner.is_some_and(|owner| !restarted.contains(owner))
}

/// The new task, with the settings of the old one that concern no other container and no storage.
fn with_private_settings(new: &TaskSpec, old: &TaskSpec) -> Option<TaskSpec> {
    let own = new.driver.as_container()?;
    let mut container: ContainerSpec = old.driver.as_container()?.clone();
    container.ports.clone_from(&own.ports);
    container.network.clone_from(&own.network);
    container.engine = own.engine;

    let options = &mut container.options;
    options.networks.clone_from(&own.options.networks);
    options.aliases.clone_from(&own.options.aliases);
    options.hostname.clone_from(&own.options.hostname);
    options.extra_hosts.clone_from(&own.options.extra_hosts);
    options.sysctls.clone_from(&own.options.sysctls);
    options.pid_namespace = own.options.pid_namespace;

    Some(TaskSpec {
        driver: Driver::Container(Box::new(container)),
        health: old.health.clone(),
        release: old.release.clone(),
        shorthand: old.shorthand.clone(),
        ..new.clone()
    })
}

/// The tasks that must restart for `new`. `None` if the whole instance must.
fn restarted_tasks(old: &ServiceSpec, new: &ServiceSpec) -> Option<BTreeSet<TaskName>> {
    if old.tasks.len() != new.tasks.len() || old.enforcement != new.enforcement {
        return None;
    }

    let mut changed = BTreeSet::new();
    let mut unchanged = new.clone();
    for (task, before) in unchanged.tasks.iter_mut().zip(&old.tasks) {
        if task.without_live_settings() != before.without_live_settings() {
            changed.insert(task.name.clone());
            *task = with_private_settings(task, before)?;
        }
    }
    if changed.is_empty() || old.needs_rollout(&unchanged) {
        return None;
    }

    let spec = mount::with_holders(&std::sync::Arc::new(unchanged));
    let order = Order::of(&spec);
    let is_changed = |index: usize| changed.contains(&spec.tasks[index].name);
    let indexes = (0..spec.tasks.len())
        .filter(|index| is_changed(*index) || order.dependencies(*index).any(is_changed));
    let restarted: Vec<&TaskSpec> = indexes.map(|index| &spec.tasks[index]).collect();
    // The exit of a holder ends the users of other mounts too.
    if restarted.iter().any(|task| is_holder(task)) || restarted.len() == new.tasks.len() {
        return None;
    }

    // Only the stop of an instance waits for its connections.
    let names = restarted.into_iter().map(|task| task.name.clone()).collect();
    let must_drain = |port: &PortSpec| {
        port.drain.is_some_and(|time| !time.is_zero()) && !is_spared(port, &new.named_ports, &names)
    };
    (!new.named_ports.iter().any(must_drain)).then_some(names)
}

impl State {
    /// The tasks whose restart gives a placement the current version of its service. `None` if it needs a new placement.
    pub(crate) fn tasks_to_update(&self, slot: &SlotId, placement: &Placement) -> Option<BTreeSet<TaskName>> {
        let service = self.services.get(&slot.service)?;
        let is_eligible = self.has_rules(Rules::V0_6)
            && service.spec.mode == Mode::Exclusive
            && service.wanted
            && placement.phase == Phase::Active
            && placement.session.is_some()
            && self.fallback_for(service, slot).is_none();
        if !is_eligible || awaits_restart(service, placement) {
            return None;
        }

        let mut tasks =
            restarted_tasks(&service.version_of(placement).resolved(), &service.current().resolved())?;
        let unfinished = placement.update.iter().filter(|update| update.stage != UpdateStage::Finished);
        tasks.extend(unfinished.flat_map(|update| update.tasks.iter().cloned()));
        Some(tasks)
    }
}

/// Whether a restart of all tasks may have been requested, before or after the change of the spec.
fn awaits_restart(service: &Service, placement: &Placement) -> bool {
    service.rollout > service.declared
        || service.progress.leaves.is_some_and(|earlier| placement.started() < earlier)
}
