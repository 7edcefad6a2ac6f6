//! Promotable services: several copies of a database, of which one is the primary. The rules P1 to P19 are in
//! `docs/internals/PROMOTION.md`.
//!
//! ```text
//!   ReplicaSet ──Directive──▶ agent ──▶ Instance ──Step──▶ database
//!   (replicated) ◀──Report─── agent ◀── (in the task)
//! ```
//!
//! [`ReplicaSet`] is the replicated side and [`instance::Instance`] the side that runs with each database server. Both are pure.

mod directive;
mod disk_mark;
mod election;
pub mod failback;
mod history;
pub mod instance;
mod members;
mod need;
pub mod notes;
mod opening;
mod operator;
mod passwords;
pub mod probes;
mod quorum;
mod read_only;
mod recovery;
mod report;
pub mod rules;
pub mod slots;
pub mod upgrade;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};

pub use directive::{Directive, Order, Settings};
pub use disk_mark::DiskMark;
pub use history::{Fork, KEPT_FORKS, Position, is_prefix};
pub use members::MAX_MEMBERS;
pub use need::{DRAIN_EXEMPTION_DELAY, DrainExemption, Need};
pub use passwords::{Password, Passwords};
pub use report::{Activity, Data, FormerRole, MAX_TEXT_BYTES, Report};

use crate::id::{Generation, NodeId, Revision, SessionId};
use crate::spec::Replication;
use crate::time::Timestamp;
use rules::Rules;

/// The index of a member's slot. It is never reused (P11).
pub type MemberId = u64;

/// The replicated state of one promotable service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicaSet {
    /// Identifies this set in the data directories that belong to it.
    pub id: String,
    /// The instances.
    pub members: BTreeMap<MemberId, Member>,
    /// The ID of the next new member.
    pub next_member: MemberId,
    /// The members that confirm writes.
    pub quorum: Quorum,
    /// The quorum that is replacing it. Elections must satisfy both (P10).
    pub next_quorum: Option<Quorum>,
    /// The timeline of the current primary, or of the one that is being elected (P2).
    pub timeline: u64,
    /// The start of the latest timelines, oldest first. Empty until the first promotion.
    pub forks: Vec<Fork>,
    /// The member that creates or adopts the data (P1).
    pub seed: Option<MemberId>,
    /// The member that was promoted last.
    pub last_primary: Option<MemberId>,
    /// Whether there is a primary.
    pub phase: Phase,
    /// Whether automatic failover is paused.
    pub is_paused: bool,
    /// The latest major upgrade (P15).
    pub upgrade: Option<Box<upgrade::Upgrade>>,
    /// The logical replication slots (P16).
    pub slots: slots::SlotRecord,
    /// The nodes whose members were removed before their data was copied again. The next member there inherits the request (P12).
    pub stale_nodes: BTreeSet<NodeId>,
    /// The waits of `failback = "auto"`.
    pub failback: failback::FailbackRecord,
    /// When the latest switchover for a filling disk began.
    pub space_switchover: Option<Timestamp>,
    /// The timeline of the latest promotion for which an operator has accepted a loss; 0 if there was none.
    pub accepted_loss: u64,
}

/// One instance and its copy of the data.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Member {
    /// The node that holds its data; `None` until it is first placed.
    pub node: Option<NodeId>,
    /// It is removed once it has left the quorum.
    pub is_retiring: bool,
    /// Its latest report.
    pub report: Report,
    /// The placement that sent the report.
    pub generation: Generation,
    /// When the report was recorded.
    pub reported: Timestamp,
    /// The copy and the run that last caught up with a primary (P7).
    pub synced: Option<(u64, u64)>,
    /// Since when it is not replicating from the primary.
    pub down_since: Option<Timestamp>,
    /// Identifies a pending request to copy its data again; 0: none.
    pub reinit: u64,
    /// The delay of a read-only standby (P14); `None` for an ordinary member. Only a forced promotion changes its kind.
    pub read_only: Option<Duration>,
    /// Whether it may run on a drained node (P19).
    pub drain_exemption: DrainExemption,
}

/// A write is acknowledged once `confirmed_by` of these members, other than the primary, have it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Quorum {
    /// Includes the primary.
    pub members: BTreeSet<MemberId>,
    /// The number of standbys.
    pub confirmed_by: u32,
}

/// Whether a set has a primary.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Phase {
    /// It has none, and the members report their positions.
    Electing(Election),
    /// A member was directed to promote, and may accept writes.
    Serving(Primary),
}

