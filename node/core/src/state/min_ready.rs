//! The rule of `min_ready`: a planned stop must leave that many ready instances of the service.
//!
//! An instance counts as ready once it has been healthy for `update.min_healthy`, and only while its host responds. It is
//! protected as soon as it is healthy, so that instances which have just started cannot all be stopped at once.
//!
//! A pinned instance is protected whatever its health. The members of a quorum-based system fail their health checks together
//! while it has no leader, and nothing replaces a member that is stopped then.

use std::collections::BTreeSet;

use super::State;
use super::service::Service;
use super::slot::{InstanceState, Phase, Placement};
use crate::id::{Generation, NodeId, ServiceName, SlotId};
use crate::reason::{Cause, Reason};
use crate::state::rules::Rules;
use crate::time::Timestamp;

/// The number of instances that a reason names.
const MAX_NAMED: usize = 3;

/// The contribution of an instance to `min_ready`, worst first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Readiness {
    Down,
    Starting,
    Ready,
}

impl State {
    /// Returns the reason why `min_ready` forbids a planned stop of this placement, if it does.
    #[must_use]
    pub fn min_ready_obstacle(
        &self,
        slot: &SlotId,
        generation: Generation,
        now: Timestamp,
    ) -> Option<Reason> {
        self.min_ready_obstacle_to(&slot.service, |id, p| id == slot && p.generation == generation, now)
    }

    /// Like [`Self::min_ready_obstacle`], for all instances on a node.
    pub(crate) fn min_ready_obstacle_on(&self, node: NodeId, now: Timestamp) -> Option<String> {
        let services: BTreeSet<&ServiceName> = self.placements_on(node).map(|(id, _)| &id.service).collect();
        services.into_iter().find_map(|name| {
            let why = self.min_ready_obstacle_to(name, |_, p| p.node == node, now)?;
            Some(format!("service {name} needs its instances on {}: {why}", self.name_of(node)))
        })
    }

    /// Like [`Self::min_ready_obstacle`], for all placements of a service that `stops` selects. A service that is stopped or
    /// removed has no minimum.
    pub(crate) fn min_ready_obstacle_to(
        &self,
        name: &ServiceName,
        stops: impl Fn(&SlotId, &Placement) -> bool,
        now: Timestamp,
    ) -> Option<Reason> {
        let service = self.services.get(name).filter(|service| service.wanted)?;
        let required = usize::try_from(service.spec.min_ready?).unwrap_or(usize::MAX);
        let mut ready = 0;
        let mut starting = 0;
        let mut is_lowered = false;
        let mut not_ready = Vec::new();
        for (id, slot) in self.slots_of(name) {
            let remaining = || slot.placements.iter().filter(|p| !stops(id, p));
            // An instance and its replacement count once.
            let readiness = remaining().map(|p| self.contribution(service, p, now)).max();
            if readiness == Some(Readiness::Ready) {
                ready += 1;
                if ready >= required {
                    return None;
                }
                continue;
            }
            starting += usize::from(readiness == Some(Readiness::Starting));
            is_lowered |= slot.placements.iter().any(|p| stops(id, p) && self.is_protected(service, p));
            if readiness.is_some() || (slot.placements.is_empty() && self.wants(id)) {
                not_ready.push(id);
            }
        }
        is_lowered.then(|| describe(required, ready, &not_ready, ready + starting >= required))
    }

    fn contribution(&self, service: &Service, placement: &Placement, now: Timestamp) -> Readiness {
        // The last report of a silent host is no evidence, and a host that is being drilled is about to be lost.
        let is_drilled = |id| self.failovers.drilled.is_some_and(|(drilled, _)| drilled == id);
        let session = placement.session.and_then(|id| self.sessions.get(&id));
        let is_observed = session.is_some_and(|session| session.is_responsive() && !is_drilled(session.id));
        let is_coming_up = matches!(
            placement.observed.state,
            InstanceState::Placed | InstanceState::Starting | InstanceState::Running
        );
        if !is_observed {
            Readiness::Down
        } else if placement.has_run_for(service.spec.update.min_healthy, now) {
            Readiness::Ready
        } else if is_coming_up && placement.phase == Phase::Active {
            Readiness::Starting
        } else {
            Readiness::Down
        }
    }

    fn is_protected(&self, service: &Service, placement: &Placement) -> bool {
        let drain = self.nodes.get(&placement.node).and_then(|node| node.drain);
        let is_member =
            service.spec.pinned && placement.phase == Phase::Active && self.has_rules(Rules::V0_4);
        (placement.is_running() || is_member) && !drain.is_some_and(|drain| drain.options.force)
    }

    /// Whether a failing instance must keep restarting on its node, although it has used up its attempts. The waiting drain of
    /// that node would otherwise finish, and the instance would not be placed again.
    #[must_use]
    pub fn must_keep_restarting(&self, slot: &SlotId, placement: &Placement) -> bool {
        self.is_pinned(&slot.service)
            && self.nodes.get(&placement.node).is_some_and(|node| node.drain.is_some())
            && self.min_ready_obstacle(slot, placement.generation, self.now).is_some()
    }

    /// The healthy instances of services with `min_ready`, each with the time from which it counts as ready.
    pub(crate) fn ready_times(&self) -> impl Iterator<Item = (&SlotId, Generation, Timestamp)> {
        let limited = self.services.values().filter(|service| service.spec.min_ready.is_some());
        limited.flat_map(move |service| {
            let min_healthy = service.spec.update.min_healthy;
            self.slots_of(&service.spec.name).flat_map(move |(id, slot)| {
                let healthy = slot.placements.iter().filter(|p| p.is_running());
                healthy.map(move |p| (id, p.generation, p.observed.since.plus(min_healthy)))
            })
        })
    }

    /// For simulations, in which no time passes: makes every healthy instance count as ready.
    pub(crate) fn assume_ready(&mut self) {
        let young = self.ready_times().filter(|(_, _, at)| *at > self.now);
        for (id, generation) in young.map(|(id, generation, _)| (id.clone(), generation)).collect::<Vec<_>>()
        {
            let placements = self.slots.get_mut(&id).into_iter().flat_map(|slot| &mut slot.placements);
            for placement in placements.filter(|p| p.generation == generation) {
                placement.observed.since = Timestamp::default();
            }
        }
    }
}

fn describe(required: usize, ready: usize, not_ready: &[&SlotId], is_temporary: bool) -> Reason {
    let unit = if ready == 1 { "instance" } else { "instances" };
    let named = not_ready.iter().take(MAX_NAMED).map(ToString::to_string).collect::<Vec<_>>().join(", ");
    let others = match not_ready.len() {
        0 => String::new(),
        1 => format!(" because {named} is not ready"),
        2..=MAX_NAMED => format!(" because {named} are not ready"),
        all => format!(" because {named} and {} more are not ready", all - MAX_NAMED),
    };

    let (cause, end) = if is_temporary {
        (Cause::MinReadyTemporary, " (waiting for instances that have just started)")
    } else {
        (Cause::MinReady, "")
    };
    let text = format!("min_ready is {required}, and the stop would leave {ready} ready {unit}{others}{end}");
    Reason { cause, text: text.into() }
}
