//! Sends one HTTP request over its own connection.

use std::io::ErrorKind;

use axum::body::{Body, BodyDataStream, Bytes};
use futures::StreamExt;
use hyper::body::Incoming;
use hyper::client::conn::http1;
use hyper::upgrade::Upgraded;
use hyper::{Request, Response, StatusCode, header};
use hyper_util::rt::TokioIo;
use serde_json::Value;
use tokio::net::UnixStream;

use super::{Engine, EngineError, EngineRequest};

/// The maximum size of a response that is read as a whole, such as a container's description or a list.
const ANSWER_BYTES_MAX: usize = 4 << 20;
/// Docker's responses do not have this header.
const PODMAN_HEADER: &str = "libpod-api-version";
const VERSION_HEADER: &str = "api-version";

/// A connection that carries the input and output of a command.
pub type Duplex = TokioIo<Upgraded>;
/// Additional headers of a request.
pub(super) type Headers<'a> = &'a [(&'a str, &'a str)];

/// A streaming response.
pub struct Stream {
    engine: Engine,
    parts: BodyDataStream,
    /// Whether the response identifies the engine as podman.
    pub(super) is_of_podman: bool,
    /// The newest API version that the engine supports.
    pub(super) version: Option<(u16, u16)>,
}

impl Stream {
    /// Returns the next chunk, or `None` at the end.
    ///
    /// # Errors
    /// When the connection breaks.
    pub async fn next(&mut self) -> Result<Option<Bytes>, EngineError> {
        let part = self.parts.next().await.transpose();
        part.map_err(|error| self.engine.broken(&error))
    }

    /// Reads the whole response.
    ///
    /// # Errors
    /// When the connection breaks, or it is too long.
    pub async fn whole(mut self) -> Result<Vec<u8>, EngineError> {
        let mut all = Vec::new();
        while let Some(part) = self.next().await? {
            if all.len() + part.len() > ANSWER_BYTES_MAX {
                return Err(self.engine.broken(&"the response is too long"));
            }
            all.extend_from_slice(&part);
        }
        Ok(all)
    }
}

/// Sends a request, and waits for the start of the response.
pub(super) async fn ask(
    engine: Engine,
    question: &EngineRequest<'_>,
    headers: Headers<'_>,
) -> Result<Stream, EngineError> {
    receive(engine, send(engine, question, headers).await?).await
}

/// Sends a request, and upgrades the connection.
pub(super) async fn upgrade(engine: Engine, question: &EngineRequest<'_>) -> Result<Duplex, EngineError> {
    let answer = send(engine, question, &[("connection", "Upgrade"), ("upgrade", "tcp")]).await?;
    if answer.status() != StatusCode::SWITCHING_PROTOCOLS {
        receive(engine, answer).await?;
        return Err(engine.broken(&"the engine did not upgrade the connection"));
    }
    hyper::upgrade::on(answer).await.map(TokioIo::new).map_err(|error| engine.broken(&error))
}

async fn send(
    engine: Engine,
    question: &EngineRequest<'_>,
    headers: Headers<'_>,
) -> Result<Response<Incoming>, EngineError> {
    let socket = match UnixStream::connect(engine.socket).await {
        Ok(socket) => socket,
        // A socket without a listener means that the engine was removed or stopped.
        Err(error) if [ErrorKind::NotFound, ErrorKind::ConnectionRefused].contains(&error.kind()) => {
            return Err(EngineError::Absent);
        }
        Err(error) => return Err(engine.broken(&error)),
    };
    let (mut sender, connection) =
        http1::handshake(TokioIo::new(socket)).await.map_err(|error| engine.broken(&error))?;
    // This task finishes with the response, or when the response is dropped.
    tokio::spawn(connection.with_upgrades());
    let body = question.body.map(Value::to_string).unwrap_or_default();
    let prefix = engine.version.map(|(major, minor)| format!("/v{major}.{minor}")).unwrap_or_default();
    let request = headers
        .iter()
        .fold(Request::builder(), |request, (name, value)| request.header(*name, *value))
        .method(question.method.clone())
        .uri(format!("{prefix}{}", question.path))
        .header(header::HOST, "localhost")
        .header(header::CONTENT_TYPE, "application/json")
        .body(Body::from(body))
        .map_err(|error| engine.broken(&error))?;
    sender.send_request(request).await.map_err(|error| engine.broken(&error))
}

async fn receive(engine: Engine, answer: Response<Incoming>) -> Result<Stream, EngineError> {
    let status = answer.status();
    let is_of_podman = answer.headers().contains_key(PODMAN_HEADER);
    let version = answer.headers().get(VERSION_HEADER).and_then(|value| {
        let (major, minor) = value.to_str().ok()?.split_once('.')?;
        Some((major.parse().ok()?, minor.parse().ok()?))
    });
    let parts = Body::new(answer.into_body()).into_data_stream();
    let stream = Stream { engine, parts, is_of_podman, version };
    // 304: already in the requested state.
    if status.is_success() || status == StatusCode::NOT_MODIFIED {
        return Ok(stream);
    }
    let bytes = stream.whole().await?;
    let error_body: Option<Value> = serde_json::from_slice(&bytes).ok();
    let message =
        error_body.as_ref().and_then(|error_body| error_body["message"].as_str()).map(str::to_owned);
    let message = message.unwrap_or_else(|| String::from_utf8_lossy(&bytes).trim().to_owned());
    Err(EngineError::Refused { engine: engine.kind, status: status.as_u16(), message })
}
