//! The reconcile loop: receives events from the state, the guard, the health checks and finished steps, asks each
//! affected instance for its next step, and runs the steps outside the loop.
//!
//! ```text
//!   state ─┐                                    ┌─▶ driver / guard ─┐
//!   guard ─┤                                    │                   │
//!  health ─┼─▶ loop ─▶ Instance::next ─▶ Step ──┤                   │
//!   timer ─┤                                    └─▶ Reporter        │
//!    done ─┴────────────────────────────────────────────────────────┘
//! ```
//!
//! Nothing in the loop waits for the guard, the disk or the cluster, so a step starts as soon as its cause is known.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use muster_core::id::{Generation, NodeId, NodeName, Revision, SlotId};
use muster_core::promotion;
use muster_core::state::State;
use muster_guard::protocol::{Event, Reply, Request, TaskReport, Welcome};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::draining::Drainer;
use super::health::{HealthChecks, HealthReport, Verdict};
use super::instance::{Holds, Instance, LocalInstance, Next, Step, StepResult, Wanted};
use super::networks;
use super::outages::Outages;
use super::paths::HostPaths;
use super::replica::{Links, Runner};
use super::report::{Report, Reporter};
use super::running_order;
use super::unclean::Unclean;
use super::view::GuardView;
use crate::driver::{Driver, DriverError, StartOrder, TaskId};
use crate::guard_link::{GuardError, GuardLink, LinkEvent};
use crate::task_logs;
use muster_base::clock;

/// The capacity of the queue of health changes; watchers wait when it is full.
pub(super) const HEALTH_REPORTS_MAX: usize = 256;
/// The guard responds to a revocation only when no task of the slot is running; a task stuck in the kernel delays that.
const REVOKE_TIME: Duration = Duration::from_secs(30);
const FORGET_TIME: Duration = Duration::from_secs(5);
const RECORD_TIME: Duration = Duration::from_secs(5);

/// The parts of a state whose change makes the loop derive the desired state of every slot again.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct StateKey {
    topology: Revision,
    is_paused: bool,
    is_held: bool,
}

/// The state and dependencies of the loop.
pub(super) struct Reconciler {
    pub node: NodeId,
    pub node_name: NodeName,
    pub state: watch::Receiver<Arc<State>>,
    pub events: mpsc::Receiver<LinkEvent>,
    pub health_reports: mpsc::Receiver<HealthReport>,
    pub guard: GuardLink,
    pub driver: Arc<dyn Driver>,
    pub paths: HostPaths,
    pub health: HealthChecks,
    pub reporter: Reporter,
    pub view: watch::Sender<GuardView>,
    pub local: watch::Sender<Arc<Vec<LocalInstance>>>,
    pub unknown: watch::Sender<Vec<SlotId>>,
    pub instances: BTreeMap<SlotId, Instance>,
    pub steps: JoinSet<(SlotId, Generation, StepResult)>,
    /// The last state that was compared.
    pub seen: Option<StateKey>,
    /// No task is changed while this is set; see [`State::awaits_raise`].
    pub awaits_raise: bool,
    pub outages: Outages,
    pub unclean: mpsc::Receiver<Unclean>,
    pub links: Links,
    pub replica_reports: mpsc::Receiver<(Runner, promotion::Report)>,
    pub drainer: Drainer,
    pub data_dir: PathBuf,
}

impl Reconciler {
    /// Runs until the sender of the state or of the link's events is dropped.
    pub async fn run(mut self) {
        networks::remove_unused();
        let mut concerned = self.take_state();

        loop {
            self.advance(&concerned);
            concerned.clear();

            let wake = self.instances.values().filter_map(Instance::wake).min();
            tokio::select! {
                biased;
                event = self.events.recv() => match event {
                    Some(event) => concerned = self.take_link_event(event),
                    None => return,
                },
                Some(done) = self.steps.join_next() => match done {
                    Ok((slot, generation, result)) => {
                        self.take_result(&slot, generation, result);
                        concerned.insert(slot);
                    }
                    Err(error) => tracing::error!("a reconciliation step failed abnormally: {error}"),
                },
                changed = self.state.changed() => match changed {
                    Ok(()) => concerned = self.take_state(),
                    Err(_) => return,
                },
                Some(report) = self.health_reports.recv() => concerned = self.take_health(report),
                Some((runner, report)) = self.replica_reports.recv() => {
                    if let Some(instance) = self.instances.get_mut(&runner.id.slot) {
                        concerned.insert(runner.id.slot.clone());
                        instance.take_replica_report(runner, report);
                    }
                }
                Some((slot, progress)) = self.drainer.next() => {
                    if let Some(instance) = self.instances.get_mut(&slot) {
                        instance.take_drain_progress(progress, clock::monotonic());
                        concerned.insert(slot);
                    }
                }
                Some(unclean) = self.unclean.recv() => concerned = self.take_unclean(&unclean),
                () = sleep_until(wake) => {
                    let now = clock::monotonic();
                    concerned = self.slots_where(|instance| instance.wake().is_some_and(|at| at <= now));
                }
            }
        }
    }

