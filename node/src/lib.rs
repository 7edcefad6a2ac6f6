//! The Muster agent: everything that touches the world. What is decided lives in `muster-core`.

#![forbid(unsafe_code)]

pub mod acks;
pub mod agent;
pub mod api;
pub mod api_error;
mod blocking;
mod catch_up;
pub mod clock;
pub mod cluster_clock;
pub mod command;
pub mod config;
pub mod controller;
pub mod demo_service;
pub mod driver;
pub mod engine;
#[cfg(test)]
mod fixture;
pub mod follow;
pub mod followers;
pub mod foreground;
pub mod guard_link;
pub mod handles;
pub mod held_address;
pub mod held_container;
pub mod held_mount;
pub mod http;
pub mod leader_view;
pub mod monitor;
pub mod node;
pub mod notify;
pub mod peers;
pub mod program;
pub mod proposer;
pub mod raft;
mod raft_thread;
pub mod renewal;
pub mod replica;
mod request_ids;
pub mod seal;
pub mod secrets;
pub mod security;
pub mod seed;
pub mod storage;
pub mod submit;
pub mod task_logs;
pub mod telemetry;
pub mod token;
pub mod whereabouts;
