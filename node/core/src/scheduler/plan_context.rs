//! The working copy of the state on which the scheduler tries each step before adding it to a plan. Steps go through
//! `apply` itself, so a plan contains nothing that `apply` would refuse, and planning again after the last step finds
//! nothing to do.

use std::cell::RefCell;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use super::group;
use super::occupancy::{Occupancy, Site};
use super::preempt;
use super::probes::failing_nodes;
use super::residents::Residents;
use super::work_queue::WorkQueue;
use crate::command::Role;
use crate::id::{Generation, NodeId, Revision, ServiceName, SlotId};
use crate::plan::{Action, ActionKind, Plan};
use crate::reason::Reason;
use crate::spec::selector::Requirement;
use crate::spec::{Mode, Preference, ServiceSpec};
use crate::state::State;
use crate::state::labels::suits;
use crate::state::node::{Lost, LostCause, Node};
use crate::state::service::Service;
use crate::state::session::Session;
use crate::state::slot::Slot;
use crate::time::Timestamp;

/// Node losses within this period count together for mass-failure protection; older ones no longer count.
pub const MASS_FAILURE_WINDOW: Duration = Duration::from_secs(600);

/// The nodes that are reserved for a vacant slot, with that slot's priority.
pub(super) type Reservations = BTreeMap<NodeId, (u32, SlotId)>;

/// A working copy of the state, with caches for filters and scores.
pub(super) struct PlanContext<'a> {
    /// The input state. Steps change neither nodes nor sessions, so those are read from here.
    given: &'a State,
    pub(super) state: State,
    pub(super) now: Timestamp,
    pub(super) occupancy: Occupancy,
    /// All nodes in the occupancy's order, each with its open session and whether it accepts new instances.
    nodes: Vec<(&'a Node, Option<&'a Session>, bool)>,
    /// Caches [`Self::alike`] by label.
    alike: RefCell<BTreeMap<String, Rc<[usize]>>>,
    /// Caches [`Self::matching`] by the text of the preference.
    matching: RefCell<BTreeMap<String, Rc<[bool]>>>,
    residents: Residents,
    /// The nodes that report a failed probe.
    pub(super) failing: Vec<NodeId>,
    /// Whether so many nodes appear lost at once that a network fault is more likely. Instances that may still run are then not
    /// replaced.
    pub(super) brake_is_on: bool,
    pub(super) work_queue: WorkQueue,
    steps: Vec<Action>,
    kept: Reservations,
    /// The reservations that hold from the start of each pass.
    kept_early: Reservations,
    /// The reservations that came after this plan had placed one of their victims on the node.
    pub(super) kept_too_late: Reservations,
    /// The name of the node that was just lost, and the exclusive slots that its loss freed.
    pub(super) freed: Option<(String, BTreeSet<SlotId>)>,
    /// If set, capacity is reserved but no instance is preempted.
    pub(super) no_preemption: bool,
    /// If present, collects the steps that `min_ready` forbids, with the reasons.
    pub(super) blocked: Option<Vec<(Action, Reason)>>,
}

impl<'a> PlanContext<'a> {
    pub(super) fn new(given: &'a State, now: Timestamp) -> Self {
        let occupancy = Occupancy::of(given, given.nodes.values(), |_| true);
        let mut context = Self::with(given, now, occupancy, WorkQueue::default());
        context.work_queue = WorkQueue::of(&context);
        context
    }

    /// Creates a context from a precomputed occupancy and work queue.
    pub(super) fn with(
        given: &'a State,
        now: Timestamp,
        occupancy: Occupancy,
        work_queue: WorkQueue,
    ) -> Self {
        // Planned placements are newer than everything in the state, as they will be when the plan is applied.
        let state =
            State { revision: Revision(given.revision.0 + 1), now: given.now.max(now), ..given.clone() };
        let with_session = |node: &'a Node| {
            let session = node.session.and_then(|session| given.sessions.get(&session));
            (node, session, is_open(node, session))
        };

