//! The desired state of a slot on this node, derived from the replicated state.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use muster_base::task::RunContext;
use muster_core::id::{ClusterId, Generation, Revision, SessionId, SlotId};
use muster_core::spec::{OnQuorumLoss, ServiceSpec, TaskSpec, mount};
use muster_core::state::State;
use muster_core::state::service::Service;
use muster_core::state::slot::{InstanceState, Observed, Phase, Placement};
use muster_core::state::task_update::TaskUpdate;
use muster_guard::protocol::Binding;

use crate::agent::view::GuardView;

/// A slot in the replicated state, as far as it concerns this node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::agent) struct Wanted {
    /// The revision of the state that this was derived from. It says nothing about newer placements.
    pub judged_at: Revision,
    /// The placement on this node; `None`: nothing is wanted here.
    pub placed: Option<Placed>,
    /// The service, while it is declared.
    pub declared: Option<Arc<ServiceSpec>>,
    /// The cluster is paused: failed health checks are only reported (R16).
    pub is_paused: bool,
    /// A disaster recovery holds the cluster: non-exclusive instances are not stopped for being unknown (R17).
    pub is_held: bool,
    /// A drill ends the placement: it is killed instead of being stopped gracefully.
    pub is_drilled: bool,
    /// How long the placement had been revoked at `judged_at`, by the cluster's clock.
    pub revoked_for: Duration,
    /// See [`super::LocalInstance::loopback_address`]. Set only for a service with named ports.
    pub loopback_address: Option<IpAddr>,
    /// The address at which the load balancers reach it. Set only for a service with named ports.
    pub service_address: Option<IpAddr>,
    pub cluster: ClusterId,
}

/// A placement on this node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::agent) struct Placed {
    pub generation: Generation,
    /// The session under which it was placed; `None` while it is orphaned.
    pub session: Option<SessionId>,
    /// It must stop, and the cluster is waiting for the report.
    pub is_revoked: bool,
    /// It replaces another placement in an update, which is waiting to learn whether it can run.
    pub on_trial: bool,
    /// Whether it is restarted beyond `restart.attempts`, because `min_ready` keeps it on a draining node.
    pub keeps_restarting: bool,
    /// The service spec of this placement, plus the holder tasks of its mounts.
    pub spec: Arc<ServiceSpec>,
    /// The instance's status as recorded in the state. This agent must not change it while the placement is orphaned.
    pub recorded: Option<Observed>,
    /// Set if it is the primary of a promotable service.
    pub primary: Option<PrimaryRole>,
    /// Set if it is an attempt of a job.
    pub run: Option<RunContext>,
    /// The latest update of only some tasks. `spec` is the one after it.
    pub update: Option<Box<TaskUpdate>>,
}

/// The primary role of a placement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::agent) struct PrimaryRole {
    pub timeline: u64,
    /// The run of the database task that was elected.
    pub run: u64,
    /// The fencing token of the tasks of the primary.
    pub token: Option<Generation>,
    pub session: SessionId,
    pub is_open: bool,
}

/// The last status that the cluster has recorded for a placement, from which an adopted one continues.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::agent) struct PriorStatus {
    pub restarts: u32,
    /// All of its tasks were running. The health checks detect when that changes.
    pub was_running: bool,
}

impl PrimaryRole {
    /// `None` unless this placement is the primary of its service.
    fn of(state: &State, slot: &SlotId, generation: Generation) -> Option<Self> {
        let set = state.replica_sets.get(&slot.service)?;
        let primary = set.primary()?;
        if primary.member != slot.index || primary.generation != generation {
            return None;
        }

        Some(Self {
            timeline: set.timeline,
            run: primary.run,
            token: primary.token,
            session: primary.session,
            is_open: primary.is_open,
        })
    }
}

