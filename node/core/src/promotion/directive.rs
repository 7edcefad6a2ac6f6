//! The desired state of one instance. A directive is complete, so it can be repeated, and any number can be skipped.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::slots::SlotOrder;
use super::upgrade::UpgradeOrder;
use super::{DiskMark, Fork, MemberId, Passwords, Phase, Position, Quorum, ReplicaSet};
use crate::id::Revision;
use crate::repository::{Access, DirectoryOrder};
use crate::spec::driver::postgres::CopySettings;

/// The desired state of one instance.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Directive {
    /// The state from which it was derived.
    pub revision: Revision,
    /// [`ReplicaSet::id`].
    pub set: String,
    /// The member that it addresses.
    pub member: MemberId,
    /// The run that it addresses.
    pub run: u64,
    /// The timeline of the primary, or of the election.
    pub timeline: u64,
    /// The member's role.
    pub order: Order,
    /// The quorum that a primary must use.
    pub quorum: Quorum,
    /// The read-only standbys, each with its delay (P14).
    pub read_only: BTreeMap<MemberId, Duration>,
    /// A request to copy the data again; 0: none.
    pub reinit: u64,
    /// [`ReplicaSet::accepted_loss`].
    pub accepted_loss: u64,
    /// [`ReplicaSet::next_member`]. The runner stores it before it acts (P13).
    pub next_member: MemberId,
    /// The latest mark that the member has reported (P7).
    pub disk_mark: Option<DiskMark>,
    /// The cluster's incarnation, which changes with every disaster recovery; 0: unknown.
    pub incarnation: u64,
    /// Whether the set has had no primary since it was created or restored.
    pub awaits_first_primary: bool,
    /// Whether a primary whose disk hangs must exit, so that another member can take over.
    pub may_step_down: bool,
    /// Whether a primary whose disk is full or too slow must exit, because the standbys would do better (P18).
    pub has_healthy_successor: bool,
    /// The same for a disk that completes no request. Load does not cause that, so recent failures of other members do not count.
    pub has_healthy_standbys: bool,
    /// Whether the service should run, so that another promotion follows the stop of a primary.
    pub is_wanted: bool,
    /// The host name or IP address of each member that has a node.
    pub peers: BTreeMap<MemberId, String>,
    /// The addresses at which clients reach its own node, other than that in `peers`.
    pub further_addresses: Vec<String>,
    /// The members to which it tests a replication connection, each with its run.
    pub probed: BTreeMap<MemberId, u64>,
    /// Whether the cluster stores the outcomes of probes, which needs feature level 15.
    pub stores_probes: bool,
    /// The settings that change without a restart of the task.
    pub settings: Settings,
    /// Its work in a major upgrade (P15).
    pub upgrade: Option<Box<UpgradeOrder>>,
    /// The replication slots to maintain (P16); `None` below feature level 14.
    pub slots: Option<SlotOrder>,
    /// The passwords; `None` while the agent does not have the current ones.
    pub passwords: Option<Passwords>,
    /// PostgreSQL: the path of the lineage to which a primary archives its WAL.
    pub lineage: Option<String>,
    /// The access to a lineage; `None` while the agent does not have it.
    pub repository: Option<Access>,
    /// The service's `rpo`.
    pub rpo: Option<Duration>,
    /// The directories of the service's latest restore.
    pub directories: Option<DirectoryOrder>,
    /// The standbys whose copies precede that of this member, each with its progress (B15).
    pub preceding_copies: BTreeMap<MemberId, Option<String>>,
}

/// The settings of a `postgres` task that are reloaded.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Settings {
    /// Server parameters.
    pub parameters: BTreeMap<String, String>,
    /// Lines of `pg_hba.conf`.
    pub hba: Vec<String>,
    /// The source and the rate of the next copy.
    pub copy: CopySettings,
    /// The extensions of the declared databases that have any.
    pub extensions: BTreeMap<String, BTreeSet<String>>,
    /// The owners of the declared databases whose owner has another name.
    pub owners: BTreeMap<String, String>,
}

