//! The state as a stream of records: a header, then each table in the order of `log.proto`, each in the order of
//! its keys. Records are small, so that neither side ever holds a second copy of the whole state.

mod control;
pub(crate) mod read;
mod record;
pub(crate) mod write;

use crate::error::DecodeError;

/// The highest version of the records; this Muster reads it and older ones. Versions 2 to 6 have the records of version 1.
/// Version 7 adds
/// the records of feature level 9. Version 8 adds the replica sets of promotable services, version 9 bearer tokens and hooks,
/// version 10 named ports, autoscaling and files, version 11 jobs and sandboxes, version 12 the fields of feature level 14,
/// version 13 those of level 15, version 14 those of level 16, version 15 the backup repository, version 16 the reboots of nodes,
/// and version 17 the records of data.
pub const STATE_VERSION: u32 = 17;

/// Whether a reader may see the keys of sessions and CAs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SessionKeys {
    /// A member of Raft, or this host's own disk.
    Include,
    /// Any other reader.
    Redact,
}

/// Why the records do not form a valid state.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotError {
    /// A record could not be decoded.
    #[error("a record of the snapshot is invalid")]
    Record(#[source] DecodeError),
    /// The first record is not the header.
    #[error("the snapshot does not begin with a header")]
    NoHeader,
    /// It was written by a newer Muster.
    #[error(
        "the snapshot has version {found}, but this version of Muster supports up to {known}; upgrade this agent"
    )]
    NewerVersion {
        /// The version in the header.
        found: u32,
        /// The highest supported version.
        known: u32,
    },
    /// A record is out of order, or is a duplicate.
    #[error("a record of kind {kind} is out of order or duplicated in the snapshot")]
    OutOfOrder {
        /// The kind of the record.
        kind: &'static str,
    },
    /// A record refers to an object that is not in the snapshot.
    #[error("{referrer} refers to {target}, which is missing from the snapshot")]
    Dangling {
        /// The record.
        referrer: String,
        /// The missing object.
        target: String,
    },
}
