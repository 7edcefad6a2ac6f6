//! Fence devices, held instances and fences.

use std::collections::BTreeMap;

use muster_proto::v1 as pb;
use schemars::JsonSchema;
use serde::Serialize;

use crate::state::{FenceResult, PlugState};
use crate::{some, time};

/// `fence list`.
#[derive(Debug, Serialize, JsonSchema)]
pub struct FenceList {
    /// The fence devices.
    pub devices: Vec<FenceDevice>,
    /// The instances that wait for the fence of their previous host.
    pub held: Vec<HeldInstance>,
    /// The fences in progress.
    pub in_progress: Vec<Fence>,
}

/// A fence device.
#[derive(Debug, Serialize, JsonSchema)]
pub struct FenceDevice {
    /// Device name.
    pub name: String,
    /// The name or path of the fence agent.
    pub agent: String,
    /// power or storage.
    pub kind: &'static str,
    /// The agent's parameters.
    pub parameters: BTreeMap<String, String>,
    /// The parameters whose values are secrets, each with the name of its secret.
    pub secrets: BTreeMap<String, String>,
    /// The time limit for each action of the agent, in milliseconds.
    pub action_timeout_ms: u64,
    /// The nodes that the device can fence.
    pub nodes: Vec<FencePlug>,
}

/// A node of a fence device.
#[derive(Debug, Serialize, JsonSchema)]
pub struct FencePlug {
    /// Node name.
    pub node: String,
    /// The plug that is passed to the agent.
    pub plug: Option<String>,
    /// tested, untested, failed (its latest use), refuted (the host kept running) or unknown (no such node).
    pub state: PlugState,
    /// Whether the device has passed a test for this node, even if a later use failed.
    pub tested: bool,
}

/// An instance that waits for the fence of its previous host.
#[derive(Debug, Serialize, JsonSchema)]
pub struct HeldInstance {
    /// Instance ID.
    pub instance: String,
    /// Its previous node.
    pub node: String,
    /// The fence that the service requires: power, storage or watchdog.
    pub fence: String,
    /// Time at which the node was lost.
    pub since: Option<String>,
    /// A description, including the latest failure of a fence.
    pub reason: String,
    /// `since` in milliseconds since the Unix epoch.
    #[serde(skip)]
    pub since_ms: u64,
}

/// `fence history`.
#[derive(Debug, Serialize, JsonSchema)]
pub struct FenceHistory {
    /// The latest fences, oldest first, followed by those in progress.
    pub fences: Vec<Fence>,
}

/// A fence.
#[derive(Debug, Serialize, JsonSchema)]
pub struct Fence {
    /// The revision at which the attempt began.
    pub attempt: u64,
    /// Node name.
    pub node: String,
    /// automatic, operator, test, confirm or unfence.
    pub purpose: String,
    /// Device name; null for a confirmation.
    pub device: Option<String>,
    /// Start time.
    pub started: Option<String>,
    /// End time; null while in progress.
    pub finished: Option<String>,
    /// succeeded, failed or refuted; null while in progress.
    pub result: Option<FenceResult>,
    /// The cause of a failure.
    pub message: Option<String>,
    /// Whether the fence closed the node's session before its lease expired.
    pub closed_session: bool,
    /// The number of held instances that the fence released.
    pub released: u32,
    /// `started` in milliseconds since the Unix epoch.
    #[serde(skip)]
    pub started_ms: u64,
    /// `finished` in milliseconds since the Unix epoch, or 0.
    #[serde(skip)]
    pub finished_ms: u64,
}

impl From<pb::FencingView> for FenceList {
    fn from(wire: pb::FencingView) -> Self {
        let held = |hold: pb::FenceHoldView| HeldInstance {
            instance: hold.instance,
            node: hold.node,
            fence: hold.fence,
            since: time(hold.since_ms),
            reason: hold.reason,
            since_ms: hold.since_ms,
        };
        Self {
            devices: wire.devices.into_iter().map(FenceDevice::from).collect(),
            held: wire.holds.into_iter().map(held).collect(),
            in_progress: wire.in_progress.into_iter().map(Fence::from).collect(),
        }
    }
}

impl From<pb::FenceDeviceView> for FenceDevice {
    fn from(wire: pb::FenceDeviceView) -> Self {
        let config = wire.config.unwrap_or_default();
        let plug = |(node, plug): (String, String)| FencePlug {
            plug: some(&plug),
            state: wire.states.get(&node).map_or(PlugState::NoSuchNode, |state| state.as_str().into()),
            tested: wire.tested.contains(&node),
            node,
        };
        Self {
            name: config.name,
            agent: config.agent,
            kind: if config.storage { "storage" } else { "power" },
            parameters: config.parameters,
            secrets: config.secrets,
            action_timeout_ms: config.timeout_ms,
            nodes: config.plugs.into_iter().map(plug).collect(),
        }
    }
}

impl FenceDevice {
    /// Whether the device cuts power, not access to storage.
    #[must_use]
    pub fn cuts_power(&self) -> bool {
        self.kind == "power"
    }

    /// The entry for a node, if the device names it.
    #[must_use]
    pub fn plug_of(&self, node: &str) -> Option<&FencePlug> {
        self.nodes.iter().find(|plug| plug.node == node)
    }

    /// Whether its success proves that the node's host is off.
    #[must_use]
    pub fn proves_off(&self, node: &str) -> bool {
        self.cuts_power() && self.plug_of(node).is_some_and(|plug| plug.tested)
    }
}

impl From<pb::FencingView> for FenceHistory {
    fn from(wire: pb::FencingView) -> Self {
        Self { fences: wire.history.into_iter().chain(wire.in_progress).map(Fence::from).collect() }
    }
}

impl From<pb::FenceView> for Fence {
    fn from(wire: pb::FenceView) -> Self {
        Self {
            attempt: wire.attempt,
            node: wire.node,
            purpose: wire.purpose,
            device: some(&wire.device),
            started: time(wire.started_ms),
            finished: time(wire.finished_ms),
            result: some(&wire.result).as_deref().map(FenceResult::from),
            message: some(&wire.message),
            closed_session: wire.closed_session,
            released: wire.released,
            started_ms: wire.started_ms,
            finished_ms: wire.finished_ms,
        }
    }
}
