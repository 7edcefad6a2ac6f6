//! Builds the status of a service and its instances.

use std::collections::BTreeMap;
use std::time::Duration;

use muster_core::calendar::UtcTime;
use muster_core::id::{NodeId, ServiceName, SlotId};
use muster_core::scheduler;
use muster_core::spec::{Mode, OnQuorumLoss, Restart, TaskSpec};
use muster_core::state::State;
use muster_core::state::labels::suits;
use muster_core::state::service::{Halt, Service};
use muster_core::state::slot::{Failure, InstanceState, Phase, Placement, Slot};
use muster_core::state::trial::Evidence;
use muster_core::time::Timestamp;
use muster_proto::v1;
use muster_view::state::{
    HasState, InstanceState as ShownState, LocalLease, ReplicationState, RolloutState, ServiceState,
};

use super::local_lease::BoundTask;
use super::{View, count, endpoints};

/// A program that cannot run, or that daemonises, has usually exited by this time.
const SETTLED_AFTER: Duration = Duration::from_secs(2);

/// Why an instance is not known to run, although the state says that it does.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Outage {
    HostSilent,
    Suspended,
    Stopped,
    Undetermined,
}

impl Outage {
    fn describe(self) -> String {
        let text = match self {
            Self::HostSilent => "its host is not responding",
            Self::Suspended => "suspended: no quorum",
            Self::Stopped => "stopped: no quorum",
            Self::Undetermined => "state unknown: no quorum",
        };
        text.to_owned()
    }
}

