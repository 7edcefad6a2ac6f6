//! Variables whose values Muster derives: generated secrets, secrets inside a text, and the URLs of databases.

use std::collections::BTreeMap;
use std::fmt;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

use super::Shorthand;
use crate::id::{SecretName, ServiceName};
use crate::spec::driver::postgres::alternate_role;
use crate::spec::file::table::table;
use crate::spec::file::{EnvEntry, SecretEntry, TaskEntry};
use crate::spec::validate::{SpecError, wrong};
use crate::spec::{Driver, PostgresSpec, ServedBy, ServiceSpec, TaskSpec};

/// The name under which a container reaches its host.
pub const CONTAINER_HOST: &str = "host.muster.internal";
/// Marks the place of the secret in `format`.
const PLACEHOLDER: &str = "{}";
const MAX_FORMAT_BYTES: usize = 4096;
/// The variable with the password of the role commands for Redis.
pub(super) const REDIS_PASSWORD: &str = "REDIS_PASSWORD";

table!(
    /// A variable whose value is a secret, contains one, or is the URL of a database.
    VariableEntry, "variable in env" {
        /// The name of a secret of the cluster. Set either this or `url`.
        secret: Option<SecretName>,
        /// Creates the secret with a random value if it does not exist. It is never replaced.
        generate: bool,
        /// A text in which `{}` stands for the secret. After `://`, the secret is percent-encoded. Default: only the secret.
        format: Option<String>,
        /// `SERVICE/DATABASE` for a declared PostgreSQL database, or `SERVICE` for Redis. The task starts after that service.
        url: Option<String>,
    }
);

/// The text before and after a secret.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Format {
    pub before: String,
    pub after: String,
}

impl Format {
    /// The value of the variable. In a URL, special characters of the secret would change the meaning.
    #[must_use]
    pub fn fill(&self, secret: &str) -> String {
        let secret = secret.trim_end_matches(['\r', '\n']);
        let secret = if self.before.contains("://") { percent_encoded(secret) } else { secret.to_owned() };
        format!("{}{secret}{}", self.before, self.after)
    }
}

/// Encodes all bytes except the unreserved characters of RFC 3986.
#[must_use]
pub fn percent_encoded(text: &str) -> String {
    const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
    utf8_percent_encode(text, RESERVED).to_string()
}

/// The value of the key `url`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UrlTarget {
    pub service: ServiceName,
    /// The login role of a PostgreSQL database, or the number of a Redis database.
    pub path: Option<String>,
}

impl fmt::Display for UrlTarget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.path {
            Some(path) => write!(f, "{}/{path}", self.service),
            None => write!(f, "{}", self.service),
        }
    }
}

impl UrlTarget {
    fn parse(text: &str) -> Option<Self> {
        let (service, path) =
            text.split_once('/').map_or((text, None), |(service, path)| (service, Some(path)));
        Some(Self { service: ServiceName::new(service).ok()?, path: path.map(str::to_owned) })
    }

    /// The password, and the rest of the URL for a client that reaches the published ports at `host`.
    fn resolve(&self, database: &ServiceSpec, host: &str) -> Result<(SecretName, Format), String> {
        let name = &self.service;
        let task = database.replicated_task().ok_or_else(|| format!("service {name} is no database"))?;
        let (before, secret, path) = if task.driver.as_postgres().is_some() {
            self.postgres_login(task)?
        } else {
            self.redis_login(task)?
        };

        let server_port = task.server_port();
        let of_primary = database.named_ports.iter().filter(|port| port.served_by == ServedBy::Primary);
        let published =
            of_primary.filter(|port| Some(port.port) == server_port).find_map(|port| port.publish);
        let port = published
            .ok_or_else(|| format!("service {name} does not publish its server's port; add publish to it"))?;
        let has_tls = task.driver.as_postgres().is_some_and(PostgresSpec::has_tls);
        let query = if has_tls { "?sslmode=require" } else { "" };
        Ok((secret.clone(), Format { before, after: format!("@{host}:{port}/{path}{query}") }))
    }

