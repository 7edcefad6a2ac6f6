//! The local certificate of an example's route, and a minimal HTTP client that verifies it.

use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use muster_base::clock;
use muster_core::spec::route::Host;
use muster_core::time::Timestamp;
use muster_tls::served;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpSocket;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::pki_types::ServerName;
use tokio_rustls::rustls::{self, ClientConfig, RootCertStore};

use crate::client::Client;
use crate::{DevError, netns};

/// A request that takes longer has failed.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// The rest of a response is not read.
const MAX_RESPONSE_BYTES: u64 = 64 << 10;
/// A cluster that was kept can be resumed within this time.
const CERTIFICATE_LIFE: Duration = Duration::from_secs(365 * 24 * 3600);
/// The certificate is backdated by this much, in case the clock is corrected.
const BACKDATE_MS: u64 = 3_600_000;

/// A web site, as its clients see it.
#[derive(Clone)]
pub(super) struct Site {
    host: &'static str,
    address: SocketAddr,
    namespace: Option<String>,
    /// The client's settings, and the file with the certificate.
    tls: Option<(TlsConnector, String)>,
}

impl Site {
    /// A site without TLS, whose clients are in `namespace`.
    pub fn new(host: &'static str, address: SocketAddr, namespace: Option<String>) -> Self {
        Self { host, address, namespace, tls: None }
    }

    /// Generates a self-signed certificate, stores it with its key as a secret, and writes it without the key to `path`.
    pub async fn with_certificate(
        self,
        client: &Client,
        secret: &str,
        path: &Path,
    ) -> Result<Self, DevError> {
        let broken = |error: &dyn std::fmt::Display| {
            DevError::Broken(format!("cannot generate a certificate for {}: {error}", self.host))
        };
        let host = Host::new(self.host).map_err(|error| broken(&error))?;
        let begins = Timestamp(clock::wall_now().0.saturating_sub(BACKDATE_MS));
        let bundle =
            served::self_signed(&[host], begins, CERTIFICATE_LIFE).map_err(|error| broken(&error))?;
        client.create_secret(secret, bundle.pem()).await?;
        // The user who runs curl need not be the one who started the cluster.
        std::fs::write(path, muster_tls::to_pem(bundle.leaf()))
            .and_then(|()| std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o644)))
            .map_err(DevError::io(format!("writing {}", path.display())))?;

        let mut roots = RootCertStore::empty();
        roots.add(bundle.leaf().der().clone()).map_err(|error| broken(&error))?;
        let config = ClientConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()))
            .with_safe_default_protocol_versions()
            .map_err(|error| broken(&error))?
            .with_root_certificates(roots)
            .with_no_client_auth();
        Ok(Self { tls: Some((Arc::new(config).into(), path.display().to_string())), ..self })
    }

    /// The URL, without a trailing slash.
    pub fn url(&self) -> String {
        match (&self.tls, self.address.port()) {
            (None, _) => format!("http://{}", self.address),
            (Some(_), 443) => format!("https://{}", self.host),
            (Some(_), port) => format!("https://{}:{port}", self.host),
        }
    }

    /// A `curl` command for the site, without the URL.
    pub fn curl(&self) -> String {
        let enter = self.namespace.as_ref().map(|name| format!("ip netns exec {name} ")).unwrap_or_default();
        let verify = self.tls.as_ref().map(|(_, file)| {
            let file = file.replace('\'', r"'\''");
            let ip = self.address.ip();
            let port = self.address.port();
            format!(" --cacert '{file}' --resolve {}:{port}:{ip}", self.host)
        });
        format!("{enter}curl --noproxy '*'{}", verify.unwrap_or_default())
    }

    /// Sends one request on a new connection, and returns the body of a successful response, or the reason for the failure.
    pub async fn request(&self, method: &str, path: &str, body: &str) -> Result<String, String> {
        let host = self.host;
        let length = body.len();
        let request = format!(
            "{method} {path} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\nContent-Length: {length}\r\n\r\n{body}"
        );
        let response = tokio::time::timeout(REQUEST_TIMEOUT, self.send(&request))
            .await
            .map_err(|_| format!("no response in {} s", REQUEST_TIMEOUT.as_secs()))?
            .map_err(|error| match error.get_ref() {
                Some(cause) => cause.to_string(),
                None => error.kind().to_string(),
            })?;
        let response = String::from_utf8_lossy(&response);
        let (head, body) = response.split_once("\r\n\r\n").unwrap_or_default();
        match head.split(' ').nth(1).and_then(|status| status.parse::<u16>().ok()) {
            Some(200..300) => Ok(body.to_owned()),
            Some(status) => Err(format!("HTTP status {status}")),
            None => Err("an empty or invalid response".to_owned()),
        }
    }

    async fn send(&self, request: &str) -> std::io::Result<Vec<u8>> {
        let socket = match &self.namespace {
            Some(namespace) => netns::inside(namespace, TcpSocket::new_v4).map_err(std::io::Error::other)?,
            None => TcpSocket::new_v4(),
        };
        let stream = socket?.connect(self.address).await?;
        stream.set_nodelay(true)?;
        let Some((connector, _)) = &self.tls else { return exchange(stream, request).await };
        let name = ServerName::try_from(self.host).map_err(std::io::Error::other)?;
        exchange(connector.connect(name, stream).await?, request).await
    }
}

async fn exchange(
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    request: &str,
) -> std::io::Result<Vec<u8>> {
    stream.write_all(request.as_bytes()).await?;
    stream.flush().await?;
    let mut response = Vec::new();
    match stream.take(MAX_RESPONSE_BYTES).read_to_end(&mut response).await {
        // A server may close the connection without ending the TLS session.
        Err(error) if error.kind() != std::io::ErrorKind::UnexpectedEof => Err(error),
        Ok(_) | Err(_) => Ok(response),
    }
}
