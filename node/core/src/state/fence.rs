//! Fence devices, fences in progress, and slots that wait for a fence or a watchdog (LEASES.md R20 to R22).

mod queries;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use imbl::{OrdMap, Vector};

pub use self::queries::{Plug, PlugState};
use crate::id::{NodeId, NodeName, Revision, SecretName, SessionId, SlotId};
use crate::spec::Fence;
use crate::state::State;
use crate::time::{Timestamp, closing_age_ms};

/// The maximum number of fence devices: two for each node.
pub const MAX_FENCE_DEVICES: usize = 2000;
/// The maximum size of all text in a device.
pub const MAX_DEVICE_BYTES: usize = 64 * 1024;
/// The longest time that one action of a fence agent may take.
pub const MAX_FENCE_TIMEOUT: Duration = Duration::from_secs(600);
/// The number of finished fences that are kept.
pub const KEPT_FENCES: usize = 256;
/// The maximum length of the message of a finished fence, and of a watchdog's name.
pub const MAX_FENCE_MESSAGE_BYTES: usize = 1024;
/// The time that a host may take to reset after its watchdog has expired.
const RESET_MARGIN: Duration = Duration::from_secs(1);
/// The directories that are searched for a fence agent that is given by name.
pub const AGENT_DIRECTORIES: [&str; 6] =
    ["/usr/local/sbin", "/usr/local/bin", "/usr/sbin", "/usr/bin", "/sbin", "/bin"];

/// The replicated part of fencing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Fencing {
    /// The devices by name.
    pub devices: OrdMap<String, Arc<FenceDevice>>,
    /// The fence in progress for each node. Such a node cannot open a session.
    pub attempts: OrdMap<NodeId, FenceAttempt>,
    /// The exclusive slots that are not assigned until their previous host is fenced.
    pub holds: OrdMap<SlotId, FenceHold>,
    /// The latest finished fences, oldest first.
    pub history: Vector<Arc<FenceRecord>>,
}

/// The effect of a device.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DeviceKind {
    /// It cuts a host's power.
    Power,
    /// It cuts a host off from shared storage or from a switch. The host keeps running.
    Storage,
}

impl DeviceKind {
    /// The stable name in output.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Power => "power",
            Self::Storage => "storage",
        }
    }
}

/// A device as an administrator configures it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeviceConfig {
    /// Its name.
    pub name: String,
    /// The fence agent: a name such as `fence_ipmilan`, or an absolute path.
    pub agent: String,
    /// Its effect.
    pub kind: DeviceKind,
    /// The agent's parameters.
    pub parameters: BTreeMap<String, String>,
    /// The parameters whose values are secrets.
    pub secrets: BTreeMap<String, SecretName>,
    /// The nodes that it can fence, each with its plug. An empty plug is not passed to the agent.
    pub plugs: BTreeMap<NodeName, String>,
    /// The time limit for each action of the agent.
    pub timeout: Duration,
}

/// A configured device.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FenceDevice {
    /// Its configuration.
    pub config: DeviceConfig,
    /// The entry that last changed the configuration.
    pub revision: Revision,
    /// The nodes for which it has passed a test since then.
    pub tested: BTreeSet<NodeId>,
    /// The nodes that kept running after it had reported them off. A successful test clears that.
    pub refuted: BTreeSet<NodeId>,
}

/// The reason for a fence.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FencePurpose {
    /// A slot waits for it.
    Automatic,
    /// An operator asked for it.
    Operator,
    /// An operator tests the device.
    Test,
    /// An administrator states that the host is off. No device is used.
    Confirm,
    /// An operator switches the host or its storage on again. It proves nothing.
    Unfence,
}

impl FencePurpose {
    /// All purposes. The position is stored, so new ones go at the end.
    pub const ALL: [Self; 5] = [Self::Automatic, Self::Operator, Self::Test, Self::Confirm, Self::Unfence];

    /// The stable name in output.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Automatic => "automatic",
            Self::Operator => "operator",
            Self::Test => "test",
            Self::Confirm => "confirm",
            Self::Unfence => "unfence",
        }
    }
}

/// A fence in progress.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FenceAttempt {
    /// The entry that began it.
    pub id: Revision,
    /// The session that was open when it began, and that it may close.
    pub session: Option<SessionId>,
    /// The reason.
    pub purpose: FencePurpose,
    /// The device; `None` for [`FencePurpose::Confirm`].
    pub device: Option<String>,
    /// When it began.
    pub since: Timestamp,
}

