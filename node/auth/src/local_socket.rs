//! Connects to an agent on the same host through its Unix socket.

use std::path::Path;
use std::pin::Pin;

use hyper_util::rt::TokioIo;
use tokio::net::UnixStream;
use tonic::transport::{Channel, Endpoint, Uri};

fn endpoint() -> Endpoint {
    // The address is never used: the connector opens the socket.
    Endpoint::from_static("http://local.invalid")
}

type Connecting = Pin<Box<dyn Future<Output = std::io::Result<TokioIo<UnixStream>>> + Send>>;

fn connector(
    socket: &Path,
) -> impl tower::Service<Uri, Response = TokioIo<UnixStream>, Error = std::io::Error, Future = Connecting>
+ Send
+ 'static {
    let socket = socket.to_owned();
    tower::service_fn(move |_: Uri| -> Connecting {
        let socket = socket.clone();
        Box::pin(async move { UnixStream::connect(socket).await.map(TokioIo::new) })
    })
}

/// Connects to the agent that listens on `socket`.
///
/// # Errors
/// When no agent accepts the connection.
pub async fn connect(socket: &Path) -> Result<Channel, tonic::transport::Error> {
    endpoint().connect_with_connector(connector(socket)).await
}

/// A channel to the agent behind a socket, which connects when it is first used.
#[must_use]
pub fn local_channel(socket: &Path) -> Channel {
    endpoint().connect_with_connector_lazy(connector(socket))
}
