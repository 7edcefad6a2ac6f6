//! Resolves the agents to connect to, in this order: `--endpoint`, `--context`, `MUSTER_CONTEXT`, the user's configuration, the
//! local agent's socket. A context also holds the user's key and certificate; with only `--endpoint`, they come from the
//! context that would otherwise be used.

use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use futures::future::join_all;
use muster_core::spec::file::nearest_known_key;
use muster_tls::Credentials;
use serde::Deserialize;
use tokio::net::TcpStream;

use crate::failure::Failure;
use crate::local;
use crate::ssh::Destination;

pub mod configured;
pub mod local_agent;

/// How long [`check_reachable`] waits for an agent to accept a connection.
const LOOK_TIMEOUT: Duration = Duration::from_secs(2);
/// The port of agents.
pub const DEFAULT_PORT: u16 = 7420;
/// The local agent's socket.
pub const LOCAL_SOCKET: &str = "/run/muster/api.sock";
/// Relative to the home directory.
const CONFIG_PATH: &str = ".config/muster/config.toml";

/// One agent's address.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Endpoint {
    /// HOST:PORT.
    Tcp(String),
    /// The path of a Unix socket.
    Unix(PathBuf),
    /// The socket of the agent on another host, reached with ssh and sudo.
    Ssh(Destination),
    /// The TLS port of the agent on another host, reached with ssh and no privileges. The certificate identifies the user.
    SshTls(Destination),
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Tcp(address) => f.write_str(address),
            Self::Unix(path) => write!(f, "{}", path.display()),
            Self::Ssh(destination) => write!(f, "ssh://{destination}"),
            Self::SshTls(destination) => write!(f, "ssh+tls://{destination}"),
        }
    }
}

impl Endpoint {
    /// Whether the agent identifies the caller by a certificate.
    #[must_use]
    pub fn needs_certificate(&self) -> bool {
        matches!(self, Self::Tcp(_) | Self::SshTls(_))
    }

    /// The host at which ssh logs in, if any.
    #[must_use]
    pub fn ssh_destination(&self) -> Option<&Destination> {
        match self {
            Self::Ssh(destination) | Self::SshTls(destination) => Some(destination),
            Self::Tcp(_) | Self::Unix(_) => None,
        }
    }

    /// Parses `HOST`, `HOST:PORT`, `[IPV6]:PORT`, `ssh://DESTINATION`, `ssh+tls://DESTINATION`, `unix:PATH` or an absolute path.
    ///
    /// # Errors
    /// A message that lists the accepted forms.
    pub fn parse(text: &str) -> Result<Self, String> {
        let wrong = || {
            format!(
                "'{text}' is not an endpoint; write HOST, HOST:PORT, [IPV6]:PORT, ssh://HOST, ssh+tls://HOST or unix:PATH"
            )
        };
        if let Some(destination) = text.strip_prefix("ssh://") {
            return Destination::parse(destination).map(Self::Ssh);
        }
        if let Some(destination) = text.strip_prefix("ssh+tls://") {
            return Destination::parse(destination).map(Self::SshTls);
        }
        if let Some(path) = text.strip_prefix("unix:") {
            return if path.is_empty() { Err(wrong()) } else { Ok(Self::Unix(PathBuf::from(path))) };
        }
        if text.starts_with('/') {
            return Ok(Self::Unix(PathBuf::from(text)));
        }
        let legal =
            |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '_' | ':' | '[' | ']' | '%');
        if text.is_empty() || !text.chars().all(legal) {
            return Err(wrong());
        }
        if text.parse::<std::net::Ipv6Addr>().is_ok() {
            return Ok(Self::Tcp(format!("[{text}]:{DEFAULT_PORT}")));
        }
        let after_host = if text.starts_with('[') { text.split_once(']').ok_or_else(wrong)?.1 } else { text };
        match after_host.rsplit_once(':') {
            Some((_, port)) if port.parse::<u16>().is_ok_and(|p| p > 0) => Ok(Self::Tcp(text.to_owned())),
            Some(_) => Err(wrong()),
            None => Ok(Self::Tcp(format!("{text}:{DEFAULT_PORT}"))),
        }
    }
}

