//! Settings of a container that are passed to its engine: privileges, kernel parameters, limits and names.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::str::FromStr;

use serde::de::{self, Deserialize, Deserializer};
use serde::{Serialize, Serializer};

use super::Attachment;
use crate::spec::validate::{SpecError, wrong};

/// The maximum number of entries of each setting.
pub const MAX_OPTION_ENTRIES: usize = 64;
/// The maximum length of one entry.
const MAX_ENTRY_BYTES: usize = 4096;
/// Labels with this prefix identify Muster's containers.
const OWN_LABELS: &str = "muster.";
/// The resource limits that both engines know.
const ULIMITS: [&str; 15] = [
    "core",
    "cpu",
    "data",
    "fsize",
    "locks",
    "memlock",
    "msgqueue",
    "nice",
    "nofile",
    "nproc",
    "rss",
    "rtprio",
    "rttime",
    "sigpending",
    "stack",
];
/// The prefixes of the kernel parameters that belong to a container's namespaces.
const NAMESPACED_SYSCTLS: [&str; 6] =
    ["net.", "fs.mqueue.", "kernel.msg", "kernel.sem", "kernel.shm", "kernel.domainname"];

/// The settings.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ContainerOptions {
    /// Capabilities in addition to the engine's default, without `CAP_`.
    pub cap_add: BTreeSet<String>,
    /// Capabilities to remove, without `CAP_`.
    pub cap_drop: BTreeSet<String>,
    /// Whether set-user-ID programs gain no privileges.
    pub no_new_privileges: bool,
    /// Whether the root file system is read-only.
    pub read_only: bool,
    /// `PATH` or `PATH:OPTIONS`.
    pub tmpfs: Vec<String>,
    /// `PATH`, `HOST_PATH:PATH` or `HOST_PATH:PATH:PERMISSIONS`.
    pub devices: Vec<String>,
    /// The size of `/dev/shm`.
    pub shm_size_bytes: Option<u64>,
    /// The maximum number of processes and threads.
    pub pids_max: Option<u32>,
    /// Further host names by which the other containers of the instance reach it.
    pub aliases: BTreeSet<String>,
    /// Kernel parameters.
    pub sysctls: BTreeMap<String, String>,
    /// Resource limits.
    pub ulimits: BTreeMap<String, Ulimit>,
    /// Labels of the container in its engine.
    pub labels: BTreeMap<String, String>,
    /// The networks of the instance on which it has its own address.
    pub networks: BTreeMap<String, Attachment>,
    /// Its own host name.
    pub hostname: Option<String>,
    /// Entries of its hosts file: `NAME:ADDRESS`.
    pub extra_hosts: Vec<String>,
    /// The names at which it reaches other services.
    pub links: Vec<super::Link>,
    /// The addresses of its name servers.
    pub dns: Vec<String>,
    /// The PID namespace that it runs in.
    pub pid_namespace: PidNamespace,
}

/// The PID namespace of a container.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, serde::Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PidNamespace {
    /// [`Self::Nested`] if the image starts an init system and the kernel supports it, and [`Self::Task`] otherwise.
    #[default]
    Auto,
    /// The task's. The main process is not PID 1.
    Task,
    /// A new one inside the task's. The main process is PID 1.
    Nested,
    /// A new one outside the task's. The main process is PID 1, and the kernel does not kill it with the task.
    Engine,
}

/// A resource limit. `None` is unlimited.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ulimit {
    /// The limit in effect.
    pub soft: Option<u64>,
    /// The highest value to which a process can raise it.
    pub hard: Option<u64>,
}

impl FromStr for Ulimit {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let one = |part: &str| match part {
            "unlimited" | "-1" => Ok(None),
            number => {
                number.parse::<i64>().ok().and_then(|n| u64::try_from(n).ok()).map(Some).ok_or_else(|| {
                    format!("{text:?} is not a limit: use a number, \"unlimited\" or \"SOFT:HARD\"")
                })
            }
        };
        let (soft, hard) = text.split_once(':').unwrap_or((text, text));
        Ok(Self { soft: one(soft)?, hard: one(hard)? })
    }
}

impl fmt::Display for Ulimit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let one = |limit: Option<u64>| limit.map_or_else(|| "unlimited".to_owned(), |n| n.to_string());
        if self.soft == self.hard {
            f.write_str(&one(self.soft))
        } else {
            write!(f, "{}:{}", one(self.soft), one(self.hard))
        }
    }
}

impl Serialize for Ulimit {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for Ulimit {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Value;
        impl de::Visitor<'_> for Value {
            type Value = Ulimit;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a number, \"unlimited\" or \"SOFT:HARD\"")
            }

            fn visit_str<E: de::Error>(self, text: &str) -> Result<Ulimit, E> {
                text.parse().map_err(E::custom)
            }

            fn visit_i64<E: de::Error>(self, number: i64) -> Result<Ulimit, E> {
                self.visit_str(&number.to_string())
            }

            fn visit_u64<E: de::Error>(self, number: u64) -> Result<Ulimit, E> {
                self.visit_str(&number.to_string())
            }
        }
        deserializer.deserialize_any(Value)
    }
}

/// A capability in the form in which it is stored: upper case, without `CAP_`.
#[must_use]
pub fn capability(name: &str) -> String {
    name.to_ascii_uppercase().trim_start_matches("CAP_").to_owned()
}