    fn slots_where(&self, predicate: impl Fn(&Instance) -> bool) -> BTreeSet<SlotId> {
        let matching = self.instances.iter().filter(|(_, instance)| predicate(instance));
        matching.map(|(slot, _)| slot.clone()).collect()
    }

    fn take_health(&mut self, report: HealthReport) -> BTreeSet<SlotId> {
        if let Verdict::CutOff(remaining) = report.verdict {
            self.outages.take_unrenewed_lease(remaining, clock::monotonic());
        }

        let Some(instance) = self.instances.get_mut(&report.id.slot) else { return BTreeSet::new() };
        instance.take_health(&report, clock::monotonic());
        BTreeSet::from([report.id.slot])
    }

    fn take_unclean(&mut self, unclean: &Unclean) -> BTreeSet<SlotId> {
        let mut concerned = BTreeSet::new();
        for (slot, instance) in &mut self.instances {
            if instance.take_unclean(unclean.get(slot)) {
                concerned.insert(slot.clone());
            }
        }
        concerned
    }

    /// Compares the placements on this node with each instance's previous desired state.
    fn take_state(&mut self) -> BTreeSet<SlotId> {
        let state = Arc::clone(&self.state.borrow_and_update());
        self.outages.take_failovers(state.changing_primaries(), clock::monotonic());

        // The turn of an unhealthy instance depends on the reports of other instances, which are no change of the topology.
        let mut concerned = self.slots_where(Instance::awaits_restart);

        let key =
            StateKey { topology: state.topology, is_paused: state.pause.is_some(), is_held: state.is_held() };
        if std::mem::replace(&mut self.awaits_raise, state.awaits_raise()) {
            concerned = self.slots_where(|_| true);
        }
        if self.seen == Some(key) {
            return concerned;
        }
        self.seen = Some(key);

        self.drainer.released_ports.take_state(&state, self.node, clock::monotonic());

        let placed: BTreeMap<_, _> = state.placements_on(self.node).collect();
        let boot = self.view.borrow().boot;
        for slot in placed.keys() {
            if !self.instances.contains_key(slot) {
                self.instances.insert((*slot).clone(), Instance::new((*slot).clone(), boot));
            }
        }

        for (slot, instance) in &mut self.instances {
            if instance.take_state(Wanted::new(&state, slot, placed.get(slot).copied())) {
                concerned.insert(slot.clone());
            }
        }
        concerned
    }

    fn take_link_event(&mut self, event: LinkEvent) -> BTreeSet<SlotId> {
        match event {
            LinkEvent::Up(welcome) => self.take_welcome(&welcome),
            LinkEvent::Down => {
                self.view.send_modify(|view| view.boot = None);
                self.instances.values_mut().for_each(Instance::take_guard_lost);
                BTreeSet::new()
            }
            LinkEvent::Event(event) => self.take_guard_event(&event),
        }
    }

    fn take_welcome(&mut self, welcome: &Welcome) -> BTreeSet<SlotId> {
        self.view.send_replace(GuardView::of(welcome));
        self.outages.take_lease(welcome.lease.phase, clock::monotonic());

        let mut by_slot: BTreeMap<SlotId, Vec<TaskReport>> = BTreeMap::new();
        // The load balancer and the writers of files run in slots of their own.
        for report in welcome.tasks.iter().filter(|report| report.slot.index != u64::MAX) {
            by_slot.entry(report.slot.clone()).or_default().push(report.clone());
        }
        // An instance must also learn that the guard has no task for it.
        for slot in self.instances.keys() {
            by_slot.entry(slot.clone()).or_default();
        }

        let state = Arc::clone(&self.state.borrow());
        let now = clock::monotonic();
        for (slot, reports) in &by_slot {
            let instance = self.instances.entry(slot.clone()).or_insert_with(|| {
                let mut unknown = Instance::new(slot.clone(), None);
                unknown.take_state(Wanted::new(&state, slot, None));
                unknown
            });
            instance.take_tasks(welcome.guard_boot, reports, now);
        }
        by_slot.into_keys().collect()
    }

