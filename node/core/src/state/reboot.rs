//! Hosts take turns to reboot.
//!
//! A host asks for its turn with [`NodeChange::DrainForReboot`](crate::command::NodeChange::DrainForReboot), and repeats the
//! request once it has no obstacle. `apply` grants the turn together with the drain, so two hosts never get it at once.
//!
//! No state blocks a reboot for ever: a turn expires, and so does a wait.

use std::sync::Arc;
use std::time::Duration;

use super::State;
use super::node::Node;
use super::slot::{InstanceState, Phase};
use crate::id::{BootId, NodeId, ServiceName, SlotId};
use crate::problem::replication::Assessment;
use crate::promotion::ReplicaSet;
use crate::state::rules::Rules;
use crate::time::Timestamp;

/// How long a host may take to return from its reboot, and then to recover, before it counts as any other absent host.
pub const TURN_LIMIT: Duration = Duration::from_secs(600);
/// After this wait, only a host that has the turn is an obstacle. A dead host or a broken standby may stay for days, and the
/// waiting hosts must still reboot one at a time. A host that has been lost for this long is no obstacle either.
pub const REPAIR_WAIT: Duration = Duration::from_secs(600);
/// How long a host that has returned keeps the turn from those that have used up [`REPAIR_WAIT`]. Its instances may never
/// recover, and the others must have their turns before [`MAX_WAIT`].
pub const LATE_RECOVERY: Duration = Duration::from_secs(60);
/// After this wait, nothing is an obstacle. systemd forces a reboot after 30 minutes, and the drain needs time too.
pub const MAX_WAIT: Duration = Duration::from_secs(1200);
/// A request that is not repeated within this time after [`MAX_WAIT`] has been abandoned.
const ABANDONED_AFTER: Duration = Duration::from_secs(60);
/// The time for a host that has returned to receive its instances, and to start its proxies.
const SETTLING_TIME: Duration = Duration::from_secs(5);

/// The latest reboot of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reboot {
    /// The recorded stage. It may have expired; see [`State::reboot_stage`].
    pub stage: RebootStage,
    /// When the stage began.
    pub since: Timestamp,
    /// The guard that held the node's session at the request. Another guard shows that the host has booted.
    pub guard_boot: Option<BootId>,
}

/// The progress of a reboot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RebootStage {
    /// The host waits for its turn.
    Waiting,
    /// It has the turn, and is being drained or is off.
    Rebooting,
    /// It is back, and keeps the turn until its instances and copies have recovered.
    Returned,
}

/// A reason why hosts should not reboot now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RebootObstacle {
    /// The host that causes it, and need not wait for it. `None`: work that the reboot of any host could interrupt.
    pub(super) node: Option<NodeId>,
    pub(super) cause: String,
}

impl State {
    /// The stage of a node's reboot; `None` if it has none, or if the stage has expired.
    #[must_use]
    pub fn reboot_stage(&self, node: &Node, now: Timestamp) -> Option<RebootStage> {
        let reboot = node.reboot?;
        let age = now.since(reboot.since);
        let guard_boot = self.guard_boot_of(node.id);
        match reboot.stage {
            RebootStage::Waiting => (age < MAX_WAIT + ABANDONED_AFTER && guard_boot == reboot.guard_boot)
                .then_some(RebootStage::Waiting),
            RebootStage::Rebooting | RebootStage::Returned if age >= TURN_LIMIT => None,
            // The end of the drain usually marks the return, but an operator's earlier drain stays in effect.
            RebootStage::Rebooting
                if self.has_booted_since(node.id, &reboot)
                    && node.drain.is_some_and(|drain| drain.since < reboot.since) =>
            {
                Some(RebootStage::Returned)
            }
            RebootStage::Rebooting | RebootStage::Returned => Some(reboot.stage),
        }
    }

    pub(super) fn guard_boot_of(&self, node: NodeId) -> Option<BootId> {
        self.session_of(node).map(|session| session.guard_boot)
    }

    pub(super) fn has_booted_since(&self, node: NodeId, reboot: &Reboot) -> bool {
        self.guard_boot_of(node).is_some_and(|boot| Some(boot) != reboot.guard_boot)
    }

    /// All obstacles to reboots, absent hosts first.
    #[must_use]
    pub fn reboot_obstacles(&self, now: Timestamp) -> Vec<RebootObstacle> {
        let hosts = self.nodes.values().filter_map(|node| {
            let cause = format!("{} {}", node.name, self.absence(node, now)?);
            Some((node.id, cause))
        });
        let databases = self.replica_sets.keys().flat_map(|name| self.unsynced_members(name, now));
        let volumes = self.volumes.sets.iter().filter_map(|(service, set)| {
            let (node, cause) = self.missing_redundancy(set)?;
            Some((node, format!("the volumes of {service} are not redundant: {cause}")))
        });
        let all = hosts.chain(databases).chain(volumes).chain(self.unready_instances(now));
        let of_hosts = all.map(|(node, cause)| RebootObstacle { node: Some(node), cause });
        of_hosts
            .chain(self.unrepeatable_work().into_iter().map(|cause| RebootObstacle { node: None, cause }))
            .collect()
    }

