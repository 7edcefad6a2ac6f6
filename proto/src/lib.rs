//! The wire format of Muster: code generated from `muster/v1/*.proto`, and the gRPC code that it needs.

#![forbid(unsafe_code)]

pub mod codec;
pub mod error_reason;
pub mod outcome;
pub mod rpc;

/// Protobuf package `muster.v1`: messages, clients and servers.
#[allow(clippy::all, clippy::pedantic, reason = "generated code")]
pub mod v1 {
    tonic::include_proto!("muster.v1");
}

impl std::fmt::Debug for v1::SecretText {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("[secret]")
    }
}