/// The role of an instance.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Order {
    /// Run the server, if there is data, and do nothing else.
    #[default]
    Wait,
    /// Create or adopt the first copy, then respond to the election.
    Seed {
        /// Whether to use existing data.
        adopt: bool,
    },
    /// Stop receiving, and report the position.
    Respond,
    /// Replicate from the primary.
    Follow {
        /// The primary.
        primary: MemberId,
        /// The ancestry of its timeline.
        forks: Vec<Fork>,
        /// Whether it can be copied from.
        is_source: bool,
        /// The position whose arrival must be reported without delay.
        barrier: Option<Position>,
    },
    /// Be the primary.
    Lead {
        /// The number of the barrier to report.
        barrier: u64,
        /// Whether a switchover is in preparation: flush data before the barrier, so that the shutdown is short.
        is_switching: bool,
        /// Whether this is the first promotion of the set.
        is_first: bool,
    },
}

impl ReplicaSet {
    /// The directive for a member, without its incarnation, peers and settings.
    #[must_use]
    pub fn directive(&self, revision: Revision, id: MemberId, adopts: bool) -> Option<Directive> {
        let member = self.members.get(&id)?;

        let order = match &self.phase {
            Phase::Electing(_) if self.is_initialized() => Order::Respond,
            Phase::Electing(_) if self.seed == Some(id) => Order::Seed { adopt: adopts },
            Phase::Electing(_) => Order::Wait,
            Phase::Serving(primary) if primary.member == id => Order::Lead {
                barrier: primary.barrier,
                is_switching: primary.switchover.is_some(),
                is_first: self.forks.len() == 1,
            },
            Phase::Serving(primary) => Order::Follow {
                primary: primary.member,
                forks: self.forks.clone(),
                is_source: self.primary_report().is_some_and(|report| report.is_source),
                barrier: self.barrier(),
            },
        };

        // P3: only the run that has won the election may promote, even if a later one has reported.
        let run = match self.primary() {
            Some(primary) if primary.member == id => primary.run,
            _ => member.report.run,
        };

        Some(Directive {
            revision,
            set: self.id.clone(),
            member: id,
            run,
            timeline: self.timeline,
            order,
            quorum: self.active_quorum().clone(),
            read_only: self.read_only_members(),
            reinit: member.reinit,
            accepted_loss: self.accepted_loss,
            disk_mark: member.report.disk_mark,
            // P15: the higher number marks data that may be superseded, so that no restored set elects it.
            next_member: self.next_member.saturating_add(self.is_offline_for_upgrade().into()),
            upgrade: self.upgrade_order(id),
            awaits_first_primary: self.last_primary.is_none(),
            may_step_down: !self.is_paused && self.active_quorum().members.len() > 1,
            ..Directive::default()
        })
    }
}

impl Directive {
    /// P13: whether a copy that last received a directive in this incarnation has missed the election after a disaster recovery.
    /// It may have other records under the timeline numbers that were used since.
    #[must_use]
    pub fn is_unknown_history(&self, incarnation: u64) -> bool {
        incarnation != 0 && self.incarnation > incarnation && !self.awaits_first_primary
    }

    /// The delay of a member, if it is a delayed standby.
    #[must_use]
    pub fn delay_of(&self, member: MemberId) -> Option<Duration> {
        self.read_only.get(&member).copied().filter(|delay| !delay.is_zero())
    }

    /// The delay of the member that it addresses.
    #[must_use]
    pub fn delay(&self) -> Option<Duration> {
        self.delay_of(self.member)
    }

    /// The barrier that a standby is to reach.
    #[must_use]
    pub fn barrier(&self) -> Option<Position> {
        if let Order::Follow { barrier, .. } = self.order { barrier } else { None }
    }

    /// The member that a standby is to follow, with its address.
    #[must_use]
    pub fn upstream(&self) -> Option<(MemberId, &str)> {
        let Order::Follow { primary, .. } = self.order else { return None };
        Some((primary, self.peers.get(&primary)?))
    }
}
