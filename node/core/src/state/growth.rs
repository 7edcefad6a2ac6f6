//! The count of a database whose file omits it: one instance on each host that can run it, up to three.

use std::collections::BTreeSet;
use std::time::Duration;

use super::{Node, State, labels};
use crate::id::{NodeId, ServiceName};
use crate::probe::{Probe, kind};
use crate::scheduler::host_objection;
use crate::spec::replication::DEFAULT_COUNT;
use crate::spec::{Mode, ServiceSpec};
use crate::state::rules::Rules;
use crate::time::Timestamp;

/// A host has reported a missing user or program within this time after its start. Only failures are reported.
pub const PROBING_TIME: Duration = Duration::from_secs(10);

/// The count for this number of hosts.
pub(super) fn derived_count(hosts: usize) -> u32 {
    u32::try_from(hosts).unwrap_or(u32::MAX).clamp(1, DEFAULT_COUNT)
}

impl State {
    /// The running hosts that suit a database, as far as they have reported.
    pub(super) fn database_hosts<'a>(&'a self, spec: &'a ServiceSpec) -> impl Iterator<Item = &'a Node> {
        let is_guarded = self.guards_secrets(spec);
        self.nodes.values().filter(move |node| {
            let has_programs = self.session_of(node.id).is_some_and(|it| it.lacks(spec).next().is_none());
            has_programs
                && !node.cordoned
                && !spec.read_only_standbys.contains_key(&node.name)
                && labels::suits(node, &node.all_labels(), is_guarded, spec)
        })
    }

    /// The higher count that a database gets at `now`, if further hosts can run it. Only the removal of a node lowers it, because
    /// the loss of a host must not lower `confirmed_by`. A host therefore counts only once it has shown that it could start an instance.
    #[must_use]
    pub fn due_count(&self, name: &ServiceName, now: Timestamp) -> Option<u32> {
        let service = self.services.get(name)?;
        let Mode::Promotable(replication) = service.spec.mode else { return None };
        if !replication.grows || replication.count >= DEFAULT_COUNT {
            return None;
        }

        let set = self.replica_sets.get(name)?;
        let is_serving = set.primary().is_some_and(|primary| primary.is_open);
        if !is_serving || !service.wanted || self.pause.is_some() || self.is_held() {
            return None;
        }

        let start = Probe::of(kind::START, name);
        let is_proven = |node: &&Node| {
            let Some(session) = self.session_of(node.id) else { return false };
            session.is_responsive()
                && session.has_probed_for(service)
                && now >= session.opened.plus(PROBING_TIME)
                && self.probe(node.id, &start).is_none()
                && host_objection(self, name, node).is_none()
                && !node.maintenance
                && node.drain.is_none()
        };
        let count = derived_count(self.database_hosts(&service.spec).filter(is_proven).count());
        (count > replication.count).then_some(count)
    }

    /// The lower count of a database that has a member on a removed node. Lost and cordoned hosts count, because they return.
    pub(super) fn count_after_removal(&self, name: &ServiceName) -> Option<u32> {
        let spec = &self.services.get(name)?.spec;
        let Mode::Promotable(replication) = spec.mode else { return None };
        let set = self.replica_sets.get(name)?;
        let mut member_nodes = set.members.values().filter_map(|member| member.node);
        let has_removed_node = member_nodes.any(|node| !self.nodes.contains_key(&node));
        if !replication.grows || !has_removed_node || !self.has_rules(Rules::V0_7) {
            return None;
        }

        // A host without a copy raises the count again once it has shown that it can start one.
        let is_remaining = |node: &&Node| {
            set.member_on(node.id).is_some() && !spec.read_only_standbys.contains_key(&node.name)
        };
        let mut hosts: BTreeSet<NodeId> =
            self.nodes.values().filter(is_remaining).map(|node| node.id).collect();
        hosts.extend(self.database_hosts(spec).map(|node| node.id));
        let needed = replication.least_count().max(spec.min_ready.map_or(1, |ready| ready + 1));
        let count = derived_count(hosts.len()).max(needed);
        (count < replication.count).then_some(count)
    }
}
