//! The hosts because of which a restore could stop a service, but not start it again (B18).

use crate::id::{NodeId, ServiceName, SlotId};
use crate::repository::{JobKind, RestoreStage};
use crate::state::slot::{Phase, Placement};
use crate::state::{State, features};

impl State {
    /// The placements that must have stopped before a service's data is exchanged.
    pub(crate) fn users_of_data(&self, service: &ServiceName) -> Vec<&Placement> {
        let users = [service.clone(), JobKind::Backup.job_name(service), JobKind::Restore.job_name(service)];
        let mut placements = Vec::new();
        for user in &users {
            let indexes = self.slots_of(user).map(|(id, _)| id.index);
            let slots = indexes.filter_map(|index| self.slots.get(&SlotId { service: user.clone(), index }));
            placements.extend(slots.flat_map(|slot| &slot.placements).filter(|it| it.session.is_some()));
        }
        placements
    }

    /// Names a host that would keep the switch of a service's data from finishing, with the remedy. `first` is the host on which
    /// the service must start. A lost host is no obstacle, because nothing of the service runs there.
    pub(crate) fn data_switch_obstacle(
        &self,
        service: &ServiceName,
        first: Option<NodeId>,
    ) -> Option<String> {
        if !self.has_features(features::LEVEL_19_SAFE_RESTORES) {
            return None;
        }
        for placement in self.users_of_data(service) {
            // Maintenance prevents only a stop that has not begun.
            let is_kept = placement.phase == Phase::Active;
            let obstacle = self.missing_agent(placement.node);
            let obstacle = if is_kept { obstacle.or(self.maintenance(placement.node)) } else { obstacle };
            if obstacle.is_some() {
                return obstacle;
            }
        }

        let first = self.nodes.get(&first?)?;
        let name = &first.name;
        if first.drain.is_some() {
            return Some(format!(
                "{name} has the restored data, and is drained; run 'musterctl undrain {name}'"
            ));
        }
        self.maintenance(first.id).or(self.missing_agent(first.id))
    }

    /// The same for a rollback. The previous data needs its own hosts for an election, whether or not the service runs there now.
    pub(crate) fn rollback_obstacle(&self, service: &ServiceName) -> Option<String> {
        if !self.has_features(features::LEVEL_19_SAFE_RESTORES) {
            return None;
        }
        let kept = self.data_backups.restores.get(service).and_then(|restore| restore.kept.as_ref());
        let members = kept.into_iter().flat_map(|set| set.members.values());
        let hosts = members.filter(|member| member.read_only.is_none()).filter_map(|member| member.node);
        let mut connected = hosts.filter(|node| self.session_of(*node).is_some());

        self.data_switch_obstacle(service, None)
            .or_else(|| connected.find_map(|node| self.maintenance(node).or(self.missing_agent(node))))
    }

    /// The obstacle for which a restore with prepared data waits.
    #[must_use]
    pub fn restore_wait(&self, service: &ServiceName) -> Option<&str> {
        let restore = self.data_backups.restores.get(service)?;
        let is_waiting = restore.stage == RestoreStage::Preparing && restore.prepared.is_some();
        is_waiting.then_some(&restore.message)
    }

    fn maintenance(&self, node: NodeId) -> Option<String> {
        let name = &self.nodes.get(&node).filter(|node| node.maintenance)?.name;
        Some(format!("{name} is in maintenance; run 'musterctl node maintenance off {name}'"))
    }

    fn missing_agent(&self, node: NodeId) -> Option<String> {
        let session = self.session_of(node)?;
        // A deferred close happens as soon as a stop waits for it.
        let is_missing = session.agent_gone.is_some() && session.deferred_close.is_none();
        is_missing.then(|| {
            format!("the agent on {} is down; start it, or switch that host off", self.name_of(node))
        })
    }
}
