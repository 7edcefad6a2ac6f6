//! Finds the worst loss of hosts. Each candidate is tried on a cluster in steady state, replanning only the instances of the
//! lost hosts; the worst one is then simulated in full. In a cluster without spare capacity, this may choose a different one of
//! several nearly equal losses than full replanning would.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use super::budget::Budget;
use super::item::{Item, ItemAction, lacks_replacement};
use super::occupancy::Occupancy;
use super::plan_context::PlanContext;
use super::simulate::{
    MAX_ROUNDS, keeps_quorum, longest_replace_after, replicas, reports_of, settle, simulate, without_quorum,
};
use super::work_queue::WorkQueue;
use super::{failed_probe, place, run_work_queue};
use crate::id::{NodeId, ServiceName, SlotId};
use crate::state::State;
use crate::state::slot::{Phase, Placement, Slot};
use crate::time::Timestamp;

/// The maximum number of combinations of lost nodes that are tried. Single nodes are always all tried.
pub const MAX_COMBINATIONS: usize = 500;

/// The worst outcome of losing a given number of nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Survival {
    /// The names of the nodes whose loss is the worst.
    pub lost: Vec<String>,
    /// The consequences of that loss.
    pub items: Vec<Item>,
    /// How many combinations were tried.
    pub tried: usize,
    /// Whether all combinations were tried. Otherwise the nodes with the most instances were tried first.
    pub complete: bool,
    /// Whether the remaining voters are a majority.
    pub keeps_quorum: bool,
}

/// The severity of a loss. The fields are compared in order.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Damage {
    /// The unplaced instances, weighted by priority.
    unplaced: u64,
    /// The number of instances that change.
    changed: usize,
}

/// Finds the loss of `count` nodes that leaves the most important instances unplaced.
#[must_use]
pub fn survive(state: &State, count: usize, now: Timestamp, budget: &Budget<'_>) -> Survival {
    let search = budget.first_half();
    let rest = Rest::of(state, now, &search);

    // The search may end early, so it begins with the nodes that have the most instances.
    let mut alive: Vec<NodeId> =
        state.nodes.values().filter(|node| node.session.is_some()).map(|node| node.id).collect();
    alive.sort_by_key(|node| (Reverse(rest.held.get(node).map_or(0, Vec::len)), *node));
    let mut combinations = Combinations::of(alive.len(), count.min(alive.len()));
    let max_tries = if count == 1 { usize::MAX } else { MAX_COMBINATIONS };

    let mut worst = None;
    let mut tried = 0;
    let mut complete = true;
    while let Some(picked) = combinations.next() {
        if tried >= max_tries || !search.lasts() {
            complete = false;
            break;
        }
        tried += 1;

        let lost: Vec<NodeId> = picked.iter().map(|i| alive[*i]).collect();
        let damage = if keeps_quorum(state, &lost) {
            rest.damage(&lost)
        } else {
            damage(state, &without_quorum(state, &lost))
        };
        if worst.as_ref().is_none_or(|(worst_damage, _)| damage > *worst_damage) {
            worst = Some((damage, lost));
        }
    }

    let lost = worst.map(|(_, lost)| lost).unwrap_or_default();
    let items = if tried > 0 { simulate(state, &lost, now, budget) } else { Vec::new() };
    if search.has_ended() {
        budget.end();
    }

    Survival {
        lost: lost.iter().map(|node| state.name_of(*node)).collect(),
        items,
        tried,
        complete,
        keeps_quorum: keeps_quorum(state, &lost),
    }
}

fn damage(state: &State, items: &[Item]) -> Damage {
    let unplaced = items.iter().filter(|item| item.action == ItemAction::Unplaced);
    Damage { unplaced: unplaced.map(|item| weight(state, &item.service)).sum(), changed: items.len() }
}

/// The weight of an unplaced instance. One that is pinned to its data, or needs both copies of its volumes, counts least, so that
/// it hides no other.
fn weight(state: &State, service: &ServiceName) -> u64 {
    /// More than the number of pinned instances that one node can hold.
    const UNPINNED: u64 = 1 << 20;

    match state.services.get(service) {
        Some(service) if state.is_pinned_to_data(&service.spec) || service.spec.waits_for_both_copies() => 1,
        Some(service) => UNPINNED * (1 + u64::from(service.spec.priority)),
        None => UNPINNED,
    }
}

/// A cluster in steady state, from which hosts are removed.
struct Rest {
    state: State,
    /// The time at which the wait for every lost host has expired.
    then: Timestamp,
    occupancy: Occupancy,
    /// Of the unplaceable slots, only those with an affinity or anti-affinity to services that may move. Losing hosts frees no
    /// capacity for the others.
    work_queue: WorkQueue,
    /// The slots on each node.
    held: BTreeMap<NodeId, Vec<SlotId>>,
}

/// The state during the replanning of one loss, with its indexes.
struct Trial {
    state: State,
    occupancy: Occupancy,
    work_queue: WorkQueue,
}

impl Rest {
    fn of(state: &State, now: Timestamp, budget: &Budget<'_>) -> Self {
        let settled_at = now.plus(longest_replace_after(state));
        let state = settle(state.clone(), settled_at, budget);

        let mut held: BTreeMap<NodeId, Vec<SlotId>> = BTreeMap::new();
        for (id, slot) in &state.slots {
            for placement in &slot.placements {
                held.entry(placement.node).or_default().push(id.clone());
            }
        }

        let then = settled_at.plus(longest_replace_after(&state));
        let PlanContext { occupancy, mut work_queue, .. } = PlanContext::new(&state, then);
        work_queue.retain_vacant(|slot| {
            let service = state.services.get(&slot.service);
            let follows = service.is_some_and(|service| !service.spec.placement.with.is_empty());
            follows || occupancy.apart(&slot.service).next().is_some()
        });

        Self { state, then, occupancy, work_queue, held }
    }

