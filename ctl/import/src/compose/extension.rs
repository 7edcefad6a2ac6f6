//! The key `x-muster` of a container or a volume. Compose ignores it.

use muster_core::spec::file::{Size, nearest_known_key};
use serde_yaml_ng::Value;

use super::values::{Table, flag, items, number, shown, text};

pub const KEY: &str = "x-muster";
const OF_CONTAINER: [&str; 8] =
    ["host", "port", "path", "certificate", "health", "release", "managed", "extensions"];

/// The extension of a container.
#[derive(Clone, Default)]
pub struct Extension {
    /// The host names of its route.
    pub hosts: Vec<String>,
    /// The container's port that serves the route.
    pub port: Option<u16>,
    /// The path prefix of the route.
    pub path: Option<String>,
    /// Whether the route is served without TLS.
    pub is_plain_http: bool,
    /// The path of an HTTP health check.
    pub health: Option<String>,
    pub release: Option<Vec<String>>,
    /// Whether a replicated database takes the container's place.
    pub is_managed: bool,
    /// The extensions of a managed PostgreSQL database.
    pub extensions: Vec<String>,
}

/// The keys of one extension, with its place for errors.
struct Reader {
    table: Table,
    at: String,
}

impl Reader {
    fn new(value: Option<&Value>, owner: &str, known: &[&'static str]) -> Result<Self, String> {
        let at = format!("{owner}.{KEY}");
        let table = value.map(|value| Table::of(value).ok_or_else(|| format!("{at} is not a mapping")));
        let table = table.transpose()?.unwrap_or_default();
        if let Some((key, _)) = table.0.iter().find(|(key, _)| !known.contains(&key.as_str())) {
            let advice = match nearest_known_key(key, known) {
                Some(nearest) => format!("did you mean {nearest}?"),
                None => format!("the keys are {}", known.join(", ")),
            };
            return Err(format!("{at}: unknown key {key:?}; {advice}"));
        }
        Ok(Self { table, at })
    }

    fn read<T>(
        &mut self,
        key: &str,
        expected: &str,
        convert: impl FnOnce(&Value) -> Option<T>,
    ) -> Result<Option<T>, String> {
        let Some(value) = self.table.take(key) else { return Ok(None) };
        convert(&value)
            .map(Some)
            .ok_or_else(|| format!("{}.{key} is {:?}; write {expected}", self.at, shown(&value)))
    }
}

impl Extension {
    /// Takes it out of the Compose service `name`.
    pub fn take(name: &str, service: &mut Table) -> Result<Self, String> {
        let mut keys = Reader::new(service.take(KEY).as_ref(), &format!("services.{name}"), &OF_CONTAINER)?;
        // An unset variable leaves an empty name, which must not remove the route silently.
        let hosts = |value: &Value| items(value).filter(|all| all.iter().all(|host| !host.is_empty()));
        let port = |value: &Value| u16::try_from(number(value)?).ok();
        let is_plain =
            |value: &Value| text(value).filter(|it| it == "none" || it == "acme").map(|it| it == "none");
        let command =
            |value: &Value| value.as_str().map_or_else(|| items(value), super::container::split_words);

        let extension = Self {
            hosts: keys.read("host", "a host name or a list of them", hosts)?.unwrap_or_default(),
            port: keys.read("port", "the port on which the container listens", port)?,
            path: keys.read("path", "a path such as /api", text)?,
            is_plain_http: keys.read("certificate", "acme or none", is_plain)?.unwrap_or_default(),
            health: keys.read("health", "a path such as /health", text)?,
            release: keys.read("release", "a list such as [python, manage.py, migrate]", command)?,
            is_managed: keys.read("managed", "true or false", flag)?.unwrap_or_default(),
            extensions: keys.read("extensions", "a list such as [vector]", items)?.unwrap_or_default(),
        };
        extension.conflict().map_or(Ok(extension), |problem| Err(format!("{}: {problem}", keys.at)))
    }

    fn conflict(&self) -> Option<&'static str> {
        if self.hosts.is_empty() && (self.port.is_some() || self.path.is_some() || self.health.is_some()) {
            Some("port, path and health belong to a route; add host")
        } else if self.is_managed && (!self.hosts.is_empty() || self.release.is_some()) {
            Some("a managed database has no host and no release; move them to the application")
        } else if !self.is_managed && !self.extensions.is_empty() {
            Some("extensions belong to a managed database; add managed: true")
        } else {
            None
        }
    }
}

/// The size in the extension of the top-level volume `name`.
pub fn volume_size(name: &str, volume: &Value) -> Result<Option<Size>, String> {
    let mut keys = Reader::new(volume.get(KEY), &format!("volumes.{name}"), &["size"])?;
    keys.read("size", "a size such as 20GiB", |value| text(value)?.parse().ok())
}

/// Whether any container or volume of a project has the extension.
pub fn is_used(model: &Table) -> bool {
    let sections = model.0.iter().filter(|(key, _)| key == "services" || key == "volumes");
    sections
        .filter_map(|(_, all)| all.as_mapping())
        .flat_map(|all| all.values())
        .any(|one| one.get(KEY).is_some())
}