/// The result of a fence.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FenceResult {
    /// The agent reported success, and no evidence contradicts it.
    Succeeded,
    /// The agent failed or timed out, or the evidence could not be collected.
    Failed,
    /// The host was heard after it had been reported off.
    Refuted,
}

impl FenceResult {
    /// All results. The position is stored, so new ones go at the end.
    pub const ALL: [Self; 3] = [Self::Succeeded, Self::Failed, Self::Refuted];

    /// The stable name in output.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Succeeded => "succeeded",
            Self::Failed => "failed",
            Self::Refuted => "refuted",
        }
    }
}

/// A finished fence.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FenceRecord {
    /// The node.
    pub node: NodeName,
    /// The attempt.
    pub attempt: FenceAttempt,
    /// When it finished.
    pub finished: Timestamp,
    /// The result.
    pub result: FenceResult,
    /// Details, such as the agent's error output.
    pub message: String,
    /// Whether it closed the node's session.
    pub closed_session: bool,
    /// The number of slots that it released.
    pub released: u32,
}

/// The hold on a slot whose session was closed without evidence that its host stopped (R21).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FenceHold {
    /// The node that held the slot.
    pub node: NodeId,
    /// The closed session.
    pub session: SessionId,
    /// The evidence that the service requires.
    pub fence: Fence,
    /// When the session was closed.
    pub since: Timestamp,
    /// The timeout of the session's watchdog, if the slot waits for it.
    pub watchdog_ms: Option<u32>,
}

impl FenceHold {
    /// How long a leader has to wait on its monotonic clock, after it first saw this hold, before the watchdog has reset the host.
    /// The timeout counts three times: a guard may stall for almost a whole timeout between its last check and its last feed, and if
    /// it then crashes, the kernel restarts the timer once more when it closes the device.
    #[must_use]
    pub fn watchdog_wait(&self) -> Option<Duration> {
        self.watchdog_ms
            .map(|timeout_ms| 3 * Duration::from_millis(closing_age_ms(timeout_ms)) + RESET_MARGIN)
    }
}

/// The watchdog of a session's host (R22).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Watchdog {
    /// The timeout, as read back from the device.
    pub timeout_ms: u32,
    /// The identity that the driver reports, such as `iTCO_wdt` or `Software Watchdog`.
    pub identity: String,
}

/// A change of [`Fencing`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FenceCommand {
    /// Adds or replaces a device. A change voids its tests.
    PutDevice(Arc<DeviceConfig>),
    /// Removes a device.
    RemoveDevice(String),
    /// Begins a fence. The ID of the attempt is the revision of this entry.
    Begin {
        /// The node.
        node: NodeId,
        /// Its open session. With [`FencePurpose::Confirm`], `None` confirms only that its closed sessions are dead.
        session: Option<SessionId>,
        /// The reason.
        purpose: FencePurpose,
        /// The device.
        device: Option<String>,
        /// The attempt in progress, which a new leader replaces.
        replaces: Option<Revision>,
    },
    /// Ends the fence in progress.
    Finish {
        /// The node.
        node: NodeId,
        /// The attempt.
        attempt: Revision,
        /// The result.
        result: FenceResult,
        /// Details.
        message: String,
        /// When a majority last acknowledged a heartbeat of the node's session, for the recovery record.
        last_heartbeat: Option<Timestamp>,
    },
    /// An agent reports the watchdog that the guard of its session feeds.
    ReportWatchdog {
        /// The reporting node.
        node: NodeId,
        /// Its session.
        session: SessionId,
        /// The watchdog.
        watchdog: Watchdog,
    },
    /// The leader has waited for [`FenceHold::watchdog_wait`] since this session was closed.
    WatchdogExpired(SessionId),
}

