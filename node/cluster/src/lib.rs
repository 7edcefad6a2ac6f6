//! Replicates the cluster state: Raft, the state machine, proposals, peer connections, the lease voter and secrets.

#![forbid(unsafe_code)]

pub mod address_book;
pub mod cluster_clock;
pub mod follow;
pub mod followers;
pub mod leader_view;
pub mod lease_voter;
pub mod peers;
pub mod proposer;
pub mod raft;
pub mod renewal;
pub mod replica;
pub mod routers;
pub mod secrets;
pub mod session_health;
