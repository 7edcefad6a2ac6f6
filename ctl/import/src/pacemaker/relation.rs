//! Colocation and order constraints.

use std::collections::{BTreeMap, BTreeSet};

use super::Cib;
use super::resource::{Index, Resource, Target};
use super::settings::{self, INFINITY};
use super::xml::Element;
use crate::draft::Draft;

/// The maximum number of pairs of resources in all constraints. Sets multiply them.
const MAX_RELATIONS: usize = 10_000;
const TOO_MANY: &str = "the constraints relate more than 10,000 pairs of resources; import the CIB in parts";

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    With,
    Apart,
    After,
}

/// A mandatory constraint between two resources.
pub struct Relation<'a> {
    constraint: &'a Element,
    kind: Kind,
    dependent: Target,
    primary: Target,
}

type Pairs = Vec<(Target, Target)>;

/// Reads the mandatory constraints, and rejects the others.
pub fn read<'a>(cib: &Cib<'a>, index: &Index<'_>) -> Result<Vec<Relation<'a>>, String> {
    let mut relations = Vec::new();
    for constraint in cib.section("constraints") {
        let found = match constraint.tag.as_str() {
            "rsc_colocation" => colocation(constraint, index),
            "rsc_order" => order(constraint, index).map(|pairs| (Kind::After, pairs)),
            _ => continue,
        };
        match found {
            Ok((kind, pairs)) => {
                constraint.mark.convert();
                relations.extend(pairs.into_iter().map(|(dependent, primary)| Relation {
                    constraint,
                    kind,
                    dependent,
                    primary,
                }));
            }
            Err(TOO_MANY) => return Err(TOO_MANY.to_owned()),
            Err(reason) => constraint.mark.reject(reason),
        }
        if relations.len() > MAX_RELATIONS {
            return Err(TOO_MANY.to_owned());
        }
    }
    Ok(relations)
}