impl DeviceConfig {
    /// Checks names and limits. Fence agents read one `name=value` line for each parameter, so no text may contain a line break.
    ///
    /// # Errors
    /// A description of the cause.
    pub fn validate(&self) -> Result<(), String> {
        NodeName::new(&self.name)
            .map_err(|error| crate::id::NameError { kind: "device name", ..error }.to_string())?;
        let is_word = |text: &str| {
            !text.is_empty() && text.chars().all(|c| c.is_ascii_alphanumeric() || "_-".contains(c))
        };
        let names = || self.parameters.keys().chain(self.secrets.keys());
        if let Some(name) =
            names().find(|name| !is_word(name) || ["action", "option"].contains(&name.as_str()))
        {
            return Err(format!("{name:?} cannot be used as a parameter name"));
        }
        let texts = || self.parameters.values().chain(self.plugs.values()).chain([&self.agent]);
        let other_bytes = self
            .secrets
            .values()
            .map(|name| name.as_str().len())
            .chain(self.plugs.keys().map(|name| name.as_str().len()));
        let bytes: usize = texts().chain(names()).map(String::len).chain(other_bytes).sum();
        Err(match () {
            () if !is_word(&self.agent) && !self.agent.starts_with('/') => {
                format!("the agent {:?} is neither a name nor an absolute path", self.agent)
            }
            () if texts().any(|text| text.contains(char::is_control)) => {
                "a value contains a control character".to_owned()
            }
            () if self.plugs.is_empty() => "it names no node".to_owned(),
            () if bytes > MAX_DEVICE_BYTES => {
                format!("it has {bytes} bytes; the maximum is {MAX_DEVICE_BYTES}")
            }
            () if self.timeout.is_zero() || self.timeout > MAX_FENCE_TIMEOUT => {
                format!("the timeout must be above zero and at most {} s", MAX_FENCE_TIMEOUT.as_secs())
            }
            () => return Ok(()),
        })
    }

    /// The paths at which the agent may be installed, in the order in which they are tried.
    #[must_use]
    pub fn agent_paths(&self) -> Vec<String> {
        if self.agent.starts_with('/') {
            return vec![self.agent.clone()];
        }
        AGENT_DIRECTORIES.iter().map(|directory| format!("{directory}/{}", self.agent)).collect()
    }
}

impl FenceDevice {
    /// Whether its success proves that the node's host is off. A wrong plug would otherwise break the guarantee of leases.
    #[must_use]
    pub fn proves_off(&self, node: NodeId) -> bool {
        self.config.kind == DeviceKind::Power && self.tested.contains(&node)
    }

    /// Whether its success releases a slot that requires `fence`.
    #[must_use]
    pub fn satisfies(&self, node: NodeId, fence: Fence) -> bool {
        self.proves_off(node) || (fence == Fence::Storage && self.config.kind == DeviceKind::Storage)
    }
}

impl State {
    /// The devices that can fence a node, in the order of their names.
    pub fn fence_devices_of(&self, node: NodeId) -> impl Iterator<Item = &Arc<FenceDevice>> {
        let name = self.nodes.get(&node).map(|node| &node.name);
        self.fencing
            .devices
            .values()
            .filter(move |device| name.is_some_and(|name| device.config.plugs.contains_key(name)))
    }

    /// Whether a slot that requires `fence` could be released after the loss of this node.
    #[must_use]
    pub fn can_fence(&self, node: NodeId, fence: Fence) -> bool {
        match fence {
            Fence::Watchdog => self.session_of(node).is_some_and(|session| session.watchdog.is_some()),
            Fence::Power | Fence::Storage => {
                self.fence_devices_of(node).any(|device| device.satisfies(node, fence))
            }
        }
    }

    /// Describes why a slot is held, with the latest failure of a fence since then.
    #[must_use]
    pub fn describe_hold(&self, hold: &FenceHold) -> String {
        let name = self.name_of(hold.node);
        if hold.watchdog_ms.is_some() {
            return format!("waits for the watchdog of {name} to reset the host");
        }
        let is_related =
            |record: &&Arc<FenceRecord>| record.node.as_str() == name && record.finished >= hold.since;
        let last = self
            .fencing
            .history
            .iter()
            .rev()
            .find(is_related)
            .filter(|last| last.result != FenceResult::Succeeded);
        let detail = last.map(|last| {
            format!(": {}: {}", last.attempt.device.as_deref().unwrap_or("confirmation"), last.message)
        });
        format!("waits for the fence of {name}{}", detail.unwrap_or_default())
    }

    /// The fence devices that use a secret.
    pub fn fence_devices_using<'a>(&'a self, secret: &'a SecretName) -> impl Iterator<Item = &'a String> {
        let devices = self.fencing.devices.iter();
        devices
            .filter(move |(_, device)| device.config.secrets.values().any(|used| used == secret))
            .map(|(name, _)| name)
    }
}
