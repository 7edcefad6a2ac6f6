//! A client for this host's container engines, podman and Docker, which both serve Docker's API on a Unix socket.
//!
//! All containers are run through this module. Nothing with a deadline depends on an engine: each call has a timeout,
//! and the error names the engine that did not respond.

mod http;

use std::time::Duration;

use hyper::Method;
use muster_core::spec::driver::container;
use serde_json::Value;

use crate::registry::Credentials;
use crate::task_clock;
pub use http::{Duplex, Stream};

/// An engine that was not in use may have to be started first.
const PING_TIME: Duration = Duration::from_secs(10);

/// The kind of container engine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Podman, which is socket-activated.
    Podman,
    Docker,
}

impl Kind {
    /// Its display name.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Podman => "podman",
            Self::Docker => "Docker",
        }
    }
}

/// Where engines listen.
#[derive(Clone, Copy, Debug)]
pub struct Sockets {
    /// Podman's socket.
    pub podman: &'static str,
    /// Docker's socket.
    pub docker: &'static str,
}

impl Sockets {
    /// The default paths.
    pub const USUAL: Self = Self { podman: "/run/podman/podman.sock", docker: "/run/docker.sock" };
}

/// Why a request to an engine failed.
#[derive(Debug, thiserror::Error)]
pub enum EngineError {
    /// No engine is available.
    #[error("no container engine is listening on this host")]
    Absent,
    /// The request timed out.
    #[error("{} does not respond: {step} took longer than {} s", engine.name(), limit.as_secs())]
    Silent {
        engine: Kind,
        /// The operation, as a noun.
        step: &'static str,
        /// The timeout.
        limit: Duration,
    },
    /// The engine returned an error.
    #[error("{}: {message}", engine.name())]
    Refused {
        engine: Kind,
        /// The HTTP status.
        status: u16,
        /// The engine's message.
        message: String,
    },
    /// The connection broke, or the response was malformed.
    #[error("the connection to {} was lost: {problem}", engine.name())]
    Broken { engine: Kind, problem: String },
}

impl EngineError {
    /// Whether the object does not exist.
    #[must_use]
    pub fn is_not_found(&self) -> bool {
        matches!(self, Self::Refused { status: 404, .. })
    }
}

/// An engine that has responded.
#[derive(Clone, Copy, Debug)]
pub struct Engine {
    pub kind: Kind,
    /// Podman may listen on Docker's socket.
    socket: &'static str,
    /// The version of the API that it announced, major and minor. Docker has deprecated paths without one.
    version: Option<(u16, u16)>,
}

/// A request to a container engine.
pub struct EngineRequest<'a> {
    /// The operation, as a noun for messages.
    pub step: &'static str,
    pub method: Method,
    /// Path and query.
    pub path: &'a str,
    pub body: Option<&'a Value>,
    /// The timeout for the response.
    pub limit: Duration,
}

impl Engine {
    /// Finds the engine of a container: the specified one, or else the first that is present. An engine that is present but
    /// unresponsive is not skipped, because it may be the only one with the image.
    ///
    /// # Errors
    /// If there is none, or it does not respond.
    pub async fn find(wanted: container::Engine) -> Result<Self, EngineError> {
        Self::find_at(Sockets::USUAL, wanted).await
    }

    /// Finds the requested engine on these sockets.
    pub async fn find_at(sockets: Sockets, wanted: container::Engine) -> Result<Self, EngineError> {
        let podman = Self { kind: Kind::Podman, socket: sockets.podman, version: None };
        let docker = Self { kind: Kind::Docker, socket: sockets.docker, version: None };
        let engines: &[Self] = match wanted {
            container::Engine::Auto => &[podman, docker],
            container::Engine::Podman => &[podman],
            container::Engine::Docker => &[docker],
        };
        for &engine in engines {
            let ping = EngineRequest {
                step: "a ping",
                method: Method::GET,
                path: "/_ping",
                body: None,
                limit: PING_TIME,
            };
            match engine.open(ping).await {
                Err(EngineError::Absent) => {}
                Ok(answer) => {
                    let kind = if answer.is_of_podman { Kind::Podman } else { Kind::Docker };
                    return Ok(Self { kind, version: answer.version, ..engine });
                }
                Err(error) => return Err(error),
            }
        }
        Err(EngineError::Absent)
    }