        Self {
            given,
            state,
            now,
            occupancy,
            nodes: given.nodes.values().map(with_session).collect(),
            alike: RefCell::default(),
            matching: RefCell::default(),
            residents: Residents::default(),
            failing: failing_nodes(given),
            brake_is_on: is_mass_failure(given, now),
            work_queue,
            steps: Vec::new(),
            kept: Reservations::new(),
            kept_early: Reservations::new(),
            kept_too_late: Reservations::new(),
            freed: None,
            no_preemption: false,
            blocked: None,
        }
    }

    /// A context for evaluating nodes, without planning any step.
    pub(super) fn for_evaluation(state: &'a State, now: Timestamp) -> Self {
        let mut context = Self::new(state, now);
        preempt::reserve_capacity(&mut context);
        context
    }

    /// The prefix of the reason for a slot that was freed by the node loss being handled; otherwise empty.
    pub(super) fn loss_of(&self, slot: &SlotId) -> String {
        match &self.freed {
            Some((node, slots)) if slots.contains(slot) => format!("{node} was lost; "),
            _ => String::new(),
        }
    }

    /// Reserves a node for a slot, unless it is already reserved.
    pub(super) fn keep(&mut self, node: NodeId, priority: u32, slot: &SlotId) {
        self.kept.entry(node).or_insert_with(|| (priority, slot.clone()));
    }

    pub(super) fn forget_kept(&mut self) {
        self.kept.clone_from(&self.kept_early);
    }

    pub(super) fn keep_early(&mut self, reservations: Reservations) {
        self.kept_early = reservations;
    }

    /// Whether this plan has made the placement.
    pub(super) fn is_planned(&self, generation: Generation) -> bool {
        generation.0 == self.state.revision.0
    }

    pub(super) fn keeps_any(&self) -> bool {
        !self.kept.is_empty()
    }

    /// The higher-priority slot whose reservation excludes this service from a node. That slot's dependencies are always
    /// admitted, because the reservation would be useless without them.
    pub(super) fn kept_from(&self, node: NodeId, spec: &ServiceSpec) -> Option<&SlotId> {
        let (priority, slot) = self.kept.get(&node)?;
        let is_kept = *priority > spec.priority && !group::needs(self, &slot.service, &spec.name);
        is_kept.then_some(slot)
    }

    pub(super) fn into_plan(self, base: Revision) -> Plan {
        Plan { base, actions: self.steps }
    }

    /// The plan, and the state and the nodes' load after it.
    pub(super) fn into_parts(self, base: Revision) -> (Plan, State, Occupancy) {
        (Plan { base, actions: self.steps }, self.state, self.occupancy)
    }

    pub(super) fn steps(&self) -> usize {
        self.steps.len()
    }

    /// Tries a step and plans it if it changes something.
    pub(super) fn step(&mut self, slot: &SlotId, kind: ActionKind, reason: String) -> bool {
        let before = self.state.slots.get(slot).cloned().unwrap_or_default();

        // A placement made by this plan has no generation yet that a further step could name, so that step waits for the next
        // plan.
        let planned = Generation(self.state.revision.0);
        let touches_planned = match kind {
            ActionKind::Assign(_) => before.placement(planned).is_some(),
            ActionKind::Revoke { generation, .. }
            | ActionKind::Abandon { generation }
            | ActionKind::Keep { generation }
            | ActionKind::Update { generation } => generation == planned,
        };
        if touches_planned {
            return false;
        }

        let action = Action { slot: slot.clone(), kind, reason };
        let services_before = self.state.services.clone();
        if let Err(why) = self.state.try_action(&action, &mut self.occupancy) {
            if let Some(blocked) = &mut self.blocked
                && (why.cause.is_min_ready() || self.state.need_against(&action).is_some())
            {
                blocked.push((action, why));
            }
            return false;
        }

        let after = self.state.slots.get(slot).cloned().unwrap_or_default();
        if before == after {
            return false;
        }

        self.residents.changed(&self.occupancy, slot, &before, &after);
        if !services_before.ptr_eq(&self.state.services) {
            // A rollout that cannot continue may have been reverted.
            let held = std::mem::take(&mut self.work_queue.held);
            self.work_queue = WorkQueue::of(self);
            self.work_queue.held.extend(held);
        }
        self.work_queue.held.insert(slot.clone());
        self.steps.push(action);
        true
    }

    pub(super) fn revoke(&mut self, slot: &SlotId, generation: Generation, reason: &str) -> bool {
        self.step(slot, ActionKind::Revoke { generation, target: None }, reason.to_owned())
    }

    pub(super) fn service(&self, name: &ServiceName) -> Option<Arc<Service>> {
        self.state.services.get(name).cloned()
    }

    pub(super) fn slot(&self, id: &SlotId) -> Option<&Slot> {
        self.state.slots.get(id)
    }

    pub(super) fn name(&self, node: NodeId) -> String {
        self.state.name_of(node)
    }

    pub(super) fn node(&self, node: NodeId) -> Option<&'a Node> {
        self.given.nodes.get(&node)
    }

    /// The nodes at these indices, with the data that filters and scores need.
    pub(super) fn sites(&self, places: Range<usize>) -> impl Iterator<Item = Site<'_>> {
        let nodes = self.nodes.get(places.clone()).unwrap_or_default();
        let hosts = self.occupancy.hosts(places.clone());
        places.zip(nodes).zip(hosts).map(|((at, (node, session, is_open)), host)| Site {
            node,
            session: *session,
            host,
            at,
            is_open: *is_open,
        })
    }

    /// The indices of all nodes.
    pub(super) fn everywhere(&self) -> Range<usize> {
        0..self.nodes.len()
    }

    /// The index of one node as a range, which is empty if the node is unknown.
    pub(super) fn place_of(&self, node: NodeId) -> Range<usize> {
        self.occupancy.position(node).map_or(0..0, |at| at..at + 1)
    }

    pub(super) fn site(&self, node: NodeId) -> Option<Site<'_>> {
        self.sites(self.place_of(node)).next()
    }

    /// One number per node index. Nodes with the same value of the label have the same number.
    pub(super) fn alike(&self, label: &str) -> Rc<[usize]> {
        if let Some(known) = self.alike.borrow().get(label) {
            return Rc::clone(known);
        }

        let mut number_of_value = BTreeMap::new();
        let mut alike = Vec::with_capacity(self.nodes.len());
        for site in self.sites(self.everywhere()) {
            let unused = number_of_value.len();
            let number = number_of_value.entry(site.labels().get(label)).or_insert(unused);
            alike.push(*number);
        }

        let alike: Rc<[usize]> = alike.into();
        self.alike.borrow_mut().insert(label.to_owned(), Rc::clone(&alike));
        alike
    }

    /// Whether each node matches a preference, by node index.
    pub(super) fn matching(&self, preference: &Preference) -> Rc<[bool]> {
        let key = preference.label.to_string();
        if let Some(known) = self.matching.borrow().get(&key) {
            return Rc::clone(known);
        }

        let matching: Rc<[bool]> = self.sites(self.everywhere()).map(|site| site.suits(preference)).collect();
        self.matching.borrow_mut().insert(key, Rc::clone(&matching));
        matching
    }

    /// Whether any node that accepts new instances meets the requirements.
    pub(super) fn has_open_node(&self, required: &[Requirement]) -> bool {
        let mut open = self.sites(self.everywhere()).filter(|site| site.is_open);
        open.any(|site| required.iter().all(|one| one.holds(site.node.name.as_str(), site.labels())))
    }

    /// Whether the node's instances may be changed, which maintenance forbids.
    pub(super) fn allows_changes(&self, node: NodeId) -> bool {
        self.node(node).is_none_or(|n| !n.maintenance)
    }

    pub(super) fn is_draining(&self, node: NodeId) -> bool {
        self.node(node).is_some_and(|n| n.drain.is_some())
    }

    /// The number of other instances of a slot's service on each node, by node index.
    pub(super) fn siblings(&self, slot: &SlotId) -> Vec<u32> {
        self.residents.besides(&self.state, &self.occupancy, slot)
    }

    /// All services, highest priority first.
    pub(super) fn services_in_order(&self) -> Vec<Arc<Service>> {
        let mut services: Vec<_> = self.state.services.values().cloned().collect();
        services.sort_by_key(|s| Reverse(s.spec.priority));
        services
    }

    /// The slots that a service should have.
    pub(super) fn wanted_slots(&self, service: &Service) -> Vec<SlotId> {
        let slot = |index| SlotId { service: service.spec.name.clone(), index };
        self.wanted(service).map(slot).collect()
    }

    /// The indices of the slots that a service should have.
    pub(super) fn wanted(&self, service: &Service) -> impl Iterator<Item = u64> + use<> {
        // The indices are either the first `count` numbers, or the ids of members or nodes.
        let (count, ids) = match service.spec.mode {
            _ if !service.wanted => (0, Vec::new()),
            Mode::Exclusive => (1, Vec::new()),
            Mode::Job => (u64::from(service.wants_run()), Vec::new()),
            Mode::Replicated { count } => (u64::from(count), Vec::new()),
            Mode::Promotable(_) => {
                let set = self.state.replica_sets.get(&service.spec.name);
                (0, set.into_iter().flat_map(|set| set.members.keys().copied()).collect())
            }
            Mode::Everywhere => {
                let is_guarded = self.state.guards_secrets(&service.spec);
                let suits = |site: &Site<'_>| suits(site.node, site.labels(), is_guarded, &service.spec);
                (0, self.sites(self.everywhere()).filter(suits).map(|site| site.node.id.0).collect())
            }
        };
        (0..count).chain(ids)
    }

    /// Whether a service in `after` is not running, or a release command has yet to succeed.
    pub(super) fn waits(&self, service: &Service) -> bool {
        service.is_held_for_release()
            || service.spec.placement.after.iter().any(|name| !self.is_running(name))
    }

    pub(super) fn is_running(&self, service: &ServiceName) -> bool {
        self.state.is_running(service)
    }
}

