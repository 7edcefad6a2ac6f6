//! The guarantees of docs/concepts/placement.md, one function each: for every new placement, and for a settled cluster.

use muster_core::command::Role;
use muster_core::id::{NodeId, ServiceName, SlotId};
use muster_core::spec::Mode;
use muster_core::state::State;
use muster_core::state::slot::Placement;

use super::sight::Sight;

/// A placement that a log entry created.
pub struct New<'a> {
    pub before: &'a State,
    pub after: Sight<'a>,
    pub slot: &'a SlotId,
    pub placement: &'a Placement,
}

impl New<'_> {
    /// Whether a service is on the same node. A service that moves away in the same plan is followed in the next one.
    fn is_beside(&self, other: &ServiceName) -> bool {
        let node = self.placement.node;
        self.after.lives(other, node) || Sight(self.before).lives(other, node)
    }

    /// The first instances of a group choose the node; the others are placed with an existing member.
    fn is_with_its_mates(&self) -> bool {
        let old = self.before.slots.get(self.slot).map_or(&[][..], |s| &s.placements);
        let left: Vec<NodeId> = old.iter().map(|p| p.node).collect();
        let mates = self.after.mates(&self.slot.service);
        let leads = |other: &&ServiceName| {
            let stays_away = |sight: Sight<'_>| sight.lives_outside(other, &left);
            !(stays_away(Sight(self.before)) && stays_away(self.after))
        };
        mates.iter().any(|other| self.is_beside(other)) || mates.iter().all(leads)
    }
}