/// An election in progress.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Election {
    /// Why there is no primary.
    pub cause: ElectionCause,
    /// When it began.
    pub since: Timestamp,
    /// The target of a switchover.
    pub requested: Option<MemberId>,
    /// Since when the election has a possible winner, and waits only for a better one.
    pub decidable_since: Option<Timestamp>,
    /// The last position that the previous primary reported.
    pub last_position: Option<Position>,
    /// The standbys that had a failed probe when it began. They lose a tie of positions.
    pub unfit: BTreeSet<MemberId>,
}

/// Why an election began.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ElectionCause {
    /// The service is new.
    Bootstrap,
    /// The primary or its host failed.
    Failover,
    /// The primary was stopped so that another instance takes over.
    Switchover,
    /// The whole service was stopped, or the cluster was recovered.
    Restart,
}

impl ElectionCause {
    /// The stable name in output.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Bootstrap => "bootstrap",
            Self::Failover => "failover",
            Self::Switchover => "switchover",
            Self::Restart => "restart",
        }
    }
}

/// The current primary.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Primary {
    /// The member.
    pub member: MemberId,
    /// The run of its task that won the election. No other run may promote (P3).
    pub run: u64,
    /// Its placement.
    pub generation: Generation,
    /// The fencing token of its `only = "primary"` tasks: the revision at which it was elected. `None` if that was before
    /// feature level 14.
    pub token: Option<Generation>,
    /// The session whose lease bounds its life.
    pub session: SessionId,
    /// When it was elected.
    pub since: Timestamp,
    /// Whether enough standbys have a record of its timeline, so that clients may be sent to it (P9).
    pub is_open: bool,
    /// Whether enough standbys had the log that it inherited before it was open. Its ports then accept clients (P9).
    pub is_fork_confirmed: bool,
    /// Whether its placement was revoked.
    pub is_stopping: bool,
    /// Counts the barriers of this timeline. A barrier is a position that the primary reads after it was requested and after
    /// it has applied the quorum. P7, P9, P10 and switchovers wait until standbys reach it.
    pub barrier: u64,
    /// The target of a switchover in preparation, and when it was requested.
    pub switchover: Option<(MemberId, Timestamp)>,
}

/// The inputs from the rest of the replicated state.
#[derive(Clone, Debug)]
pub struct Context {
    /// The cluster time.
    pub now: Timestamp,
    /// The entry that is being applied.
    pub revision: Revision,
    /// Whether feature level 14 is active: positions are verified against the history (P12), and each primary has its own token.
    pub is_level_14: bool,
    /// Whether feature level 15 is active: disk marks (P7), probes and read-only members have their effect.
    pub is_level_15: bool,
    /// Whether the rules of feature level 19 are active.
    pub is_level_19: bool,
    /// Whether clients may connect once the fork is confirmed (P9): the database makes their commits wait for standbys.
    pub admits_early: bool,
    /// From the service spec.
    pub policy: Replication,
    /// From the service spec.
    pub replace_after: Duration,
    /// Whether a restarted server may have lost writes that it confirmed.
    pub resync_after_restart: bool,
    /// The member whose existing data is to be adopted.
    pub adopt: Option<MemberId>,
    /// Whether that data is the result of a restore. Like a new database, it then opens only with its standbys.
    pub adopts_restored: bool,
    /// The nodes of the declared read-only standbys, each with its delay.
    pub read_only: BTreeMap<NodeId, Duration>,
    /// Whether the service should run.
    pub is_wanted: bool,
    /// Whether a node without a member could take one.
    pub has_spare_node: bool,
    /// The hosts of the members that have a node.
    pub hosts: BTreeMap<MemberId, Host>,
}

/// The host of one member.
#[derive(Clone, Debug, Default)]
pub struct Host {
    /// For messages.
    pub name: String,
    /// The member's placement, if the host has an open session for it.
    pub placement: Option<(Generation, SessionId)>,
    /// When that placement was made.
    pub placed_at: Timestamp,
    /// Whether that placement was revoked.
    pub is_stopping: bool,
    /// Since when the host has no session.
    pub lost_since: Option<Timestamp>,
    /// Whether the node has left the cluster.
    pub is_removed: bool,
    /// Whether the member is about to be stopped by a drain or an update.
    pub is_leaving: bool,
    /// The sum of the `prefer` weights that the node matches.
    pub weight: i64,
    /// A failed probe because of which this standby is not chosen for a switchover.
    pub failed_probe: Option<String>,
    /// Whether the member's task has failed, and has not come up since.
    pub is_failing: bool,
    /// An operator's restriction of a host that is up. There is none below feature level 19.
    pub restriction: Restriction,
}

