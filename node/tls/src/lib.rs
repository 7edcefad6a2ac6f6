//! Certificates of a cluster, and the encrypted connections between its members and users.
//!
//! ```text
//!   Authority ── signs ──▶ Credentials (key, chain, Trust) ──▶ client / server configuration
//!                                                                   │
//!   HOST:PORT ── connect ──▶ TLS 1.3 ── accept ──▶ Identity: node ID, or user NAME with a role
//! ```
//! This crate authenticates peers; it does not authorize them. **Architecture invariant:** rustls, webpki and rcgen
//! appear only in this package. Only TLS 1.3 is supported, without early data or plaintext connections.

#![forbid(unsafe_code)]

mod accept;
mod authority;
pub mod bearer;
mod browser;
mod certificate;
mod connect;
mod credentials;
pub mod database;
mod error;
mod host_name;
mod identity;
mod pin;
mod read_ahead;
mod reloadable;
mod request;
mod resolve;
pub mod served;
mod trust;
mod verifier;
mod watch;
mod write_timeout;

pub use accept::{Accepted, Acceptor, Refused};
pub use authority::{Authority, CA_LIFE};
pub use browser::BrowserAcceptor;
pub use certificate::Certificate;
pub use connect::{Expected, SecureConnector, channel};
pub use credentials::Credentials;
pub use error::{CertificateError, ConnectError};
pub use host_name::HostName;
pub use identity::{Identity, Subject};
pub use pin::Pin;
pub use reloadable::{Pinned, ReloadableCredentials};
pub use request::{KeyPair, Proof};
pub use resolve::is_resolved;
pub use trust::{Trust, Usage, to_pem};
pub use watch::{Disconnect, DisconnectWatch, WatchedConnector, WatchedStream};
pub use write_timeout::WriteTimeout;

/// An encrypted connection, on its client's side.
pub type ClientStream<T> = tokio_rustls::client::TlsStream<tokio::io::BufReader<T>>;
/// An encrypted connection, on its server's side.
pub type TlsStream<T> = tokio_rustls::server::TlsStream<tokio::io::BufReader<T>>;
