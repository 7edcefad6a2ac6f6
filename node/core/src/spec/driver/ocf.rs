//! The driver `ocf`: a resource agent, as Pacemaker runs them.

mod parameter;
mod unsuited;

use std::collections::BTreeMap;
use std::sync::LazyLock;
use std::time::Duration;

use self::parameter::Parameter;
use super::{DriverTable, LOG_REFERENCE, NOT_UP, UNFIT};
use crate::spec::duration::Time;
use crate::spec::file::TaskEntry;
use crate::spec::file::read::{
    DEFAULT_HEALTH_FAILURES, DEFAULT_HEALTH_INTERVAL, DEFAULT_HEALTH_TIMEOUT, missing,
};
use crate::spec::file::table::table;
use crate::spec::validate::{MAX_DURATION, SpecError, wrong};
use crate::spec::{Check, Enforcement, HealthSpec, HostPath, Mode, Reload, Restart, TaskSpec, delegate};

/// The directory of the resource agents, with a subdirectory for each provider.
const AGENTS: &str = "/usr/lib/ocf/resource.d";
/// The provider of the agents in the package resource-agents.
const USUAL_PROVIDER: &str = "heartbeat";
const MAX_NAME_BYTES: usize = 64;
/// The maximum total size of the parameters.
const MAX_PARAMETER_BYTES: usize = 64 * 1024;
/// The task signals when the resource agent has started the resource.
static IS_STARTED: HealthSpec = HealthSpec {
    check: Check::Notify,
    interval: DEFAULT_HEALTH_INTERVAL,
    timeout: DEFAULT_HEALTH_TIMEOUT,
    failures: DEFAULT_HEALTH_FAILURES,
    start_timeout: None,
    restart_after: None,
};
/// On this signal, the task has the resource agent reload the resource.
static RELOAD: LazyLock<Reload> = LazyLock::new(|| Reload::Signal("HUP".to_owned()));

/// A resource agent that is installed on every eligible host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OcfSpec {
    agent: String,
    /// The parameters passed to the agent.
    pub parameters: BTreeMap<String, String>,
    /// The time between `monitor` actions; `None` means the agent's recommendation.
    pub interval: Option<Duration>,
    /// The time limit of a `monitor` action. Default: the one in the agent's meta-data.
    pub monitor_timeout: Option<Duration>,
    needs: [HostPath; 1],
}

table!(
    /// The `ocf` driver, which runs a resource agent.
    OcfEntry, "ocf" {
        /// The resource agent as `PROVIDER:AGENT`, such as `heartbeat:redis`. Required.
        agent: Option<String>,
        /// The parameters of the resource agent. Everyone with read access to the cluster can see them.
        parameters: BTreeMap<String, Parameter>,
        /// The time between `monitor` actions. Default: from the agent's metadata.
        interval: Option<Time>,
        /// The time limit of a `monitor` action. Default: from the agent's metadata.
        monitor_timeout: Option<Time>,
    }
);

impl OcfEntry {
    /// Converts the entry to a spec. `path` is its key path, for errors.
    pub(in crate::spec) fn read(self, path: &str) -> Result<OcfSpec, SpecError> {
        let missing = || {
            missing(format!("{path}.agent"), "add the name of a resource agent: agent = \"heartbeat:redis\"")
        };
        let agent = self.agent.ok_or_else(missing)?;
        // Also accept the notation of Pacemaker's tools.
        let agent = agent.replace("::", ":");
        let agent = agent.strip_prefix("ocf:").unwrap_or(&agent).to_owned();
        let agent = if agent.contains(':') { agent } else { format!("{USUAL_PROVIDER}:{agent}") };
        let parameters = self.parameters.into_iter().map(|(name, value)| (name, value.0)).collect();
        let ocf = OcfSpec::new(agent, parameters, self.interval.map(|time| time.0));
        Ok(ocf.with_monitor_timeout(self.monitor_timeout.map(|time| time.0)))
    }
}

impl OcfSpec {
    /// `agent`: `PROVIDER:AGENT`.
    #[must_use]
    pub fn new(agent: String, parameters: BTreeMap<String, String>, interval: Option<Duration>) -> Self {
        let needs = [HostPath::Exists(format!("{AGENTS}/{}", agent.replace(':', "/")))];
        Self { agent, parameters, interval, monitor_timeout: None, needs }
    }

    /// The same agent with this time limit for its `monitor` action.
    #[must_use]
    pub fn with_monitor_timeout(self, monitor_timeout: Option<Duration>) -> Self {
        Self { monitor_timeout, ..self }
    }

    /// `PROVIDER:AGENT`.
    #[must_use]
    pub fn agent(&self) -> &str {
        &self.agent
    }

