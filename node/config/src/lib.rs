//! The agent's configuration: a TOML file, overridden by `MUSTER_SECTION__KEY` variables.

#![forbid(unsafe_code)]

pub mod address;
pub mod balancer;
pub mod dns;
mod guard;
pub mod ingress;
pub mod log_filter;
mod origin;
pub mod own;
mod parse;
mod service_address;
mod traces;
pub mod ui;
mod volumes;

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};

use muster_core::command::Role;
use muster_core::id::{NameError, NodeName};
use muster_core::spec::Labels;
use muster_core::state::labels;
use muster_core::time::{Timing, TimingError};
use serde::Deserialize;

use address::Address;
pub use guard::GuardSection;
use origin::Origin;
use own::OwnAddresses;
pub use parse::{load, read};
pub use traces::Traces;
use ui::UiSection;
pub use volumes::VolumesSection;

/// The default configuration file.
pub const DEFAULT_PATH: &str = "/etc/muster/agent.toml";
/// The timing of a new cluster.
const DEFAULT_PROFILE: &str = "lan";
/// The port of agents, peers and heartbeats.
pub const DEFAULT_PORT: u16 = 7420;

/// The whole file. Every key has a default.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Config {
    /// This host.
    pub node: NodeSection,
    /// Separate listeners for users.
    pub admin: AdminSection,
    /// Metrics and health.
    pub http: HttpSection,
    /// The dashboard.
    pub ui: UiSection,
    /// The load balancer.
    pub balancer: balancer::BalancerSection,
    /// The proxy for routes.
    pub ingress: ingress::IngressSection,
    /// The DNS server.
    pub dns: dns::DnsSection,
    /// Used by `init` only; afterwards the cluster's timing applies.
    pub timing: TimingSection,
    /// The guard.
    pub guard: GuardSection,
    /// The log.
    pub log: LogSection,
    /// The export of traces.
    pub traces: Traces,
    /// The storage for replicated volumes.
    pub volumes: VolumesSection,
    /// The source of each value.
    #[serde(skip)]
    origin: Origin,
}

/// `[node]`.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct NodeSection {
    /// Default: the host's name.
    pub name: Option<String>,
    /// The directory for persistent state.
    pub data_dir: PathBuf,
    /// The directory for sockets and other files that need not survive a reboot.
    pub run_dir: PathBuf,
    /// gRPC (TCP) and heartbeats (UDP).
    #[serde(deserialize_with = "parse::one_or_more")]
    pub listen: Vec<SocketAddr>,
    /// The names or IP addresses at which other nodes reach this one; default: `listen`.
    #[serde(deserialize_with = "parse::one_or_more")]
    pub advertise: Vec<Address>,
    /// The addresses at which clients reach this host's instances, at most one per family; default: the agent's first.
    #[serde(deserialize_with = "parse::one_or_more")]
    pub service_address: Vec<IpAddr>,
    /// The addresses of other agents, in case those in the replicated state are outdated.
    #[serde(deserialize_with = "parse::one_or_more")]
    pub peers: Vec<Address>,
    /// auto, worker or witness.
    pub role: RoleName,
    /// For placement.
    pub labels: BTreeMap<String, String>,
    /// Default: measured.
    pub capacity: CapacitySection,
}

impl Default for NodeSection {
    fn default() -> Self {
        Self {
            name: None,
            data_dir: "/var/lib/muster".into(),
            run_dir: "/run/muster".into(),
            listen: vec![SocketAddr::from(([127, 0, 0, 1], DEFAULT_PORT))],
            advertise: Vec::new(),
            service_address: Vec::new(),
            peers: Vec::new(),
            role: RoleName::Auto,
            labels: BTreeMap::new(),
            capacity: CapacitySection::default(),
        }
    }
}

/// A role as it is written in the file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum RoleName {
    /// Muster decides.
    #[default]
    Auto,
    /// Never in Raft.
    Worker,
    /// Votes only.
    Witness,
}