    /// The damage caused by the loss of these nodes.
    fn damage(&self, lost: &[NodeId]) -> Damage {
        // The exclusive slots of a lost host are placed immediately, and the others by later plans.
        let (mut trial, _) = self.plan(self.without(lost), place::place_vacant_exclusive);
        for _ in 0..MAX_ROUNDS {
            let steps;
            (trial, steps) = self.plan(trial, run_work_queue);
            let has_acted = self.simulate_hosts(&mut trial);
            if !has_acted && steps == 0 {
                break;
            }
        }

        let movable = self.compare(&trial.state, &trial.work_queue.held);
        let bound = damage(&self.state, &replicas::after_loss(&self.state, lost, self.then));
        // Of two losses that a promotable service survives, that of its primary is the worse one.
        let primaries = self.slots_on(lost).filter(|slot| self.state.is_primary(slot)).count();
        Damage {
            unplaced: movable.unplaced + bound.unplaced,
            changed: movable.changed + bound.changed + primaries,
        }
    }

    /// The slots on these nodes, once for each placement.
    fn slots_on(&self, nodes: &[NodeId]) -> impl Iterator<Item = &SlotId> {
        nodes.iter().filter_map(|node| self.held.get(node)).flatten()
    }

    /// The cluster directly after the loss of these nodes, with their slots in the work queue.
    fn without(&self, lost: &[NodeId]) -> Trial {
        let mut state = self.state.clone();
        for session in lost.iter().filter_map(|node| self.state.nodes.get(node)?.session) {
            state = state.without_host_of(session);
        }

        let mut occupancy = self.occupancy.clone();
        let mut work_queue = self.work_queue.clone();
        let touched: BTreeSet<&SlotId> = self.slots_on(lost).collect();
        for slot in touched {
            occupancy.charge_in(&self.state, slot, false);
            occupancy.charge_in(&state, slot, true);
            work_queue.held.insert(slot.clone());
        }
        Trial { state, occupancy, work_queue }
    }

    /// Plans the slots in the work queue, and applies the steps. Also returns their number.
    fn plan(&self, trial: Trial, passes: impl FnOnce(&mut PlanContext<'_>)) -> (Trial, usize) {
        let mut context = PlanContext::with(&trial.state, self.then, trial.occupancy, trial.work_queue);
        passes(&mut context);

        let steps = context.steps();
        let PlanContext { state, occupancy, work_queue, .. } = context;
        (Trial { state, occupancy, work_queue }, steps)
    }

    /// Simulates that the hosts execute the pending requests for the slots in the work queue. Returns whether there were any.
    fn simulate_hosts(&self, trial: &mut Trial) -> bool {
        let Trial { state, occupancy, work_queue } = trial;
        let mut has_acted = false;

        for slot in &work_queue.held {
            let Some(entry) = state.slots.get(slot) else { continue };
            let reports = reports_of(state, slot, entry);
            if reports.is_empty() {
                continue;
            }

            occupancy.charge_in(state, slot, false);
            for report in reports {
                replicas::simulate_report(state, &report, self.then);
            }
            occupancy.charge_in(state, slot, true);
            has_acted = true;
        }
        has_acted
    }

    /// Equivalent to [`damage`] of the difference between the states, without building its descriptions. Promotable and pinned
    /// services are assessed separately.
    fn compare(&self, after: &State, touched: &BTreeSet<SlotId>) -> Damage {
        let mut damage = Damage::default();

        for slot in touched.iter().filter(|slot| !self.state.stays_with_data(&slot.service)) {
            let was = self.state.slots.get(slot).and_then(Slot::current);
            let is = after.slots.get(slot).and_then(Slot::current);
            let is_unplaced = match (was, is) {
                (Some(was), Some(is)) if is.phase == Phase::Active && was.node == is.node => continue,
                (Some(was), Some(is)) => self.is_stranded(after, slot, was, is),
                (None, Some(_)) => false,
                (_, None) if after.wants(slot) => true,
                (Some(_), None) => false,
                (None, None) => continue,
            };

            damage.changed += 1;
            if is_unplaced {
                damage.unplaced += weight(after, &slot.service);
            }
        }
        damage
    }

    /// Whether an instance has no replacement, or only one on a node with a failed probe.
    fn is_stranded(&self, after: &State, slot: &SlotId, was: &Placement, is: &Placement) -> bool {
        if lacks_replacement(after, slot, was, is, self.then) {
            return true;
        }
        if was.node == is.node {
            return false;
        }

        let Some(service) = self.state.services.get(&slot.service) else { return false };
        failed_probe(&self.state, &service.spec, Some(was.node), is.node).is_some()
    }
}

/// All ways to pick `count` of `of`, in lexicographic order.
struct Combinations {
    of: usize,
    next: Option<Vec<usize>>,
}

impl Combinations {
    fn of(of: usize, count: usize) -> Self {
        Self { of, next: Some((0..count).collect()) }
    }

    fn next(&mut self) -> Option<Vec<usize>> {
        let picked = self.next.take()?;
        let count = picked.len();

        // Increment the last index that has not reached its maximum, and let the later ones follow it directly.
        let movable = (0..count).rev().find(|i| picked[*i] < self.of - count + i);
        self.next = movable.map(|i| {
            let mut next = picked.clone();
            let first = picked[i] + 1;
            for (step, place) in next[i..].iter_mut().enumerate() {
                *place = first + step;
            }
            next
        });
        Some(picked)
    }
}