impl View<'_> {
    /// The status of one service, without the reason why it is unplaced.
    pub(super) fn service(&self, name: &ServiceName, service: &Service) -> v1::ServiceStatus {
        let slots: Vec<_> = self.state.slots_of(name).collect();
        let wanted = if service.wanted { self.wanted(service) } else { 0 };
        let current = || {
            let all = slots.iter().filter_map(|(_, slot)| counted(service, slot));
            all.filter(|p| self.is_over(service, p).is_none())
        };
        let running = current().filter(|p| runs(p)).count();
        let healthy = current().filter(|p| p.is_running()).count();
        let left = slots.iter().any(|(_, slot)| !slot.placements.is_empty());
        let crash = slots.iter().find_map(|(id, slot)| self.crash(service, id, slot));
        let tally = Tally {
            is_wanted: service.wanted,
            wanted,
            healthy,
            left,
            is_down: left && current().next().is_none(),
            coming: current().any(is_starting_or_moving) && !current().any(is_failing),
            is_crashing: slots
                .iter()
                .any(|(id, slot)| !was_refused(slot) && self.crash(service, id, slot).is_some()),
            ended: current().filter(|p| has_ended(p)).count(),
        };
        let backed_up = self.state.data_backups.jobs.get(name).map(|(service, _)| service);
        let generated_for = backed_up.or(service.spec.release_of());
        let waits_for = service.spec.placement.after.iter().filter(|other| !self.state.is_running(other));
        let mut status = v1::ServiceStatus {
            name: name.to_string(),
            labels: service.spec.labels.clone(),
            mode: service.spec.mode.as_str().to_owned(),
            pinned: service.spec.pinned,
            pinned_nodes: self.pinned_nodes(name),
            bound: self.binding(name).unwrap_or_default(),
            wanted: count(wanted),
            running: count(running),
            healthy: count(healthy),
            state: tally.state().to_string(),
            reason: match tally.state() {
                ServiceState::Running => self.no_quorum_note(&slots).or(crash).unwrap_or_default(),
                ServiceState::Ended => String::new(),
                ServiceState::Degraded
                | ServiceState::Starting
                | ServiceState::Down
                | ServiceState::Stopped
                | ServiceState::Unplaced
                | ServiceState::Crashing
                | ServiceState::Idle
                | ServiceState::Queued
                | ServiceState::Unknown(_) => self.reason(service, &slots),
            },
            revision: service.declared.0,
            instances: slots.iter().flat_map(|(id, slot)| self.instances(service, id, slot)).collect(),
            priority: service.spec.priority,
            rollout: self.oldest_current_generation(service),
            rollout_status: Some(rollout(self.state, service, &slots, self.live_status.now)),
            replication: self.replication(service),
            ports: endpoints::ports(&service.spec),
            autoscaling: self.live_status.autoscaler.of(self.state, name),
            generated_for: generated_for.map(ToString::to_string).unwrap_or_default(),
            waits_for: waits_for.map(ToString::to_string).collect(),
            waits_for_hosts: Some(false),
            ..Default::default()
        };
        if let Some(job) = &service.job {
            self.consider_job(service, job, &mut status);
        }
        self.consider_release(service, &mut status);
        if service.wanted && !service.removing && left {
            self.consider_primary(name, &mut status);
        }
        status
    }

    /// The node of each instance of a pinned or bound service.
    fn pinned_nodes(&self, name: &ServiceName) -> BTreeMap<String, String> {
        let members = self.state.members(name);
        let mut nodes: BTreeMap<_, _> =
            members.map(|(index, node)| (format!("{name}/{index}"), node.name.to_string())).collect();
        for (slot, home) in self.state.homes_of(name) {
            nodes.extend(home.node().map(|node| (slot.to_string(), self.state.name_of(node))));
        }
        nodes
    }

    /// Why the data of a service keeps it from failing over.
    fn binding(&self, name: &ServiceName) -> Option<String> {
        match self.state.homes_of(name).first() {
            Some((slot, _)) => self.state.describe_binding(slot),
            None => self.state.describe_local_volumes(name),
        }
    }

    /// A promotable service runs only while it has a primary that can commit.
    fn consider_primary(&self, name: &ServiceName, status: &mut v1::ServiceStatus) {
        let Some(replication) = &status.replication else { return };
        let Some(set) = self.state.replica_sets.get(name) else { return };
        if status.state() == ServiceState::Crashing {
            return;
        }

        if replication.state() != ReplicationState::Serving {
            let is_first = set.forks.len() <= usize::from(set.primary().is_some());
            let is_starting = (is_first || replication.state() == ReplicationState::Opening)
                && status.state() != ServiceState::Degraded;
            status.state = if is_starting { ServiceState::Starting } else { ServiceState::Down }.to_string();
            status.reason = format!("no primary: {}", replication.obstacle);
        } else if replication.commits_blocked {
            status.state = ServiceState::Degraded.to_string();
            "commits are blocked: too few standbys replicate from the primary".clone_into(&mut status.reason);
        } else if status.state() != ServiceState::Running
            && let Some(reason) = self.missing_read_only_standby(name)
        {
            status.reason = reason;
        }
    }

    /// Names a pinned or bound instance that waits for an operator, because its host is lost or has left.
    fn missing_pinned_instance(&self, name: &ServiceName) -> Option<String> {
        for (slot, home) in self.state.homes_of(name) {
            if home.node().is_none_or(|node| self.state.session_of(node).is_none()) {
                return Some(format!("{slot} is down: {}", self.state.describe_binding(&slot)?));
            }
        }
        let is_missing = |slot: &SlotId| {
            let own = self.state.node_with_data(slot);
            self.state.has_lost_its_node(slot)
                || own.is_some_and(|node| self.state.session_of(node).is_none())
        };
        let mut slots = self.state.pinned_indexes(name).map(|index| SlotId { service: name.clone(), index });
        slots.find(is_missing).map(|slot| scheduler::why_not_replaced(self.state, &slot))
    }

    /// Why a declared read-only standby has no instance.
    fn missing_read_only_standby(&self, name: &ServiceName) -> Option<String> {
        let service = self.state.services.get(name)?;
        let set = self.state.replica_sets.get(name)?;
        service.spec.read_only_standbys.keys().find_map(|node| {
            let cause = match self.state.node_named(node.as_str()) {
                None => "that node is not in the cluster".to_owned(),
                Some(node) => {
                    let other =
                        set.member_on(node.id).filter(|id| !set.is_read_only(*id) && !set.is_primary(*id))?;
                    format!("{name}/{other} must be replaced first")
                }
            };
            Some(format!("no read-only standby on {node}: {cause}"))
        })
    }

    /// Why an instance is not known to run although the state says that it does, because the change cannot be written to the log.
    fn is_over(&self, service: &Service, placement: &Placement) -> Option<Outage> {
        let node = placement.node;
        let answers = !self.state.membership.contains(node) || self.live_status.voters_alive.contains(&node);
        if !self.lacks_quorum {
            return self.outlasts_lease(node).then_some(Outage::HostSilent);
        }
        match (self.bound_task(&service.spec, node), &service.spec.on_quorum_loss) {
            (BoundTask::Running, _) => None,
            (_, OnQuorumLoss::Continue) => (!answers).then_some(Outage::HostSilent),
            (BoundTask::Suspended, OnQuorumLoss::Stop) => Some(Outage::Suspended),
            (BoundTask::Stopped, OnQuorumLoss::Stop) => Some(Outage::Stopped),
            (BoundTask::Undetermined, OnQuorumLoss::Stop) => Some(Outage::Undetermined),
        }
    }

    /// The approximate start of an outage: this node's last contact with a leader, or else the last entry of the log.
    fn quorum_lost(&self) -> Timestamp {
        self.live_status.leader_contact.map_or(self.state.now, |age| self.live_status.now.minus(age))
    }

    /// The end of the pause that keeps a node's lease valid without a quorum.
    pub(super) fn paused_until(&self, node: NodeId) -> Option<Timestamp> {
        let session = self.state.sessions.get(&self.state.nodes.get(&node)?.session?)?;
        Some(session.current_terms().pause?.until).filter(|until| *until > self.live_status.now)
    }

    /// Explains why a service still runs although the cluster has no quorum.
    fn no_quorum_note(&self, slots: &[(&SlotId, &Slot)]) -> Option<String> {
        let nodes = || slots.iter().filter_map(|(_, slot)| Some(slot.current()?.node));
        if !self.lacks_quorum {
            return None;
        }
        let Some(until) = nodes().filter_map(|node| self.paused_until(node)).min() else {
            let is_renewed = self.local_lease() == Some(LocalLease::Valid);
            return is_renewed.then(|| "last known state: no quorum".to_owned());
        };
        let is_observed = nodes().all(|node| self.live_status.voters_alive.contains(&node));
        let caveat = if is_observed { "" } else { " (last known state)" };
        Some(format!("running under the pause until {}{caveat}", UtcTime(until.0)))
    }

    /// Describes the crash loop of an instance, unless its state is unknown.
    fn crash(&self, service: &Service, id: &SlotId, slot: &Slot) -> Option<String> {
        let crashes = self.state.crash_loop(id, slot, self.live_status.now)?;
        if slot.current().is_some_and(|p| self.is_over(service, p).is_some()) {
            return None;
        }
        let count = crashes.count;
        let node = self.state.name_of(crashes.node);
        Some(format!("{id} keeps failing ({count} times, last on {node}): {}", crashes.message))
    }

    /// Whether a host has been silent for the configured TTL, and only a longer lease, as in a pause, keeps its session open.
    pub(super) fn outlasts_lease(&self, node: NodeId) -> bool {
        let session = self.state.nodes.get(&node).and_then(|node| self.state.sessions.get(&node.session?));
        session.is_some_and(|session| {
            let health = self.live_status.healths.get(&session.id);
            health
                .is_some_and(|health| session.is_silent_with_long_lease(health) && health.headroom.is_zero())
        })
    }

    /// The desired number of instances. `everywhere` counts the live nodes that satisfy its requirements.
    fn wanted(&self, service: &Service) -> usize {
        match service.spec.mode {
            Mode::Exclusive => 1,
            Mode::Job => usize::from(service.wants_run()),
            Mode::Replicated { count } => usize::try_from(count).unwrap_or(usize::MAX),
            Mode::Promotable(_) => service.spec.member_count(),
            Mode::Everywhere => {
                let is_guarded = self.state.guards_secrets(&service.spec);
                let eligible = self.state.nodes.values().filter(|node| {
                    node.session.is_some()
                        && !node.cordoned
                        && node.drain.is_none()
                        && suits(node, &self.labels[&node.id], is_guarded, &service.spec)
                });
                eligible.count()
            }
        }
    }

    /// Clients take an instance with a lower generation as outdated. One whose tasks were updated has kept its generation.
    fn oldest_current_generation(&self, service: &Service) -> u64 {
        let placements = self.state.slots_of(&service.spec.name).filter_map(|(_, slot)| slot.current());
        let updated = placements.filter(|it| it.update.is_some() && !service.is_outdated(it));
        updated.map(|it| it.generation.0).fold(service.rollout.0, u64::min)
    }

    /// The placements of a slot, with the current one last. A slot without a placement shows its last failure.
    fn instances(&self, service: &Service, id: &SlotId, slot: &Slot) -> Vec<v1::InstanceStatus> {
        let newest = slot.current().map(|p| p.generation);
        let is_over = |p: &Placement| self.is_over(service, p);
        let wants = self.state.wants(id);
        let crash_loop = self.crash(service, id, slot).is_some();
        let of = |p: &Placement| v1::InstanceStatus {
            id: id.to_string(),
            node: self.state.name_of(p.node),
            state: is_over(p).map_or_else(|| shown_state(p), |_| ShownState::Lost).to_string(),
            generation: p.generation.0,
            placed_ms: p.since.0,
            since_ms: match is_over(p) {
                Some(_) if self.lacks_quorum => self.quorum_lost().max(p.observed.since).0,
                _ => leaving_since(service, p).unwrap_or(p.observed.since).0,
            },
            restarts: p.observed.restarts,
            message: is_over(p).map_or_else(|| message(service, p), Outage::describe),
            reason: p.reason.clone(),
            superseded: newest != Some(p.generation),
            outdated: service.is_outdated(p),
            // An instance of `everywhere` on a lost host is not replaced.
            unwanted: !wants || (is_everywhere(self.state, id) && p.is_orphaned()),
            settling: p.is_running() && self.is_settling(service, p),
            crash_loop: crash_loop && newest == Some(p.generation),
            below_min_healthy: p.is_running()
                && !p.has_run_for(service.spec.update.min_healthy, self.live_status.now),
        };
        if !slot.placements.is_empty() {
            return slot.placements.iter().map(of).collect();
        }

        let failure = slot.failures.last();
        let own = if service.spec.pinned { self.state.node_with_data(id) } else { None };
        vec![v1::InstanceStatus {
            id: id.to_string(),
            state: if failure.is_some() { ShownState::Failed } else { ShownState::Stopped }.to_string(),
            since_ms: slot.vacant_since.or(failure.map(|f| f.at)).unwrap_or_default().0,
            restarts: failure.map_or(0, Failure::restart_count),
            message: failure.map(|f| f.message.clone()).unwrap_or_default(),
            reason: own
                .map(|node| format!("it is pinned to {}", self.state.name_of(node)))
                .unwrap_or_default(),
            unwanted: !wants,
            crash_loop,
            ..Default::default()
        }]
    }

    /// Whether a program may still exit right after its start. Only a health check rules that out sooner.
    fn is_settling(&self, service: &Service, placement: &Placement) -> bool {
        let is_checked = |task: &TaskSpec| task.check().is_some() || task.restart == Restart::Once;
        !service.spec.tasks.iter().all(is_checked)
            && self.live_status.now.since(placement.observed.since) < SETTLED_AFTER
    }

    /// The reason why a service is not in its desired state: its removal first, then the newest failure.
    fn reason(&self, service: &Service, slots: &[(&SlotId, &Slot)]) -> String {
        if service.removing {
            return "it is being removed".to_owned();
        }
        let mut placements = slots.iter().filter_map(|(_, slot)| slot.current());
        if let Some((node, why)) = placements.find_map(|p| Some((p.node, self.is_over(service, p)?))) {
            return if why == Outage::HostSilent {
                format!("{} is not responding", self.state.name_of(node))
            } else {
                why.describe()
            };
        }
        let left = slots.iter().any(|(_, slot)| !slot.placements.is_empty());
        if !service.wanted {
            return if left { "it is being stopped".to_owned() } else { String::new() };
        }
        if let Some(crash) = slots.iter().find_map(|(id, slot)| self.crash(service, id, slot)) {
            return crash;
        }
        if let Some(missing) = self.missing_pinned_instance(&service.spec.name) {
            return missing;
        }
        let reported = slots.iter().filter_map(|(id, slot)| {
            let placement = slot.current().filter(|p| !p.is_running())?;
            let message = placement.observed.message.as_ref()?;
            Some((
                placement.observed.since,
                format!("{id} on {}: {message}", self.state.name_of(placement.node)),
            ))
        });
        let failed = slots
            .iter()
            .filter(|(_, slot)| !slot.current().is_some_and(Placement::is_running))
            .filter_map(|(id, slot)| {
                let failure = slot.failures.last()?;
                let on = self.state.name_of(failure.node);
                Some((failure.at, format!("{id} failed on {on}: {}", failure.message)))
            });
        reported.chain(failed).max_by_key(|(at, _)| *at).map(|(_, text)| text).unwrap_or_default()
    }
}

