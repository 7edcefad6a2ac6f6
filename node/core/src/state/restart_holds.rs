//! The facts about other instances that delay a restart after failed health checks.

use super::State;
use super::session::Contact;
use super::slot::{InstanceState, Phase};
use crate::id::{ServiceName, SlotId};
use crate::promotion::Primary;
use crate::time::Timestamp;

impl State {
    /// The promotable services whose primary is changing, or is about to because its heartbeats are overdue.
    pub fn changing_primaries(&self) -> impl Iterator<Item = &ServiceName> {
        let is_steady = |primary: &Primary| {
            primary.is_open
                && !primary.is_stopping
                && self.sessions.get(&primary.session).is_some_and(|it| it.contact == Contact::Heard)
        };
        let sets = self.replica_sets.iter().filter(move |(name, set)| {
            set.is_initialized()
                && !set.primary().is_some_and(is_steady)
                && self.services.get(*name).is_some_and(|service| service.wanted)
        });
        sets.map(|(name, _)| name)
    }

    /// The number of a service's instances that are restarted before this unhealthy one: those that are starting or stopping, and
    /// those that have been unhealthy for longer.
    #[must_use]
    pub fn restarts_ahead_of(&self, id: &SlotId) -> usize {
        let own = self.slots.get(id).and_then(|slot| slot.current()).map(|placement| &placement.observed);
        let since = own.filter(|own| own.state == InstanceState::Unhealthy).map(|own| own.since);
        let own_turn = (since.unwrap_or(Timestamp(u64::MAX)), id.index);
        let others = self.slots_of(&id.service).filter(|(other, _)| *other != id);
        let placed = others.filter_map(|(other, slot)| Some((other.index, slot.current()?)));
        placed
            .filter(|(_, placement)| placement.phase == Phase::Active)
            .filter(|(index, placement)| match placement.observed.state {
                InstanceState::Placed
                | InstanceState::Starting
                | InstanceState::Stopping
                | InstanceState::Failed => true,
                InstanceState::Unhealthy => (placement.observed.since, *index) < own_turn,
                InstanceState::Running | InstanceState::Stopped | InstanceState::Lost => false,
            })
            .count()
    }
}