/// Whether a node accepts new instances, regardless of any instance's constraints.
fn is_open(node: &Node, session: Option<&Session>) -> bool {
    let is_left_alone = node.maintenance || node.cordoned || node.drain.is_some();
    session.is_some_and(Session::is_responsive) && node.role != Role::Witness && !is_left_alone
}

/// Whether mass-failure protection is active. `apply` also calls this, so a change needs a new feature level.
#[must_use]
pub fn is_mass_failure(state: &State, now: Timestamp) -> bool {
    let has_joined = |node: &&Node| node.lost.is_none_or(|lost| lost.cause != LostCause::Joining);
    let lost = recent_losses(state, now).count();
    lost >= 2 && 2 * lost > state.nodes.values().filter(has_joined).count()
}

/// The times of the node losses that count for mass-failure protection.
pub(super) fn recent_losses(state: &State, now: Timestamp) -> impl Iterator<Item = Timestamp> {
    let closed = state.nodes.values().filter_map(|node| node.lost);
    // A host is silent even if the close of its session is deferred (LEASES.md R29).
    let deferred = state
        .sessions
        .values()
        .filter_map(|session| session.deferred_close)
        .map(|deferred| Lost { since: deferred.since, cause: LostCause::Silent });

    closed
        .chain(deferred)
        .filter(move |lost| lost.cause != LostCause::Joining && now.since(lost.since) < MASS_FAILURE_WINDOW)
        .map(|lost| lost.since)
}