type WhenPlaced = fn(&New<'_>) -> bool;

/// The guarantees for an instance when it is placed. Only a restart in place is exempt, because it adds nothing to its node.
pub const WHEN_PLACED: [(&str, WhenPlaced); 10] = [
    ("it goes where its requirements hold", |new| new.after.allows(&new.slot.service, new.placement.node)),
    ("it goes to no node that takes nothing new", |new| {
        let node = &new.before.nodes[&new.placement.node];
        !node.cordoned && !node.maintenance && node.drain.is_none() && node.role != Role::Witness
    }),
    ("it keeps apart from others, and others from it", |new| {
        let (service, node) = (&new.slot.service, new.placement.node);
        !new.after.enemies(service).any(|other| new.after.is_near(other, node))
    }),
    ("it goes where those are that it names", |new| {
        let mates = new.after.mates(&new.slot.service);
        let named = new.after.spec(&new.slot.service).map_or(&[][..], |s| &s.placement.with);
        named.iter().all(|other| mates.contains(&other) || new.is_beside(other))
    }),
    ("it goes where its group is", |new| new.is_with_its_mates()),
    ("it finds its ports free", |new| !new.after.port_taken(new.slot, new.placement.node)),
    ("it is not one too many there", |new| !new.after.is_full_of(new.slot, new.placement.node)),
    ("it finds room", |new| !is_crowded(new.after, new.slot, new.placement)),
    ("an instance of an everywhere service is on its own node", |new| {
        let everywhere = new.after.spec(&new.slot.service).is_some_and(|s| s.mode == Mode::Everywhere);
        !everywhere || new.slot.index == new.placement.node.0
    }),
    ("a slot has one instance on a node", |new| {
        let all = &new.after.0.slots[new.slot].placements;
        all.iter().filter(|p| p.node == new.placement.node).count() == 1
    }),
];

type AtRest = fn(Sight<'_>) -> Option<String>;

/// The guarantees once every stop and start has been executed and no plan is left. A violation may remain only if no node could
/// take the instance.
pub const AT_REST: [(&str, AtRest); 12] = [
    ("no slot is vacant while a node could take it", |sight| {
        let lost = |slot: &SlotId| {
            let placements = sight.0.slots.get(slot).map_or(&[][..], |s| &s.placements);
            placements.iter().all(|p| p.session.is_none())
        };
        wanted(sight).into_iter().filter(lost).find_map(|slot| way_out(sight, &slot, &[]))
    }),
    ("requirements hold", |sight| stuck(sight, LEADS, |slot, p| !sight.allows(&slot.service, p.node))),
    ("who must be apart is apart", |sight| {
        stuck(sight, LEADS, |slot, p| sight.enemies(&slot.service).any(|other| sight.is_near(other, p.node)))
    }),
    ("who belongs together is together", |sight| {
        stuck(sight, STAYS_WITH_ITS_MATES, |slot, p| !sight.has_company(&slot.service, p.node, &[]))
    }),
    ("nobody shares a port", |sight| stuck(sight, LEADS, |slot, p| sight.port_taken(slot, p.node))),
    ("no node has more of a service than it may", |sight| {
        stuck(sight, LEADS, |slot, p| sight.is_full_of(slot, p.node))
    }),
    ("the less important make room", |sight| {
        // Nothing is preempted for an instance that fails.
        let is_vacant = |slot: &SlotId| {
            sight.0.slots.get(slot).is_none_or(|s| s.placements.is_empty() && s.failures.is_empty())
        };
        wanted(sight).into_iter().filter(is_vacant).find_map(|slot| {
            let mut nodes = sight.0.nodes.keys().filter(|node| sight.would_fit_without_lesser(&slot, **node));
            nodes.next().map(|node| format!("{slot} would fit on {node}"))
        })
    }),
    ("no node carries more than it has", |sight| {
        stuck(sight, STAYS_WITH_ITS_MATES, |slot, p| is_crowded(sight, slot, p))
    }),
    ("a drained node is empty", |sight| {
        let drained = |node: &NodeId| sight.0.nodes[node].drain.is_some();
        // The instances of `everywhere` services stop last.
        let alone = |node: NodeId| {
            sight.placements().all(|(slot, p)| p.node != node || is_everywhere(sight, &slot.service))
        };
        let mut left = sight.settled().filter(|(_, p)| drained(&p.node) && alone(p.node));
        left.next()
            .map(|(slot, p)| format!("{slot} on {}", p.node))
            .or_else(|| stuck(sight, LEADS, |_, p| drained(&p.node)))
    }),
    ("a slot has one instance", |sight| {
        let touchable = |p: &&Placement| p.session.is_some() && !sight.0.nodes[&p.node].maintenance;
        let twice = |slot: &&SlotId| {
            let all = &sight.0.slots[*slot].placements;
            all.len() > 1 && all.iter().filter(touchable).count() > 1
        };
        sight.0.slots.keys().find(twice).map(ToString::to_string)
    }),
    ("nothing runs that nobody wants", |sight| {
        let unwanted = |(slot, p): &(&SlotId, &Placement)| {
            p.session.is_some() && !sight.0.nodes[&p.node].maintenance && !sight.0.wants(slot)
        };
        sight.placements().find(unwanted).map(|(slot, p)| format!("{slot} on {}", p.node))
    }),
    ("what runs is what was declared last", |sight| {
        // Instances are updated in sequence, so one on a node in maintenance blocks the rest.
        let held_up = |service: &ServiceName| {
            let of_it = sight.placements().filter(|(slot, _)| slot.service == *service);
            of_it.map(|(_, p)| p.node).any(|node| sight.0.nodes[&node].maintenance)
        };
        let old = |(slot, p): &(&SlotId, &Placement)| {
            let service = &sight.0.services[&slot.service];
            service.is_outdated(p)
                && sight.0.nodes[&p.node].drain.is_none()
                && sight.runs_all(&service.spec.placement.after)
                && !held_up(&slot.service)
                && !service.is_paused()
        };
        sight.settled().find(old).map(|(slot, p)| format!("{slot} on {}", p.node))
    }),
];

/// All slots that should have an instance, including those that are not in the state yet.
fn wanted(sight: Sight<'_>) -> Vec<SlotId> {
    let slots = sight.0.services.values().flat_map(|service| {
        let indexes: Vec<u64> = match service.spec.mode {
            Mode::Exclusive | Mode::Job => vec![0],
            Mode::Replicated { count } => (0..u64::from(count)).collect(),
            Mode::Everywhere => sight.0.nodes.keys().map(|id| id.0).collect(),
            Mode::Promotable(_) => sight.0.replica_sets[&service.spec.name].members.keys().copied().collect(),
        };
        indexes.into_iter().map(|index| SlotId { service: service.spec.name.clone(), index })
    });
    slots.filter(|slot| sight.0.wants(slot)).collect()
}

fn is_everywhere(sight: Sight<'_>, service: &ServiceName) -> bool {
    sight.spec(service).is_some_and(|s| s.mode == Mode::Everywhere)
}

/// Whether its node has too little of a resource that it needs.
fn is_crowded(sight: Sight<'_>, slot: &SlotId, p: &Placement) -> bool {
    let needs = sight.spec(&slot.service).map(|s| s.resources).unwrap_or_default();
    let room = sight.room(p.node, None);
    let mut each = room.iter().zip([needs.cpu_millis, needs.memory_mib]);
    each.any(|((used, has), needs)| *has > 0 && needs > 0 && used > has)
}

/// Whether the group follows an instance that has to move.
type Leads = bool;
const LEADS: Leads = true;
const STAYS_WITH_ITS_MATES: Leads = false;

fn way_out(sight: Sight<'_>, slot: &SlotId, left: &[NodeId]) -> Option<String> {
    let open = sight.open_nodes(slot, left);
    (!open.is_empty()).then(|| format!("{slot} could go to {open:?}"))
}

/// Finds a misplaced instance that another node could take.
fn stuck(sight: Sight<'_>, leads: Leads, wrong: impl Fn(&SlotId, &Placement) -> bool) -> Option<String> {
    let wrong = sight.settled().filter(|(slot, p)| !is_everywhere(sight, &slot.service) && wrong(slot, p));
    // Instances that a paused rollout has not reached stay until an operator decides.
    let is_held = |slot: &SlotId, p: &Placement| {
        sight.0.services.get(&slot.service).is_some_and(|s| s.is_paused() && s.is_outdated(p))
    };
    let mut wrong = wrong.filter(|(slot, p)| !is_held(slot, p));
    wrong.find_map(|(slot, p)| {
        let left = if leads { vec![p.node] } else { Vec::new() };
        Some(format!("{slot} on {}: {}", p.node, way_out(sight, slot, &left)?))
    })
}
