//! `databases` of a `postgres` task: the databases that the primary creates, each with a role of the same name as its owner.

use std::collections::{BTreeMap, BTreeSet};

use super::{DEFAULT_USER, PostgresSpec};
use crate::id::SecretName;
use crate::promotion::Settings;
use crate::spec::file::SecretEntry;
use crate::spec::file::read::missing;
use crate::spec::file::table::table;
use crate::spec::validate::{SpecError, wrong};

/// The most databases. Each directive carries all their passwords.
pub const MAX_DATABASES: usize = 32;
/// The most extensions of one database.
const MAX_EXTENSIONS: usize = 32;
/// PostgreSQL truncates a longer name.
const MAX_NAME_BYTES: usize = 63;
/// Databases that always exist, and names that no role can have.
const RESERVED_NAMES: [&str; 5] = ["postgres", "template0", "template1", "public", "none"];
const RESERVED_PREFIXES: [&str; 2] = ["pg_", "muster_"];

/// The secrets with the passwords of the owners, by the names of their databases.
pub type Databases = BTreeMap<String, SecretName>;

table!(
    /// A database, and the role that owns it.
    DatabaseEntry, "database" {
        /// The name of the role. It may be the superuser, if `superuser_password` is the same secret. Default: the database's name.
        owner: Option<String>,
        /// The secret with the password of the role. Default: the generated secret `SERVICE-DATABASE-password`.
        password: Option<SecretEntry>,
        /// The secret with the password of a second login role, `NAME_alt`, which acts as the owner; `{}` generates it. Default: no such
        /// role.
        alternate_password: Option<AlternateEntry>,
        /// The extensions to create in it, such as `vector`; at most 32. Every host needs their packages. Muster never drops one.
        extensions: BTreeSet<String>,
    }
);

table!(
    /// The password of a database's second login role.
    AlternateEntry, "password" {
        /// The name of a secret of the cluster. Default: the generated secret `SERVICE-DATABASE-alt-password`.
        secret: Option<SecretName>,
    }
);

/// The second login role of a database. Clients use one role while the password of the other changes.
#[must_use]
pub fn alternate_role(database: &str) -> String {
    format!("{database}_alt")
}

/// Returns the passwords of the owners, and those of the alternate roles.
pub(super) fn read(
    entries: BTreeMap<String, DatabaseEntry>,
    at: &str,
) -> Result<(Databases, Databases), SpecError> {
    let mut owners = Databases::new();
    let mut alternates = Databases::new();
    for (name, entry) in entries {
        let secret = |key: &str, secret: Option<SecretName>| {
            let remedy = "create a secret with 'musterctl secret create', and write { secret = \"NAME\" }";
            let absent = || missing(format!("{at}.databases.{}.{key}", name.escape_debug()), remedy);
            secret.ok_or_else(absent)
        };
        owners.insert(name.clone(), secret("password", entry.password.and_then(|it| it.secret))?);
        if let Some(alternate) = entry.alternate_password {
            alternates.insert(name.clone(), secret("alternate_password", alternate.secret)?);
        }
    }
    Ok((owners, alternates))
}

pub(super) fn read_extensions(
    entries: &BTreeMap<String, DatabaseEntry>,
) -> BTreeMap<String, BTreeSet<String>> {
    let with_extensions = entries.iter().filter(|(_, entry)| !entry.extensions.is_empty());
    with_extensions.map(|(name, entry)| (name.clone(), entry.extensions.clone())).collect()
}

pub(super) fn read_owners(entries: &BTreeMap<String, DatabaseEntry>) -> BTreeMap<String, String> {
    let owners = entries.iter().filter_map(|(name, entry)| Some((name.clone(), entry.owner.clone()?)));
    owners.filter(|(name, owner)| name != owner).collect()
}

impl Settings {
    /// The role that owns a declared database.
    #[must_use]
    pub fn owner_of<'a>(&'a self, database: &'a str) -> &'a str {
        self.owners.get(database).map_or(database, String::as_str)
    }
}

pub(super) fn print(spec: &PostgresSpec) -> BTreeMap<String, DatabaseEntry> {
    let secret = |name: &SecretName| SecretEntry { secret: Some(name.clone()) };
    let entry = |(name, password): (&String, &SecretName)| {
        let alternate = spec.alternate_passwords.get(name);
        let alternate_password = alternate.map(|name| AlternateEntry { secret: Some(name.clone()) });
        let extensions = spec.settings.extensions.get(name).cloned().unwrap_or_default();
        let owner = spec.settings.owners.get(name).cloned();
        (
            name.clone(),
            DatabaseEntry { owner, password: Some(secret(password)), alternate_password, extensions },
        )
    };
    spec.databases.iter().map(entry).collect()
}

/// Whether a line of `hba` may admit a role to a database. Files, patterns and groups may admit any name.
fn admits(line: &str, database: &str, role: &str) -> bool {
    // A quoted name can contain spaces, and is not analysed.
    if line.contains('"') || line == super::DERIVED || line.starts_with("include") {
        return true;
    }

    let mut fields = line.split_whitespace().skip(1);
    let mut has = |names: &[&str]| {
        let is_match = |name: &str| names.contains(&name) || name.starts_with(['@', '/', '+']);
        fields.next().is_some_and(|field| field.ends_with(',') || field.split(',').any(is_match))
    };
    let same_user = if role == database { "sameuser" } else { "all" };
    has(&["all", "samerole", "samegroup", same_user, database]) && has(&["all", role])
}

