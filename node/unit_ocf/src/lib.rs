//! Parses systemd units and OCF resource agent definitions for the code that imports, checks or runs them. It starts no service.

#![forbid(unsafe_code)]

pub mod agent;
pub mod unit;
