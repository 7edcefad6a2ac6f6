//! Replicates the cluster state: Raft, the state machine, proposals, peer connections, the lease voter and secrets.
//!
//! # Where to make a change
//!
//! - Write batching, linearizable reads and election ties: `group_commit.rs`, `read_quorum.rs` and `prevote_tiebreak.rs` in `raft/`.
//! - The wait for other nodes before connections are drained: `routers.rs`.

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
