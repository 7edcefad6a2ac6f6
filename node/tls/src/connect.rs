//! Encrypted connections to agents, for tonic's channels.

use std::future::Future;
use std::pin::Pin as Pinning;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use hyper_util::rt::TokioIo;
use muster_core::id::NodeId;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tonic::transport::{Channel, Endpoint, Uri};

use crate::ClientStream;
use crate::certificate::Certificate;
use crate::error::ConnectError;
use crate::identity::Subject;
use crate::read_ahead::read_ahead;
use crate::reloadable::{Pinned, ReloadableCredentials};
use crate::resolve::resolve;

/// The limit for connecting and the handshake together, regardless of the channel's settings.
const LONGEST: Duration = Duration::from_secs(5);

/// A connection to a specific node is closed when sent data stays unacknowledged or unread for this long. After an outage of a
/// few seconds, TCP alone would wait as long again before it retransmits, whereas a new connection is established almost
/// immediately.
#[cfg(target_os = "linux")]
const UNACKNOWLEDGED_MAX_MS: u32 = 2000;

/// The peer that is expected at an address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Expected {
    /// This node and no other.
    Node(NodeId),
    /// Any node of the cluster.
    AnyNode,
}

#[derive(Clone, Debug)]
enum Source {
    Reloadable(ReloadableCredentials),
    Fixed(Arc<ClientConfig>),
}

/// Connects to one address. Each connection is made with the credentials that are in use at that time.
#[derive(Clone, Debug)]
pub struct SecureConnector {
    source: Source,
    address: Arc<str>,
    expected: Expected,
    /// The limit of the name lookup and the TCP connection, without the TLS handshake.
    reach_timeout: Duration,
}

impl SecureConnector {
    /// Creates a connector to HOST:PORT that uses credentials.
    #[must_use]
    pub fn new(live: ReloadableCredentials, address: &str, expected: Expected) -> Self {
        Self { source: Source::Reloadable(live), address: address.into(), expected, reach_timeout: LONGEST }
    }

    /// Creates a connector to HOST:PORT that has only a pin.
    #[must_use]
    pub fn pinned(pinned: &Pinned, address: &str) -> Self {
        let source = Source::Fixed(Arc::clone(&pinned.client));
        Self { source, address: address.into(), expected: Expected::AnyNode, reach_timeout: LONGEST }
    }

    /// Connects.
    ///
    /// # Errors
    /// [`ConnectError`].
    pub async fn connect(&self) -> Result<ClientStream<TcpStream>, ConnectError> {
        let connecting = async {
            let reaching = async { TcpStream::connect(&*resolve(&self.address).await?).await };
            let reached = tokio::time::timeout(self.reach_timeout, reaching).await;
            let tcp = reached
                .unwrap_or_else(|_| Err(std::io::ErrorKind::TimedOut.into()))
                .map_err(ConnectError::Network)?;
            tcp.set_nodelay(true).map_err(ConnectError::Network)?;
            // Only agents connect to a specific node, and they run only on Linux.
            #[cfg(target_os = "linux")]
            if matches!(self.expected, Expected::Node(_)) {
                use nix::sys::socket::{setsockopt, sockopt};
                setsockopt(&tcp, sockopt::TcpUserTimeout, &UNACKNOWLEDGED_MAX_MS)
                    .map_err(|errno| ConnectError::Network(errno.into()))?;
            }
            self.secure(tcp).await
        };
        tokio::time::timeout(LONGEST, connecting).await.map_err(|_| ConnectError::TooSlow)?
    }

    /// Performs only the handshake, on a stream that already leads to the agent.
    pub(crate) async fn connect_over<T>(&self, stream: T) -> Result<ClientStream<T>, ConnectError>
    where
        T: AsyncRead + AsyncWrite + Unpin,
    {
        tokio::time::timeout(LONGEST, self.secure(stream)).await.map_err(|_| ConnectError::TooSlow)?
    }

