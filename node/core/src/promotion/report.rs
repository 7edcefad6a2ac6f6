//! The reports of instances, and the facts that a set derives from them.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::rules::{Rules, Sound};
use super::slots::SlotReport;
use super::upgrade::UpgradeReport;
use super::{Context, DiskMark, MAX_MEMBERS, MemberId, Position, ReplicaSet};
use crate::id::Generation;
use crate::repository::ArchiveReport;
use crate::spec::driver::postgres::MAX_DATABASES;
use crate::time::Timestamp;

/// The longest message in a report.
pub const MAX_TEXT_BYTES: usize = 1024;
/// The most parameters that a report lists as waiting for a restart.
const MAX_PENDING_RESTART: usize = 32;
/// Each declared database has an owner, and may have an alternate role.
const MAX_DECLARED_ROLES: usize = 3 * MAX_DATABASES;

/// The state of one instance, as its task reports it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Report {
    /// A random number for each start of the task; 0 in a member that has not reported.
    pub run: u64,
    /// A random number that changes before the data is replaced or rewound (P7).
    pub copy: u64,
    /// The contents of its data directory.
    pub data: Data,
    /// Its activity.
    pub activity: Activity,
    /// The timeline of the directive that led to the activity.
    pub timeline: u64,
    /// The end of its log, if the server could be queried.
    pub position: Option<Position>,
    /// Standby that has stopped receiving and is still replaying: the election, and a position that its log does not exceed (P17).
    pub log_bound: Option<(u64, Position)>,
    /// Primary: the number and position of the latest barrier.
    pub barrier: Option<(u64, Position)>,
    /// Primary: whether standbys can be copied or rewound from it.
    pub is_source: bool,
    /// Primary: the connected standbys with their lag in units of the offset, if the server reports them.
    pub standbys: Option<BTreeMap<MemberId, u64>>,
    /// Primary: for each read-only standby whose position it knows, the age in seconds of the oldest record that it lacks.
    pub time_lags: BTreeMap<MemberId, u64>,
    /// Read-only standby that has responded: the commit time of the last transaction that it has replayed in this run.
    pub last_commit: Option<Timestamp>,
    /// The last request to copy the data again that it has carried out.
    pub reinit: u64,
    /// Whether its log may contain records that no elected primary wrote, or lack records that its position implies (P12).
    pub is_unverified: bool,
    /// The highest [`ReplicaSet::next_member`] that this host has stored for the set (P13).
    pub next_member: MemberId,
    /// The latest mark of its disk (P7). The state keeps the highest one that any run has reported.
    pub disk_mark: Option<DiskMark>,
    /// Delayed standby: its data may contain commits up to this time, however long its delay is.
    pub delayed_since: Option<Timestamp>,
    /// Parameters whose new values need a restart.
    pub pending_restart: Vec<String>,
    /// Progress or advice.
    pub message: Option<String>,
    /// A fault that needs an operator.
    pub problem: Option<String>,
    /// Its work in a major upgrade (P15).
    pub upgrade: Option<Box<UpgradeReport>>,
    /// Its replication slots (P16).
    pub slots: Option<SlotReport>,
    /// PostgreSQL primary: the state of its WAL archive.
    pub archive: Option<ArchiveReport>,
    /// PostgreSQL: the declared roles that this run, as a primary, has created with their databases or has failed to create for
    /// good. `None`: the task declares none.
    pub declared_roles: Option<BTreeSet<String>>,
    /// The last role of foreign data that a removed service has left. Stored from feature level 19.
    pub former_role: Option<FormerRole>,
}

/// The last role of a copy in a service that no longer exists.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct FormerRole {
    /// The latest timeline that it has led or followed.
    pub timeline: u64,
    /// Whether it has led that timeline.
    pub was_primary: bool,
}

/// The contents of a data directory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Data {
    /// It has not been examined.
    #[default]
    Unknown,
    /// It is missing or empty.
    Empty,
    /// A copy or a rewind has not finished.
    Partial,
    /// Data of this service.
    Present,
    /// Data that this service did not create or adopt.
    Foreign,
}

