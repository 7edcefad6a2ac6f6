//! The hosts because of which a restore could stop a service, but not start it again (B18).

use crate::id::{NodeId, ServiceName};
use crate::repository::{JobKind, RestoreStage};
use crate::state::State;
use crate::state::rules::Rules;
use crate::state::slot::{Phase, Placement};

impl State {
    /// The placements that must have stopped before a service's data is exchanged.
    pub(crate) fn users_of_data(&self, service: &ServiceName) -> Vec<&Placement> {
        let users = [service.clone(), JobKind::Backup.job_name(service), JobKind::Restore.job_name(service)];

        let mut placements = Vec::new();
        for user in &users {
            // The second lookup borrows only from the state, unlike `slots_of`.
            for slot in self.slots_of(user).filter_map(|(id, _)| self.slots.get(id)) {
                placements.extend(slot.placements.iter().filter(|placement| placement.session.is_some()));
            }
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
        if !self.has_rules(Rules::V0_6) {
            return None;
        }

        for placement in self.users_of_data(service) {
            if let Some(obstacle) = self.missing_agent(placement.node) {
                return Some(obstacle);
            }
            // Maintenance prevents only a stop that has not begun.
            if placement.phase == Phase::Active
                && let Some(obstacle) = self.maintenance(placement.node)
            {
                return Some(obstacle);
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
        if !self.has_rules(Rules::V0_6) {
            return None;
        }
        if let Some(obstacle) = self.data_switch_obstacle(service, None) {
            return Some(obstacle);
        }

        let kept = self.data_backups.restores.get(service)?.kept.as_ref()?;
        let ordinary_members = kept.members.values().filter(|member| member.read_only.is_none());
        ordinary_members
            .filter_map(|member| member.node)
            .filter(|node| self.session_of(*node).is_some())
            .find_map(|node| self.maintenance(node).or(self.missing_agent(node)))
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
        if session.agent_gone.is_none() || session.deferred_close.is_some() {
            return None;
        }
        Some(format!("the agent on {} is down; start it, or switch that host off", self.name_of(node)))
    }
}