#[expect(clippy::struct_excessive_bools, reason = "independent facts about a service")]
struct Tally {
    is_wanted: bool,
    wanted: usize,
    healthy: usize,
    left: bool,
    /// No instance is known to run, because the quorum is lost.
    is_down: bool,
    /// A task of some instance keeps failing.
    is_crashing: bool,
    coming: bool,
    ended: usize,
}

impl Tally {
    fn state(&self) -> ServiceState {
        match (self.is_wanted, self.left) {
            (false, false) => ServiceState::Stopped,
            // The service is being stopped.
            (false, true) => ServiceState::Degraded,
            (true, _) if self.is_crashing && self.healthy == 0 => ServiceState::Crashing,
            (true, false) => ServiceState::Unplaced,
            (true, true) if self.healthy + self.ended >= self.wanted => {
                if self.healthy == 0 && self.ended > 0 { ServiceState::Ended } else { ServiceState::Running }
            }
            (true, true) if self.is_down => ServiceState::Down,
            (true, true) if self.coming && !self.is_crashing => ServiceState::Starting,
            (true, true) => ServiceState::Degraded,
        }
    }
}

/// Whether a slot is vacant because its last node could not start it at all. Its service is `unplaced`, even in a crash loop.
fn was_refused(slot: &Slot) -> bool {
    slot.placements.is_empty() && slot.failures.last().is_some_and(|failure| failure.restart_count() == 0)
}