/// The activity of an instance.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Activity {
    /// It is starting, or waits for a directive.
    #[default]
    Starting,
    /// It receives nothing and has replayed its whole log: its position is its response to the election (P4).
    Detached,
    /// Its data is being created, copied or rewound.
    Copying,
    /// It should replicate from the primary, but is not connected.
    Connecting,
    /// It replicates from the primary.
    Streaming,
    /// It is being promoted.
    Promoting,
    /// It accepts writes.
    Primary,
}

impl Activity {
    /// The stable name in output.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Starting => "starting",
            Self::Detached => "detached",
            Self::Copying => "copying",
            Self::Connecting => "connecting",
            Self::Streaming => "streaming",
            Self::Promoting => "promoting",
            Self::Primary => "primary",
        }
    }
}

/// Shortens a text to [`MAX_TEXT_BYTES`], at the boundary of a character.
fn truncate_text(text: &mut String) {
    let limit = MAX_TEXT_BYTES.min(text.len());
    let end = (0..=limit).rfind(|end| text.is_char_boundary(*end));
    text.truncate(end.unwrap_or(0));
}

impl Report {
    /// Shortens texts and lists to their limits.
    pub fn truncate(&mut self) {
        self.truncate_lists();
        self.truncate_texts();
    }

    fn truncate_lists(&mut self) {
        self.pending_restart.truncate(MAX_PENDING_RESTART);
        if let Some(slots) = &mut self.slots {
            slots.truncate();
        }

        if let Some(standbys) = &mut self.standbys {
            while standbys.len() > MAX_MEMBERS {
                standbys.pop_last();
            }
        }
        while self.time_lags.len() > MAX_MEMBERS {
            self.time_lags.pop_last();
        }

        if let Some(roles) = &mut self.declared_roles {
            roles.retain(|name| name.len() <= MAX_TEXT_BYTES);
            while roles.len() > MAX_DECLARED_ROLES {
                roles.pop_last();
            }
        }
    }

    fn truncate_texts(&mut self) {
        for text in [&mut self.message, &mut self.problem].into_iter().flatten() {
            truncate_text(text);
        }
        for parameter in &mut self.pending_restart {
            truncate_text(parameter);
        }

        if let Some(archive) = &mut self.archive {
            let texts = [&mut archive.lineage, &mut archive.backup_start, &mut archive.until_segment];
            for text in texts.into_iter().flatten() {
                truncate_text(text);
            }
            if let Some(gap) = &mut archive.gap {
                truncate_text(&mut gap.segment);
            }
        }

        if let Some(upgrade) = &mut self.upgrade {
            truncate_text(&mut upgrade.text);
        }
    }

    /// Removes the fields that agents below feature level 14 would not store.
    pub fn remove_level_14_fields(&mut self) {
        self.is_unverified = false;
        self.next_member = 0;
        self.delayed_since = None;
        self.upgrade = None;
        self.slots = None;
    }

    /// Removes the times that agents below feature level 15 would not store.
    pub fn remove_level_15_times(&mut self) {
        self.time_lags = BTreeMap::new();
        self.last_commit = None;
    }