/// The reason why a host that is up starts no instance.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Restriction {
    /// It starts them.
    #[default]
    None,
    /// It is drained, but starts a member that is needed.
    Drain,
    /// The deadline of its drain is near, or has passed.
    Shutdown,
    /// It is in maintenance.
    Maintenance,
}

/// A result of [`ReplicaSet::advance`] or of an operator's request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// The primary no longer runs, and an election has begun.
    PrimaryEnded(MemberId, ElectionCause),
    /// A member is directed to promote.
    Promoted {
        /// The member.
        member: MemberId,
        /// Its position.
        position: Position,
        /// The cause of the election.
        cause: ElectionCause,
        /// Whether acknowledged writes may be missing from it.
        may_lose_writes: bool,
    },
    /// Clients may be sent to the primary.
    Opened(MemberId),
    /// The quorum has changed.
    QuorumChanged,
    /// The target of a switchover has caught up. The caller must restart the primary's placement.
    StopPrimary(MemberId),
    /// The target of a switchover did not catch up in time.
    SwitchoverAbandoned(MemberId),
    /// A member is being replaced, because its host is lost or has left.
    Replacing(MemberId),
    /// The new primary lacks these logical replication slots of its predecessor.
    SlotsLost(MemberId, Vec<String>),
    /// A major upgrade has entered this stage.
    Upgrade(upgrade::Stage),
    /// The set now uses the other directories of its upgrade. The caller must change the service spec.
    DirectoriesSwitched,
    /// A member runs the directories that the set no longer uses. The caller must restart its placement.
    Restart(MemberId),
    /// A member may start on its drained node, because the set needs it.
    ExemptFromDrain(MemberId),
}

impl ReplicaSet {
    /// A set without members or data.
    #[must_use]
    pub fn new(id: String, now: Timestamp) -> Self {
        Self {
            id,
            members: BTreeMap::new(),
            next_member: 0,
            quorum: Quorum::default(),
            next_quorum: None,
            timeline: 1,
            forks: Vec::new(),
            seed: None,
            last_primary: None,
            phase: Phase::Electing(Election::new(ElectionCause::Bootstrap, now)),
            is_paused: false,
            upgrade: None,
            slots: slots::SlotRecord::default(),
            stale_nodes: BTreeSet::new(),
            failback: failback::FailbackRecord::default(),
            space_switchover: None,
            accepted_loss: 0,
        }
    }

    /// The current primary.
    #[must_use]
    pub fn primary(&self) -> Option<&Primary> {
        match &self.phase {
            Phase::Serving(primary) => Some(primary),
            Phase::Electing(_) => None,
        }
    }

    fn primary_mut(&mut self) -> Option<&mut Primary> {
        match &mut self.phase {
            Phase::Serving(primary) => Some(primary),
            Phase::Electing(_) => None,
        }
    }

    /// Whether this member is the current primary.
    #[must_use]
    pub fn is_primary(&self, id: MemberId) -> bool {
        self.primary().is_some_and(|primary| primary.member == id)
    }

    /// Whether a member has ever been promoted.
    #[must_use]
    pub fn is_initialized(&self) -> bool {
        !self.forks.is_empty()
    }

    /// Takes every step that the reports, the hosts and the time allow. A second call with the same context changes nothing.
    pub fn advance<R: Rules>(&mut self, context: &Context) -> Vec<Change> {
        let mut changes = Vec::new();
        self.watch_primary(context, &mut changes);

        self.advance_upgrade::<R>(context, &mut changes);
        // P15: members and quorum do not change while an upgrade has stopped the primary's server.
        if self.is_offline_for_upgrade() {
            self.update_drain_exemptions(context, &mut changes);
            return changes;
        }

        if context.is_wanted {
            self.choose_seed(context);
            self.elect::<R>(context, &mut changes);
        }

        self.note_standbys::<R>(context);
        self.note_slots(context, &mut changes);
        self.pass_barrier::<R>(context, &mut changes);

        self.plan_members(context, &mut changes);
        self.plan_quorum(context);
        self.confirm_fork::<R>(context);

        // A member that has just left may have been the last one that the checks waited for.
        self.conclude_checks::<R>(context, &mut changes);
        self.update_drain_exemptions(context, &mut changes);
        changes
    }
}

impl Context {
    /// Whether the member has a placement with a session that is not being stopped.
    pub(crate) fn is_live(&self, id: MemberId) -> bool {
        self.hosts.get(&id).is_some_and(|host| host.placement.is_some() && !host.is_stopping)
    }

    /// Names a member in messages.
    #[must_use]
    pub fn name(&self, id: MemberId) -> String {
        match self.hosts.get(&id) {
            Some(host) => format!("instance {id} on {}", host.name),
            None => format!("instance {id}"),
        }
    }
}
