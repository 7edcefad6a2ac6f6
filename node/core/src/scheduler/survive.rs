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
use crate::state::slot::{Phase, Placement};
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

/// The unplaced instances, weighted by priority, and then the number of instances that change.
type Damage = (u64, usize);

/// Finds the loss of `count` nodes that leaves the most important instances unplaced.
#[must_use]
pub fn survive(state: &State, count: usize, now: Timestamp, budget: &Budget<'_>) -> Survival {
    let mut alive: Vec<NodeId> = state.nodes.values().filter(|n| n.session.is_some()).map(|n| n.id).collect();
    let search = budget.first_half();
    let rest = Rest::of(state, now, &search);
    alive.sort_by_key(|n| (Reverse(rest.held.get(n).map_or(0, Vec::len)), *n));
    let mut combinations = Combinations::of(alive.len(), count.min(alive.len()));
    let most = if count == 1 { usize::MAX } else { MAX_COMBINATIONS };
    let mut worst = None;
    let mut tried = 0;
    let mut complete = true;
    while let Some(picked) = combinations.next() {
        if tried >= most || !search.lasts() {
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
        if worst.as_ref().is_none_or(|(most, _)| damage > *most) {
            worst = Some((damage, lost));
        }
    }
    let lost = worst.map(|(_, lost)| lost).unwrap_or_default();
    let items = if tried > 0 { simulate(state, &lost, now, budget) } else { Vec::new() };
    if search.has_ended() {
        budget.end();
    }
    Survival {
        lost: lost.iter().map(|n| state.name_of(*n)).collect(),
        items,
        tried,
        complete,
        keeps_quorum: keeps_quorum(state, &lost),
    }
}

fn damage(state: &State, items: &[Item]) -> Damage {
    let unplaced = items.iter().filter(|i| i.action == ItemAction::Unplaced);
    (unplaced.map(|i| weight(state, &i.service)).sum(), items.len())
}

/// The weight of an unplaced instance. One that is pinned to its data, or needs both copies of its volumes, counts least, so that
/// it hides no other.
fn weight(state: &State, service: &ServiceName) -> u64 {
    /// More than the number of pinned instances that one node can hold.
    const UNPINNED: u64 = 1 << 20;
    match state.services.get(service) {
        Some(service) if state.is_pinned_to_data(&service.spec) || service.spec.waits_for_both_copies() => 1,
        service => UNPINNED * (1 + service.map_or(0, |s| u64::from(s.spec.priority))),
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
            let follows =
                state.services.get(&slot.service).is_some_and(|s| !s.spec.placement.with.is_empty());
            follows || occupancy.apart(&slot.service).next().is_some()
        });
        Self { state, then, occupancy, work_queue, held }
    }

    /// The damage caused by the loss of these nodes.
    fn damage(&self, lost: &[NodeId]) -> Damage {
        let mut after = self.state.clone();
        for session in lost.iter().filter_map(|node| after.nodes.get(node)?.session).collect::<Vec<_>>() {
            after = after.without_host_of(session);
        }
        let mut occupancy = self.occupancy.clone();
        let mut work_queue = self.work_queue.clone();
        let touched = lost.iter().filter_map(|node| self.held.get(node)).flatten();
        for slot in touched.collect::<BTreeSet<_>>() {
            charge(&mut occupancy, &self.state, slot, false);
            charge(&mut occupancy, &after, slot, true);
            work_queue.held.insert(slot.clone());
        }
        // The exclusive slots of a lost host are placed immediately, and the others by later plans.
        let at_once = place::place_vacant_exclusive;
        (after, occupancy, work_queue, _) = self.plan(&after, occupancy, work_queue, at_once);
        for _ in 0..MAX_ROUNDS {
            let steps;
            (after, occupancy, work_queue, steps) = self.plan(&after, occupancy, work_queue, run_work_queue);
            if !self.simulate_hosts(&mut after, &mut occupancy, &work_queue.held) && steps == 0 {
                break;
            }
        }
        let (unplaced, changed) = self.compare(&after, &work_queue.held);
        let (outages, members) = damage(&self.state, &replicas::after_loss(&self.state, lost, self.then));
        // Of two losses that a promotable service survives, that of its primary is the worse one.
        let primaries = lost
            .iter()
            .filter_map(|node| self.held.get(node))
            .flatten()
            .filter(|slot| self.state.is_primary(slot));
        (unplaced + outages, changed + members + primaries.count())
    }

    /// Plans the slots in the work queue, and applies the steps.
    fn plan(
        &self,
        state: &State,
        occupancy: Occupancy,
        work_queue: WorkQueue,
        passes: impl FnOnce(&mut PlanContext<'_>),
    ) -> (State, Occupancy, WorkQueue, usize) {
        let mut context = PlanContext::with(state, self.then, occupancy, work_queue);
        passes(&mut context);
        let steps = context.steps();
        (context.state, context.occupancy, context.work_queue, steps)
    }

    /// Simulates that the hosts execute the pending requests for these slots. Returns whether there were any.
    fn simulate_hosts(&self, state: &mut State, occupancy: &mut Occupancy, slots: &BTreeSet<SlotId>) -> bool {
        let mut has_acted = false;
        for slot in slots {
            let reports =
                state.slots.get(slot).map(|entry| reports_of(state, slot, entry)).unwrap_or_default();
            if reports.is_empty() {
                continue;
            }
            charge(occupancy, state, slot, false);
            for report in reports {
                replicas::simulate_report(state, &report, self.then);
            }
            charge(occupancy, state, slot, true);
            has_acted = true;
        }
        has_acted
    }

    /// Equivalent to [`damage`] of the difference between the states, without building its descriptions. Promotable and pinned
    /// services are assessed separately.
    fn compare(&self, after: &State, touched: &BTreeSet<SlotId>) -> Damage {
        let mut unplaced = 0;
        let mut changed = 0;
        for slot in touched.iter().filter(|slot| !self.state.stays_with_data(&slot.service)) {
            let was = self.state.slots.get(slot).and_then(|entry| entry.current());
            match after.slots.get(slot).and_then(|entry| entry.current()) {
                Some(is)
                    if matches!(is.phase, Phase::Active) && was.is_some_and(|was| was.node == is.node) => {}
                Some(is) if was.is_some_and(|was| self.is_stranded(after, slot, was, is)) => {
                    unplaced += weight(after, &slot.service);
                    changed += 1;
                }
                Some(_) => changed += 1,
                None if after.wants(slot) => {
                    unplaced += weight(after, &slot.service);
                    changed += 1;
                }
                None => changed += usize::from(was.is_some()),
            }
        }
        (unplaced, changed)
    }

    /// Whether an instance has no replacement, or only one on a node with a failed probe.
    fn is_stranded(&self, after: &State, slot: &SlotId, was: &Placement, is: &Placement) -> bool {
        let service = self.state.services.get(&slot.service).filter(|_| was.node != is.node);
        lacks_replacement(after, slot, was, is, self.then)
            || service
                .is_some_and(|it| failed_probe(&self.state, &it.spec, Some(was.node), is.node).is_some())
    }
}

fn charge(occupancy: &mut Occupancy, state: &State, slot: &SlotId, add: bool) {
    if let Some(entry) = state.slots.get(slot) {
        occupancy.charge(state.services.get(&slot.service), slot, entry, add);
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
