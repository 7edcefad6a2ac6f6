//! The subcommands of `musterctl`: flags, gRPC client, waiting and rendering. The HTTP API runs the same code.
//!
//! A subcommand has its flags in `cli/`, its behaviour in `command/`, its API call in `client/calls.rs`, and its tables in
//! `render/`. `service annotate` is a small example of a write through every layer.

#![forbid(unsafe_code)]
#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests prepare files directly"))]

pub mod cli;
pub mod client;
pub mod clock;
pub mod command;
pub mod complete;
pub mod console;
pub mod context;
mod editor;
pub mod exit;
pub mod failure;
pub mod file;
pub mod host_check;
mod local;
pub mod output;
mod output_path;
pub mod progress;
pub mod render;
pub mod run;
pub mod ssh;
mod terminal;
pub mod time_format;
mod wait;