fn colocation(constraint: &Element, index: &Index<'_>) -> Result<(Kind, Pairs), &'static str> {
    let kind = match constraint.take_as("score", settings::score) {
        Some(INFINITY) => Kind::With,
        // Without the constraint, an address that follows the primary could start on a standby.
        Some(1..) if follows_role(constraint) => Kind::With,
        Some(score) if score == -INFINITY => Kind::Apart,
        _ => {
            return Err(
                "Muster has only mandatory colocation; set placement.with or placement.apart if it is needed",
            );
        }
    };
    if !constraint.take_if("node-attribute", |name| name == "#uname") {
        return Err("Muster colocates services by node, not by attribute; use placement.require");
    }
    // Any other role belongs to a promotable clone. The relation remains, so that its dependents are commented out too.
    for role in ["rsc-role", "with-rsc-role"] {
        constraint.take_if(role, |role| role == "Started");
    }
    let sets = sets(constraint, index)?;
    if sets.is_empty() {
        return Ok((
            kind,
            vec![(index.find(constraint.take("rsc"))?, index.find(constraint.take("with-rsc"))?)],
        ));
    }
    let mut pairs = Vec::new();
    for set in sets.iter().filter(|set| set.is_sequential) {
        for (at, member) in set.members.iter().enumerate().skip(1) {
            // Colocation is transitive, but separation is not.
            let earlier = &set.members[if kind == Kind::With { at - 1 } else { 0 }..at];
            product(&[*member], earlier, &mut pairs)?;
        }
    }
    // Each set depends on the one after it.
    for (set, next) in sets.iter().zip(sets.iter().skip(1)) {
        product(&set.members, &next.members, &mut pairs)?;
    }
    Ok((kind, pairs))
}

/// Whether a colocation depends on a role of a promotable clone.
fn follows_role(constraint: &Element) -> bool {
    let of_sets = constraint.all("resource_set").filter_map(|set| set.get("role"));
    of_sets.chain(constraint.get("with-rsc-role")).any(|role| !["Started", "Stopped"].contains(&role))
}

fn order(constraint: &Element, index: &Index<'_>) -> Result<Pairs, &'static str> {
    let is_mandatory = match constraint.take("kind") {
        Some(kind) => kind == "Mandatory",
        None => constraint.take_as("score", settings::score) != Some(0),
    };
    if !is_mandatory {
        return Err("Muster has only mandatory ordering; set placement.after if it is needed");
    }
    let starts = |element: &Element, name| {
        element.take_if(name, |action| action == "start") || element.get(name) == Some("promote")
    };
    let is_supported = |set: &Element| {
        starts(set, "action") && set.take_if("require-all", |all| settings::boolean(all) == Some(true))
    };
    let orders_starts = starts(constraint, "first-action") && starts(constraint, "then-action");
    if !(orders_starts && constraint.all("resource_set").all(is_supported)) {
        return Err("Muster orders only starts, and waits for all predecessors");
    }
    constraint.take_if("symmetrical", |value| settings::boolean(value).is_some());
    let sets = sets(constraint, index)?;
    if sets.is_empty() {
        return Ok(vec![(index.find(constraint.take("then"))?, index.find(constraint.take("first"))?)]);
    }
    let mut pairs = Vec::new();
    for set in sets.iter().filter(|set| set.is_sequential) {
        pairs.extend(set.members.iter().copied().skip(1).zip(set.members.iter().copied()));
    }
    for (set, next) in sets.iter().zip(sets.iter().skip(1)) {
        product(&next.members, &set.members, &mut pairs)?;
    }
    Ok(pairs)
}

struct Set {
    members: Vec<Target>,
    is_sequential: bool,
}

fn sets(constraint: &Element, index: &Index<'_>) -> Result<Vec<Set>, &'static str> {
    let read = |set: &Element| {
        set.take_if("role", |role| role == "Started");
        let is_sequential = set.take_as("sequential", settings::boolean).unwrap_or(true);
        let members = index.members(set)?;
        if members.is_empty() {
            Err("it has an empty or referenced set")
        } else {
            Ok(Set { members, is_sequential })
        }
    };
    constraint.all("resource_set").map(read).collect()
}

fn product(dependents: &[Target], primaries: &[Target], pairs: &mut Pairs) -> Result<(), &'static str> {
    if pairs.len() + dependents.len().saturating_mul(primaries.len()) > MAX_RELATIONS {
        return Err(TOO_MANY);
    }
    pairs.extend(
        dependents.iter().flat_map(|dependent| primaries.iter().map(|primary| (*dependent, *primary))),
    );
    Ok(())
}

/// Disjoint sets of resources.
struct Partition(Vec<usize>);

impl Partition {
    fn root(&mut self, mut at: usize) -> usize {
        while self.0[at] != at {
            self.0[at] = self.0[self.0[at]];
            at = self.0[at];
        }
        at
    }

    fn join(&mut self, one: usize, other: usize) {
        let one = self.root(one);
        let other = self.root(other);
        self.0[one.max(other)] = one.min(other);
    }
}

/// Groups the resources into services, each in start order.
///
/// Resources that are colocated and ordered behave like a group. A resource that is colocated with a file system also
/// joins its service, because a mount is visible only there.
pub fn group(resources: &[Resource<'_>], relations: &[Relation<'_>]) -> Vec<Vec<usize>> {
    let pairs = |kind| {
        let of_kind = relations.iter().filter(move |relation| relation.kind == kind);
        let pairs = of_kind.map(|relation| (relation.dependent.resource, relation.primary.resource));
        pairs.filter(|(one, other)| {
            one != other && !resources[*one].is_clone() && !resources[*other].is_clone()
        })
    };
    let mut colocated = Partition((0..resources.len()).collect());
    pairs(Kind::With).for_each(|(one, other)| colocated.join(one, other));
    let mut edges: BTreeSet<(usize, usize)> =
        pairs(Kind::After).filter(|(then, first)| colocated.root(*then) == colocated.root(*first)).collect();
    for (dependent, primary) in pairs(Kind::With) {
        if resources[primary].has_mount() && !edges.contains(&(primary, dependent)) {
            edges.insert((dependent, primary));
        }
    }
    let mut merged = Partition((0..resources.len()).collect());
    edges.iter().for_each(|(then, first)| merged.join(*then, *first));
    let mut groups: BTreeMap<usize, Vec<usize>> = BTreeMap::new();
    for resource in start_order(resources.len(), &edges) {
        groups.entry(merged.root(resource)).or_default().push(resource);
    }
    groups.into_values().collect()
}

/// Sorts topologically by `(then, first)` edges. An edge that closes a cycle is ignored.
fn start_order(count: usize, edges: &BTreeSet<(usize, usize)>) -> Vec<usize> {
    let mut order = Vec::new();
    let mut is_seen = vec![false; count];
    let mut stack: Vec<(usize, bool)> = (0..count).rev().map(|at| (at, false)).collect();
    while let Some((at, is_ready)) = stack.pop() {
        if is_ready {
            order.push(at);
        } else if !std::mem::replace(&mut is_seen[at], true) {
            stack.push((at, true));
            stack.extend(edges.range((at, 0)..(at + 1, 0)).rev().map(|(_, first)| (*first, false)));
        }
    }
    order
}

/// Adds the relations between services to their placement, and checks those within a service.
pub fn place(relations: &[Relation<'_>], groups: &[Vec<usize>], service_of: &[usize], drafts: &mut [Draft]) {
    let rank = ranks(groups.iter().flatten().copied(), service_of.len());
    let services = |relation: &Relation<'_>| {
        (service_of[relation.dependent.resource], service_of[relation.primary.resource])
    };
    let ordered = relations.iter().filter(|relation| relation.kind == Kind::After).map(services).collect();
    let service_rank = ranks(start_order(groups.len(), &ordered).into_iter(), groups.len());
    let mut placed = BTreeSet::new();
    for relation in relations {
        let (dependent, primary) = services(relation);
        let position = |target: Target| (rank[target.resource], target.member);
        let holds = match relation.kind {
            Kind::With => true,
            Kind::Apart => dependent != primary,
            Kind::After if dependent == primary => position(relation.primary) < position(relation.dependent),
            Kind::After => service_rank[primary] < service_rank[dependent],
        };
        let name = drafts[primary].entry.name.clone();
        let draft = &mut drafts[dependent];
        if !holds {
            draft
                .blockers
                .push(format!("the constraint {} contradicts the others", relation.constraint.id()));
        } else if dependent != primary && placed.insert((dependent, primary, relation.kind)) {
            let placement = &mut draft.entry.placement;
            match relation.kind {
                Kind::With => placement.with.extend(name),
                Kind::Apart => placement.apart.extend(name),
                Kind::After => {
                    draft.notes.extend(name.iter().map(|name| {
                        format!(
                            "changed: the service starts after {name}, but does not stop or restart with it"
                        )
                    }));
                    placement.after.extend(name);
                }
            }
        }
    }
}

/// The position of each item in an order.
fn ranks(order: impl Iterator<Item = usize>, count: usize) -> Vec<usize> {
    let mut ranks = vec![0; count];
    order.enumerate().for_each(|(rank, item)| ranks[item] = rank);
    ranks
}
