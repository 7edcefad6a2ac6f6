//! The `claim` driver: points an address at this host through the API of a cloud or of a DNS server.

use std::collections::BTreeMap;
use std::time::Duration;

use super::DriverTable;
use super::exec::file::{env_entries, split_env};
use super::exec::{MAX_EXEC_BYTES, check_variables};
use crate::id::{NodeName, SecretName};
use crate::spec::duration::Time;
use crate::spec::file::print::unless;
use crate::spec::file::read::missing;
use crate::spec::file::table::table;
use crate::spec::file::{EnvEntry, TaskEntry};
use crate::spec::validate::{SpecError, wrong};
use crate::spec::{Enforcement, HealthSpec, HostPath, Mode, Restart, TaskSpec};

/// The variable in which a provider gets this host's entry of [`ClaimSpec::hosts`].
pub const HOST_ID: &str = "HOST_ID";
/// The default of both time limits. One call of an AWS provider starts the AWS CLI up to three times.
pub const DEFAULT_LIMIT: Duration = Duration::from_secs(30);
/// The maximum of both. It is below the default start timeout, so a failing API never fails the task.
const MAX_LIMIT: Duration = Duration::from_secs(240);
/// The longest path of a provider, and the longest ID of a host.
const MAX_TEXT_BYTES: usize = 1024;

/// A provider that is part of Muster.
#[derive(Debug)]
pub struct BuiltIn {
    /// Its name in service files.
    pub name: &'static str,
    /// The programs that it runs.
    programs: &'static [&'static str],
    /// The variables that it cannot work without.
    variables: &'static [&'static str],
}

/// The providers that are part of Muster. Their scripts are in `deploy/providers/`.
pub const BUILT_IN: [BuiltIn; 4] = [
    BuiltIn { name: "aws-eip", programs: &["aws"], variables: &["ALLOCATION_ID"] },
    BuiltIn { name: "aws-route", programs: &["aws"], variables: &["ROUTE_TABLE_ID", "DESTINATION"] },
    BuiltIn { name: "hetzner", programs: &["curl", "jq"], variables: &["FLOATING_IP", "HCLOUD_TOKEN"] },
    BuiltIn {
        name: "nsupdate",
        programs: &["dig", "nsupdate"],
        variables: &["DNS_SERVER", "DNS_NAME", "TSIG_KEY", HOST_ID],
    },
];

/// An address that a provider's API points at the host of the task.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClaimSpec {
    provider: String,
    env: BTreeMap<String, String>,
    /// Variables whose values are secrets.
    pub secrets: BTreeMap<String, SecretName>,
    /// The provider's ID of each node's host.
    pub hosts: BTreeMap<NodeName, String>,
    /// A call of the provider is killed after this time.
    pub call_timeout: Duration,
    /// The task counts as up after this time even if the address is not confirmed.
    pub start_wait: Duration,
    needs: Vec<HostPath>,
}

table!(
    /// The `claim` driver, which moves an address through an API.
    ClaimEntry, "claim" {
        /// `hetzner`, `aws-eip`, `aws-route`, `nsupdate`, or the absolute path of your own program. Required.
        provider: Option<String>,
        /// The time limit of one call of the provider, at most `4m`. Default: `30s`.
        call_timeout: Option<Time>,
        /// The longest time for which the start waits for the address, at most `4m`. Default: `30s`.
        start_wait: Option<Time>,
        /// The environment variables of the provider: strings, or `{ secret = "NAME" }`.
        env: BTreeMap<String, EnvEntry>,
        /// The provider's ID of each host, by node name.
        hosts: BTreeMap<NodeName, String>,
    }
);

impl ClaimEntry {
    /// Converts the table at `path`.
    pub(in crate::spec) fn read(self, path: &str) -> Result<ClaimSpec, SpecError> {
        let absent = || missing(format!("{path}.provider"), "add a provider, such as provider = \"hetzner\"");
        let (env, secrets) = split_env(self.env, path)?;
        Ok(ClaimSpec::new(self.provider.ok_or_else(absent)?, env).with(
            secrets,
            self.hosts,
            [self.call_timeout, self.start_wait].map(|time| time.map_or(DEFAULT_LIMIT, |time| time.0)),
        ))
    }
}

fn built_in(provider: &str) -> Option<&'static BuiltIn> {
    BUILT_IN.iter().find(|known| known.name == provider)
}

impl ClaimSpec {
    /// A claim with defaults for all other keys. `provider` is a built-in name or an absolute path.
    #[must_use]
    pub fn new(provider: String, env: BTreeMap<String, String>) -> Self {
        let needs = match built_in(&provider) {
            // Hosts look for programs only in the default PATH.
            Some(_) if env.contains_key("PATH") => Vec::new(),
            Some(known) => known.programs.iter().map(|name| HostPath::Exists((*name).to_owned())).collect(),
            None => vec![HostPath::Exists(provider.clone())],
        };
        let secrets = BTreeMap::new();
        let hosts = BTreeMap::new();
        Self { provider, env, secrets, hosts, call_timeout: DEFAULT_LIMIT, start_wait: DEFAULT_LIMIT, needs }
    }