/// The placement that represents a slot in the counts. Until a replacement that was started first is healthy, that is its
/// predecessor, which still serves the clients.
fn counted<'a>(service: &Service, slot: &'a Slot) -> Option<&'a Placement> {
    match slot.placements.iter().rfind(|p| p.is_running()) {
        Some(serving) if service.spec.overlaps_versions() => Some(serving),
        _ => slot.current(),
    }
}

/// The time at which an instance began to drain its connections, if its tasks have not been signalled yet.
fn leaving_since(service: &Service, placement: &Placement) -> Option<Timestamp> {
    let Phase::Revoking { since, .. } = placement.phase else { return None };
    let is_draining = placement.observed.state == InstanceState::Running
        && service.declaration_of(placement).drains_connections();
    is_draining.then_some(since)
}

fn message(service: &Service, placement: &Placement) -> String {
    let draining = || leaving_since(service, placement).map(|_| "draining connections".to_owned());
    placement.observed.message.clone().or_else(draining).unwrap_or_default()
}

/// Whether an outdated instance still runs alongside its replacement.
fn has_predecessor(service: &Service, slot: &Slot) -> bool {
    let mut older = slot.placements.iter().rev().skip(1);
    older.any(|p| {
        p.session.is_some() && service.is_outdated(p) && service.declaration_of(p).overlaps_versions()
    })
}

