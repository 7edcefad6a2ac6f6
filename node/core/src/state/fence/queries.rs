//! Derives from the state which fences are due or permitted, and the condition of each device.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::{DeviceKind, FenceDevice, FencePurpose, FenceRecord, FenceResult};
use crate::id::NodeId;
use crate::scheduler::is_mass_failure;
use crate::state::State;
use crate::state::node::Node;
use crate::time::Timestamp;

/// For this long after its power was cut, a voter may still be listed as up because of its last response.
const POWER_OFF_MEMORY: Duration = Duration::from_secs(2);

/// The condition of a device for one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PlugState {
    /// It has passed a test since its configuration last changed.
    Tested,
    /// It has not.
    Untested,
    /// Its latest use failed.
    Failed,
    /// The host kept running after the device had reported it off.
    Refuted,
}

impl PlugState {
    /// All states.
    pub const ALL: [Self; 4] = [Self::Tested, Self::Untested, Self::Failed, Self::Refuted];

    /// The stable name in output.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Tested => "tested",
            Self::Untested => "untested",
            Self::Failed => "failed",
            Self::Refuted => "refuted",
        }
    }
}

/// A device and one existing node that it names.
#[derive(Clone, Copy, Debug)]
pub struct Plug<'a> {
    /// The device.
    pub device: &'a FenceDevice,
    /// The node.
    pub node: &'a Node,
    /// The condition.
    pub state: PlugState,
    /// The latest use, if it failed.
    pub failure: Option<&'a FenceRecord>,
}

impl State {
    /// Every pair of a device and an existing node, ordered by their names.
    #[must_use]
    pub fn fence_plugs(&self) -> Vec<Plug<'_>> {
        if self.fencing.devices.is_empty() {
            return Vec::new();
        }
        let nodes: BTreeMap<_, _> = self.nodes.values().map(|node| (&node.name, node)).collect();
        // Switching a host on says nothing about switching it off, so the two directions are tracked separately.
        let mut latest: BTreeMap<_, &FenceRecord> = BTreeMap::new();
        for record in &self.fencing.history {
            let is_on = record.attempt.purpose == FencePurpose::Unfence;
            latest.insert((record.attempt.device.as_deref(), record.node.as_str(), is_on), record);
        }
        let mut plugs = Vec::new();
        for (name, device) in &self.fencing.devices {
            for &node in device.config.plugs.keys().filter_map(|name| nodes.get(name)) {
                let failure = [false, true]
                    .into_iter()
                    .filter_map(|is_on| {
                        latest.get(&(Some(name.as_str()), node.name.as_str(), is_on)).copied()
                    })
                    .find(|record| {
                        record.result == FenceResult::Failed && record.attempt.id > device.revision
                    });
                let state = match failure {
                    _ if device.refuted.contains(&node.id) => PlugState::Refuted,
                    Some(_) => PlugState::Failed,
                    None if device.tested.contains(&node.id) => PlugState::Tested,
                    None => PlugState::Untested,
                };
                plugs.push(Plug { device, node, state, failure });
            }
        }
        plugs
    }

    /// The devices whose success would release a slot of this node, in the order of their names. A slot that waits for a
    /// watchdog causes no automatic fence.
    #[must_use]
    pub fn automatic_fence_devices(&self, node: NodeId) -> Vec<&FenceDevice> {
        let holds =
            self.fencing.holds.values().filter(|hold| hold.node == node && hold.watchdog_ms.is_none());
        let required: Vec<_> = holds.map(|hold| hold.fence).collect();
        let devices = self.fence_devices_of(node).map(|device| &**device);
        devices.filter(|device| required.iter().any(|fence| device.satisfies(node, *fence))).collect()
    }

    /// Why this node must not be fenced automatically now.
    #[must_use]
    pub fn automatic_fence_obstacle(&self, node: NodeId, now: Timestamp) -> Option<&'static str> {
        if self.pause.is_some() || self.is_held() {
            Some("the cluster is paused or held")
        } else if is_mass_failure(self, now) {
            Some("mass-failure protection is active")
        } else if self.session_of(node).is_some() {
            Some("it has opened a new session")
        } else {
            None
        }
    }

    /// Whether the voters in `up` remain a majority without this node and those that are being, or have just been, powered off.
    #[must_use]
    pub fn has_quorum_after_fence(&self, node: NodeId, up: &BTreeSet<NodeId>, now: Timestamp) -> bool {
        let is_losing_power = |voter: NodeId| {
            let last =
                self.fencing.history.iter().rev().find(|last| last.node.as_str() == self.name_of(voter));
            let recent = last.filter(|last| {
                last.result == FenceResult::Succeeded && now.since(last.finished) < POWER_OFF_MEMORY
            });
            let attempts =
                self.fencing.attempts.get(&voter).into_iter().chain(recent.map(|last| &last.attempt));
            attempts
                .filter(|attempt| attempt.purpose != FencePurpose::Unfence)
                .filter_map(|attempt| self.fencing.devices.get(attempt.device.as_ref()?))
                .any(|device| device.config.kind == DeviceKind::Power)
        };
        self.membership.is_majority(|voter| voter != node && up.contains(&voter) && !is_losing_power(voter))
    }

    /// The nodes whose latest fence was a test, with the device that has to switch them on again. This includes failed tests,
    /// because the device may have switched off this host or another one all the same.
    #[must_use]
    pub fn awaiting_unfence(&self) -> Vec<(NodeId, &FenceDevice)> {
        let mut seen = BTreeSet::new();
        let latest = self.fencing.history.iter().rev().filter(|record| seen.insert(record.node.as_str()));
        let tests = latest.filter(|record| record.attempt.purpose == FencePurpose::Test);
        tests
            .filter_map(|test| {
                let node = self.node_named(test.node.as_str())?.id;
                let device = self.fencing.devices.get(test.attempt.device.as_ref()?)?;
                let is_due = device.revision < test.attempt.id && !self.fencing.attempts.contains_key(&node);
                is_due.then_some((node, &**device))
            })
            .collect()
    }
}