    /// Returns the text before the password, the password, and the URL's path.
    fn postgres_login<'a>(&self, task: &'a TaskSpec) -> Result<(String, &'a SecretName, String), String> {
        let mut logins = Vec::new();
        if let Some(postgres) = task.driver.as_postgres() {
            logins.extend(postgres.databases.iter().map(|(name, secret)| (name.clone(), name, secret)));
            logins.extend(
                postgres
                    .alternate_passwords
                    .iter()
                    .map(|(name, secret)| (alternate_role(name), name, secret)),
            );
        }

        let Some((role, database, secret)) =
            logins.iter().find(|(role, ..)| Some(role) == self.path.as_ref())
        else {
            let known: Vec<String> =
                logins.iter().map(|(role, ..)| format!("{}/{}", self.service, role.escape_debug())).collect();
            let remedy = if known.is_empty() {
                "declare one in databases".to_owned()
            } else {
                format!("use {}", known.join(" or "))
            };
            return Err(format!("it names no declared database of service {}; {remedy}", self.service));
        };
        let owner = task.driver.as_postgres().and_then(|postgres| postgres.settings.owners.get(role));
        Ok((
            format!("postgresql://{}:", percent_encoded(owner.unwrap_or(role))),
            secret,
            percent_encoded(database),
        ))
    }

    fn redis_login<'a>(&self, task: &'a TaskSpec) -> Result<(String, &'a SecretName, String), String> {
        let secret =
            task.driver.as_exec().and_then(|exec| exec.secrets.get(REDIS_PASSWORD)).ok_or_else(|| {
                format!(
                    "Muster knows no account of service {}; write the URL with the keys secret and format",
                    self.service
                )
            })?;
        let number: u16 =
            self.path.as_deref().map_or(Ok(0), str::parse).map_err(|_| "a Redis database is a number")?;
        Ok(("redis://:".to_owned(), secret, number.to_string()))
    }
}

/// The variables of a task that may be derived, with the name of their table.
fn entries(task: &mut TaskEntry) -> Option<(&'static str, &mut BTreeMap<String, EnvEntry>)> {
    let of_exec = task.exec.as_mut().map(|exec| ("exec", &mut exec.env));
    of_exec.or(task.container.as_mut().map(|container| ("container", &mut container.env)))
}

/// Moves the derived variables of a task to its shorthand. Those with a secret stay as plain references to it.
pub(in crate::spec) fn read(
    task: &mut TaskEntry,
    shorthand: &mut Shorthand,
    at: &str,
) -> Result<(), SpecError> {
    let Some((table, env)) = entries(task) else { return Ok(()) };
    for (variable, value) in std::mem::take(env) {
        let EnvEntry::Derived(entry) = value else {
            env.insert(variable, value);
            continue;
        };

        let path = format!("{at}.{table}.env.{}", variable.escape_debug());
        match entry {
            VariableEntry { url: Some(url), secret: None, generate: false, format: None } => {
                let invalid = || {
                    wrong(
                        format!("{path}.url"),
                        "names no service",
                        "write \"SERVICE/DATABASE\", or \"SERVICE\" for Redis",
                    )
                };
                shorthand.urls.insert(variable, UrlTarget::parse(&url).ok_or_else(invalid)?);
            }
            VariableEntry { url: None, secret: Some(secret), generate, format } => {
                if let Some(text) = format {
                    shorthand.formats.insert(variable.clone(), read_format(&text, &path)?);
                }
                if generate {
                    shorthand.generated.insert(secret.clone());
                }
                env.insert(variable, EnvEntry::Secret(SecretEntry { secret: Some(secret) }));
            }
            VariableEntry { url: Some(_), .. } => {
                return Err(wrong(path, "has further keys beside url", "remove them"));
            }
            VariableEntry { .. } => {
                return Err(wrong(format!("{path}.secret"), "is missing", "add secret = \"NAME\""));
            }
        }
    }
    Ok(())
}

