//! Authentication and authorization of callers, the audit recorder, and API errors.
//!
//! ```text
//!   TCP ─ listen ─▶ TLS 1.3 ─▶ Principal ┐
//!   Unix socket ─▶ uid ─────▶ Principal ─┴▶ Authorizer: access table × admission ─▶ handler
//!   HTTP request ─▶ bearer token, or the above ─▶ in-process calls ─▶ Authorizer
//!   dial ◀─ ReloadableCredentials ◀─ store (files) ◀─ renew ◀─ issue (a Raft member signs)
//! ```
//!
//! **Architecture invariant:** every call passes through [`authorizer`] before any handler; a method that is not in the
//! table of [`access`] is refused.
//!
//! # Where to make a change
//!
//! - Authentication of HTTP requests: `authorizer/http.rs`.
//! - Audit records of calls that are not logged commands: `recorder/`.

#![forbid(unsafe_code)]

pub mod access;
pub mod admission;
pub mod api_error;
pub mod authorizer;
pub mod bearer;
pub mod connection;
pub mod dial;
pub mod failed_attempts;
pub mod issue;
pub mod join_rate;
pub mod listen;
pub mod local_socket;
pub mod note;
pub mod notice;
pub mod principal;
pub mod recorder;
pub mod rejections;
pub mod store;
pub mod token;