    /// Sends a request, and returns the whole response, or null if it is empty.
    ///
    /// # Errors
    /// [`EngineError`].
    pub async fn ask(&self, question: EngineRequest<'_>) -> Result<Value, EngineError> {
        let step = question.step;
        let limit = question.limit;
        let answering = async { self.open(question).await?.whole().await };
        let silent = |_| EngineError::Silent { engine: self.kind, step, limit };
        let bytes = task_clock::timeout(limit, answering).await.map_err(silent)??;
        if bytes.is_empty() {
            return Ok(Value::Null);
        }
        serde_json::from_slice(&bytes).map_err(|error| self.broken(&error))
    }

    /// Sends a request, and returns the response as a stream. The timeout applies only to the start of the response.
    ///
    /// # Errors
    /// [`EngineError`].
    pub async fn open(&self, question: EngineRequest<'_>) -> Result<Stream, EngineError> {
        self.open_as(question, None).await
    }

    /// Like [`Self::open`], with the credentials for the registry that the request is about.
    ///
    /// # Errors
    /// [`EngineError`].
    pub async fn open_as(
        &self,
        question: EngineRequest<'_>,
        credentials: Option<&Credentials>,
    ) -> Result<Stream, EngineError> {
        let auth = credentials.map(Credentials::header);
        let header = auth.as_ref().map(|value| ("x-registry-auth", value.as_str()));
        let step = question.step;
        let limit = question.limit;
        let silent = |_| EngineError::Silent { engine: self.kind, step, limit };
        let asking = async {
            match http::ask(*self, &question, header.as_slice()).await {
                // The engine was upgraded since its ping, under a container that kept running.
                Err(EngineError::Refused { status: 400, message, .. })
                    if message.contains("client version") =>
                {
                    http::ask(Self { version: None, ..*self }, &question, header.as_slice()).await
                }
                answer => answer,
            }
        };
        task_clock::timeout(limit, asking).await.map_err(silent)?
    }

    /// Whether a container can be created with several networks, as Docker's API 1.44 allows.
    #[must_use]
    pub fn accepts_several_networks(&self) -> bool {
        self.kind == Kind::Docker && self.version >= Some((1, 44))
    }

    /// The same engine, addressed with another API version. Podman's own endpoints have their own versions.
    #[must_use]
    pub fn with_version(self, version: (u16, u16)) -> Self {
        Self { version: Some(version), ..self }
    }

    /// Sends a request after which the connection carries the input and output of a command.
    ///
    /// # Errors
    /// [`EngineError`].
    pub async fn upgrade(&self, question: EngineRequest<'_>) -> Result<Duplex, EngineError> {
        let silent =
            |_| EngineError::Silent { engine: self.kind, step: question.step, limit: question.limit };
        task_clock::timeout(question.limit, http::upgrade(*self, &question)).await.map_err(silent)?
    }

    fn broken(&self, problem: &dyn std::fmt::Display) -> EngineError {
        EngineError::Broken { engine: self.kind, problem: problem.to_string() }
    }
}

/// Percent-encodes text for a query.
#[must_use]
pub fn escaped(text: &str) -> String {
    muster_core::spec::shorthand::variables::percent_encoded(text)
}

/// A mock engine with these routes, for responses that no installed engine gives. It listens in the returned directory.
#[cfg(test)]
pub(crate) async fn stand_in(routes: axum::Router) -> (Engine, tempfile::TempDir) {
    let folder = tempfile::tempdir().unwrap();
    let socket = &*folder.path().join("socket").display().to_string().leak();
    tokio::spawn(axum::serve(tokio::net::UnixListener::bind(socket).unwrap(), routes).into_future());
    let sockets = Sockets { podman: socket, docker: socket };
    (Engine::find_at(sockets, container::Engine::Auto).await.unwrap(), folder)
}

#[cfg(test)]
mod tests {
    use hyper::{StatusCode, Uri};

    use super::*;

    #[tokio::test]
    async fn paths_have_the_announced_version_while_the_engine_accepts_it() {
        let (engine, _folder) = stand_in(axum::Router::new().fallback(|uri: Uri| async move {
            let (status, text) = match uri.path() {
                "/v1.41/upgraded" => (StatusCode::BAD_REQUEST, "client version 1.41 is too old"),
                path => (StatusCode::OK, path),
            };
            (status, [("api-version", "1.41")], Value::from(text).to_string())
        }))
        .await;
        for (path, asked) in [("/info", "/v1.41/info"), ("/upgraded", "/upgraded")] {
            let question =
                EngineRequest { step: "it", method: Method::GET, path, body: None, limit: PING_TIME };
            assert_eq!(engine.ask(question).await.unwrap(), asked);
        }
    }

    #[test]
    fn queries_are_escaped() {
        assert_eq!(escaped("docker.io/a:1&b=ü"), "docker.io%2Fa%3A1%26b%3D%C3%BC");
    }
}
