//! The wire format of Muster: code generated from `muster/v1/*.proto`, no logic.

#![forbid(unsafe_code)]

/// Protobuf package `muster.v1`: messages, clients and servers.
pub mod codec;
pub mod outcome;

#[allow(clippy::all, clippy::pedantic, reason = "generated code")]
pub mod v1 {
    tonic::include_proto!("muster.v1");
}

impl std::fmt::Debug for v1::SecretText {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("[secret]")
    }
}
