//! The `postgres` driver: a PostgreSQL server that is one instance of a promotable service.

mod databases;
mod file;
mod storage;

use std::collections::BTreeSet;
use std::net::IpAddr;

use serde::{Deserialize, Serialize};

pub use databases::{DatabaseEntry, Databases, MAX_DATABASES, alternate_role, extensions_marker};
pub use file::{Parameter, PgBackRestEntry, PostgresEntry, TlsEntry, TlsKey};
pub use storage::{CopySettings, Directories, PgBackRest};

use super::DriverTable;
use crate::id::{NodeName, SecretName};
use crate::promotion::Settings;
use crate::spec::file::TaskEntry;
use crate::spec::replication::check_data_path;
use crate::spec::validate::{MAX_PATH_BYTES, SpecError, wrong};
use crate::spec::{Enforcement, HostPath};

/// PostgreSQL's usual port.
pub const DEFAULT_PORT: u16 = 5432;
/// The usual operating system user, which is also the superuser of the database.
pub const DEFAULT_USER: &str = "postgres";
/// Earlier versions cannot change their primary without a restart.
pub const OLDEST_VERSION: u32 = 13;
/// As a line of `hba`, it stands for [`PostgresSpec::derived_hba`]. As [`LISTEN_ADDRESSES`], it stands for the node's addresses.
pub const DERIVED: &str = "auto";
/// The parameter with the addresses on which the server listens.
pub const LISTEN_ADDRESSES: &str = "listen_addresses";
/// The most parameters, and the most lines of `hba`.
const MAX_SETTINGS: usize = 256;
/// The longest value of a parameter, line of `hba`, or command.
const MAX_VALUE_BYTES: usize = 4096;
/// Parameters that the driver sets, because replication or failover depend on them.
pub const RESERVED_PARAMETERS: &[&str] = &[
    "archive_command",
    "archive_library",
    "config_file",
    "data_directory",
    "external_pid_file",
    "hba_file",
    "hot_standby",
    "include",
    "include_dir",
    "include_if_exists",
    "port",
    "primary_conninfo",
    "primary_slot_name",
    "promote_trigger_file",
    "recovery_min_apply_delay",
    "recovery_target",
    "recovery_target_action",
    "recovery_target_inclusive",
    "recovery_target_lsn",
    "recovery_target_name",
    "recovery_target_time",
    "recovery_target_timeline",
    "recovery_target_xid",
    "restart_after_crash",
    "restore_command",
    "synchronous_standby_names",
    "wal_log_hints",
    "wal_retrieve_retry_interval",
];

/// `[service.task.postgres]`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PostgresSpec {
    /// The location of the programs.
    pub programs: Programs,
    /// The data directory.
    pub data: String,
    /// The WAL directory and the tablespaces.
    #[serde(default)]
    pub directories: Directories,
    /// The TCP port.
    pub port: u16,
    /// The operating system user and database superuser; `None`: [`DEFAULT_USER`].
    pub user: Option<String>,
    /// The password of the replication role.
    pub password: SecretName,
    /// The password of the superuser.
    pub superuser_password: Option<SecretName>,
    /// The databases that the primary creates.
    #[serde(default, skip_serializing_if = "Databases::is_empty")]
    pub databases: Databases,
    /// The passwords of their [alternate roles](alternate_role), for those that have one.
    #[serde(default, skip_serializing_if = "Databases::is_empty")]
    pub alternate_passwords: Databases,
    /// The node whose existing data is the first copy.
    pub adopt: Option<NodeName>,
    /// Parameters and `pg_hba.conf`.
    pub settings: Settings,
    /// Files for TLS.
    pub tls: Option<Tls>,
    /// Instead of those files: the secret with the key of a CA, with which each instance signs its own certificate.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tls_authority: Option<SecretName>,
    /// `archive_command` and `restore_command`.
    pub archive: Option<(String, String)>,
    /// The number of old data directories to keep; `None`: all.
    pub keep_old_data: Option<u32>,
}

