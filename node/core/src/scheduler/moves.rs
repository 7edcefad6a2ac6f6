//! Instances that have to or should be elsewhere: wishes, violated declarations, better nodes, lost targets.

use std::cmp::Reverse;
use std::sync::Arc;

use super::agenda::is_up;
use super::desk::Desk;
use super::filter::missing_paths;
use super::fit::Fit;
use super::question::{Choice, Purpose, Question};
use super::refused::Refused;
use super::score::Wishes;
use crate::id::{NodeId, SlotId};
use crate::plan::{ActionKind, Target};
use crate::spec::{Failback, Mode, Preference, Resources, ServiceSpec};
use crate::state::features;
use crate::state::service::Service;
use crate::state::slot::{Phase, Placement};

/// The placement that counts, if it is to run, its node is there, and it may be touched.
pub(super) fn settled(desk: &Desk<'_>, slot: &SlotId) -> Option<Placement> {
    let placement = desk.slot(slot)?.current()?;
    let settled = matches!(placement.phase, Phase::Active)
        && placement.session.is_some()
        && desk.is_touchable(placement.node)
        && desk.state.wants(slot);
    settled.then(|| placement.clone())
}

pub(super) fn ask(desk: &Desk<'_>, slot: &SlotId, purpose: Purpose) -> Option<Choice> {
    Question::new(desk, slot, purpose)?.choose()
}

/// Whether it is known what a host lacks of that which the present declaration needs: nothing is stopped for it before.
pub(super) fn has_looked(desk: &Desk<'_>, node: NodeId, service: &Service) -> bool {
    // Older agents don't say what they have looked for.
    let is_told = desk.state.has_features(features::LOOKS);
    !is_told || desk.state.session_of(node).is_some_and(|session| desk.state.has_checked(session, service))
}

/// Moves an instance: an exclusive one, or one that is started anew in place, is stopped first; of any other a
/// replacement is started first.
pub(super) fn relocate(
    desk: &mut Desk<'_>,
    slot: &SlotId,
    from: &Placement,
    choice: &Choice,
    why: &str,
) -> bool {
    let reason = match why {
        "" => choice.why.clone(),
        why => format!("{why}; {}", choice.why),
    };
    let stop_first = desk.state.is_exclusive(&slot.service) || choice.target.node == from.node;
    let kind = if stop_first {
        ActionKind::Revoke { generation: from.generation, target: Some(choice.target) }
    } else {
        ActionKind::Assign(choice.target)
    };
    desk.step(slot, kind, reason)
}

/// An instance that is being stopped although its slot is wanted gets a target, and a new one when the old one is
/// lost.
pub(super) fn retarget(desk: &mut Desk<'_>) {
    for id in &desk.agenda.held.clone() {
        let Some(slot) = desk.slot(id).cloned() else { continue };
        let Some((last, older)) = slot.placements.split_last() else { continue };
        let Phase::Revoking { target, .. } = last.phase else { continue };
        let stays = target.is_some_and(|t| is_good(desk, id, t, last.node));
        let waits = last.session.is_none() || older.iter().any(|p| matches!(p.phase, Phase::Active));
        if stays || waits || !desk.state.wants(id) {
            continue;
        }
        let choice = ask(desk, id, Purpose::Leave(last.node))
            .or_else(|| ask(desk, id, Purpose::Stay(last.node)).filter(|c| c.target.node == last.node));
        let generation = last.generation;
        match choice {
            Some(choice) => {
                let kind = ActionKind::Revoke { generation, target: Some(choice.target) };
                let why = if target.is_some() { "its target node is no longer eligible; " } else { "" };
                desk.step(id, kind, format!("{why}{}", choice.why));
            }
            // A target that has no agent just now is better than none.
            None if target.is_some_and(|t| !is_open(desk, id, t, last.node)) => {
                desk.revoke(id, generation, "its target node is no longer eligible");
            }
            None => {}
        }
    }
}

fn is_good(desk: &Desk<'_>, slot: &SlotId, target: Target, from: NodeId) -> bool {
    let session = target.session.and_then(|e| desk.state.sessions.get(&e));
    // What is started anew where it is waits for its agent.
    let has_agent = session.is_some_and(|s| s.agent_gone.is_none());
    is_open(desk, slot, target, from) && (has_agent || target.node == from)
}