impl From<RoleName> for Role {
    fn from(name: RoleName) -> Self {
        match name {
            RoleName::Auto => Self::Auto,
            RoleName::Worker => Self::Worker,
            RoleName::Witness => Self::Witness,
        }
    }
}

/// `[node.capacity]`.
#[derive(Clone, Copy, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct CapacitySection {
    /// Thousandths of a core.
    pub cpu_millis: Option<u32>,
    /// Mebibytes.
    pub memory_mib: Option<u32>,
}

/// `[admin]`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct AdminSection {
    /// The addresses that serve only users. Empty: users share the addresses of `[node]` with the other agents.
    #[serde(deserialize_with = "parse::one_or_more")]
    pub listen: Vec<SocketAddr>,
}

/// `[http]`.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct HttpSection {
    /// Empty: no HTTP.
    #[serde(deserialize_with = "parse::one_or_more")]
    pub listen: Vec<SocketAddr>,
    /// Whether `/v1/status` also includes addresses, labels and messages.
    pub details: bool,
}

impl Default for HttpSection {
    fn default() -> Self {
        Self { listen: vec![SocketAddr::from(([127, 0, 0, 1], 7421))], details: false }
    }
}

/// `[timing]`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct TimingSection {
    /// fastest, fast, lan, cloud, sites or wan; default: lan.
    pub profile: Option<String>,
    /// Overrides one value of the profile.
    pub heartbeat_ms: Option<u32>,
    /// Overrides one value of the profile.
    pub lease_ttl_ms: Option<u32>,
    /// Overrides one value of the profile.
    pub kill_budget_ms: Option<u32>,
    /// Overrides one value of the profile.
    pub raft_heartbeat_ms: Option<u32>,
    /// Overrides both values of the profile.
    pub raft_election_ms: Option<[u32; 2]>,
}

/// `[log]`.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct LogSection {
    /// error, warn, info, debug, trace, or a filter such as `info,muster::raft=debug`.
    pub level: String,
    /// text or json.
    pub format: LogFormat,
    /// Whether task output also goes to the host's journal.
    pub tasks_in_journal: bool,
}

impl Default for LogSection {
    fn default() -> Self {
        Self { level: "info".to_owned(), format: LogFormat::Text, tasks_in_journal: false }
    }
}

/// The format of log lines.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum LogFormat {
    /// Human-readable.
    #[default]
    Text,
    /// Machine-readable.
    Json,
}

/// Why a configuration is refused (exit 78).
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// The file cannot be read.
    #[error("cannot read {}", path.display())]
    Read {
        path: PathBuf,
        #[source]
        source: std::io::Error,
    },
    /// The file or a variable cannot be parsed.
    #[error("{place}: {problem}{hint}")]
    Parse {
        /// File and line, or the variable.
        place: String,
        problem: String,
        /// The closest known key, if there is a similar one.
        hint: String,
    },
    /// An error found by validating the whole configuration, with its location.
    #[error("{place}: {error}")]
    At {
        /// File and line, or the variable.
        place: String,
        error: Box<ConfigError>,
    },
    /// A value can't be used.
    #[error("{key} = {value:?}: {problem}")]
    Value {
        /// The key.
        key: &'static str,
        /// Its value.
        value: String,
        /// The cause and the remedy.
        problem: String,
    },
    /// The node's name is invalid.
    #[error("node.name: {0}")]
    Name(#[from] NameError),
    /// The timing violates LEASES.md's inequality.
    #[error("timing: {0}")]
    Timing(#[from] TimingError),
}

impl ConfigError {
    /// The key that the error concerns.
    fn key(&self) -> Option<&'static str> {
        match self {
            Self::Value { key, .. } => Some(key),
            Self::Name(_) => Some("node.name"),
            Self::Timing(_) => Some("timing"),
            Self::Read { .. } | Self::Parse { .. } | Self::At { .. } => None,
        }
    }
}