/// The directory of PostgreSQL's programs, which a host must have.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Programs {
    /// The major version, if the directory was derived from it.
    pub version: Option<u32>,
    directory: String,
    needs: [HostPath; 1],
}

impl Programs {
    /// `bin`, or else the directory of Debian's and Ubuntu's package for `version`.
    #[must_use]
    pub fn new(version: Option<u32>, bin: String) -> Self {
        let directory = version.map_or(bin, |version| format!("/usr/lib/postgresql/{version}/bin"));
        Self { version, needs: [HostPath::Exists(format!("{directory}/postgres"))], directory }
    }

    /// The directory.
    #[must_use]
    pub fn directory(&self) -> &str {
        &self.directory
    }
}

/// Paths on every host.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tls {
    /// The server's certificate.
    pub certificate: String,
    /// Its private key.
    pub key: String,
    /// The CA with which standbys verify the primary.
    pub ca: Option<String>,
}

fn is_one_line(text: &str) -> bool {
    text.len() <= MAX_VALUE_BYTES && !text.chars().any(|c| c.is_control() && c != '\t')
}

impl PostgresSpec {
    /// The secrets with the passwords of the roles of the declared databases.
    pub fn database_passwords(&self) -> impl Iterator<Item = &SecretName> {
        self.databases.values().chain(self.alternate_passwords.values())
    }

    /// Whether the server offers TLS, and replication requires it.
    #[must_use]
    pub fn has_tls(&self) -> bool {
        self.tls.is_some() || self.tls_authority.is_some()
    }

    /// The lines of `pg_hba.conf` that admit each declared role to its own database from these addresses.
    #[must_use]
    pub fn derived_hba(&self, addresses: &BTreeSet<IpAddr>) -> Vec<String> {
        let quoted = |name: &str| format!("\"{}\"", name.replace('"', "\"\""));
        let owners = &self.settings.owners;
        let alternates = self.alternate_passwords.keys().map(|database| alternate_role(database));
        let namesakes = self.databases.keys().filter(|database| !owners.contains_key(*database));
        let roles: Vec<String> = namesakes.cloned().chain(alternates).map(|role| quoted(&role)).collect();

        // With `samerole`, a role reaches only the database whose owner it is, or acts as.
        let mut logins = Vec::from_iter((!roles.is_empty()).then(|| format!("samerole {}", roles.join(","))));
        logins
            .extend(owners.iter().map(|(database, owner)| format!("{} {}", quoted(database), quoted(owner))));

        let kind = if self.has_tls() { "hostssl" } else { "host" };
        let mut lines = Vec::new();
        for address in addresses {
            let bits = if address.is_ipv4() { 32 } else { 128 };
            lines.extend(logins.iter().map(|login| format!("{kind} {login} {address}/{bits} scram-sha-256")));
        }
        lines
    }

    fn check_settings(&self, at: &str) -> Result<(), SpecError> {
        let Settings { parameters, hba, .. } = &self.settings;
        if parameters.len() > MAX_SETTINGS || hba.len() > MAX_SETTINGS {
            return Err(wrong(at, "has too many parameters or hba lines", "use at most 256 of each"));
        }
        let one_line = "use one line of at most 4096 bytes";
        for (name, value) in parameters {
            let is_name = (1..=128).contains(&name.len())
                && name.chars().all(|c| c.is_ascii_alphanumeric() || "_.".contains(c));
            let path = format!("{at}.parameters.{}", name.escape_debug());
            if !is_name {
                return Err(wrong(
                    path,
                    "is not a parameter name",
                    "use letters, digits, underscores and dots",
                ));
            } else if RESERVED_PARAMETERS.contains(&name.to_ascii_lowercase().as_str()) {
                let remedy =
                    "remove it; port, archive_command and restore_command are keys of the postgres table";
                return Err(wrong(path, "is set by Muster", remedy));
            } else if !is_one_line(value) {
                return Err(wrong(path, "is too long or contains a control character", one_line));
            }
        }
        let archive = self
            .archive
            .iter()
            .flat_map(|(archive, restore)| [("archive_command", archive), ("restore_command", restore)]);
        match hba
            .iter()
            .map(|line| ("hba", line))
            .chain(archive)
            .find(|(_, text)| !is_one_line(text) || text.trim().is_empty())
        {
            Some((key, _)) => Err(wrong(
                format!("{at}.{key}"),
                "is empty, too long or contains a control character",
                one_line,
            )),
            None => Ok(()),
        }
    }
}