fn rollout(
    state: &State,
    service: &Service,
    slots: &[(&SlotId, &Slot)],
    now: Timestamp,
) -> v1::RolloutStatus {
    let current = slots.iter().filter_map(|(_, slot)| slot.current()).filter(|p| p.session.is_some());
    let (outdated, updated): (Vec<_>, Vec<_>) = current.partition(|p| service.is_outdated(p));
    let is_on_trial = |p: &&Placement| {
        service.is_on_trial(p, now)
            && !matches!(p.phase, Phase::Revoking { target: None, .. })
            && p.observed.state != InstanceState::Stopped
    };
    let (stage, message) = match &service.progress.halt {
        Some(Halt::Paused(why)) => (RolloutState::Paused, why.to_string()),
        Some(Halt::Reverted(why)) => (RolloutState::Reverted, why.to_string()),
        None if outdated.is_empty() && !updated.iter().any(is_on_trial) => {
            let is_draining = slots.iter().any(|(id, slot)| {
                let is_extra = |p: &Placement| p.session.is_some() && service.is_extra(id, p);
                has_predecessor(service, slot) || slot.placements.iter().any(is_extra)
            });
            (if is_draining { RolloutState::Running } else { RolloutState::Done }, String::new())
        }
        None if !updated.iter().any(is_on_trial) && service.waits_after(updated.len()) => {
            (RolloutState::Canary, String::new())
        }
        None => (RolloutState::Running, String::new()),
    };

    let progress = &service.progress;
    let failure = progress.failed.map(|failed| v1::RolloutFailure {
        index: failed.index,
        node: state.name_of(failed.node),
        placed_ms: failed.placed.0,
    });
    v1::RolloutStatus {
        awaits_evidence: progress.evidence == Evidence::Awaited && updated.iter().any(is_on_trial),
        began_ms: progress.began.unwrap_or_default().0,
        failure,
        is_first_version: service.former.iter().all(|former| !former.spec.needs_rollout(&service.spec)),
        state: stage.to_string(),
        message,
        updated: count(updated.len()),
        outdated: count(outdated.len()),
    }
}