    /// The release commands and restores in progress. A reboot would end them, also from the host of their database.
    fn unrepeatable_work(&self) -> Vec<String> {
        let mut causes = Vec::new();
        if self.has_rules(Rules::V0_6) {
            for (name, job) in &self.services {
                let Some(service) = job.spec.release_of() else { continue };
                if self.slots_of(name).any(|(_, slot)| slot.current().is_some()) {
                    causes.push(format!("the release command of {service} is running"));
                }
            }
        }
        if self.has_rules(Rules::V0_6) {
            for (name, restore) in &self.data_backups.restores {
                let is_wanted = self.services.get(name).is_some_and(|service| service.wanted);
                let is_new = |set: &Arc<ReplicaSet>| set.id == restore.data && set.forks.len() <= 1;
                // Restored data has only one copy until its first primary is open.
                let is_opening =
                    is_wanted && self.replica_sets.get(name).is_some_and(is_new) && !self.is_running(name);
                if restore.stage.is_running() || is_opening {
                    causes.push(format!("service {name} is being restored"));
                }
            }
        }
        causes
    }

    /// The first of these obstacles for which a node must wait. Its own instances and copies go down with it in any case.
    #[must_use]
    pub fn reboot_obstacle<'a>(
        &self,
        obstacles: &'a [RebootObstacle],
        node: &Node,
        now: Timestamp,
    ) -> Option<&'a str> {
        let waited = match node.reboot {
            Some(request) if self.reboot_stage(node, now) == Some(RebootStage::Waiting) => {
                now.since(request.since)
            }
            _ => Duration::ZERO,
        };
        let is_awaited = |other: &Node| match self.reboot_stage(other, now) {
            Some(RebootStage::Rebooting) => true,
            Some(RebootStage::Returned) => {
                waited < REPAIR_WAIT || self.time_since_return(other, now) < LATE_RECOVERY
            }
            Some(RebootStage::Waiting) | None => {
                waited < REPAIR_WAIT && other.lost.is_none_or(|lost| now.since(lost.since) < REPAIR_WAIT)
            }
        };
        let applies = |obstacle: &&RebootObstacle| match obstacle.node {
            Some(other) => other != node.id && self.nodes.get(&other).is_some_and(is_awaited),
            None => waited < REPAIR_WAIT,
        };
        if waited >= MAX_WAIT {
            return None;
        }
        obstacles.iter().find(applies).map(|it| it.cause.as_str())
    }

    /// For a node in the stage [`RebootStage::Returned`].
    fn time_since_return(&self, node: &Node, now: Timestamp) -> Duration {
        let opened = self.session_of(node.id).map(|session| session.opened);
        now.since(node.reboot.map(|reboot| reboot.since).max(opened).unwrap_or_default())
    }

    /// Why a host counts as away.
    fn absence(&self, node: &Node, now: Timestamp) -> Option<&'static str> {
        let stage = self.reboot_stage(node, now);
        if stage == Some(RebootStage::Rebooting) {
            return Some("is rebooting");
        }
        let Some(session) = self.session_of(node.id) else {
            return node.has_been_alive().then_some("is lost");
        };
        // A drain outlasts the boot that follows it.
        let is_leaving =
            node.is_shutting_down(now) && node.drain.is_some_and(|it| session.opened <= it.since);
        if !session.is_responsive() || session.deferred_close.is_some() {
            Some("is not responding")
        } else if session.agent_not_replicating {
            Some("does not replicate the Raft log")
        } else if stage == Some(RebootStage::Returned) && self.time_since_return(node, now) < SETTLING_TIME {
            Some("has just returned from its reboot")
        } else {
            (is_leaving && stage != Some(RebootStage::Waiting)).then_some("is shutting down")
        }
    }

    /// The members of a running database that could not take over. Read-only standbys never do.
    fn unsynced_members(&self, name: &ServiceName, now: Timestamp) -> Vec<(NodeId, String)> {
        let assessment = Assessment::of(self, name, now);
        let Some(it) = assessment.filter(|it| it.context.is_wanted && it.set.is_initialized()) else {
            return Vec::new();
        };
        let is_ready = |id| {
            it.open_primary() == Some(id)
                || (it.is_streaming(id) && it.is_in_sync(id) && it.set.can_take_over(&it.context, id))
        };
        let members = it
            .set
            .members
            .iter()
            .filter(|(id, member)| !member.is_retiring && !it.set.is_read_only(**id) && !is_ready(**id));
        let describe = |id, node| (node, format!("{name}/{id} on {} is not in sync", self.name_of(node)));
        members.filter_map(|(id, member)| Some(describe(id, member.node?))).collect()
    }

    /// The pinned instances that are not ready. After a reboot, also the new instances on all hosts: they may replace those that
    /// its deadline has stopped.
    fn unready_instances(&self, now: Timestamp) -> Vec<(NodeId, String)> {
        let describe = |id: &SlotId, node| format!("{id} on {} is not ready", self.name_of(node));
        let mut found = Vec::new();
        for service in self.services.values().filter(|service| service.wanted && service.spec.pinned) {
            for index in self.pinned_indexes(&service.spec.name) {
                let id = SlotId { service: service.spec.name.clone(), index };
                let placement = self.slots.get(&id).and_then(|slot| slot.current());
                if !placement.is_some_and(|it| it.has_run_for(service.spec.update.min_healthy, now)) {
                    found.extend(self.node_with_data(&id).map(|node| (node, describe(&id, node))));
                }
            }
        }
        let starting = self.slots.iter().find_map(|(id, slot)| {
            let placement = slot.current().filter(|it| {
                matches!(it.observed.state, InstanceState::Placed | InstanceState::Starting)
                    && it.phase == Phase::Active
                    && it.observed.restarts == 0
                    && now.since(it.since) < TURN_LIMIT
            });
            placement.map(|it| describe(id, it.node))
        });
        let returned =
            self.nodes.values().filter(|it| self.reboot_stage(it, now) == Some(RebootStage::Returned));
        found.extend(returned.filter_map(|node| Some((node.id, starting.clone()?))));
        found
    }
}