/// Whether the instance would be taken there.
fn is_open(desk: &Desk<'_>, slot: &SlotId, target: Target, from: NodeId) -> bool {
    let open = target.session.is_some_and(|e| desk.state.sessions.contains_key(&e));
    let Some(site) = desk.site(target.node).filter(|_| open) else { return false };
    if target.node == from {
        return site.node.drain.is_none() && !site.node.maintenance;
    }
    let fit = Fit::new(&desk.state, &desk.occupancy, slot, Some(from));
    fit.is_some_and(|fit| fit.objection(&site).is_none() && desk.kept_from(target.node, fit.spec()).is_none())
}

/// Operators' wishes for instances whose replacement comes first.
pub(super) fn grant_wishes(desk: &mut Desk<'_>) {
    for id in &desk.agenda.held.clone() {
        let Some(wish) = desk.slot(id).and_then(|slot| slot.wish) else { continue };
        let Some(from) = settled(desk, id).filter(|p| p.node != wish) else { continue };
        let choice = ask(desk, id, Purpose::Leave(from.node)).filter(|c| c.target.node == wish);
        if let Some(choice) = choice {
            relocate(desk, id, &from, &choice, "");
        }
    }
}

/// Instances on nodes that do not satisfy their declaration any more move, if there is a node that does. The less
/// important service of two that must be apart, or have too little room together, goes first.
pub(super) fn leave_violated(desk: &mut Desk<'_>) {
    let before = desk.steps();
    for (slot, is_violated) in violated(desk) {
        // Who is where he should be follows others at most.
        if !is_violated && desk.steps() == before {
            continue;
        }
        let Some((service, from)) = desk.service(&slot.service).zip(settled(desk, &slot)) else { continue };
        // One that left before it may have taken the reason along.
        let Some(broken) = grievance(desk, &slot, from.node) else { continue };
        let why = format!("{} {broken}", desk.name(from.node));
        // For want of room nobody leaves those that belong with it: they would have to follow.
        let is_full = matches!(broken, Refused::Room { .. });
        let purpose = if is_full { Purpose::Improve(from.node) } else { Purpose::Leave(from.node) };
        let is_outdated = service.is_outdated(&from);
        let can_start = |choice: &Choice| !is_outdated || has_looked(desk, choice.target.node, &service);
        if let Some(choice) = ask(desk, &slot, purpose).filter(can_start) {
            relocate(desk, &slot, &from, &choice, &why);
        }
    }
}

