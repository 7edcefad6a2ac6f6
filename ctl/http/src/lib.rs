//! The HTTP API and the dashboard. A request runs a subcommand of `muster-commands`, so both share JSON types, waiting and checks, and
//! every call is authorized and audited by an agent like a call of `musterctl`.
//!
//! A front end authenticates each request, and inserts a [`Session`] as a request extension.
//!
//! # Where to make a change
//!
//! - Dashboard logins: `Host`, `Origin` and headers in `browser.rs`; those of `musterctl ui` in `local/`.
//! - The data of a dashboard page: `dashboard/`.
//! - The polling of the status: `feed/`; server-sent events are in `streams/`.

#![forbid(unsafe_code)]

pub mod api;
pub mod browser;
pub mod dashboard;
pub mod error;
pub mod execute;
pub mod feed;
pub mod local;
pub mod streams;

use muster_core::command::UserRole;
use muster_core::time::Timestamp;
use tokio_util::sync::CancellationToken;

pub use muster_commands::client::{Connection, Transport};

/// An authenticated HTTP client.
#[derive(Clone)]
pub struct Session {
    /// Carries gRPC calls with the identity of the client.
    pub connection: Connection,
    /// The name of the client, for display and as the scope of its idempotency keys.
    pub user: String,
    /// The role, for display and for early refusals. The agent checks every call itself.
    pub role: UserRole,
    /// The expiry of the credential.
    pub expires: Option<Timestamp>,
    /// Cancelled when the credential is revoked or expires, and at shutdown. Every stream ends with it.
    pub ended: CancellationToken,
    /// Cancelled at shutdown, before `ended`. A client may then retry with the same credential.
    pub stopping: CancellationToken,
}

/// Returns all routes under `/v1`.
pub fn api_router(feed: feed::Feed) -> axum::Router {
    api::router().merge(streams::router(feed))
}
