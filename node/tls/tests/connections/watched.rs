//! The typed cause that a client records when its connection ends.

use std::sync::Arc;

use muster_core::time::Timestamp;
use muster_tls::{
    ConnectError, Credentials, Disconnect, DisconnectWatch, Expected, ReloadableCredentials, SecureConnector,
};
use rustls::client::danger::HandshakeSignatureValid;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

use crate::scene::{Scene, node, now};

/// Connects and reads until the server ends the connection.
async fn cause(address: &str, credentials: Credentials) -> Option<Disconnect> {
    let watch = DisconnectWatch::default();
    let connector =
        SecureConnector::new(ReloadableCredentials::new(credentials).unwrap(), address, Expected::AnyNode);
    if let Ok(mut stream) = watch.connector(connector).connect().await {
        // The second read sees the close that follows an alert.
        for _ in 0..2 {
            assert!(!matches!(stream.read(&mut [0]).await, Ok(1)));
        }
    }
    watch.cause()
}

#[tokio::test]
async fn certificates_that_an_agent_rejects() {
    let (scene, other) = (Scene::new(), Scene::new());
    let server = scene.serve(&scene.credentials(node(1), 1)).await;
    let expired = scene.credentials_between(node(2), 2, Timestamp(0), Timestamp(now().0 - 86_400_000));
    assert_eq!(cause(&server.address, expired).await, Some(Disconnect::CertificateExpired));
    let foreign = other.credentials(node(2), 2).trusting(scene.trust()).unwrap();
    assert_eq!(cause(&server.address, foreign).await, Some(Disconnect::CertificateUntrusted));
}

#[tokio::test]
async fn an_agent_of_another_cluster() {
    let (scene, other) = (Scene::new(), Scene::new());
    let server = other.serve(&other.credentials(node(1), 1)).await;
    assert_eq!(
        cause(&server.address, scene.credentials(node(2), 2)).await,
        Some(Disconnect::UntrustedServer)
    );
    let error = server.connect(scene.live(node(2), 2), Expected::AnyNode).await.unwrap_err();
    assert!(matches!(error, ConnectError::UntrustedServer), "{error}");
}

#[tokio::test]
async fn failures_that_do_not_concern_a_certificate() {
    let scene = Scene::new();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let server = tokio::spawn(async move {
        drop(listener.accept().await.unwrap());
        let (mut tcp, _) = listener.accept().await.unwrap();
        // A fatal handshake_failure alert.
        tcp.write_all(&[21, 3, 3, 0, 2, 2, 40]).await.unwrap();
        let _closed = tcp.read_to_end(&mut Vec::new()).await;
    });
    assert_eq!(cause(&address, scene.credentials(node(2), 2)).await, Some(Disconnect::Closed));
    assert_eq!(cause(&address, scene.credentials(node(2), 2)).await, None);
    server.await.unwrap();
}

#[tokio::test]
async fn an_open_connection_has_no_cause() {
    let scene = Scene::new();
    let server = scene.serve(&scene.credentials(node(1), 1)).await;
    let watch = DisconnectWatch::default();
    let connector = SecureConnector::new(scene.live(node(2), 2), &server.address, Expected::AnyNode);
    let mut stream = watch.connector(connector).connect().await.unwrap();
    stream.write_all(b"x").await.unwrap();
    stream.flush().await.unwrap();
    assert_eq!(stream.read_u8().await.unwrap(), b'x');
    assert_eq!(watch.cause(), None);
}

/// Agents report a revocation as a gRPC error, so the TLS alert needs a server of its own.
#[derive(Debug)]
struct RevokeAll;

impl ClientCertVerifier for RevokeAll {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        Err(rustls::CertificateError::Revoked.into())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(rustls::CertificateError::Revoked.into())
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(rustls::CertificateError::Revoked.into())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        vec![SignatureScheme::ECDSA_NISTP256_SHA256]
    }
}

#[tokio::test]
async fn a_revoked_certificate() {
    let scene = Scene::new();
    let pem = scene.credentials(node(1), 1).to_pem();
    let chain = CertificateDer::pem_slice_iter(pem.as_bytes()).map(Result::unwrap).collect();
    let config = rustls::ServerConfig::builder()
        .with_client_cert_verifier(Arc::new(RevokeAll))
        .with_single_cert(chain, PrivateKeyDer::from_pem_slice(pem.as_bytes()).unwrap())
        .unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let server = tokio::spawn(async move {
        let (tcp, _) = listener.accept().await.unwrap();
        // Keeps the socket open: a reset could discard the alert.
        tokio_rustls::TlsAcceptor::from(Arc::new(config)).accept(tcp).into_fallible().await.unwrap_err()
    });
    let client = tokio::spawn(async move { cause(&address, scene.credentials(node(2), 2)).await });
    let (_, mut tcp) = server.await.unwrap();
    tcp.shutdown().await.unwrap();
    assert_eq!(client.await.unwrap(), Some(Disconnect::CertificateRevoked));
}
