//! Wire messages round-trip unchanged, and their encoding is stable across versions.

mod access_strategy;
mod command_strategy;
mod control_strategy;
mod endpoint_strategy;
mod golden;
mod ingress_strategy;
mod job_strategy;
mod promotion_strategy;
mod proposals;
mod replies;
mod snapshots;
mod spec_strategy;
mod state_strategy;
mod volume_strategy;
