//! The code that the generated clients and servers share.
//!
//! All unary methods pass through tonic as bytes, so its stack is compiled once and not once for each method.

mod client;
mod server;

pub(crate) use self::client::Client;
pub use self::server::{Call, HttpResponse, Routes, Server};

/// The result of a gRPC method.
pub type Reply<T> = Result<tonic::Response<T>, tonic::Status>;