    /// Whether a decision may depend on the difference from `old`. Other differences are recorded at intervals.
    #[must_use]
    pub fn is_urgent(&self, old: &Self, barrier: Option<Position>) -> bool {
        // A position changes with every write, so it is urgent only as a response, or when it reaches the barrier.
        let response = |report: &Self| match report.position {
            Some(position) if report.activity == Activity::Detached => Some((position, report.next_member)),
            _ => None,
        };
        let has_reached_barrier = |report: &Self| barrier.is_some_and(|barrier| report.has_reached(barrier));
        let connected_standbys =
            |report: &Self| report.standbys.as_ref().map(|lags| lags.keys().copied().collect::<Vec<_>>());

        self.run != old.run
            || self.copy != old.copy
            || self.data != old.data
            || self.activity != old.activity
            || self.timeline != old.timeline
            || self.barrier != old.barrier
            || self.is_source != old.is_source
            || self.reinit != old.reinit
            || self.is_unverified != old.is_unverified
            || self.problem.is_some() != old.problem.is_some()
            || response(self) != response(old)
            || has_reached_barrier(self) != has_reached_barrier(old)
            || connected_standbys(self) != connected_standbys(old)
            || self.pending_restart != old.pending_restart
            || self.log_bound != old.log_bound
            || self.upgrade != old.upgrade
            || self.slots != old.slots
            || self.declared_roles != old.declared_roles
            || self.archive.as_ref().map(|archive| &archive.gap)
                != old.archive.as_ref().map(|archive| &archive.gap)
            || !self.time_lags.keys().eq(old.time_lags.keys())
    }

    /// Whether a standby has the log of the barrier's timeline up to the barrier.
    #[must_use]
    pub fn has_reached(&self, barrier: Position) -> bool {
        self.activity == Activity::Streaming
            && self.timeline == barrier.timeline
            && self.position.is_some_and(|at| at.timeline == barrier.timeline && at.offset >= barrier.offset)
    }
}

impl ReplicaSet {
    /// Whether a placement is the member's current one, and runs the directories that the set uses (P15).
    #[must_use]
    pub fn accepts_reports(&self, context: &Context, id: MemberId, generation: Generation) -> bool {
        let placement = context.hosts.get(&id).and_then(|host| host.placement);
        placement.is_some_and(|(placed, _)| placed == generation) && !self.is_before_switch(generation)
    }

    /// Records the report of a member's placement. Call [`Self::advance`] afterwards.
    pub fn record(&mut self, context: &Context, id: MemberId, generation: Generation, mut report: Report) {
        let Some(member) = self.members.get_mut(&id) else { return };

        report.truncate();
        if !context.is_level_14 {
            report.remove_level_14_fields();
        }
        if !context.is_level_15 {
            report.remove_level_15_times();
            report.disk_mark = None;
        }
        report.disk_mark = DiskMark::later(member.report.disk_mark, report.disk_mark);

        let is_new_copy = member.report.copy != report.copy
            || (context.resync_after_restart && member.report.run != report.run);

        if report.reinit == member.reinit {
            member.reinit = 0;
        }
        member.report = report;
        member.generation = generation;
        member.reported = context.now;

        if is_new_copy && member.read_only.is_none() {
            // P7: the previous copy may have confirmed anything up to the primary's position of this moment.
            self.renew_barrier();
        }
    }

    pub(super) fn renew_barrier(&mut self) {
        if let Some(primary) = self.primary_mut() {
            primary.barrier += 1;
        }
    }

    /// The report of the run that is the primary, once it accepts writes.
    #[must_use]
    pub fn primary_report(&self) -> Option<&Report> {
        let primary = self.primary()?;
        let report = &self.members.get(&primary.member)?.report;

        let is_promoted = report.run == primary.run
            && report.activity == Activity::Primary
            && report.timeline == self.timeline;
        is_promoted.then_some(report)
    }

    /// The position of the current barrier, once the primary has reported it.
    #[must_use]
    pub fn barrier(&self) -> Option<Position> {
        let (number, position) = self.primary_report()?.barrier?;
        let is_current = number == self.primary()?.barrier && position.timeline == self.timeline;
        is_current.then_some(position)
    }

    /// Whether a member's data contains every write that it has ever confirmed, so that it counts in elections (P7).
    #[must_use]
    pub fn is_in_sync(&self, context: &Context, id: MemberId) -> bool {
        self.has_synced_copy(context, id) && self.is_verified(context, id)
    }

    /// P12: whether a member's position lies on the history that the set has recorded.
    #[must_use]
    pub fn is_verified(&self, context: &Context, id: MemberId) -> bool {
        self.is_verified_under::<Sound>(context, id)
    }