impl PostgresSpec {
    /// The first declared database whose owner no line of `hba` admits. Without any line, clients use the Unix socket.
    pub(crate) fn database_without_hba(&self) -> Option<&str> {
        let lines = &self.settings.hba;
        if lines.is_empty() {
            return None;
        }
        let is_refused = |database: &&str| {
            !lines.iter().any(|line| admits(line, database, self.settings.owner_of(database)))
        };
        self.databases.keys().map(String::as_str).find(is_refused)
    }
}

/// Warns about an alternate role that no line of `hba` admits.
pub(super) fn hba_warning(spec: &PostgresSpec, at: &str) -> Option<String> {
    let is_refused = |database: &&String| {
        let role = alternate_role(database);
        !spec.settings.hba.iter().any(|line| admits(line, database, &role))
    };
    let database = spec.alternate_passwords.keys().find(is_refused)?;
    Some(format!(
        "{at}.hba: no line admits the role {} to the database {database}; write +{database} as the user, which admits both of \
         its roles",
        alternate_role(database)
    ))
}

fn check_alternates(spec: &PostgresSpec, at: &str) -> Result<(), SpecError> {
    for (name, secret) in &spec.alternate_passwords {
        let path = format!("{at}.databases.{}.alternate_password", name.escape_debug());
        let role = alternate_role(name);
        if spec.databases.get(name).is_none_or(|own| own == secret) {
            return Err(wrong(path, "must differ from password", "name a second secret"));
        }
        if role.len() > MAX_NAME_BYTES {
            return Err(wrong(
                path,
                "needs a role whose name is too long",
                "use a database name of at most 59 bytes",
            ));
        }
        if spec.databases.contains_key(&role) || is_reserved(spec, &role) {
            let problem = format!("needs the role {role}, which has another purpose");
            return Err(wrong(path, problem, "use another database name"));
        }
    }
    Ok(())
}

fn is_reserved(spec: &PostgresSpec, name: &str) -> bool {
    RESERVED_NAMES.contains(&name)
        || RESERVED_PREFIXES.iter().any(|prefix| name.starts_with(*prefix))
        || name == spec.user.as_deref().unwrap_or(DEFAULT_USER)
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
        if is_reserved(spec, name) {
            return Err(wrong(path, "is a name that PostgreSQL or Muster uses", "use another name"));
        }
    }
    check_extensions(spec, at)?;
    check_owners(spec, at)?;
    check_alternates(spec, at)
}

fn check_owners(spec: &PostgresSpec, at: &str) -> Result<(), SpecError> {
    for (database, owner) in &spec.settings.owners {
        let fail = |problem, remedy| {
            Err(wrong(format!("{at}.databases.{}.owner", database.escape_debug()), problem, remedy))
        };
        let is_superuser = owner == spec.user.as_deref().unwrap_or(DEFAULT_USER);
        let is_name = (1..=MAX_NAME_BYTES).contains(&owner.len()) && !owner.contains(char::is_control);
        if !is_name || (is_reserved(spec, owner) && !is_superuser) {
            return fail("is not a valid name, or is reserved", "use another name of 1 to 63 bytes");
        }
        if is_superuser && spec.superuser_password.as_ref() != spec.databases.get(database) {
            return fail(
                "is the superuser",
                "set superuser_password and this database's password to the same secret",
            );
        }
        if spec.alternate_passwords.contains_key(database) {
            return fail("cannot be combined with alternate_password", "remove one of them");
        }

        let mut others = spec.databases.keys().filter(|other| *other != database);
        let is_taken =
            others.any(|other| spec.settings.owner_of(other) == owner || alternate_role(other) == *owner);
        if is_taken || !spec.databases.contains_key(database) {
            return fail("is also the role of another database", "give each database its own role");
        }
    }
    Ok(())
}

fn check_extensions(spec: &PostgresSpec, at: &str) -> Result<(), SpecError> {
    let is_name = |name: &String| {
        (1..=MAX_NAME_BYTES).contains(&name.len())
            && name.chars().all(|c| c.is_ascii_alphanumeric() || "_-".contains(c))
    };
    for (database, extensions) in &spec.settings.extensions {
        let path = format!("{at}.databases.{}.extensions", database.escape_debug());
        if !spec.databases.contains_key(database) {
            return Err(wrong(path, "belongs to no declared database", "declare the database"));
        }
        if extensions.len() > MAX_EXTENSIONS {
            return Err(wrong(path, format!("has {} entries", extensions.len()), "declare at most 32"));
        }
        if let Some(name) = extensions.iter().find(|name| !is_name(name)) {
            let problem = format!("{name:?} is not the name of an extension");
            return Err(wrong(path, problem, "use 1 to 63 letters, digits, underscores and hyphens"));
        }
    }
    Ok(())
}

/// The entry among a primary's declared roles which says that a database has all these extensions.
#[must_use]
pub fn extensions_marker(database: &str, extensions: &BTreeSet<String>) -> Option<String> {
    let names = Vec::from_iter(extensions.iter().map(String::as_str)).join(",");
    (!names.is_empty())
        .then(|| format!("{database}/{:.16}", blake3::hash(names.as_bytes()).to_hex().as_str()))
}
