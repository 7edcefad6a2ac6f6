//! `[service.task.postgres]` in a service file.

use std::collections::BTreeMap;
use std::fmt;

use schemars::{Schema, SchemaGenerator};
use serde::{Deserialize, Deserializer, Serialize, de};

use super::databases::{self, DatabaseEntry};
use super::{CopySettings, DEFAULT_PORT, Directories, PgBackRest, PostgresSpec, Programs, Tls};
use crate::id::{NodeName, SecretName};
use crate::promotion::Settings;
use crate::spec::file::print::unless;
use crate::spec::file::read::missing;
use crate::spec::file::schema::KeyValue;
use crate::spec::file::table::{SwitchOrTable, switch_or_table, table};
use crate::spec::file::{SecretEntry, Size};
use crate::spec::validate::{SpecError, wrong};

table!(
    /// The `postgres` driver, which runs a replicated PostgreSQL server.
    PostgresEntry, "postgres" {
        /// The major version of Debian's or Ubuntu's package. Default: the newest one that is installed at the first `apply`.
        version: Option<u32>,
        /// The directory of `postgres`, `initdb` and the other programs. Set either this or `version`.
        bin: Option<String>,
        /// The data directory. `user` must own its parent. Default: `/var/lib/postgresql/SERVICE`.
        data: Option<String>,
        /// An existing directory for the WAL. Default: the WAL is in the data directory.
        wal: Option<String>,
        /// The directories that tablespaces may use; at most 16.
        tablespaces: Vec<String>,
        /// The TCP port of the server. Default: 5432.
        port: Option<u16>,
        /// The operating system user, who is also the superuser of the database. Default: `postgres`.
        user: Option<String>,
        /// The secret with the password of the role `muster_replication`. Default: the generated secret `SERVICE-replication`.
        password: Option<SecretEntry>,
        /// The secret with the password of the superuser. Default: no password.
        superuser_password: Option<SecretEntry>,
        /// The node whose existing data is the first copy. Default: start with an empty database.
        adopt: Option<NodeName>,
        /// Lines of `pg_hba.conf`; at most 256. The line `auto` admits the declared roles from the cluster's hosts.
        hba: Vec<String>,
        /// The command that archives a WAL file. It requires `restore_command`.
        archive_command: Option<String>,
        /// The command that fetches a WAL file from the archive. It requires `archive_command`.
        restore_command: Option<String>,
        /// The number of replaced or rewound data directories to keep. Default: all.
        keep_old_data: Option<u32>,
        /// The most bytes per second that a copy reads from the primary, from `32K` to `1G`. Default: no limit.
        copy_rate: Option<Size>,
        /// The pgBackRest repository from which standbys are restored. Default: they are copied from the primary.
        pgbackrest: Option<PgBackRestEntry>,
        /// `true` turns on TLS with certificates that Muster issues and renews. A table names your own files. Default: no TLS.
        tls: Option<TlsKey>,
        /// The databases to create, each with the role that owns it; at most 32. Muster never drops one.
        databases: BTreeMap<String, DatabaseEntry>,
        /// Server parameters, as in `postgresql.conf`; at most 256.
        parameters: BTreeMap<String, Parameter>,
    }
);

table!(
    /// The TLS files of a PostgreSQL server, or the CA that issues them.
    TlsEntry, "tls" {
        /// The path of the server's certificate on each host.
        certificate: Option<String>,
        /// The path of the server's private key on each host. It is required with `certificate`.
        key: Option<String>,
        /// The path of the CA certificate with which standbys verify the primary. Default: it is not verified.
        ca: Option<String>,
        /// Instead of the files: the secret with the ECDSA P-256 key of the CA. `tls = true` generates the secret `SERVICE-tls`.
        authority: Option<SecretEntry>,
    }
);

/// The value of the key `tls`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(untagged)]
pub enum TlsKey {
    /// The short form. Reading a file replaces `true` by a table with `authority`.
    Enabled(bool),
    Table(TlsEntry),
}

impl TlsKey {
    pub(in crate::spec) fn issued_by(secret: SecretName) -> Self {
        Self::Table(TlsEntry { authority: Some(SecretEntry { secret: Some(secret) }), ..TlsEntry::default() })
    }

    /// Returns the files, and the secret of the CA.
    fn read(self, at: &str) -> Result<(Option<Tls>, Option<SecretName>), SpecError> {
        let Self::Table(TlsEntry { certificate, key, ca, authority }) = self else { return Ok((None, None)) };
        let authority = authority.and_then(|entry| entry.secret);
        match (certificate, key, authority) {
            (Some(certificate), Some(key), authority) => Ok((Some(Tls { certificate, key, ca }), authority)),
            (None, None, Some(authority)) if ca.is_none() => Ok((None, Some(authority))),
            _ => Err(wrong(
                format!("{at}.tls"),
                "is incomplete",
                "add certificate and key, or write tls = true",
            )),
        }
    }

    fn of(spec: &PostgresSpec) -> Option<Self> {
        let Some(Tls { certificate, key, ca }) = spec.tls.clone() else {
            return spec.tls_authority.clone().map(Self::issued_by);
        };
        Some(Self::Table(TlsEntry { certificate: Some(certificate), key: Some(key), ca, authority: None }))
    }
}

impl<'de> Deserialize<'de> for TlsKey {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Ok(match switch_or_table(deserializer, "true, or a table with certificate and key")? {
            SwitchOrTable::Switch(is_enabled) => Self::Enabled(is_enabled),
            SwitchOrTable::Table(entry) => Self::Table(entry),
        })
    }
}