    fn take_guard_event(&mut self, event: &Event) -> BTreeSet<SlotId> {
        match event {
            Event::TaskStarted { slot, .. } | Event::TaskExited { slot, .. } => {
                let Some(instance) = self.instances.get_mut(slot) else { return BTreeSet::new() };
                instance.take_event(event, &self.view.borrow(), clock::monotonic());
                BTreeSet::from([slot.clone()])
            }
            Event::LeasePhase { phase, .. } => {
                self.outages.take_lease(*phase, clock::monotonic());
                let changed = self.view.send_if_modified(|view| view.take(event));
                // Instances may be waiting for a lease, and must see both ends of even the shortest suspension.
                if changed { self.instances.keys().cloned().collect() } else { BTreeSet::new() }
            }
            Event::ReleaseRequested { session } => {
                tracing::warn!(%session, "the cluster asked this host to release its session");
                BTreeSet::new()
            }
        }
    }

    fn take_result(&mut self, slot: &SlotId, generation: Generation, result: StepResult) {
        if let Some(instance) = self.instances.get_mut(slot) {
            instance.take_result(generation, result, clock::monotonic());
        }
    }

    /// Advances each of these instances by one step, and reports the resulting changes.
    fn advance(&mut self, concerned: &BTreeSet<SlotId>) {
        if concerned.is_empty() || self.awaits_raise {
            return;
        }
        let view = self.view.borrow().clone();
        for slot in concerned {
            let Some(instance) = self.instances.get_mut(slot) else { continue };

            if instance.awaits_restart() {
                let holds = Holds {
                    network_until: self.outages.network_until(),
                    failover_until: self.outages.failover_until(),
                    ahead: u32::try_from(self.state.borrow().restarts_ahead_of(slot)).unwrap_or(u32::MAX),
                };
                instance.take_holds(holds, clock::monotonic());
            }
            if let Some(until) = self.outages.failover_until() {
                instance.take_primary_change(until, clock::monotonic());
            }

            let next = instance.next(clock::monotonic(), &view, &self.node_name);

            instance.watch_health(&mut self.health);
            self.links.keep(slot, instance.runner(), instance.is_suspended());
            self.drainer.keep(slot, instance.drain_subject());

            if let Some(command) = instance.primary_exit(self.node, &view) {
                self.reporter.report(Report::PrimaryExited(slot.clone(), Box::new(command)));
            }
            if let Some(report) = instance.report(self.node) {
                self.reporter.report(report);
            }

            match next {
                Next::Wait => {}
                Next::Do(generation, step) => self.begin(slot.clone(), generation, step),
                Next::Gone => {
                    self.instances.remove(slot);
                    tokio::spawn(networks::remove(slot.to_string()));
                }
            }
        }

        let local = self.instances.values().filter_map(Instance::local).collect();
        self.local.send_replace(Arc::new(local));
        let spared = self.instances.iter().filter(|(_, instance)| instance.is_spared());
        self.unknown.send_replace(spared.map(|(slot, _)| slot.clone()).collect());
    }

    /// Returns the time from which an instance may open its ports, if that is in the future.
    fn ports_free_at(&self, slot: &SlotId, generation: Generation) -> Option<Instant> {
        let state = self.state.borrow();
        let placement = state.slots.get(slot)?.placement(generation)?;
        let spec = state.services.get(&slot.service)?.running_spec(placement);
        self.drainer.released_ports.reusable_at(&spec, clock::monotonic())
    }