/// An error in resolving the context.
#[derive(Debug, thiserror::Error)]
pub enum ContextError {
    /// The file cannot be read.
    #[error("{}: {source}", path.display())]
    Read { path: PathBuf, source: std::io::Error },
    /// The file has a syntax error.
    #[error("{}:{line}: {message}", path.display())]
    Syntax {
        path: PathBuf,
        /// The line, from 1.
        line: usize,
        message: String,
    },
    /// The file has an invalid endpoint.
    #[error("{}: endpoints: {message}", path.display())]
    Endpoint { path: PathBuf, message: String },
    /// A file without endpoints.
    #[error("{}: 'endpoints' is empty", path.display())]
    Empty { path: PathBuf },
    /// The file has an invalid key or certificate.
    #[error("{}: {message}", path.display())]
    Credentials { path: PathBuf, message: String },
    /// No context of that name.
    #[error("there is no context '{name}' in {}{}", path.display(), .nearest.as_ref().map(|n| format!("; did you mean '{n}'?")).unwrap_or_default())]
    Unknown {
        name: String,
        /// The user's configuration.
        path: PathBuf,
        /// The most similar existing name.
        nearest: Option<String>,
    },
}

impl ContextError {
    /// The suggested remedy.
    pub fn hint(&self) -> &'static str {
        match self {
            Self::Read { .. } => "specify an existing file or context, or use --endpoint HOST:PORT",
            Self::Syntax { .. } | Self::Empty { .. } | Self::Endpoint { .. } => {
                "a context file must list the agents, for example: endpoints = [\"10.0.0.1:7420\", \"10.0.0.2:7420\"]"
            }
            Self::Credentials { .. } => {
                "ask an admin to create a new context with 'musterctl user create NAME --role ROLE'"
            }
            Self::Unknown { .. } => "define it in that file: [contexts.NAME] file = \"NAME.toml\"",
        }
    }
}

/// No suggestion is made for a longer name, because the cost of the comparison grows with its length.
const MAX_SUGGESTED_NAME_BYTES: usize = 255;

/// The known name that is most similar to `name`.
pub fn nearest_name<'a>(name: &str, known: impl Iterator<Item = &'a str>) -> Option<String> {
    if name.len() > MAX_SUGGESTED_NAME_BYTES {
        return None;
    }
    // The edit distance is at least the difference in length, and may be a third of the length.
    let length = name.chars().count();
    let known: Vec<&str> =
        known.filter(|it| it.chars().count().abs_diff(length) <= (length / 3).max(1)).collect();
    nearest_known_key(name, &known).map(str::to_owned)
}

/// The environment variables that select the context.
#[derive(Clone, Debug, Default)]
pub struct Environment {
    /// `MUSTER_CONTEXT`.
    pub context: Option<String>,
    /// `HOME`.
    pub home: Option<PathBuf>,
}

impl Environment {
    /// Reads them from the environment of this process.
    pub fn read() -> Self {
        let context = local::variable("MUSTER_CONTEXT");
        Self { context, home: local::variable_os("HOME").map(PathBuf::from) }
    }