table!(
    /// A pgBackRest repository.
    PgBackRestEntry, "pgbackrest" {
        /// The name of the stanza. Required.
        stanza: Option<String>,
        /// The path of the configuration file. Default: pgBackRest's own.
        config: Option<String>,
    }
);

impl PgBackRestEntry {
    fn read(self, at: &str) -> Result<PgBackRest, SpecError> {
        let absent = || missing(format!("{at}.pgbackrest.stanza"), "add stanza = \"NAME\"");
        Ok(PgBackRest { stanza: self.stanza.ok_or_else(absent)?, config: self.config })
    }
}

impl PostgresEntry {
    pub(in crate::spec) fn read(self, at: &str) -> Result<PostgresSpec, SpecError> {
        let programs = match (self.version, self.bin) {
            (Some(_), Some(_)) => return Err(wrong(at, "has both version and bin", "keep one of them")),
            (None, None) => {
                return Err(missing(
                    format!("{at}.version"),
                    "add version = 15, or bin = \"/opt/postgresql/bin\"",
                ));
            }
            (version, bin) => Programs::new(version, bin.unwrap_or_default()),
        };
        let secret = |key: &str, entry: Option<SecretEntry>| {
            let remedy = "create a secret with 'musterctl secret create', and write { secret = \"NAME\" }";
            entry.and_then(|entry| entry.secret).ok_or_else(|| missing(format!("{at}.{key}"), remedy))
        };
        let (tls, tls_authority) = self.tls.map_or(Ok((None, None)), |tls| tls.read(at))?;
        if self.archive_command.is_some() != self.restore_command.is_some() {
            return Err(wrong(
                at,
                "has only one of archive_command and restore_command",
                "add the other one",
            ));
        }
        let parameters = self.parameters.into_iter().map(|(name, value)| (name, value.0)).collect();
        let pgbackrest = self.pgbackrest.map(|entry| entry.read(at)).transpose()?;
        let copy = CopySettings { rate: self.copy_rate.map(|size| size.0), pgbackrest };
        let extensions = databases::read_extensions(&self.databases);
        let owners = databases::read_owners(&self.databases);
        let (databases, alternate_passwords) = databases::read(self.databases, at)?;
        Ok(PostgresSpec {
            programs,
            data: self
                .data
                .ok_or_else(|| missing(format!("{at}.data"), "add data = \"/var/lib/postgresql/15/NAME\""))?,
            directories: Directories { wal: self.wal, tablespaces: self.tablespaces },
            port: self.port.unwrap_or(DEFAULT_PORT),
            user: self.user,
            password: secret("password", self.password)?,
            superuser_password: self
                .superuser_password
                .map(|entry| secret("superuser_password", Some(entry)))
                .transpose()?,
            databases,
            alternate_passwords,
            adopt: self.adopt,
            settings: Settings { parameters, hba: self.hba, copy, extensions, owners },
            tls,
            tls_authority,
            archive: self.archive_command.zip(self.restore_command),
            keep_old_data: self.keep_old_data,
        })
    }
}

impl From<&PostgresSpec> for PostgresEntry {
    fn from(spec: &PostgresSpec) -> Self {
        let secret = |name: &SecretName| SecretEntry { secret: Some(name.clone()) };
        let (archive_command, restore_command) = spec.archive.clone().unzip();
        let parameters = spec.settings.parameters.iter();
        Self {
            version: spec.programs.version,
            bin: spec.programs.version.is_none().then(|| spec.programs.directory().to_owned()),
            data: Some(spec.data.clone()),
            wal: spec.directories.wal.clone(),
            tablespaces: spec.directories.tablespaces.clone(),
            port: unless(spec.port, &DEFAULT_PORT),
            user: spec.user.clone(),
            password: Some(secret(&spec.password)),
            superuser_password: spec.superuser_password.as_ref().map(secret),
            databases: databases::print(spec),
            adopt: spec.adopt.clone(),
            hba: spec.settings.hba.clone(),
            archive_command,
            restore_command,
            keep_old_data: spec.keep_old_data,
            copy_rate: spec.settings.copy.rate.map(Size),
            pgbackrest: spec
                .settings
                .copy
                .pgbackrest
                .clone()
                .map(|PgBackRest { stanza, config }| PgBackRestEntry { stanza: Some(stanza), config }),
            tls: TlsKey::of(spec),
            parameters: parameters.map(|(name, value)| (name.clone(), Parameter(value.clone()))).collect(),
        }
    }
}

/// The value of a server parameter as text. A file may also give a number or a Boolean.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Parameter(pub String);

impl<'de> Deserialize<'de> for Parameter {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(ParameterVisitor).map(Self)
    }
}

impl KeyValue for Parameter {
    fn schema(generator: &mut SchemaGenerator) -> Schema {
        String::schema(generator)
    }
}

struct ParameterVisitor;

impl de::Visitor<'_> for ParameterVisitor {
    type Value = String;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a string, a number or a Boolean")
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<String, E> {
        Ok(text.to_owned())
    }

    fn visit_bool<E: de::Error>(self, value: bool) -> Result<String, E> {
        Ok(if value { "on" } else { "off" }.to_owned())
    }

    fn visit_i64<E: de::Error>(self, number: i64) -> Result<String, E> {
        Ok(number.to_string())
    }

    fn visit_u64<E: de::Error>(self, number: u64) -> Result<String, E> {
        Ok(number.to_string())
    }

    fn visit_f64<E: de::Error>(self, number: f64) -> Result<String, E> {
        Ok(number.to_string())
    }
}
