//! Finds the credentials that `docker login` has stored for a registry. Docker's daemon has none: its client must send them
//! with each pull.
//!
//! The agent can neither read home directories nor run credential helpers, so it has the guard run this program. The program
//! reads one [`Request`] from the agent's socket, answers and exits. Credentials therefore never appear in arguments or the
//! environment, and no error quotes the configuration file or the output of a helper.

mod config;
mod helper;

use std::io::{self, Write};
use std::path::{Path, PathBuf};

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE};
use muster_guard::protocol::EnvText;
use serde::{Deserialize, Serialize};

use config::Source;
pub use helper::HELPER_TIME;

/// The subcommand of `muster` that calls [`run`].
pub const SUBCOMMAND: &str = "registry-login";
/// The variable that names the directory of Docker's `config.json`.
pub const CONFIG_VARIABLE: &str = "DOCKER_CONFIG";
/// The registry of image names that include none.
pub const DOCKER_HUB: &str = "docker.io";
/// The name under which Docker stores the credentials for [`DOCKER_HUB`].
const DOCKER_HUB_KEY: &str = "https://index.docker.io/v1/";

/// A request for credentials. The answer is an [`Answer`].
#[derive(Debug, Serialize, Deserialize)]
pub struct Request {
    /// As returned by [`of_image`].
    pub registry: String,
    /// The directory of `config.json`. Default: `.docker` in the home directory of the guard's user.
    pub directory: Option<PathBuf>,
}

/// The credentials if there are any, or the reason why they cannot be read.
pub type Answer = Result<Option<Credentials>, String>;

/// The credentials for one registry, with the field names of Docker's API. Unused fields are empty.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Credentials {
    username: EnvText,
    password: EnvText,
    /// An OAuth refresh token, used instead of the password.
    identitytoken: EnvText,
    /// A bearer token that the registry accepts directly.
    registrytoken: EnvText,
    serveraddress: String,
}

impl Credentials {
    /// The credentials in a secret of the form `USER:PASSWORD`, for a registry as returned by [`of_image`].
    #[must_use]
    pub fn of_secret(value: &str, registry: &str) -> Option<Self> {
        let (username, password) = value.split_once(':').filter(|(_, password)| !password.is_empty())?;
        let serveraddress = if registry == DOCKER_HUB { DOCKER_HUB_KEY } else { registry }.to_owned();
        Some(Self { username: username.into(), password: password.into(), serveraddress, ..Self::default() })
    }

    fn secrets(&self) -> impl Iterator<Item = &str> {
        let all = [&self.password, &self.identitytoken, &self.registrytoken];
        all.into_iter().map(EnvText::as_str).filter(|secret| !secret.is_empty())
    }

    /// The value of the header `X-Registry-Auth`.
    #[must_use]
    pub fn header(&self) -> EnvText {
        let json = EnvText::from(serde_json::to_string(self).unwrap_or_default());
        URL_SAFE.encode(json.as_str()).into()
    }

    /// Removes these credentials from a message. A registry may quote the request that it refuses.
    #[must_use]
    pub fn redact(&self, message: &str) -> String {
        let basic = STANDARD.encode(format!("{}:{}", self.username.as_str(), self.password.as_str()));
        // containerd also tries an identity token as the password of an empty user name.
        let basic_token = STANDARD.encode(format!(":{}", self.identitytoken.as_str()));
        let header = self.header();
        let token = (!self.identitytoken.as_str().is_empty()).then_some(basic_token.as_str());
        let forms = [header.as_str(), basic.as_str()].into_iter().chain(token).chain(self.secrets());
        forms.fold(message.to_owned(), |message, secret| message.replace(secret, "***"))
    }
}

/// The registry of an image reference, by Docker's rules: `HOST[:PORT]`, or [`DOCKER_HUB`].
#[must_use]
pub fn of_image(image: &str) -> &str {
    let is_host = |first: &&str| {
        *first == "localhost" || first.contains(|c: char| c == '.' || c == ':' || c.is_ascii_uppercase())
    };
    image.split_once('/').map(|(first, _)| first).filter(is_host).map_or(DOCKER_HUB, canonical)
}

fn canonical(host: &str) -> &str {
    if host == "index.docker.io" { DOCKER_HUB } else { host }
}

/// Answers the request of the agent that listens on `socket`.
///
/// # Errors
/// If the agent cannot be reached. The result of the lookup goes to the agent.
pub fn run(socket: &Path) -> io::Result<()> {
    let (mut agent, request) = crate::exchange::receive(socket)?;
    agent.write_all(&serde_json::to_vec(&find(serde_json::from_slice(&request)?))?)
}

fn find(Request { registry, directory }: Request) -> Answer {
    let home = || Some(PathBuf::from(std::env::var_os("HOME")?).join(".docker"));
    let Some(directory) = directory.or_else(home) else { return Ok(None) };
    let server = if registry == DOCKER_HUB { DOCKER_HUB_KEY } else { registry.as_str() };
    let found = match config::read(&directory.join("config.json"), &registry, server)? {
        Source::File(credentials) => credentials,
        Source::Helper(name) => helper::get(&name, server, &directory)?,
    };
    let has_secret = found.secrets().next().is_some();
    Ok(has_secret.then(|| Credentials { serveraddress: server.to_owned(), ..found }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_registry_is_the_first_component_if_that_is_a_host() {
        for (image, registry) in [
            ("redis:7.2", DOCKER_HUB),
            ("acme/shop@sha256:ab", DOCKER_HUB),
            ("index.docker.io/acme/shop", DOCKER_HUB),
            ("docker.io.example/shop", "docker.io.example"),
            ("localhost/shop", "localhost"),
            ("Registry/shop", "Registry"),
            ("[::1]:5000/acme/shop:1", "[::1]:5000"),
        ] {
            assert_eq!(of_image(image), registry, "{image}");
        }
    }

    #[test]
    fn docker_hub_has_its_own_key_and_no_other_registry_gets_its_credentials() {
        let directory = tempfile::tempdir().unwrap();
        let look_up = |registry: &str| {
            find(Request { registry: registry.to_owned(), directory: Some(directory.path().to_owned()) })
        };
        assert_eq!(look_up(DOCKER_HUB), Ok(None));
        let config =
            serde_json::json!({ "auths": { DOCKER_HUB_KEY: { "auth": STANDARD.encode("ann:s3cret") } } });
        std::fs::write(directory.path().join("config.json"), config.to_string()).unwrap();
        assert_eq!(look_up("registry.example"), Ok(None));

        let found = look_up(DOCKER_HUB).unwrap().unwrap();
        let sent: serde_json::Value =
            serde_json::from_slice(&URL_SAFE.decode(found.header().as_str()).unwrap()).unwrap();
        assert_eq!(
            [&sent["username"], &sent["password"], &sent["serveraddress"]],
            ["ann", "s3cret", DOCKER_HUB_KEY]
        );
        let quoted = format!("s3cret, Basic {}", STANDARD.encode("ann:s3cret"));
        assert_eq!(found.redact(&quoted), "***, Basic ***");
        assert!(!format!("{found:?}").contains("s3cret"));
    }

    #[test]
    fn an_identity_token_is_redacted_from_basic_authentication() {
        let credentials = Credentials { identitytoken: "t0ken".into(), ..Credentials::default() };
        assert_eq!(credentials.redact(&format!("Basic {}", STANDARD.encode(":t0ken"))), "Basic ***");
    }
}