    fn begin(&mut self, slot: SlotId, generation: Generation, step: Step) {
        let driver = Arc::clone(&self.driver);
        let guard = self.guard.clone();
        let paths = self.paths.clone();

        if matches!(step, Step::RevokeAttempt) {
            prune_logs(&self.data_dir, &slot);
        }

        let not_before = match step {
            Step::Start(_) => self.ports_free_at(&slot, generation),
            _ => None,
        };
        let explained = if let Step::Explain { task, .. } = &step {
            let id = TaskId { slot: slot.clone(), task: task.clone() };
            running_order::of(&self.state.borrow(), &id, generation, &self.node_name)
        } else {
            None
        };

        self.steps.spawn(async move {
            if let Some(at) = not_before {
                tracing::info!(instance = %slot, "the start waits until no load balancer uses its ports for another service");
                tokio::time::sleep_until(at).await;
            }
            let result = perform(&slot, generation, step, explained, driver.as_ref(), &guard, &paths).await;
            (slot, generation, result)
        });
    }
}

/// `explained` describes the task of a [`Step::Explain`], unless its placement has ended.
async fn perform(
    slot: &SlotId,
    generation: Generation,
    step: Step,
    explained: Option<StartOrder>,
    driver: &dyn Driver,
    guard: &GuardLink,
    paths: &HostPaths,
) -> StepResult {
    match step {
        Step::Start(order) => {
            let task = order.id.task.clone();
            StepResult::Start(task, start_task(slot, order, driver, guard, paths).await)
        }
        Step::Stop { task, grace } => {
            let id = TaskId { slot: slot.clone(), task: task.clone() };
            StepResult::Stop(task, driver.stop(id, grace).await)
        }
        Step::Kill { task } => {
            let id = TaskId { slot: slot.clone(), task: task.clone() };
            StepResult::Stop(task, driver.kill(id).await)
        }
        Step::Explain { task, description } => {
            let Some(order) = explained else { return StepResult::Explain(task, None) };
            let explained = driver.explain(order, description.clone()).await;
            StepResult::Explain(task, explained.map(|explained| (description, explained)))
        }
        Step::Revoke => {
            let result = guard.order(Request::Revoke { slot: slot.clone(), generation }, REVOKE_TIME).await;
            if result.is_ok() {
                let guard = guard.clone();
                let slot = slot.clone();
                // This is only housekeeping: the guard drops the reports of tasks that have exited.
                tokio::spawn(
                    async move { guard.order(Request::ForgetSlot { slot }, FORGET_TIME).await.ok() },
                );
            }
            StepResult::Revoke(result)
        }
        Step::Attempt(order) => {
            let record = match guard.call(Request::Attempt(order), RECORD_TIME).await {
                Ok(Reply::Attempt(record)) => Ok(record),
                Ok(_) => Err(GuardError::Unexpected),
                Err(error) => Err(error),
            };
            StepResult::Attempt(record)
        }
        Step::RevokeAttempt => {
            let request = Request::Revoke { slot: slot.clone(), generation };
            StepResult::RevokeAttempt(guard.order(request, REVOKE_TIME).await)
        }
    }
}

async fn start_task(
    slot: &SlotId,
    order: Box<StartOrder>,
    driver: &dyn Driver,
    guard: &GuardLink,
    paths: &HostPaths,
) -> Result<(), DriverError> {
    paths.check(&order).await.map_err(DriverError::NoPath)?;

    let session = order.session;
    let is_database = order.spec.is_replicated();
    let result = driver.start(*order).await;

    if is_database && result.is_ok() {
        // A new run is a standby, which outlives the lease. No directive reaches it before this step has finished.
        let request = Request::SetPrimary { slot: slot.clone(), session, primary: false };
        if let Err(error) = guard.order(request, FORGET_TIME).await {
            tracing::debug!(instance = %slot, "the standby remains bound to the lease: {error}");
        }
    }

    if matches!(result, Err(DriverError::Busy(_))) {
        // The guard runs a task that this agent does not know. Reconnecting makes the guard report all tasks again.
        guard.reconnect().await;
    }
    result
}

/// Deletes the logs of a job's old attempts. Nothing waits for the disk.
fn prune_logs(data_dir: &Path, slot: &SlotId) {
    let directory = task_logs::log_dir(data_dir, slot);
    let slot = slot.clone();
    tokio::spawn(async move {
        let pruned = muster_base::blocking::run(move || task_logs::attempts::prune(&directory)).await;
        if let Ok(Err(error)) = pruned {
            tracing::warn!(instance = %slot, %error, "cannot delete the logs of old runs");
        }
    });
}

async fn sleep_until(wake: Option<Instant>) {
    match wake {
        Some(at) => tokio::time::sleep_until(at).await,
        None => std::future::pending().await,
    }
}