impl Config {
    /// The node's name: configured, or the host's.
    ///
    /// # Errors
    /// When it is not a valid name.
    pub fn node_name(&self) -> Result<NodeName, ConfigError> {
        let name = self.node.name.clone().unwrap_or_else(|| {
            let host = nix::unistd::gethostname().unwrap_or_default();
            host.to_string_lossy().split('.').next().unwrap_or_default().to_lowercase()
        });
        Ok(NodeName::new(&name)?)
    }

    /// The addresses at which other nodes reach this agent, as configured.
    ///
    /// # Errors
    /// When a wildcard address would be advertised.
    pub fn advertised(&self) -> Result<Vec<Address>, ConfigError> {
        let listen = || self.node.listen.iter().copied().map(Address::from).collect();
        let chosen = if self.node.advertise.is_empty() { listen() } else { self.node.advertise.clone() };
        match chosen.iter().find(|a| a.ip().is_some_and(|a| a.ip().is_unspecified())) {
            Some(wildcard) => Err(ConfigError::Value {
                key: "node.advertise",
                value: wildcard.to_string(),
                problem:
                    "other hosts cannot connect to a wildcard address; specify this host's own addresses"
                        .to_owned(),
            }),
            None => Ok(chosen),
        }
    }

    /// Like [`Self::advertised`], in a form that can resolve the names.
    ///
    /// # Errors
    /// As [`Self::advertised`].
    pub fn own_addresses(&self) -> Result<OwnAddresses, ConfigError> {
        Ok(OwnAddresses { advertised: self.advertised()?, listen: self.node.listen.clone() })
    }

    /// The error for advertised addresses that other hosts cannot reach.
    #[must_use]
    pub fn unreachable_error(&self, remedy: &str) -> ConfigError {
        let key = if self.node.advertise.is_empty() { "node.listen" } else { "node.advertise" };
        let value = self.advertised().unwrap_or_default();
        let value = value.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
        let problem = format!("this address is reachable only from this host; {remedy}");
        self.placed(ConfigError::Value { key, value, problem })
    }

    /// The timing that `init` gives a new cluster.
    ///
    /// # Errors
    /// An unknown profile, or values that LEASES.md's inequality refuses.
    pub fn timing(&self) -> Result<Timing, ConfigError> {
        let section = &self.timing;
        let profile = section.profile.as_deref().unwrap_or(DEFAULT_PROFILE);
        let mut timing = Timing::named(profile).ok_or_else(|| ConfigError::Value {
            key: "timing.profile",
            value: profile.to_owned(),
            problem: "use fastest, fast, lan, cloud, sites or wan".to_owned(),
        })?;
        timing.heartbeat_ms = section.heartbeat_ms.unwrap_or(timing.heartbeat_ms);
        timing.lease_ttl_ms = section.lease_ttl_ms.unwrap_or(timing.lease_ttl_ms);
        timing.kill_budget_ms = section.kill_budget_ms.unwrap_or(timing.kill_budget_ms);
        timing.raft_heartbeat_ms = section.raft_heartbeat_ms.unwrap_or(timing.raft_heartbeat_ms);
        if let Some([min, max]) = section.raft_election_ms {
            timing.raft_election_min_ms = min;
            timing.raft_election_max_ms = max;
        }
        Ok(timing.validated()?)
    }

    /// The timing for a new cluster, which must be feasible on real machines.
    ///
    /// # Errors
    /// As [`Self::timing`], and a value that is too small.
    pub fn timing_of_new_cluster(&self) -> Result<Timing, ConfigError> {
        self.timing()?.feasible().map_err(|error| self.placed(error.into()))
    }

    /// The warning for a configuration whose timing differs from the cluster's.
    #[must_use]
    pub fn timing_mismatch(&self, cluster: &Timing) -> Option<String> {
        let own =
            self.timing().ok().filter(|own| self.timing != TimingSection::default() && own != cluster)?;
        let place = self.origin.of("timing").map(|place| format!("{place}: ")).unwrap_or_default();
        Some(format!(
            "{place}this timing is ignored: {own}. The cluster's timing is {cluster}; 'musterctl cluster \
             set timing...' changes it for all nodes"
        ))
    }