    async fn secure<T>(&self, stream: T) -> Result<ClientStream<T>, ConnectError>
    where
        T: AsyncRead + AsyncWrite + Unpin,
    {
        let config = match &self.source {
            Source::Reloadable(live) => live.client(),
            Source::Fixed(config) => Arc::clone(config),
        };
        let name = server_name(&self.address)?;
        let connected = TlsConnector::from(config).connect(name, read_ahead(stream)).await;
        let stream = connected.map_err(|error| tls_error(&error))?;
        if let Expected::Node(expected) = self.expected {
            let shown = stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
            let shown = shown
                .ok_or_else(|| ConnectError::Tls("the remote agent presented no certificate".to_owned()))?;
            let found = Certificate::from_der(shown)?.identity()?.subject;
            if found != Subject::Node(expected) {
                let expected = format!("node #{expected}");
                return Err(ConnectError::UnexpectedPeer { expected, found: found.to_string() });
            }
        }
        Ok(stream)
    }
}

/// Addresses in certificates are not verified; the name only keeps the TLS sessions of different agents apart.
fn server_name(address: &str) -> Result<ServerName<'static>, ConnectError> {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    let host = host.trim_start_matches('[').trim_end_matches(']').to_owned();
    let unusable = |_| ConnectError::Tls(format!("'{address}' is not a valid address"));
    ServerName::try_from(host).map_err(unusable)
}

/// Converts a TLS error. A peer that does not support TLS sends an invalid message.
fn tls_error(error: &std::io::Error) -> ConnectError {
    let inner = error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>());
    match inner {
        Some(rustls::Error::InvalidMessage(_)) => ConnectError::Tls(
            "the server at this address is not a Muster agent; agents listen on port 7420 unless configured otherwise".to_owned(),
        ),
        Some(rustls::Error::InvalidCertificate(rustls::CertificateError::UnknownIssuer)) => {
            ConnectError::UntrustedServer
        }
        Some(rustls::Error::AlertReceived(alert)) => ConnectError::Alert(*alert),
        Some(error) => ConnectError::Tls(in_words(error)),
        None => ConnectError::Network(std::io::Error::new(error.kind(), error.to_string())),
    }
}

#[expect(clippy::wildcard_enum_match_arm, reason = "rustls's own words do for all other errors")]
fn in_words(error: &rustls::Error) -> String {
    use rustls::CertificateError as Bad;
    match error {
        rustls::Error::InvalidCertificate(bad) => {
            let why = match bad {
                Bad::Expired | Bad::ExpiredContext { .. } => "has expired".to_owned(),
                Bad::NotValidYet | Bad::NotValidYetContext { .. } => {
                    "is not valid yet; compare the clocks of both hosts".to_owned()
                }
                other => format!("was rejected: {other}"),
            };
            format!("the remote agent's certificate {why}")
        }
        other => other.to_string(),
    }
}

impl tower::Service<Uri> for SecureConnector {
    type Response = TokioIo<ClientStream<TcpStream>>;
    type Error = ConnectError;
    type Future = Pinning<Box<dyn Future<Output = Result<Self::Response, Self::Error>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: Uri) -> Self::Future {
        let connector = self.clone();
        Box::pin(async move { connector.connect().await.map(TokioIo::new) })
    }
}

/// A lazy channel with an endpoint's settings. The endpoint's own address and scheme are not used.
///
/// The endpoint's connect timeout applies only until the peer's kernel has accepted the connection, which it does promptly
/// even on an overloaded host. A dead host is therefore given up quickly, and a slow one has time for the TLS handshake.
#[must_use]
pub fn channel(settings: &Endpoint, connector: SecureConnector) -> Channel {
    let reach_timeout = settings.get_connect_timeout().unwrap_or(LONGEST);
    let connector = SecureConnector { reach_timeout, ..connector };
    settings.clone().connect_timeout(LONGEST).connect_with_connector_lazy(connector)
}
