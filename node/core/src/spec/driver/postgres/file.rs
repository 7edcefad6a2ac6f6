//! `[service.task.postgres]` in a service file.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Deserializer, Serialize, de};

use super::{DEFAULT_PORT, PostgresSpec, Programs, Tls};
use crate::id::{NodeName, SecretName};
use crate::promotion::Settings;
use crate::spec::file::SecretEntry;
use crate::spec::file::print::unless;
use crate::spec::file::read::missing;
use crate::spec::file::table::table;
use crate::spec::validate::{SpecError, wrong};

table!(
    /// `[service.task.postgres]`.
    PostgresEntry, "postgres" {
        /// The major version of Debian's or Ubuntu's package. Either this or `bin` is required.
        version: Option<u32>,
        /// The directory of the programs.
        bin: Option<String>,
        /// Required.
        data: Option<String>,
        /// Default: 5432.
        port: Option<u16>,
        /// Default: postgres.
        user: Option<String>,
        /// Required: the password of the replication role.
        password: Option<SecretEntry>,
        /// Default: the superuser has no password.
        superuser_password: Option<SecretEntry>,
        /// Default: start with an empty database.
        adopt: Option<NodeName>,
        /// Lines of `pg_hba.conf`.
        hba: Vec<String>,
        /// Requires `restore_command`.
        archive_command: Option<String>,
        /// Requires `archive_command`.
        restore_command: Option<String>,
        /// Default: all.
        keep_old_data: Option<u32>,
        /// Default: no TLS.
        tls: Option<TlsEntry>,
        /// Server parameters.
        parameters: BTreeMap<String, Parameter>,
    }
);

table!(
    /// `[service.task.postgres.tls]`.
    TlsEntry, "tls" {
        /// Required.
        certificate: Option<String>,
        /// Required.
        key: Option<String>,
        /// Default: replication is encrypted, but the primary is not verified.
        ca: Option<String>,
    }
);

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
        let tls = self.tls.map(|tls| {
            let (certificate, key) = tls
                .certificate
                .zip(tls.key)
                .ok_or_else(|| wrong(format!("{at}.tls"), "is incomplete", "add certificate and key"))?;
            Ok(Tls { certificate, key, ca: tls.ca })
        });
        if self.archive_command.is_some() != self.restore_command.is_some() {
            return Err(wrong(
                at,
                "has only one of archive_command and restore_command",
                "add the other one",
            ));
        }
        let parameters = self.parameters.into_iter().map(|(name, value)| (name, value.0)).collect();
        Ok(PostgresSpec {
            programs,
            data: self
                .data
                .ok_or_else(|| missing(format!("{at}.data"), "add data = \"/var/lib/postgresql/15/NAME\""))?,
            port: self.port.unwrap_or(DEFAULT_PORT),
            user: self.user,
            password: secret("password", self.password)?,
            superuser_password: self
                .superuser_password
                .map(|entry| secret("superuser_password", Some(entry)))
                .transpose()?,
            adopt: self.adopt,
            settings: Settings { parameters, hba: self.hba },
            tls: tls.transpose()?,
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
            port: unless(spec.port, &DEFAULT_PORT),
            user: spec.user.clone(),
            password: Some(secret(&spec.password)),
            superuser_password: spec.superuser_password.as_ref().map(secret),
            adopt: spec.adopt.clone(),
            hba: spec.settings.hba.clone(),
            archive_command,
            restore_command,
            keep_old_data: spec.keep_old_data,
            tls: spec.tls.clone().map(|tls| TlsEntry {
                certificate: Some(tls.certificate),
                key: Some(tls.key),
                ca: tls.ca,
            }),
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