    pub(super) fn is_verified_under<R: Rules>(&self, context: &Context, id: MemberId) -> bool {
        if !context.is_level_14 {
            return true;
        }
        let Some(member) = self.members.get(&id) else { return true };

        if member.report.is_unverified && R::UNVERIFIED_COPY_WAITS {
            return false;
        }

        // A restored set does not know the timelines that began after the backup.
        if self.is_restored() || !R::TIMELINE_MUST_BE_RECORDED {
            return true;
        }
        match (member.report.position, self.forks.last()) {
            (Some(position), Some(latest)) => position.timeline <= latest.timeline,
            _ => true,
        }
    }

    pub(super) fn has_synced_copy(&self, context: &Context, id: MemberId) -> bool {
        let Some(member) = self.members.get(&id) else { return false };
        let Some((synced_copy, synced_run)) = member.synced else { return false };

        // P7: with `resync_after_restart`, every run is a new copy.
        let report = &member.report;
        report.data == Data::Present
            && report.copy == synced_copy
            && (!context.resync_after_restart || report.run == synced_run)
    }

    /// The report of a member's current placement, if its host has a session.
    #[must_use]
    pub fn live_report(&self, context: &Context, id: MemberId) -> Option<&Report> {
        let member = self.members.get(&id)?;
        let (generation, _) = context.hosts.get(&id)?.placement?;
        (member.generation == generation).then_some(&member.report)
    }

    /// The contents of a member's data directory, according to [`Self::live_report`].
    pub(super) fn live_data(&self, context: &Context, id: MemberId) -> Option<Data> {
        self.live_report(context, id).map(|report| report.data)
    }

    /// Whether a member replicates from the current primary, according to both of them.
    #[must_use]
    pub fn is_streaming(&self, context: &Context, id: MemberId) -> bool {
        let follows =
            |report: &Report| report.activity == Activity::Streaming && report.timeline == self.timeline;
        let is_listed = |report: &Report| report.standbys.as_ref().is_none_or(|all| all.contains_key(&id));
        context.is_live(id)
            && self.live_report(context, id).is_some_and(follows)
            && self.primary_report().is_some_and(is_listed)
    }

    /// How far a streaming standby is behind the primary, in units of the offset.
    #[must_use]
    pub fn lag(&self, context: &Context, id: MemberId) -> Option<u64> {
        if !self.is_streaming(context, id) {
            return None;
        }

        let primary = self.primary_report()?;
        if let Some(lags) = &primary.standbys {
            return lags.get(&id).copied();
        }

        let standby = &self.members.get(&id)?.report;
        Some(primary.position?.offset.saturating_sub(standby.position?.offset))
    }

    /// Updates which standbys are down, and which are in sync.
    pub(super) fn note_standbys<R: Rules>(&mut self, context: &Context) {
        let barrier = self.barrier();
        let mut has_lost_one = false;

        for id in self.members.keys().copied().collect::<Vec<_>>() {
            let is_up = self.is_primary(id) || self.is_streaming(context, id);
            let confirms = self.is_in_quorum(id);
            let Some(member) = self.members.get_mut(&id) else { continue };

            if is_up {
                member.down_since = None;
            } else if member.down_since.is_none() {
                member.down_since = Some(context.now);
                if confirms {
                    has_lost_one = true;
                }
            }

            let has_caught_up = if R::SYNC_NEEDS_BARRIER {
                barrier.is_some_and(|barrier| member.report.has_reached(barrier))
            } else {
                member.report.activity == Activity::Streaming
            };
            // P14: only members that are in sync join a quorum.
            if has_caught_up && member.read_only.is_none() {
                member.synced = Some((member.report.copy, member.report.run));
            }
        }

        // P10: by reporting the new barrier, the primary shows that it has not failed together with the standby.
        if has_lost_one && self.lowers_on_response(context) {
            self.renew_barrier();
        }
    }
}
