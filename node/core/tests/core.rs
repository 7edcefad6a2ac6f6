//! Property tests of the pure core: one binary, with one file per subject.

#![allow(clippy::unwrap_used, reason = "tests; functions beside the tests are not exempted")]

#[path = "core/agents.rs"]
mod agents;
#[path = "core/apply.rs"]
mod apply;
#[path = "core/audit.rs"]
mod audit;
#[path = "core/automatic_ports.rs"]
mod automatic_ports;
#[path = "core/bearers.rs"]
mod bearers;
#[path = "core/claims.rs"]
mod claims;
#[path = "core/conditions.rs"]
mod conditions;
#[path = "core/control_plane.rs"]
mod control_plane;
#[path = "core/data.rs"]
mod data;
#[path = "core/endpoints.rs"]
mod endpoints;
#[path = "core/failovers.rs"]
mod failovers;
#[path = "core/features.rs"]
mod features;
#[path = "core/fence.rs"]
mod fence;
#[path = "core/forged.rs"]
mod forged;
#[path = "core/hooks.rs"]
mod hooks;
#[path = "core/ingress.rs"]
mod ingress;
#[path = "core/jobs.rs"]
mod jobs;
#[path = "core/late.rs"]
mod late;
#[path = "core/leases.rs"]
mod leases;
#[path = "core/levels.rs"]
mod levels;
#[path = "core/lifecycle.rs"]
mod lifecycle;
#[path = "core/losses.rs"]
mod losses;
#[path = "core/min_ready.rs"]
mod min_ready;
#[path = "core/pinned.rs"]
mod pinned;
#[path = "core/promotable.rs"]
mod promotable;
#[path = "core/quorum.rs"]
mod quorum;
#[path = "core/reboots.rs"]
mod reboots;
#[path = "core/releases.rs"]
mod releases;
#[path = "core/restore.rs"]
mod restore;
#[path = "core/scaling.rs"]
mod scaling;
#[path = "core/scopes.rs"]
mod scopes;
#[path = "core/secrets.rs"]
mod secrets;
#[path = "core/short_files.rs"]
mod short_files;
#[path = "core/site_addresses.rs"]
mod site_addresses;
#[path = "core/task_files.rs"]
mod task_files;
#[path = "core/task_updates.rs"]
mod task_updates;
#[path = "core/trials.rs"]
mod trials;
#[path = "core/trust.rs"]
mod trust;
#[path = "core/updates.rs"]
mod updates;
#[path = "core/volumes.rs"]
mod volumes;
#[path = "core/world.rs"]
mod world;