/// The instances that are not where their declaration wants them, the least important first; and if there are any, those
/// that may have to follow them.
fn violated(desk: &Desk<'_>) -> Vec<(SlotId, bool)> {
    let (mut found, mut is_any) = (Vec::new(), false);
    // The service of the last slot, with what it demands.
    let mut last: Option<(&Arc<Service>, Option<Fit<'_>>)> = None;
    for (service, id, slot) in desk.state.slots_with_services() {
        let Some((service, placement)) = service.zip(slot.current()) else { continue };
        let (_, fit) = match &mut last {
            Some(last) if Arc::ptr_eq(last.0, service) => last,
            last => {
                let demands = service.spec.mode != Mode::Everywhere && !asks_nothing(desk, &service.spec);
                let fit = || Fit::of(&desk.state, &desk.occupancy, service, None, None);
                last.insert((service, demands.then(fit)))
            }
        };
        let Some((fit, site)) = fit.as_mut().zip(desk.site(placement.node)) else { continue };
        // The rollout moves what is outdated when its turn comes, and no sooner: the new declaration may be a bad one.
        if !service.spec.mode.is_exclusive() && service.is_outdated(placement) {
            continue;
        }
        fit.entry = Some(slot);
        let is_violated = fit.grievance(&site).is_some();
        is_any |= is_violated;
        if is_violated || !service.spec.placement.with.is_empty() {
            found.push((service.spec.priority, id, is_violated));
        }
    }
    if !is_any {
        return Vec::new();
    }
    found.sort_by_key(|(priority, id, _)| (*priority, Reverse(&id.service), id.index));
    found.into_iter().map(|(_, id, is_violated)| (id.clone(), is_violated)).collect()
}

/// Instances that wait for a path of their host go where it is there. What has come up stays: whether it can do without, its
/// own end or health check says.
pub(super) fn leave_missing(desk: &mut Desk<'_>) {
    for slot in desk.agenda.by_importance(desk, false) {
        let may_wait = |service: &Arc<Service>| {
            service.spec.mode != Mode::Everywhere
                && (service.spec.depends_on_host() || service.fallback().is_some())
        };
        let Some(service) = desk.service(&slot.service).filter(may_wait) else { continue };
        let Some(from) = settled(desk, &slot).filter(|from| !is_up(from)) else { continue };
        let version = service.version_of(&from);
        let missing = desk.site(from.node).and_then(|site| missing_paths(&site, &service, version).next());
        let Some(path) = missing else { continue };
        let why = format!("{} {path}", desk.name(from.node));
        if let Some(choice) = ask(desk, &slot, Purpose::Leave(from.node)) {
            relocate(desk, &slot, &from, &choice, &why);
        }
    }
}

/// Whether any node will do: most replicated services are like that, and need no look at each instance.
fn asks_nothing(desk: &Desk<'_>, spec: &ServiceSpec) -> bool {
    !spec.mode.is_exclusive()
        && spec.resources == Resources::default()
        && spec.placement.require.is_empty()
        && spec.placement.with.is_empty()
        && spec.ports.is_empty()
        && spec.placement.max_per_node.is_none()
        && desk.occupancy.apart(&spec.name).next().is_none()
}

/// What an instance's declaration demands and its node does not give.
pub(super) fn grievance(desk: &Desk<'_>, slot: &SlotId, at: NodeId) -> Option<Refused> {
    Fit::new(&desk.state, &desk.occupancy, slot, None)?.grievance(&desk.site(at)?)
}

/// Instances of services with `failback = "auto"` go to a node that is preferred more.
pub(super) fn fail_back(desk: &mut Desk<'_>) {
    for service in unfulfilled(desk) {
        let slots = desk.wanted_slots(&service);
        // One at a time, and only while all others run.
        if slots.iter().any(|slot| !is_steady(desk, slot)) {
            continue;
        }
        for slot in &slots {
            let Some(from) = settled(desk, slot).filter(Placement::is_running) else { continue };
            if let Some(choice) = preferred(desk, slot, from.node)
                && relocate(desk, slot, &from, &choice, "a preferred node is available again")
            {
                break;
            }
        }
    }
}

/// The services that may fail back and have an instance where not all that they prefer holds, the most important first.
fn unfulfilled(desk: &Desk<'_>) -> Vec<Arc<Service>> {
    let mut found: Vec<Arc<Service>> = Vec::new();
    for (service, id, slot) in desk.state.slots_with_services() {
        let Some((service, placement)) = service.zip(slot.current()) else { continue };
        let spec = &service.spec;
        let is_found = found.last().is_some_and(|last| last.spec.name == id.service);
        if spec.failback != Failback::Auto || spec.mode == Mode::Everywhere || is_found {
            continue;
        }
        let site = desk.site(placement.node);
        let is_best = |wish: &Preference| site.is_some_and(|site| site.suits(wish) == (wish.weight > 0));
        if !spec.placement.prefer.iter().all(is_best) {
            found.push(Arc::clone(service));
        }
    }
    found.sort_by_key(|service| Reverse(service.spec.priority));
    found
}

/// Whether nothing is under way with the slot.
fn is_steady(desk: &Desk<'_>, slot: &SlotId) -> bool {
    desk.slot(slot).is_none_or(|s| match s.placements.as_slice() {
        [] => true,
        [only] => only.is_running() || only.is_adrift(),
        _ => false,
    })
}

/// The best other node, if it is preferred more and is better on the whole.
fn preferred(desk: &Desk<'_>, slot: &SlotId, from: NodeId) -> Option<Choice> {
    let (service, here) = (desk.service(&slot.service)?, desk.site(from)?);
    let wishes = Wishes::of(desk, &service.spec.placement.prefer);
    let least = wishes.weight(here.at);
    if !desk.sites(desk.everywhere()).any(|site| site.session.is_some() && wishes.weight(site.at) > least) {
        return None;
    }
    let question = Question::new(desk, slot, Purpose::Improve(from))?;
    let choice = question.choose()?;
    let to = desk.site(choice.target.node)?;
    let is_better = wishes.weight(to.at) > least && question.score(&to) > question.score(&here);
    is_better.then_some(choice)
}