impl Wanted {
    /// Derives the slot's desired state from `state`; `placement` is the one on this node.
    pub fn new(state: &State, slot: &SlotId, placement: Option<&Placement>) -> Self {
        let service = state.services.get(&slot.service);
        let declared = service.map(|service| mount::with_holders(&service.spec));
        let placed = match (placement, service) {
            (Some(placement), Some(service)) => Some(Placed::new(state, slot, placement, service)),
            _ => None,
        };

        let is_drilled =
            placed.as_ref().is_some_and(|placed| state.failovers.is_drilled(slot, placed.generation));
        let revoked_for = match placement.map(|placement| placement.phase) {
            Some(Phase::Revoking { since, .. }) => state.now.since(since),
            Some(Phase::Active | Phase::Orphaned { .. }) | None => Duration::ZERO,
        };

        let has_ports = placed.as_ref().is_some_and(|placed| !placed.spec.named_ports.is_empty());
        let node = match placement {
            Some(placement) if has_ports => state.nodes.get(&placement.node),
            _ => None,
        };
        let addresses = node.map(|node| node.service_addresses()).unwrap_or_default();

        Self {
            judged_at: state.revision,
            placed,
            declared,
            is_paused: state.pause.is_some(),
            is_held: state.is_held(),
            is_drilled,
            revoked_for,
            loopback_address: addresses.iter().copied().find(IpAddr::is_loopback),
            service_address: addresses.first().copied(),
            cluster: state.cluster.as_ref().map(|cluster| cluster.id).unwrap_or_default(),
        }
    }
}

impl Placed {
    fn new(state: &State, slot: &SlotId, placement: &Placement, service: &Service) -> Self {
        let is_orphaned = placement.session.is_none();
        let current_run = service.job.as_ref().and_then(|job| job.current());
        let run = current_run.map(|run| RunContext {
            id: run.id,
            attempt: run.attempts.len(),
            scheduled: run.tick.map(|tick| tick.at),
        });

        Self {
            generation: placement.generation,
            session: placement.session,
            is_revoked: placement.is_revoking(),
            on_trial: placement.on_trial,
            keeps_restarting: state.must_keep_restarting(slot, placement),
            spec: mount::with_holders(&service.running_spec(placement)),
            recorded: if is_orphaned { None } else { Some(placement.observed.clone()) },
            primary: PrimaryRole::of(state, slot, placement.generation),
            run,
            update: placement.update.clone(),
        }
    }

    pub fn prior_status(&self) -> PriorStatus {
        let Some(recorded) = &self.recorded else { return PriorStatus::default() };
        PriorStatus { restarts: recorded.restarts, was_running: recorded.state == InstanceState::Running }
    }

    /// Whether the cluster has recorded it as unhealthy, and it may have been waiting for its restart.
    pub fn was_failing_checks(&self) -> bool {
        !self.spec.mode.needs_lease()
            && self.recorded.as_ref().is_some_and(|recorded| recorded.state == InstanceState::Unhealthy)
    }

    pub fn is_exclusive(&self) -> bool {
        self.spec.mode.is_exclusive()
    }

    pub fn binding(&self, task: &TaskSpec) -> Binding {
        if self.is_exclusive() || task.only_primary {
            Binding::Exclusive
        } else if self.spec.mode.is_promotable() {
            Binding::Promotable
        } else {
            Binding::Free
        }
    }

    /// Whether the guard may kill it when the lease expires. The state may no longer say that it was the primary.
    pub fn may_end_with_lease(&self) -> bool {
        self.is_lease_bound() || self.spec.mode.is_promotable()
    }

    /// Whether a non-exclusive instance nevertheless stops when the lease expires (R13).
    pub fn stops_on_quorum_loss(&self) -> bool {
        !self.is_exclusive() && self.spec.on_quorum_loss == OnQuorumLoss::Stop
    }

    /// Whether it is bound to the lease.
    pub fn is_lease_bound(&self) -> bool {
        self.is_exclusive() || self.stops_on_quorum_loss()
    }

    /// Whether the lease under which it was placed is valid.
    pub fn has_lease(&self, view: &GuardView) -> bool {
        self.session.is_some() && view.valid_session() == self.session
    }

    /// Whether one of its tasks may be started now. `has_run`: this guard has already run one of them.
    pub fn may_start(&self, view: &GuardView, has_run: bool) -> bool {
        if self.is_lease_bound() {
            return self.has_lease(view);
        }

        // The first start requires the placement's own session, because a rebooted host may have a stale copy of the state. An
        // instance that this guard has already run continues without a session (R13).
        has_run || (self.session.is_some() && view.session == self.session)
    }
}
