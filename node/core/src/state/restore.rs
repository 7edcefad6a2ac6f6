//! The progress of a disaster recovery (LEASES.md R17 to R19).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use crate::command::AddNode;
use crate::id::{NodeName, Revision};
use crate::lease::membership::majority_of;
use crate::lease::terms::MAX_LEASE_MS;
use crate::state::State;
use crate::time::{Timestamp, closing_age_ms};

/// The maximum number of hosts that a recovery tracks: those of the source, and as many that only followers know.
pub const MAX_RESTORE_HOSTS: usize = 2000;
/// The maximum number of old voter sets that a recovery tracks.
pub const MAX_OLD_VOTER_SETS: usize = 32;
/// The limit for a log base. Fencing tokens stay exact in JSON numbers below it.
pub const MAX_BASE: u64 = 1 << 53;

/// A disaster recovery. It remains in the state after it has finished, so that old hosts can still be notified.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Restore {
    /// The first log index of the recovered cluster, which is also its incarnation.
    pub base: Revision,
    /// When the state was recovered.
    pub since: Timestamp,
    /// A description of the backup or member from which it was recovered.
    pub source: String,
    /// The last revision of the source.
    pub source_revision: Revision,
    /// The last time stamp of the source.
    pub source_time: Timestamp,
    /// Whether this is a rehearsal under another cluster ID.
    pub is_copy: bool,
    /// Every host of the old cluster that the source or a follower knew.
    pub hosts: BTreeMap<NodeName, OldHost>,
    /// Every set of voters of the old cluster that the source or a follower knew.
    pub old_voters: Vec<BTreeSet<NodeName>>,
    /// The longest lease that the source knew.
    pub longest_lease_ms: u32,
    /// The notice, signed by the old CA, that tells old hosts to stop. Empty for a copy.
    pub notice: Arc<[u8]>,
    /// When the hold was lifted.
    pub finished: Option<Timestamp>,
}

/// A host of the old cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OldHost {
    /// Its addresses.
    pub addresses: Vec<String>,
    /// Its known status.
    pub status: OldHostStatus,
}

/// Whether a host of the old cluster can still run services or vote.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OldHostStatus {
    /// It may.
    Unknown,
    /// It has retired its vote, log and session, and has joined the recovered cluster.
    Followed,
    /// An administrator has confirmed that it is off.
    ConfirmedOff,
}

impl OldHostStatus {
    /// The stable name in output.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Unknown => "unknown",
            Self::Followed => "followed",
            Self::ConfirmedOff => "confirmed-off",
        }
    }
}

/// A step of a disaster recovery.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(clippy::large_enum_variant, reason = "it is rare, and only exists inside a larger `Command`")]
pub enum RestoreCommand {
    /// A host has retired its old membership and joins (R18). A node of that name keeps its ID and labels.
    Follow {
        /// The join.
        add: AddNode,
        /// The hosts in its old state, with their addresses.
        hosts: BTreeMap<NodeName, Vec<String>>,
        /// The voter sets in its old state and log.
        voters: Vec<BTreeSet<NodeName>>,
    },
    /// An administrator confirms that these hosts are off.
    ConfirmOff(Vec<NodeName>),
    /// Lifts the hold (R19).
    Finish {
        /// The proposer has waited for [`Restore::lease_wait`], on a monotonic clock, since no old majority could exist.
        waited: bool,
    },
}

impl Restore {
    /// The hosts that have neither followed nor been confirmed off.
    pub fn unknown_hosts(&self) -> impl Iterator<Item = &NodeName> {
        self.hosts.iter().filter(|(_, host)| host.status == OldHostStatus::Unknown).map(|(name, _)| name)
    }

    /// Whether the hosts for which `is_out` holds are missing from every majority of the old voters.
    #[must_use]
    pub fn blocks_old_majority(&self, is_out: impl Fn(OldHostStatus) -> bool) -> bool {
        let remains = |name: &&NodeName| !self.hosts.get(*name).is_some_and(|host| is_out(host.status));
        self.old_voters.iter().all(|voters| voters.iter().filter(remains).count() < majority_of(voters.len()))
    }

    /// Whether no old majority can exist, counting on the administrator's confirmations.
    #[must_use]
    pub fn old_majority_is_gone(&self) -> bool {
        self.blocks_old_majority(|status| status != OldHostStatus::Unknown)
    }

    /// How long an unknown host may still hold a lease. The source may have missed a pause.
    #[must_use]
    pub fn lease_wait(&self) -> Duration {
        Duration::from_millis(closing_age_ms(self.longest_lease_ms.max(MAX_LEASE_MS)))
    }
}

impl State {
    /// Whether a disaster recovery holds the cluster: nothing is placed or stopped until it is finished.
    #[must_use]
    pub fn is_held(&self) -> bool {
        self.restore.as_ref().is_some_and(|restore| restore.finished.is_none())
    }
}