    /// Sets the other keys.
    #[must_use]
    pub fn with(
        self,
        secrets: BTreeMap<String, SecretName>,
        hosts: BTreeMap<NodeName, String>,
        [call_timeout, start_wait]: [Duration; 2],
    ) -> Self {
        Self { secrets, hosts, call_timeout, start_wait, ..self }
    }

    /// The name of a built-in provider, or the absolute path of a program.
    #[must_use]
    pub fn provider(&self) -> &str {
        &self.provider
    }

    /// The variables whose values are in the service file.
    #[must_use]
    pub fn env(&self) -> &BTreeMap<String, String> {
        &self.env
    }

    fn has_variable(&self, name: &str) -> bool {
        self.env.contains_key(name) || self.secrets.contains_key(name)
    }

    fn check_hosts(&self, at: &str) -> Result<(), SpecError> {
        let is_id = |id: &str| {
            (1..=MAX_TEXT_BYTES).contains(&id.len()) && id.bytes().all(|byte| byte.is_ascii_graphic())
        };
        if let Some((node, _)) = self.hosts.iter().find(|(_, id)| !is_id(id)) {
            let remedy = "use 1 to 1024 printable ASCII characters without spaces";
            return Err(wrong(format!("{at}.hosts.{node}"), "is not a valid ID", remedy));
        }
        if !self.hosts.is_empty() && self.has_variable(HOST_ID) {
            return Err(wrong(format!("{at}.env.{HOST_ID}"), "is also set by hosts", "remove one of them"));
        }
        Ok(())
    }
}

impl DriverTable for ClaimSpec {
    fn name(&self) -> &'static str {
        "claim"
    }

    fn enforcement(&self) -> Enforcement {
        Enforcement::Kernel
    }

    fn print(&self, task: &mut TaskEntry) {
        task.claim = Some(ClaimEntry {
            provider: Some(self.provider.clone()),
            call_timeout: unless(self.call_timeout, &DEFAULT_LIMIT).map(Time),
            start_wait: unless(self.start_wait, &DEFAULT_LIMIT).map(Time),
            env: env_entries(&self.env, &self.secrets),
            hosts: self.hosts.clone(),
        });
    }

    fn check(&self, at: &str) -> Result<(), SpecError> {
        let provider = &self.provider;
        let is_path = provider.starts_with('/') && provider.len() <= MAX_TEXT_BYTES;
        if built_in(provider).is_none() && (!is_path || provider.contains(char::is_control)) {
            return Err(wrong(
                format!("{at}.provider"),
                format!("'{}' is not a provider", provider.escape_debug()),
                "use aws-eip, aws-route, hetzner, nsupdate, or the absolute path of a program",
            ));
        }
        let texts = || self.env.keys().chain(self.env.values()).chain(self.secrets.keys());
        if texts().map(String::len).sum::<usize>() > MAX_EXEC_BYTES || texts().any(|it| it.contains('\0')) {
            let problem = "is longer than 64 KiB or contains a NUL character";
            return Err(wrong(format!("{at}.env"), problem, "use a file on the hosts"));
        }
        check_variables(&self.env, &self.secrets, &format!("{at}.env"))?;
        for (key, time) in [("call_timeout", self.call_timeout), ("start_wait", self.start_wait)] {
            if time.is_zero() || time > MAX_LIMIT {
                return Err(wrong(format!("{at}.{key}"), "is out of range", "use 10ms to 4m"));
            }
        }
        self.check_hosts(at)
    }

    fn check_use(&self, at: &str, task: &TaskSpec, mode: Mode) -> Result<(), SpecError> {
        if !mode.is_exclusive() {
            let problem = "requires an exclusive service: an address points at one host at a time";
            return Err(wrong(
                at,
                problem,
                "use mode = \"exclusive\", or only = \"primary\" in a promotable service",
            ));
        }
        if task.restart != Restart::Always {
            return Err(wrong(at, "watches the address continuously", "remove once and restart"));
        }
        if task.health.is_some() {
            let problem = "has no health check: a failing API must not move the instance";
            return Err(wrong(at, problem, "remove the task's health table"));
        }
        if !task.files.is_empty() {
            return Err(wrong(
                at,
                "has no files",
                "pass settings in env, or move the files to an earlier task",
            ));
        }
        Ok(())
    }

    fn lint_errors(&self, at: &str) -> Result<(), SpecError> {
        let required = built_in(&self.provider).map_or(&[][..], |known| known.variables);
        let is_set = |name: &str| self.has_variable(name) || (name == HOST_ID && !self.hosts.is_empty());
        let problem = || format!("is missing, and the provider {} requires it", self.provider);
        match required.iter().copied().find(|name| !is_set(name)) {
            None => Ok(()),
            Some(HOST_ID) => Err(wrong(
                format!("{at}.hosts"),
                problem(),
                "add each node: hosts = { n1 = \"203.0.113.1\" }",
            )),
            Some(name) => {
                Err(wrong(format!("{at}.env.{name}"), problem(), "see docs/how-to/cloud-addresses.md"))
            }
        }
    }

    fn needs(&self) -> &[HostPath] {
        &self.needs
    }

    fn own_check(&self) -> Option<&'static HealthSpec> {
        Some(&super::IS_READY)
    }

    fn secrets(&self) -> Vec<&SecretName> {
        self.secrets.values().collect()
    }
}