    /// Performs the checks that need the whole configuration.
    ///
    /// # Errors
    /// The first error, with its location.
    pub fn check(&self) -> Result<(), ConfigError> {
        self.validate().map_err(|error| self.placed(error))
    }

    fn placed(&self, error: ConfigError) -> ConfigError {
        match error.key().and_then(|key| self.origin.of(key)) {
            Some(place) => ConfigError::At { place, error: Box::new(error) },
            None => error,
        }
    }

    fn validate(&self) -> Result<(), ConfigError> {
        self.node_name()?;
        self.advertised()?;
        self.timing()?;
        service_address::validate(&self.node.service_address)?;
        dns::validate(self)?;
        balancer::validate(self)?;
        self.ingress.validate()?;
        for (key, path) in [("node.data_dir", &self.node.data_dir), ("node.run_dir", &self.node.run_dir)] {
            if !path.is_absolute() {
                return Err(ConfigError::Value {
                    key,
                    value: path.display().to_string(),
                    problem: "use an absolute path; '~' and variables are not expanded here".to_owned(),
                });
            }
        }
        if !log_filter::is_level(&self.log.level) {
            return Err(ConfigError::Value {
                key: "log.level",
                value: self.log.level.clone(),
                problem: "use error, warn, info, debug or trace, or a filter such as \"warn,muster=debug\""
                    .to_owned(),
            });
        }
        if self.node.listen.is_empty() {
            return Err(ConfigError::Value {
                key: "node.listen",
                value: "[]".to_owned(),
                problem: "an agent needs at least one address".to_owned(),
            });
        }
        self.ui.validate(self.node.role)?;
        self.traces.validate()?;
        self.volumes.validate(&self.node)?;
        self.guard.validate()
    }

    /// Returns the URL of this agent's dashboard, followed by those of its peers. Empty if it has no dashboard.
    #[must_use]
    pub fn dashboard_urls(&self) -> Vec<String> {
        let Some(own) = self.ui.origins().into_iter().next() else { return Vec::new() };
        std::iter::once(own).chain(self.ui.other_dashboards()).map(|origin| origin.to_string()).collect()
    }

    /// The labels that the host gives itself, as far as the limits allow.
    #[must_use]
    pub fn labels(&self) -> Labels {
        let kept = labels::within_limits(&self.node.labels);
        if let Some(first) = self.node.labels.keys().find(|key| !kept.contains_key(*key)) {
            tracing::warn!(
                left_out = self.node.labels.len() - kept.len(),
                ?first,
                "[node.labels] has more than {} labels, or one of more than {} bytes",
                labels::MAX_LABELS,
                labels::MAX_LABEL_BYTES
            );
        }
        kept
    }

    /// The host's capacity: configured, or measured.
    #[must_use]
    pub fn capacity(&self) -> muster_core::spec::Resources {
        let cores = std::thread::available_parallelism().map_or(0, std::num::NonZero::get);
        let measured_cpu = u32::try_from(cores).unwrap_or_default().saturating_mul(1000);
        muster_core::spec::Resources {
            cpu_millis: self.node.capacity.cpu_millis.unwrap_or(measured_cpu),
            memory_mib: self.node.capacity.memory_mib.unwrap_or_else(measured_memory_mib),
        }
    }

    /// The agent's Unix socket for operators on this host.
    #[must_use]
    pub fn api_socket(&self) -> PathBuf {
        self.node.run_dir.join("api.sock")
    }
}

fn measured_memory_mib() -> u32 {
    let text = std::fs::read_to_string(Path::new("/proc/meminfo")).unwrap_or_default();
    let line = text.lines().find_map(|l| l.strip_prefix("MemTotal:"));
    let kib =
        line.and_then(|l| l.trim().trim_end_matches("kB").trim().parse::<u64>().ok()).unwrap_or_default();
    u32::try_from(kib / 1024).unwrap_or(u32::MAX)
}