    /// Whether the agent is known to start nothing but its own child processes.
    pub(in crate::spec) fn is_contained(&self) -> bool {
        unsuited::is_contained(&self.agent)
    }

    fn kind(&self) -> &str {
        self.agent.split_once(':').map_or("", |(_, kind)| kind)
    }
}

impl DriverTable for OcfSpec {
    fn name(&self) -> &'static str {
        "ocf"
    }

    fn enforcement(&self) -> Enforcement {
        Enforcement::Kernel
    }

    fn print(&self, task: &mut TaskEntry) {
        let parameters = self.parameters.iter();
        task.ocf = Some(OcfEntry {
            agent: Some(self.agent.clone()),
            parameters: parameters.map(|(name, value)| (name.clone(), Parameter(value.clone()))).collect(),
            interval: self.interval.map(Time),
            monitor_timeout: self.monitor_timeout.map(Time),
        });
    }

    fn check(&self, at: &str) -> Result<(), SpecError> {
        let is_name = |name: &str| {
            (1..=MAX_NAME_BYTES).contains(&name.len())
                && name.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c))
                && !name.starts_with('.')
        };
        if !self.agent.split_once(':').is_some_and(|(provider, kind)| is_name(provider) && is_name(kind)) {
            let remedy = "write it as PROVIDER:AGENT, such as \"heartbeat:redis\"";
            return Err(wrong(
                format!("{at}.agent"),
                format!("'{}' is not a valid resource agent name", self.agent),
                remedy,
            ));
        }
        let is_variable = |name: &String| {
            !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_' || c == '-')
        };
        if let Some(name) = self.parameters.keys().find(|name| !is_variable(name)) {
            let remedy = "use the name from the agent's meta-data";
            return Err(wrong(
                format!("{at}.parameters"),
                format!("'{name}' is not a valid parameter name"),
                remedy,
            ));
        }
        let bytes = self.parameters.iter().map(|(name, value)| name.len() + value.len()).sum::<usize>();
        if bytes > MAX_PARAMETER_BYTES || self.parameters.values().any(|value| value.contains('\0')) {
            let problem = "is longer than 64 KiB or contains a NUL character";
            return Err(wrong(format!("{at}.parameters"), problem, "use a file"));
        }
        for (key, time) in [("interval", self.interval), ("monitor_timeout", self.monitor_timeout)] {
            if time.is_some_and(|time| time.is_zero() || time > MAX_DURATION) {
                return Err(wrong(format!("{at}.{key}"), "is out of range", "use 10ms to 7d"));
            }
        }
        Ok(())
    }

    fn check_use(&self, at: &str, task: &TaskSpec, _mode: Mode) -> Result<(), SpecError> {
        if task.restart == Restart::Once {
            return Err(wrong(at, "is monitored continuously and never finishes", "remove once = true"));
        }
        Ok(())
    }

    fn lint_errors(&self, at: &str) -> Result<(), SpecError> {
        match unsuited::objection(self.kind()) {
            Some((problem, remedy)) => {
                Err(wrong(format!("{at}.agent"), format!("{}: {problem}", self.agent), remedy))
            }
            None => Ok(()),
        }
    }

    fn check_own_work(&self, at: &str) -> Result<(), SpecError> {
        let Some(to) = unsuited::delegate(self.kind()) else { return Ok(()) };
        Err(delegate::refusal(
            format!("{at}.agent"),
            &format!("{} delegates its work to {to}", self.agent),
            "run the program directly in a task; or, if you fence the agent's work yourself, set fenced_by_operator = true",
        ))
    }

    fn own_work_warning(&self, at: &str) -> Option<String> {
        let is_known = self.is_contained() || unsuited::delegate(self.kind()).is_some();
        (!is_known).then(|| {
            format!(
                "{at}.agent: {} is not known to be safe for an exclusive service: its processes stop with the lease, but anything \
                 it sets up in the kernel, in a daemon or on another machine does not; check what it does, and if you fence \
                 such work yourself, set fenced_by_operator = true",
                self.agent
            )
        })
    }

    fn needs(&self) -> &[HostPath] {
        &self.needs
    }

    fn own_check(&self) -> Option<&'static HealthSpec> {
        Some(&IS_STARTED)
    }

    fn reload(&self) -> Option<&Reload> {
        Some(&RELOAD)
    }

    fn meaning(&self, status: i32) -> Option<String> {
        let why = match status {
            UNFIT => "cannot be used as configured",
            NOT_UP => "did not start",
            _ => return None,
        };
        Some(format!("{} {why}; see {LOG_REFERENCE} for the reason", self.agent))
    }
}