    fn config_path(&self) -> PathBuf {
        self.home.as_deref().unwrap_or(Path::new("/")).join(CONFIG_PATH)
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ContextFile {
    endpoints: Vec<String>,
    /// Key and certificates, as PEM.
    credentials: Option<String>,
    /// The cluster's CAs, as PEM.
    trusted: Option<String>,
    /// The cluster's ID, which is verified at `ssh://` endpoints. At the others, the CA identifies the cluster.
    cluster: Option<String>,
}

/// The agents' addresses and the caller's credentials.
#[derive(Debug)]
pub struct Target {
    /// Never empty.
    pub endpoints: Vec<Endpoint>,
    /// The credentials presented to agents on other hosts.
    pub credentials: Option<Credentials>,
    /// The file that they came from, if it holds this context alone.
    pub file: Option<PathBuf>,
}

impl Target {
    fn without_credentials(endpoints: Vec<Endpoint>) -> Self {
        Self { endpoints, credentials: None, file: None }
    }

    /// Returns an endpoint that requires a certificate, if the context has none.
    pub fn lacks_credentials(&self) -> Option<&Endpoint> {
        if self.credentials.is_some() {
            return None;
        }
        self.endpoints.iter().find(|endpoint| endpoint.needs_certificate())
    }
}

/// Returns an error if no endpoint accepts a connection, which is a different mistake from a missing certificate.
pub async fn check_reachable(endpoints: &[Endpoint]) -> Option<Failure> {
    let failures = endpoints.iter().map(|endpoint| async move {
        // Only an address can be tested without a login.
        let Endpoint::Tcp(address) = endpoint else { return None };
        let why = match tokio::time::timeout(LOOK_TIMEOUT, TcpStream::connect(address)).await {
            Ok(Ok(_)) => return None,
            Ok(Err(error)) => error.to_string(),
            Err(_) => "connection timed out".to_owned(),
        };
        Some((endpoint.to_string(), why))
    });
    let tried = join_all(failures).await.into_iter().collect::<Option<_>>()?;
    Some(Failure::NoAgent { tried, is_denied: false })
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct UserConfig {
    current: Option<String>,
    #[serde(default)]
    contexts: BTreeMap<String, NamedContext>,
}

/// A context in the user's configuration: defined inline, or in a separate file.
#[derive(Clone, Default, Deserialize)]
#[serde(default, deny_unknown_fields, expecting = "a table: { file = \"NAME.toml\" }")]
struct NamedContext {
    file: Option<PathBuf>,
    endpoints: Vec<String>,
    credentials: Option<String>,
    trusted: Option<String>,
    cluster: Option<String>,
}

/// Resolves the agents' addresses and the caller's credentials.
///
/// # Errors
/// [`ContextError`] if a named context or file is missing or invalid.
pub fn target(
    given: &[Endpoint],
    context: Option<&str>,
    environment: &Environment,
) -> Result<Target, ContextError> {
    let sockets_only = !given.is_empty() && !given.iter().any(Endpoint::needs_certificate);
    if sockets_only {
        return Ok(Target::without_credentials(given.to_vec()));
    }
    let found = found(context, environment)?;
    Ok(if given.is_empty() { found } else { Target { endpoints: given.to_vec(), ..found } })
}

fn found(context: Option<&str>, environment: &Environment) -> Result<Target, ContextError> {
    let config_path = environment.config_path();
    if let Some(name) = context.or(environment.context.as_deref()) {
        return named(name, &config_path);
    }
    if local::exists(&config_path) {
        let config: UserConfig = parse(&config_path)?;
        if let Some(current) = config.current.clone() {
            return of_config(&config, &current, &config_path);
        }
    }
    Ok(Target::without_credentials(vec![Endpoint::Unix(PathBuf::from(LOCAL_SOCKET))]))
}

/// Looks up a context by name. A name that looks like a path, or that names an existing file, is read as a file.
fn named(name: &str, config_path: &Path) -> Result<Target, ContextError> {
    let path = Path::new(name);
    if name.contains('/') || path.extension().is_some_and(|e| e == "toml") || local::is_file(path) {
        return of_file(path);
    }
    of_config(&user_config(config_path)?, name, config_path)
}

fn user_config(path: &Path) -> Result<UserConfig, ContextError> {
    if local::exists(path) { parse(path) } else { Ok(UserConfig::default()) }
}

fn of_file(path: &Path) -> Result<Target, ContextError> {
    let file: ContextFile = parse(path)?;
    Ok(Target { file: Some(path.to_owned()), ..checked(&file, path)? })
}

fn of_config(config: &UserConfig, name: &str, path: &Path) -> Result<Target, ContextError> {
    let found = config.contexts.get(name).ok_or_else(|| ContextError::Unknown {
        name: name.to_owned(),
        path: path.to_owned(),
        nearest: nearest_name(name, config.contexts.keys().map(String::as_str)),
    })?;
    let NamedContext { file, endpoints, credentials, trusted, cluster } = found.clone();
    match file {
        // A relative path is resolved against the directory of the configuration file.
        Some(file) => of_file(&path.parent().unwrap_or(path).join(file)),
        None => checked(&ContextFile { endpoints, credentials, trusted, cluster }, path),
    }
}

fn checked(file: &ContextFile, path: &Path) -> Result<Target, ContextError> {
    if file.endpoints.is_empty() {
        return Err(ContextError::Empty { path: path.to_owned() });
    }
    let parse = |text: &String| match Endpoint::parse(text)? {
        Endpoint::Ssh(destination) => Ok(Endpoint::Ssh(destination.of_cluster(file.cluster.clone()))),
        other => Ok(other),
    };
    let parsed: Result<Vec<Endpoint>, String> = file.endpoints.iter().map(parse).collect();
    let endpoints = parsed.map_err(|message| ContextError::Endpoint { path: path.to_owned(), message })?;
    let wrong = |message: String| ContextError::Credentials { path: path.to_owned(), message };
    let credentials = match (&file.credentials, &file.trusted) {
        (Some(own), Some(trusted)) => {
            Some(Credentials::from_pem(own, trusted).map_err(|error| wrong(error.to_string()))?)
        }
        (None, None) => None,
        _ => return Err(wrong("'credentials' and 'trusted' must be set together".to_owned())),
    };
    Ok(Target { endpoints, credentials, file: None })
}

fn parse<T: serde::de::DeserializeOwned>(path: &Path) -> Result<T, ContextError> {
    let bytes = local::read(path).map_err(|source| ContextError::Read { path: path.to_owned(), source })?;
    let text = muster_text::decode(&bytes);
    let read = text.and_then(|text| muster_text::parse_toml(&text)).and_then(|document| document.read());
    read.map_err(|wrong| ContextError::Syntax {
        path: path.to_owned(),
        line: wrong.line,
        message: wrong.to_string(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_very_long_name_gets_no_suggestion() {
        let suggest =
            |length: usize| nearest_name(&"a".repeat(length), ["a".repeat(length + 1).as_str()].into_iter());
        assert!(suggest(1).is_some() && suggest(MAX_SUGGESTED_NAME_BYTES).is_some());
        assert_eq!(suggest(MAX_SUGGESTED_NAME_BYTES + 1), None);
    }

    fn tcp(text: &str) -> Endpoint {
        Endpoint::Tcp(text.to_owned())
    }

    #[test]
    fn endpoints_get_the_default_port() {
        assert_eq!(Endpoint::parse("10.0.0.1"), Ok(tcp("10.0.0.1:7420")));
        assert_eq!(Endpoint::parse("host:1"), Ok(tcp("host:1")));
        assert_eq!(Endpoint::parse("::1"), Ok(tcp("[::1]:7420")));
        assert_eq!(Endpoint::parse("[::1]"), Ok(tcp("[::1]:7420")));
        assert_eq!(Endpoint::parse("[::1]:80"), Ok(tcp("[::1]:80")));
        assert_eq!(Endpoint::parse("unix:/a/b"), Ok(Endpoint::Unix("/a/b".into())));
        assert_eq!(Endpoint::parse("/a/b"), Ok(Endpoint::Unix("/a/b".into())));
        for wrong in ["", "host:", "host:0", "host:99999", "http://host", "unix:", "a b"] {
            assert!(Endpoint::parse(wrong).is_err(), "{wrong}");
        }
    }

    fn points(
        given: &[Endpoint],
        context: Option<&str>,
        environment: &Environment,
    ) -> Result<Vec<Endpoint>, ContextError> {
        target(given, context, environment).map(|target| target.endpoints)
    }

    #[test]
    fn a_named_context_may_be_a_file_of_its_own() {
        let (home, environment) = home_with("current = \"lab\"\n[contexts.lab]\nfile = \"lab.toml\"\n");
        let path = home.path().join(".config/muster/lab.toml");
        std::fs::write(&path, "endpoints = [\"a\"]\n").unwrap();
        let found = target(&[], None, &environment).unwrap();
        assert_eq!(
            (found.endpoints.as_slice(), found.file.as_deref()),
            (&[tcp("a:7420")][..], Some(path.as_path()))
        );
        assert_eq!(found.lacks_credentials(), Some(&tcp("a:7420")));
        let local = target(&[Endpoint::Unix("/a".into())], None, &environment).unwrap();
        assert_eq!(local.lacks_credentials(), None);
        std::fs::write(&path, "endpoints = [\"a\"]\ncredentials = \"x\"\n").unwrap();
        assert!(matches!(target(&[], None, &environment), Err(ContextError::Credentials { .. })));
    }

    fn home_with(config: &str) -> (tempfile::TempDir, Environment) {
        let home = tempfile::tempdir().unwrap();
        std::fs::create_dir_all(home.path().join(".config/muster")).unwrap();
        std::fs::write(home.path().join(CONFIG_PATH), config).unwrap();
        let environment = Environment { context: None, home: Some(home.path().to_owned()) };
        (home, environment)
    }

    #[test]
    fn the_order_is_endpoint_context_variable_configuration_socket() {
        let config = "current = \"lab\"\n[contexts.lab]\nendpoints = [\"a\"]\n[contexts.shop]\nendpoints = [\"b\"]\n[contexts.bank]\nendpoints = [\"c\"]\n";
        let (_home, mut environment) = home_with(config);
        assert_eq!(points(&[], None, &environment).unwrap(), [tcp("a:7420")]);
        environment.context = Some("shop".to_owned());
        assert_eq!(points(&[], None, &environment).unwrap(), [tcp("b:7420")]);
        assert_eq!(points(&[], Some("bank"), &environment).unwrap(), [tcp("c:7420")]);
        assert_eq!(points(&[tcp("d:1")], Some("bank"), &environment).unwrap(), [tcp("d:1")]);
        let nothing = Environment::default();
        assert_eq!(points(&[], None, &nothing).unwrap(), [Endpoint::Unix(LOCAL_SOCKET.into())]);
    }

    #[test]
    fn a_file_is_a_context_too() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("context");
        std::fs::write(&path, "endpoints = [\"127.0.0.1:7\", \"127.0.0.1:8\"]\n").unwrap();
        let found = target(&[], path.to_str(), &Environment::default()).unwrap();
        assert_eq!(found.file.as_deref(), Some(path.as_path()));
        assert_eq!(found.endpoints, [tcp("127.0.0.1:7"), tcp("127.0.0.1:8")]);
    }

    #[test]
    fn a_file_may_come_from_windows() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("context.toml");
        let text = "\u{feff}endpoints = [\"a\"]\r\n";
        std::fs::write(&path, text.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>()).unwrap();
        assert_eq!(points(&[], path.to_str(), &Environment::default()).unwrap(), [tcp("a:7420")]);
    }

    #[test]
    fn context_errors_name_their_cause() {
        let (_home, environment) = home_with("[contexts.lab]\nendpoints = []\n");
        let unknown = target(&[], Some("lap"), &environment).unwrap_err();
        assert!(unknown.to_string().ends_with("did you mean 'lab'?"), "{unknown}");
        let empty = target(&[], Some("lab"), &environment).unwrap_err();
        assert!(matches!(empty, ContextError::Empty { .. }));
        let (_home, environment) = home_with("current = \"lab\"\ncontext = 3\n");
        let syntax = target(&[], None, &environment).unwrap_err();
        assert!(matches!(syntax, ContextError::Syntax { line: 2, .. }), "{syntax}");
        let (_home, environment) = home_with("current = \"lab\"\n[contexts]\nlab = \"lab.toml\"\n");
        let text = target(&[], None, &environment).unwrap_err().to_string();
        let expected = ":3: contexts.lab: is \"lab.toml\", expected a table: { file = \"NAME.toml\" }";
        assert!(text.ends_with(expected), "{text}");
    }
}