/// Splits an entry of `devices` into the path on the host, the path in the container, and the permissions.
#[must_use]
pub fn device_parts(device: &str) -> (&str, &str, &str) {
    match device.split_once(':') {
        None => (device, device, "rwm"),
        Some((host, rest)) => match rest.split_once(':') {
            Some((inside, permissions)) => (host, inside, permissions),
            None if rest.starts_with('/') => (host, rest, "rwm"),
            None => (host, host, rest),
        },
    }
}

impl ContainerOptions {
    /// The first of the keys for name resolution that is set. They need a network namespace of the container's own.
    #[must_use]
    pub fn name_key(&self) -> Option<&'static str> {
        let keys = [
            ("hostname", self.hostname.is_some()),
            ("extra_hosts", !self.extra_hosts.is_empty()),
            ("dns", !self.dns.is_empty()),
            ("links", !self.links.is_empty()),
        ];
        keys.into_iter().find_map(|(key, is_set)| is_set.then_some(key))
    }

    /// Checks the settings of a container; `network` is its key of that name.
    ///
    /// # Errors
    /// The first setting that is wrong.
    pub fn check(&self, at: &str, network: Option<&str>) -> Result<(), SpecError> {
        let each = |key: &str, entries: Vec<&String>, is_valid: &dyn Fn(&str) -> bool, remedy| {
            let path = format!("{at}.{key}");
            if entries.len() > MAX_OPTION_ENTRIES {
                return Err(wrong(path, format!("has {} entries", entries.len()), "declare at most 64"));
            }
            let is_bad =
                |text: &&String| text.len() > MAX_ENTRY_BYTES || text.contains('\0') || !is_valid(text);
            entries
                .into_iter()
                .find(is_bad)
                .map_or(Ok(()), |bad| Err(wrong(path, format!("{bad:?} is not valid"), remedy)))
        };
        let is_capability =
            |name: &str| !name.is_empty() && name.bytes().all(|b| b.is_ascii_uppercase() || b == b'_');
        for (key, names) in [("cap_add", &self.cap_add), ("cap_drop", &self.cap_drop)] {
            each(
                key,
                names.iter().collect(),
                &is_capability,
                "use a name such as \"NET_ADMIN\", or \"ALL\"",
            )?;
        }
        let is_tmpfs = |entry: &str| entry.starts_with('/') && entry.split(':').next() != Some("/");
        each("tmpfs", self.tmpfs.iter().collect(), &is_tmpfs, "write it as \"/tmp\" or \"/tmp:size=64m\"")?;
        each(
            "devices",
            self.devices.iter().collect(),
            &is_device,
            "write it as \"/dev/net/tun\" or \"/dev/sda:/dev/disk:r\"",
        )?;
        each(
            "aliases",
            self.aliases.iter().collect(),
            &is_host_name,
            "use letters, digits, '.', '_' and '-'",
        )?;
        let is_sysctl = |name: &str| {
            NAMESPACED_SYSCTLS.iter().any(|prefix| name.starts_with(prefix))
                && !(name.starts_with("net.") && network == Some("host"))
        };
        let remedy = "set it on the host: a container can set only net.* (in its own network), fs.mqueue.* and System V IPC parameters";
        each("sysctls", self.sysctls.keys().collect(), &is_sysctl, remedy)?;
        let remedy = "use a name such as nofile, nproc or memlock";
        each("ulimits", self.ulimits.keys().collect(), &|name| ULIMITS.contains(&name), remedy)?;
        let is_label = |name: &str| !name.is_empty() && !name.starts_with(OWN_LABELS);
        each(
            "labels",
            self.labels.keys().collect(),
            &is_label,
            "use a name that does not start with \"muster.\"",
        )?;
        for (key, values) in [("sysctls", &self.sysctls), ("labels", &self.labels)] {
            each(key, values.values().collect(), &|_| true, "use at most 4096 bytes")?;
        }
        let is_inverted = |limit: &Ulimit| limit.soft.unwrap_or(u64::MAX) > limit.hard.unwrap_or(u64::MAX);
        if let Some((name, _)) = self.ulimits.iter().find(|(_, limit)| is_inverted(limit)) {
            return Err(wrong(
                format!("{at}.ulimits.{name}"),
                "the soft limit exceeds the hard limit",
                "write \"SOFT:HARD\"",
            ));
        }
        let zero = [("pids_max", self.pids_max == Some(0)), ("shm_size", self.shm_size_bytes == Some(0))];
        match zero.into_iter().find(|(_, is_zero)| *is_zero) {
            Some((key, _)) => Err(wrong(format!("{at}.{key}"), "is 0", "use a larger value, or remove it")),
            None => Ok(()),
        }
    }
}

fn is_device(device: &str) -> bool {
    let (host, inside, permissions) = device_parts(device);
    host.starts_with('/')
        && inside.starts_with('/')
        && (1..=3).contains(&permissions.len())
        && permissions.bytes().all(|byte| b"rwm".contains(&byte))
}

pub(super) fn is_host_name(name: &str) -> bool {
    name.len() <= 253
        && name.starts_with(|first: char| first.is_ascii_alphanumeric())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte))
}
