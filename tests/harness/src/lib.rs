//! A cluster of real agents and guards with fault injection. Each host is a network namespace.
//!
//! ```text
//!   test process ── threads that enter a namespace ──▶ switch namespace (bridge; the operator's and clients' place)
//!                                                        │ veth     │ veth     │ veth
//!                                                      host n1    host n2    host n3     each: agent, guard, tasks
//! ```
//! Safety is checked externally, from the services' stamps, the servers' responses and the datagrams on the wire, never from
//! Muster's own reports. The harness signals only processes inside the namespaces that it created. All of them exit with the
//! test, even if the test is killed (`machine`).

pub mod address;
pub mod api;
pub mod binaries;
pub mod campaign;
pub mod client;
pub mod cluster;
pub mod control_group;
pub mod crowd;
pub mod ctl;
pub mod disk;
pub mod engines;
pub mod error;
pub mod freezer;
pub mod history;
pub mod host;
pub mod leases;
pub mod machine;
pub mod network;
pub mod operator;
pub mod processes;
pub mod relay;
pub mod stamping;
pub mod stamps;
pub mod sweep;
pub mod tool;
pub mod trust;
pub mod wait;

pub use api::Api;
pub use cluster::Cluster;
pub use ctl::Ctl;
pub use error::HarnessError;
pub use host::Host;
pub use leases::Leases;
pub use muster_test_support::Metronome;
pub use network::Network;
pub use stamps::Stamps;
pub use trust::Operator;
