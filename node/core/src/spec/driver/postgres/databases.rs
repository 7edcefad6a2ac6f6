//! `databases` of a `postgres` task: the databases that the primary creates, each with a role of the same name as its owner.

use std::collections::BTreeMap;

use super::{DEFAULT_USER, PostgresSpec};
use crate::id::SecretName;
use crate::spec::file::SecretEntry;
use crate::spec::file::read::missing;
use crate::spec::file::table::table;
use crate::spec::validate::{SpecError, wrong};

/// The most databases. Each directive carries all their passwords.
const MAX_DATABASES: usize = 32;
/// PostgreSQL truncates a longer name.
const MAX_NAME_BYTES: usize = 63;
/// Databases that always exist, and names that no role can have.
const RESERVED_NAMES: [&str; 5] = ["postgres", "template0", "template1", "public", "none"];
const RESERVED_PREFIXES: [&str; 2] = ["pg_", "muster_"];

/// The secrets with the passwords of the owners, by the names of their databases.
pub type Databases = BTreeMap<String, SecretName>;

table!(
    /// A database, and its owner: a role of the same name.
    DatabaseEntry, "database" {
        /// The secret with the password of the role. Required.
        password: Option<SecretEntry>,
    }
);

pub(super) fn read(entries: BTreeMap<String, DatabaseEntry>, at: &str) -> Result<Databases, SpecError> {
    let one = |(name, entry): (String, DatabaseEntry)| match entry.password.and_then(|it| it.secret) {
        Some(secret) => Ok((name, secret)),
        None => Err(missing(
            format!("{at}.databases.{}.password", name.escape_debug()),
            "create a secret with 'musterctl secret create', and write { secret = \"NAME\" }",
        )),
    };
    entries.into_iter().map(one).collect()
}

pub(super) fn print(databases: &Databases) -> BTreeMap<String, DatabaseEntry> {
    let entry =
        |secret: &SecretName| DatabaseEntry { password: Some(SecretEntry { secret: Some(secret.clone()) }) };
    databases.iter().map(|(name, secret)| (name.clone(), entry(secret))).collect()
}

pub(super) fn check(spec: &PostgresSpec, at: &str) -> Result<(), SpecError> {
    if spec.databases.len() > MAX_DATABASES {
        let problem = format!("has {} entries", spec.databases.len());
        return Err(wrong(format!("{at}.databases"), problem, "declare at most 32"));
    }
    for name in spec.databases.keys().map(String::as_str) {
        let path = format!("{at}.databases.{}", name.escape_debug());
        if !(1..=MAX_NAME_BYTES).contains(&name.len()) || name.contains(char::is_control) {
            return Err(wrong(
                path,
                "is not a database name",
                "use 1 to 63 bytes without control characters",
            ));
        }
        if RESERVED_NAMES.contains(&name)
            || RESERVED_PREFIXES.iter().any(|prefix| name.starts_with(*prefix))
            || name == spec.user.as_deref().unwrap_or(DEFAULT_USER)
        {
            return Err(wrong(path, "is a name that PostgreSQL or Muster uses", "use another name"));
        }
    }
    Ok(())
}