impl DriverTable for PostgresSpec {
    fn name(&self) -> &'static str {
        "postgres"
    }

    fn enforcement(&self) -> Enforcement {
        Enforcement::Kernel
    }

    fn print(&self, task: &mut TaskEntry) {
        task.postgres = Some(self.into());
    }

    fn check(&self, at: &str) -> Result<(), SpecError> {
        if let Some(version) =
            self.programs.version.filter(|version| !(OLDEST_VERSION..100).contains(version))
        {
            return Err(wrong(
                format!("{at}.version"),
                format!("{version} is not supported"),
                "use a major version from 13 on",
            ));
        }
        if self.tls.is_some() && self.tls_authority.is_some() {
            return Err(wrong(format!("{at}.tls"), "has both files and authority", "keep one of them"));
        }
        if self.port == 0 {
            return Err(wrong(format!("{at}.port"), "is 0", "use 1 to 65535"));
        }
        let is_user = |user: &str| {
            (1..=32).contains(&user.len())
                && user.chars().all(|c| c.is_ascii_alphanumeric() || "_-.".contains(c))
        };
        if self.user.as_deref().is_some_and(|user| !is_user(user) || ["root", "0"].contains(&user)) {
            return Err(wrong(
                format!("{at}.user"),
                "cannot run PostgreSQL",
                "use the name of an unprivileged user",
            ));
        }
        let tls = self.tls.iter().flat_map(|tls| {
            [
                ("tls.certificate", Some(&tls.certificate)),
                ("tls.key", Some(&tls.key)),
                ("tls.ca", tls.ca.as_ref()),
            ]
        });
        for (key, path) in tls.chain([("bin", Some(&self.programs.directory))]) {
            if path.is_some_and(|path| {
                !path.starts_with('/') || path.len() > MAX_PATH_BYTES || !is_one_line(path)
            }) {
                return Err(wrong(
                    format!("{at}.{key}"),
                    "is not an absolute path",
                    "write it as \"/path/to/file\"",
                ));
            }
        }
        check_data_path(at, &self.data)?;
        self.check_directories(at)?;
        self.check_copy(at)?;
        databases::check(self, at)?;
        self.check_settings(at)
    }

    fn warning(&self, at: &str) -> Option<String> {
        let weakens = |(name, value): &(&String, &String)| match name.to_ascii_lowercase().as_str() {
            "synchronous_commit" => !["on", "true", "remote_apply"].contains(&value.as_str()),
            "fsync" | "full_page_writes" => !["on", "true"].contains(&value.as_str()),
            _ => false,
        };
        if let Some((name, value)) = self.settings.parameters.iter().find(weakens) {
            return Some(format!(
                "{at}.parameters.{name}: with the value {value:?}, a failure can lose acknowledged commits"
            ));
        }
        if self.settings.hba == [DERIVED] && self.databases.is_empty() {
            return Some(format!(
                "{at}.databases: is empty, so clients can connect only through the Unix socket; declare a database, or add lines to hba"
            ));
        }
        self.settings.hba.is_empty().then(|| {
            format!("{at}.hba: is empty, so clients can connect only through the Unix socket; add a line such as \"host all all 10.0.0.0/24 scram-sha-256\"")
        }).or_else(|| databases::hba_warning(self, at))
    }

    fn needs(&self) -> &[HostPath] {
        &self.programs.needs
    }

    fn secrets(&self) -> Vec<&SecretName> {
        std::iter::once(&self.password)
            .chain(&self.superuser_password)
            .chain(&self.tls_authority)
            .chain(self.database_passwords())
            .collect()
    }
}
