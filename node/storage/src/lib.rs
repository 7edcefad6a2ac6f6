//! Everything on disk: the data directory, the Raft log, snapshots, and the history.
//!
//! The four stores give different guarantees:
//!
//! | store | guarantee | when it is damaged |
//! |---|---|---|
//! | [`directory`] | identity and format; atomic, synced | the agent refuses to start |
//! | [`log`] | acknowledged writes are on disk | the agent refuses to start; a torn tail is truncated |
//! | [`snapshot`] | a named file is complete and synced | the previous one is used if the log covers the rest |
//! | [`history`] | derived, may be lost | moved aside and recreated empty |
//!
//! [`keys`] stores the encryption keys for snapshots and secrets, separately from all four.
//!
//! **Architecture invariant:** raft-log appears only in `log`, sled only in `history`, and openraft nowhere in this
//! crate.

#![forbid(unsafe_code)]

pub mod directory;
pub mod durable;
pub mod history;
pub mod keys;
pub mod log;
pub mod reserve;
pub mod seal;
mod sealed;
pub mod seed;
pub mod snapshot;
pub mod superseded;
pub mod switch;

pub use muster_guard::atomic_file::FileError;

/// A position in the Raft log: the term of the leader that wrote the entry, and the entry's index.
/// Ordered by term first, as Raft compares logs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Position {
    /// The term of the leader that wrote the entry.
    pub term: u64,
    /// The entry's index; the first entry of a cluster has index 0.
    pub index: u64,
}

impl std::fmt::Display for Position {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}@{}", self.index, self.term)
    }
}