fn read_format(text: &str, at: &str) -> Result<Format, SpecError> {
    match text.split(PLACEHOLDER).collect::<Vec<_>>()[..] {
        [before, after] => Ok(Format { before: before.to_owned(), after: after.to_owned() }),
        _ => Err(wrong(
            format!("{at}.format"),
            "must contain {} exactly once",
            "write {} in place of the secret",
        )),
    }
}

/// The inverse of [`read`], for a task whose driver has been printed.
pub(in crate::spec) fn print(task: &mut TaskEntry, shorthand: &Shorthand) {
    let Some((_, env)) = entries(task) else { return };
    for (variable, value) in env.iter_mut() {
        let EnvEntry::Secret(SecretEntry { secret: Some(secret) }) = value else { continue };
        let generate = shorthand.generated.contains(secret);
        let format =
            shorthand.formats.get(variable).map(|it| format!("{}{PLACEHOLDER}{}", it.before, it.after));
        if generate || format.is_some() {
            *value = EnvEntry::Derived(VariableEntry {
                secret: Some(secret.clone()),
                generate,
                format,
                url: None,
            });
        }
    }
    for (variable, target) in &shorthand.urls {
        let entry = VariableEntry { url: Some(target.to_string()), ..VariableEntry::default() };
        env.insert(variable.clone(), EnvEntry::Derived(entry));
    }
}

pub(in crate::spec) fn check(spec: &ServiceSpec) -> Result<(), SpecError> {
    for task in &spec.tasks {
        let path = |variable: &String| {
            format!("task.{}.{}.env.{}", task.name, task.driver.name(), variable.escape_debug())
        };
        for (variable, Format { before, after }) in &task.shorthand.formats {
            if before.len() + after.len() > MAX_FORMAT_BYTES || before.contains('\0') || after.contains('\0')
            {
                return Err(wrong(
                    path(variable),
                    "is too long or contains a NUL character",
                    "use at most 4096 bytes",
                ));
            }
        }
        if let Some((variable, _)) =
            task.shorthand.urls.iter().find(|(_, target)| target.service == spec.name)
        {
            return Err(wrong(path(variable), "names its own service", "move the task to another service"));
        }
    }
    Ok(())
}

impl TaskSpec {
    /// The value of a variable whose secret has this value.
    #[must_use]
    pub fn formatted(&self, variable: &str, secret: &str) -> String {
        self.shorthand.formats.get(variable).map_or_else(|| secret.to_owned(), |format| format.fill(secret))
    }

    /// Gives each variable with a URL its secret and its format. `find` returns the spec of another service.
    ///
    /// # Errors
    /// The key, the cause and the remedy.
    pub(crate) fn resolve_urls<'a>(
        &mut self,
        find: impl Fn(&ServiceName) -> Option<&'a ServiceSpec>,
    ) -> Result<(), String> {
        let table = self.driver.name();
        let (secrets, host) = if let Driver::Exec(exec) = &mut self.driver {
            (&mut exec.secrets, "127.0.0.1")
        } else if let Driver::Container(container) = &mut self.driver {
            let host =
                if container.network.as_deref() == Some("host") { "127.0.0.1" } else { CONTAINER_HOST };
            (&mut container.secret_env, host)
        } else {
            return Ok(());
        };

        for (variable, target) in &self.shorthand.urls {
            let missing = || {
                format!(
                    "there is no service {}; declare it in the same file, or apply it first",
                    target.service
                )
            };
            let resolved =
                find(&target.service).ok_or_else(missing).and_then(|database| target.resolve(database, host));
            let (secret, format) = resolved.map_err(|why| {
                format!("task.{}.{table}.env.{}.url: {why}", self.name, variable.escape_debug())
            })?;
            secrets.insert(variable.clone(), secret);
            self.shorthand.formats.insert(variable.clone(), format);
        }
        Ok(())
    }
}
