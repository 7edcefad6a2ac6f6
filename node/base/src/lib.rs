//! Clocks, threads, request IDs and the interfaces shared by the crates of the agent.

#![forbid(unsafe_code)]

pub mod blocking;
pub mod catch_up;
pub mod clock;
pub mod console;
pub mod loopback;
pub mod notify;
pub mod pause_file;
pub mod probes;
pub mod problems;
pub mod raft_thread;
pub mod request_ids;
pub mod request_panic;
pub mod routing;
pub mod submit;
pub mod subprocess;
pub mod task;
pub mod tcp_table;
