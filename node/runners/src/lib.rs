//! The programs that the guard runs for a task: virtual IP, claim, container, mount, replicated volume, systemd unit, OCF resource agent and database;
//! and the writer of its files.
//!
//! # Where to make a change
//!
//! - Databases: `replica/`, where `postgres/` and `role/` implement `backend.rs`.
//! - A provider of the `claim` driver: `deploy/providers/`, `claim/provider.rs`, and `BUILT_IN` in `muster-core`.
//! - A sandbox setting: `sandbox/`. It also needs a key in `muster-core`, its name in units in `muster-unit-ocf`, and a case in
//!   `tests/blackbox/unit_cases.py`.
//! - Containers: networks in `container/group/`, `service exec` in `container/session.rs`, and credentials in `registry/`.
//! - Starts and reloads of HAProxy: `ingress/`. The agent generates its configuration.
//! - A time limit in a task that can be suspended: use `task_clock.rs`.
//! - Validation and writing of a task's files: `files/`.

#![forbid(unsafe_code)]

pub mod backup;
pub mod claim;
pub mod container;
pub mod deletion;
pub mod engine;
mod exchange;
pub mod files;
pub mod foreground;
pub mod ingress;
pub mod mount;
pub mod ocf;
pub mod registry;
pub mod reload_socket;
pub mod replaced_files;
pub mod replica;
pub mod sandbox;
pub mod signal;
pub mod socket_name;
mod task_clock;
pub mod unit;
pub mod vip;
pub mod volume;
