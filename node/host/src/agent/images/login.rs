//! Obtains the credentials for a pull, and explains a pull that the registry has refused.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use muster_core::id::SecretName;
use muster_runners::engine::Kind;
use muster_runners::registry::{self, Answer, Credentials, HELPER_TIME, Request};
use tokio::sync::Semaphore;

use crate::driver::SecretSource;
use crate::driver::one_shot::OneShot;
use crate::guard_link::GuardLink;

/// The time limit of a lookup: its credential helper, and reading from a slow disk.
const LOOKUP_TIME: Duration = HELPER_TIME.saturating_add(Duration::from_secs(10));
/// The number of lookups that run at once. Each is a process, and a new host may lack hundreds of images.
const MAX_LOOKUPS: usize = 4;
/// Parts of the messages with which engines report missing or wrong credentials, in lower case.
const REFUSALS: [&str; 8] = [
    "unauthorized",
    "authentication required",
    "no basic auth credentials",
    "invalid username/password",
    "access denied",
    "access to the resource is denied",
    "denied: ",
    "403 forbidden",
];

/// Looks up the credentials in a secret, or those that `docker login` has stored on this host.
#[derive(Clone)]
pub(super) struct Logins {
    guard: GuardLink,
    run_dir: PathBuf,
    running: Arc<Semaphore>,
    secrets: Arc<dyn SecretSource>,
}

impl Logins {
    /// Returns `None` where there are no real processes.
    pub fn new(guard: &GuardLink, secrets: Arc<dyn SecretSource>) -> Option<Self> {
        let running = Arc::new(Semaphore::new(MAX_LOOKUPS));
        Some(Self { guard: guard.clone(), run_dir: guard.run_dir()?.to_owned(), running, secrets })
    }

    /// Fetches a service's `registry_login`. After a failure, the pull proceeds without it.
    pub async fn of_secret(&self, name: &SecretName, image: &str) -> Login {
        let why = match self.secrets.fetch_login(name).await {
            Ok(value) => match Credentials::of_secret(value.as_str(), registry::of_image(image)) {
                Some(credentials) => return Login::Secret(name.clone(), credentials),
                None => format!("secret {name} does not have the form USER:PASSWORD"),
            },
            Err(error) => format!("secret {name} was not fetched: {error}"),
        };
        tracing::warn!(image, "pulling without credentials: {why}");
        Login::Unreadable(why)
    }

    /// Reads the credentials again for each pull, because tokens expire. After a failure, the pull proceeds without
    /// credentials, which is sufficient for a public image.
    pub async fn find(&self, image: &str) -> Login {
        let _permit = self.running.acquire().await;
        let directory = std::env::var_os(registry::CONFIG_VARIABLE).filter(|value| !value.is_empty());
        let directory = directory.and_then(|directory| std::path::absolute(directory).ok());
        let request = Request { registry: registry::of_image(image).to_owned(), directory };
        let program = OneShot {
            guard: &self.guard,
            run_dir: &self.run_dir,
            subcommand: registry::SUBCOMMAND,
            kind: "login",
            subject: image,
            among_mounts: None,
            limit: LOOKUP_TIME,
        };
        let answer = match program.run::<Answer>(&request).await {
            Ok(Ok(answer)) => answer,
            Ok(Err(error)) => Err(format!("the lookup failed: {error}")),
            Err(error) => Err(format!("the lookup was not started: {error}")),
        };
        answer.map_or_else(
            |why| {
                tracing::warn!(image, "pulling without credentials: {why}");
                Login::Unreadable(why)
            },
            |found| found.map_or(Login::Anonymous, Login::Stored),
        )
    }
}

/// The credentials of one pull.
#[derive(Debug)]
pub(super) enum Login {
    /// None are sent. Podman reads its own.
    Anonymous,
    Stored(Credentials),
    Secret(SecretName, Credentials),
    /// None are sent, for this reason.
    Unreadable(String),
}

impl Login {
    pub fn credentials(&self) -> Option<&Credentials> {
        if let Self::Stored(credentials) | Self::Secret(_, credentials) = self {
            Some(credentials)
        } else {
            None
        }
    }

    /// Removes the credentials from an engine's error. If the registry refused the pull, the remedy comes first, because the
    /// end of a long message is cut off.
    pub fn explain(&self, engine: Kind, image: &str, error: &str) -> String {
        let shown = self.credentials().map_or_else(|| error.to_owned(), |stored| stored.redact(error));
        // "Permission denied" is about the host's files or sockets.
        let lower = error.to_lowercase().replace("permission denied", "");
        if !REFUSALS.iter().any(|refusal| lower.contains(refusal)) {
            return shown;
        }
        let registry = registry::of_image(image);
        let command = match engine {
            Kind::Docker => format!("docker login {registry}"),
            Kind::Podman => format!("podman login --authfile ~/.config/containers/auth.json {registry}"),
        };
        let remedy =
            format!("check the image name, and set registry_login or run '{command}' as root on this host");
        match self {
            Self::Anonymous => format!("{registry} refused the pull: {remedy} ({shown})"),
            Self::Stored(_) => format!("{registry} refused the stored credentials: {remedy} ({shown})"),
            Self::Secret(name, _) => format!(
                "{registry} refused the credentials in secret {name}: check the image name, and store USER:PASSWORD with \
                 'musterctl secret set {name}' ({shown})"
            ),
            Self::Unreadable(why) => format!(
                "{registry} refused the pull, and its credentials are unavailable: {why}; correct this, or run \
                 '{command}' as root on this host"
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_refusal_by_the_registry_suggests_a_login() {
        for (error, is_refusal) in [
            ("pull access denied for acme/shop, repository does not exist", true),
            ("Head \"https://ghcr.io/v2/a/manifests/1\": denied: denied", true),
            ("mkdir /var/lib/docker/tmp: permission denied: unknown", false),
            ("manifest unknown", false),
        ] {
            let explained = Login::Anonymous.explain(Kind::Docker, "acme/shop", error);
            assert_eq!(explained.contains("'docker login docker.io'"), is_refusal, "{explained}");
            assert!(explained.contains(error), "{explained}");
        }
    }
}