fn is_everywhere(state: &State, slot: &SlotId) -> bool {
    state.services.get(&slot.service).is_some_and(|service| service.spec.mode == Mode::Everywhere)
}

/// Whether it is running, healthy or not. An instance that is about to be moved still counts.
fn runs(placement: &Placement) -> bool {
    matches!(placement.observed.state, InstanceState::Running | InstanceState::Unhealthy)
        && !matches!(placement.phase, Phase::Orphaned { .. })
}

/// Whether all its tasks have exited normally and are not restarted.
fn has_ended(placement: &Placement) -> bool {
    placement.observed.state == InstanceState::Stopped && matches!(placement.phase, Phase::Active)
}

fn is_starting_or_moving(placement: &Placement) -> bool {
    let moves = matches!(placement.phase, Phase::Revoking { target: Some(_), .. });
    moves || matches!(placement.observed.state, InstanceState::Placed | InstanceState::Starting)
}

fn is_failing(placement: &Placement) -> bool {
    matches!(placement.observed.state, InstanceState::Unhealthy | InstanceState::Failed | InstanceState::Lost)
}

/// The state that its agent last reported, unless an operator or a plan has changed the placement since.
fn shown_state(placement: &Placement) -> ShownState {
    match (placement.phase, placement.observed.state) {
        (Phase::Orphaned { .. }, _) | (Phase::Revoking { .. }, InstanceState::Lost) => ShownState::Lost,
        (Phase::Revoking { .. }, InstanceState::Failed) => ShownState::Failed,
        (Phase::Revoking { .. }, _) => ShownState::Stopping,
        (Phase::Active, state) => state.into(),
    }
}
