//! The programs that the guard runs for a task: virtual IP, container, mount, systemd unit, OCF resource agent and database;
//! and the writer of its files.

#![forbid(unsafe_code)]

pub mod container;
pub mod engine;
mod exchange;
pub mod files;
pub mod foreground;
pub mod mount;
pub mod ocf;
pub mod registry;
pub mod reload_socket;
pub mod replica;
pub mod sandbox;
pub mod signal;
pub mod unit;
pub mod vip;
