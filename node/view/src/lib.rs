//! The JSON types of Muster's public interfaces, and their conversions from gRPC messages.
//!
//! `musterctl -o json` and the agent's HTTP API serialize these types. Fields may be added, but are never renamed or removed.
//! `docs/reference/json.md` is generated from the comments in this crate (`just reference`).
//!
//! **Architecture invariant:** this crate does no I/O and renders no text for terminals; `ctl/commands/src/render/` does that.

#![forbid(unsafe_code)]

use muster_core::calendar::UtcTime;
use schemars::JsonSchema;
use serde::Serialize;

pub mod audit;
pub mod autoscaling;
pub mod backup;
pub mod bearer;
pub mod calls;
pub mod cause;
pub mod cert;
pub mod change;
pub mod data_backup;
pub mod drift;
pub mod endpoint;
pub mod event;
pub mod fence;
pub mod files;
pub mod health;
pub mod hook;
pub mod job;
pub mod node;
pub mod outcome;
pub mod plan;
pub mod raft;
pub mod recoveries;
pub mod replication;
pub mod restore;
pub mod rollout;
pub mod route;
pub mod secret;
pub mod service;
pub mod site;
pub mod size;
pub mod state;
pub mod status;
pub mod token;
pub mod ui;
pub mod usage;
pub mod volume;
pub mod wait;
pub mod watch;

/// Converts an empty string, which means "not set" in gRPC, to `None`.
fn some(text: &str) -> Option<String> {
    (!text.is_empty()).then(|| text.to_owned())
}

/// Formats a time as ISO 8601 in UTC, with milliseconds.
fn iso(time_ms: u64) -> String {
    UtcTime(time_ms).to_string()
}

/// Formats an optional time; 0 means "not set" in gRPC.
fn time(time_ms: u64) -> Option<String> {
    (time_ms > 0).then(|| iso(time_ms))
}

/// Reserved or available resources.
#[derive(Clone, Copy, Debug, Default, Serialize, JsonSchema)]
pub struct Resources {
    /// CPU, in thousandths of a core.
    pub cpu_millis: u32,
    /// Memory, in MiB.
    pub memory_mib: u32,
}

impl From<Option<muster_proto::v1::Resources>> for Resources {
    fn from(wire: Option<muster_proto::v1::Resources>) -> Self {
        let wire = wire.unwrap_or_default();
        Self { cpu_millis: wire.cpu_millis, memory_mib: wire.memory_mib }
    }
}
