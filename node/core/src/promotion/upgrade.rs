//! Major upgrades of PostgreSQL (P15): the primary's data is converted into a second directory, which replaces the first one on
//! every member. The record of the old copies is kept, so that the set can return to them.
//!
//! ```text
//!   Checking ─▶ Converting ─▶ Switching ─▶ Upgraded ─▶ Finished
//!    │    │         │             │         ▲    │
//!    ▼    └─────────┴──▶ Failed ◀─┘         └─ Verifying ─▶ Reverting ─▶ RolledBack
//!   Checked
//! ```

mod messages;
mod requests;

use std::time::Duration;

pub use messages::{Installation, UpgradeOrder, UpgradeReport, UpgradeResult, UpgradeTask};
pub use requests::UpgradeRequest;

use super::rules::Rules;
use super::{Change, Context, Election, ElectionCause, Fork, MemberId, Phase, Position, ReplicaSet, Report};
use crate::id::Generation;
use crate::time::Timestamp;

/// The time within which every instance must have begun its checks. Tasks of earlier releases never do.
const RESPONSE_TIME: Duration = Duration::from_secs(30);

/// The latest major upgrade of a set.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Upgrade {
    /// The current stage.
    pub stage: Stage,
    /// The revision at which the stage began. A report counts only for the stage that it names.
    pub request: u64,
    /// When the stage began.
    pub since: Timestamp,
    /// Whether it ends after the checks.
    pub is_check_only: bool,
    /// The old version.
    pub from: Installation,
    /// The new version.
    pub to: Installation,
    /// The [`ReplicaSet::id`] in the directories that are not in use.
    pub other_set: String,
    /// The timeline of the primary that the stage relies on.
    pub timeline: u64,
    /// Whether that primary was directed to stop its server, so that its task must be restarted.
    pub must_stop: bool,
    /// The member that converts the data, and the copy number of the result.
    pub converted: (MemberId, u64),
    /// The next transaction ID of the converted data.
    pub baseline: u64,
    /// Whether a transaction has received an ID on the new version.
    pub is_written: bool,
    /// Placements up to this generation run the directories that are not in use.
    pub switched: Generation,
    /// The set as it was when the old version stopped. It is present while a rollback is possible.
    pub previous: Option<Box<ReplicaSet>>,
    /// The warnings of the checks and of the conversion.
    pub warnings: Vec<String>,
    /// Why the upgrade has failed, or the latest rollback has not taken place.
    pub failure: Option<String>,
}

/// The stage of an [`Upgrade`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// The instances check their hosts while the old version serves.
    Checking,
    /// The checks have passed, and nothing else was requested.
    Checked,
    /// The primary has stopped its server, and converts its data.
    Converting,
    /// The data is converted, and the primary's tasks are being stopped.
    Switching,
    /// The new version is in use, and the old data is kept.
    Upgraded,
    /// The primary stops its server to prove that nothing was written.
    Verifying,
    /// A rollback is decided, and the primary's tasks are being stopped.
    Reverting,
    /// The old version is in use again.
    RolledBack,
    /// The old data is deleted.
    Finished,
    /// The old version has remained in use.
    Failed,
}

impl Stage {
    /// The stable name in output.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Checking => "checking",
            Self::Checked => "checked",
            Self::Converting => "converting",
            Self::Switching => "switching",
            Self::Upgraded => "upgraded",
            Self::Verifying => "verifying",
            Self::Reverting => "reverting",
            Self::RolledBack => "rolled_back",
            Self::Finished => "finished",
            Self::Failed => "failed",
        }
    }

    /// Whether the primary's server is stopped on purpose. Members and quorum do not change meanwhile.
    #[must_use]
    pub fn is_offline(self) -> bool {
        matches!(self, Self::Converting | Self::Switching | Self::Verifying | Self::Reverting)
    }

    /// Whether the set uses the directories of the new version.
    #[must_use]
    pub fn uses_new_version(self) -> bool {
        matches!(self, Self::Upgraded | Self::Verifying | Self::Reverting | Self::Finished)
    }
}

/// The stage that an upgrade enters next.
struct Transition {
    stage: Stage,
    /// Replaces [`Upgrade::failure`].
    failure: Option<String>,
}

impl Transition {
    fn to(stage: Stage) -> Self {
        Self { stage, failure: None }
    }

    fn after_failure(stage: Stage, failure: String) -> Self {
        Self { stage, failure: Some(failure) }
    }
}

impl Upgrade {
    /// The installation in use, and the other one.
    #[must_use]
    pub fn installations(&self) -> (&Installation, &Installation) {
        if self.stage.uses_new_version() { (&self.to, &self.from) } else { (&self.from, &self.to) }
    }
}

impl ReplicaSet {
    /// Whether an upgrade or a rollback has stopped the primary's server.
    #[must_use]
    pub fn is_offline_for_upgrade(&self) -> bool {
        self.upgrade.as_ref().is_some_and(|upgrade| upgrade.stage.is_offline())
    }

    /// Whether a placement was made for the directories that the set no longer uses.
    pub(super) fn is_before_switch(&self, generation: Generation) -> bool {
        self.upgrade.as_ref().is_some_and(|upgrade| generation <= upgrade.switched)
    }

    /// A running member's report for the current stage.
    #[must_use]
    pub fn upgrade_report(&self, context: &Context, id: MemberId) -> Option<&UpgradeReport> {
        let request = self.upgrade.as_ref()?.request;
        self.live_report(context, id)?.upgrade.as_deref().filter(|report| report.request == request)
    }

    /// Like [`Self::upgrade_report`], for the run that is the primary.
    fn upgrade_report_of_primary(&self, context: &Context) -> Option<UpgradeReport> {
        // The member's latest report may be from a run that was not elected.
        self.primary_report()?;
        self.upgrade_report(context, self.primary()?.member).cloned()
    }

    /// The part of a member's directive that concerns the upgrade.
    pub(super) fn upgrade_order(&self, id: MemberId) -> Option<Box<UpgradeOrder>> {
        let upgrade = self.upgrade.as_ref()?;
        let task = match upgrade.stage {
            Stage::Checking => UpgradeTask::Check,
            Stage::Converting if self.is_primary(id) => UpgradeTask::Convert,
            Stage::Verifying if self.is_primary(id) => UpgradeTask::Verify,
            Stage::Upgraded | Stage::Verifying | Stage::Reverting => UpgradeTask::Watch,
            Stage::RolledBack => UpgradeTask::SetAside,
            Stage::Finished => UpgradeTask::Delete,
            Stage::Failed => UpgradeTask::Discard,
            Stage::Checked | Stage::Converting | Stage::Switching => return None,
        };

        let (_, unused) = upgrade.installations();
        Some(Box::new(UpgradeOrder {
            request: upgrade.request,
            task,
            other: unused.clone(),
            other_set: upgrade.other_set.clone(),
            baseline: upgrade.baseline,
        }))
    }

    /// Begins a stage. `failure` replaces the recorded one.
    fn enter(&mut self, context: &Context, stage: Stage, failure: Option<String>) -> Option<Change> {
        let upgrade = self.upgrade.as_mut()?;
        if upgrade.stage.is_offline() && !stage.is_offline() {
            // P13: the number that the directives have carried meanwhile is now used up.
            self.next_member = self.next_member.saturating_add(1);
        }

        upgrade.stage = stage;
        upgrade.failure = failure;
        upgrade.request = context.revision.0;
        upgrade.since = context.now;

        if stage.is_offline() {
            upgrade.timeline = self.timeline;
            upgrade.must_stop = true;
            if let Some(primary) = self.primary_mut() {
                primary.is_open = false;
                primary.is_fork_confirmed = false;
            }
            self.renew_barrier();
        }
        Some(Change::Upgrade(stage))
    }

    /// Takes the steps that the reports allow, and stops the placements that must not continue.
    pub(super) fn advance_upgrade<R: Rules>(&mut self, context: &Context, changes: &mut Vec<Change>) {
        while let Some(change) = self.next_stage::<R>(context, changes) {
            changes.push(change);
        }

        // P15: the primary converts and verifies while it holds its role, so it is stopped only afterwards.
        let Some(upgrade) = &self.upgrade else { return };
        let is_busy = matches!(upgrade.stage, Stage::Converting | Stage::Verifying);
        if upgrade.must_stop
            && upgrade.timeline == self.timeline
            && !is_busy
            && let Some(primary) = self.primary_mut()
            && !primary.is_stopping
        {
            primary.is_stopping = true;
            changes.push(Change::StopPrimary(primary.member));
        }

        for (id, host) in &context.hosts {
            let runs_unused_directories =
                host.placement.is_some_and(|(placed, _)| self.is_before_switch(placed));
            if self.members.contains_key(id) && !host.is_stopping && runs_unused_directories {
                changes.push(Change::Restart(*id));
            }
        }
    }

    /// Ends the checks if they are complete.
    pub(super) fn conclude_checks<R: Rules>(&mut self, context: &Context, changes: &mut Vec<Change>) {
        let is_checking = self.upgrade.as_ref().is_some_and(|upgrade| upgrade.stage == Stage::Checking);
        if is_checking && let Some(change) = self.next_stage::<R>(context, changes) {
            changes.push(change);
        }
    }

    /// Enters the next stage, if the current one has ended.
    fn next_stage<R: Rules>(&mut self, context: &Context, changes: &mut Vec<Change>) -> Option<Change> {
        let report = self.upgrade_report_of_primary(context);
        let upgrade = self.upgrade.as_mut()?;
        if report.as_ref().is_some_and(|report| report.is_written) {
            upgrade.is_written = true;
        }

        // The stage relies on the primary of one timeline. Under any other number, that primary has ended (P2).
        let stage = upgrade.stage;
        let is_same_timeline = upgrade.timeline == self.timeline;
        let transition = match self.primary().map(|primary| primary.member) {
            Some(primary) if is_same_timeline => {
                self.transition_with_primary::<R>(context, primary, report)?
            }
            _ => Self::transition_without_primary(stage)?,
        };

        let change = self.enter(context, transition.stage, transition.failure);
        if matches!(stage, Stage::Switching | Stage::Reverting) {
            self.switch_directories(context);
            changes.push(Change::DirectoriesSwitched);
        }
        change
    }

    /// The end of the current stage while its primary still runs. `report` is that primary's.
    fn transition_with_primary<R: Rules>(
        &mut self,
        context: &Context,
        primary: MemberId,
        report: Option<UpgradeReport>,
    ) -> Option<Transition> {
        let upgrade = self.upgrade.as_mut()?;
        let result = report.as_ref().map_or(UpgradeResult::Running, |report| report.result);
        let text = report.as_ref().map(|report| report.text.clone()).filter(|text| !text.is_empty());

        match (upgrade.stage, result) {
            (Stage::Checking, _) => self.result_of_checks(context),

            (Stage::Converting, UpgradeResult::Failed) => {
                Some(Transition { stage: Stage::Failed, failure: text })
            }
            (Stage::Converting, UpgradeResult::Done) => {
                let report = report?;
                upgrade.converted = (primary, report.copy);
                upgrade.baseline = report.baseline;
                if let Some(warnings) = text {
                    upgrade.warnings.push(warnings);
                }
                Some(Transition::to(Stage::Switching))
            }

            (Stage::Verifying, _) if upgrade.is_written => {
                Some(Transition::after_failure(Stage::Upgraded, requests::WRITTEN.to_owned()))
            }
            (Stage::Verifying, UpgradeResult::Failed) => {
                Some(Transition { stage: Stage::Upgraded, failure: text })
            }
            (Stage::Verifying, _) if result == UpgradeResult::Done || !R::ROLLBACK_NEEDS_STOPPED_SERVER => {
                Some(Transition::to(Stage::Reverting))
            }

            _ => None,
        }
    }

    /// The end of a stage whose primary has ended. That interrupts the primary's work, and permits a switch (P3).
    fn transition_without_primary(stage: Stage) -> Option<Transition> {
        let interrupted = |next: Stage, activity: &str| {
            Transition::after_failure(next, format!("the primary has stopped or failed during {activity}"))
        };

        match stage {
            Stage::Checking => Some(interrupted(Stage::Failed, "the checks")),
            Stage::Converting => Some(interrupted(Stage::Failed, "the conversion")),
            Stage::Verifying => Some(interrupted(Stage::Upgraded, "the rollback")),
            Stage::Switching => Some(Transition::to(Stage::Upgraded)),
            Stage::Reverting => Some(Transition::to(Stage::RolledBack)),
            Stage::Checked | Stage::Upgraded | Stage::RolledBack | Stage::Finished | Stage::Failed => None,
        }
    }

    /// The stage that follows the checks, once they have ended.
    fn result_of_checks(&mut self, context: &Context) -> Option<Transition> {
        let is_overdue = context.now >= self.upgrade.as_ref()?.since.plus(RESPONSE_TIME);
        let failed = |id: MemberId, cause: &str| {
            Transition::after_failure(Stage::Failed, format!("{}: {cause}", context.name(id)))
        };

        // One failure ends the checks, even while other members are still checking.
        let mut warnings = Vec::new();
        let mut is_complete = true;
        for id in self.members.keys().copied().filter(|id| self.is_in_quorum(*id) || context.is_live(*id)) {
            let Some(report) = self.upgrade_report(context, id) else {
                if is_overdue {
                    let cause = "it has not begun its checks; if an earlier release of Muster started it, run 'musterctl service restart'";
                    return Some(failed(id, cause));
                }
                is_complete = false;
                continue;
            };

            match report.result {
                UpgradeResult::Failed => return Some(failed(id, &report.text)),
                UpgradeResult::Running => is_complete = false,
                UpgradeResult::Done if self.is_primary(id) => {
                    warnings.extend(report.text.lines().map(str::to_owned))
                }
                UpgradeResult::Done => {}
            }
        }
        if !is_complete {
            return None;
        }

        let obstacle = self.upgrade_obstacle(context);
        let upgrade = self.upgrade.as_mut()?;
        upgrade.warnings = warnings;

        if upgrade.is_check_only {
            Some(Transition::to(Stage::Checked))
        } else if let Some(obstacle) = obstacle {
            Some(Transition::after_failure(Stage::Failed, obstacle))
        } else {
            Some(Transition::to(Stage::Converting))
        }
    }

    /// Replaces the record of the copies by that of the other directories. The primary has ended (P3).
    fn switch_directories(&mut self, context: &Context) {
        let Some(mut upgrade) = self.upgrade.take() else { return };
        let other_set = std::mem::replace(&mut upgrade.other_set, self.id.clone());

        if let Some(previous) = upgrade.previous.take() {
            // A rollback. Neither the numbers of timelines nor those of members are used twice (P2, P11).
            let timeline = self.timeline;
            let next_member = self.next_member;
            let is_paused = self.is_paused;
            *self = Self { timeline: timeline.max(previous.timeline), next_member, is_paused, ..*previous };
        } else {
            upgrade.previous = Some(Box::new(self.clone()));

            // The converted data is the intact copy of the last primary (P5), and every other copy is new (P7).
            let (source, copy) = upgrade.converted;
            for (id, member) in &mut self.members {
                member.synced = (*id == source).then_some((copy, 0));
                member.reinit = 0;
            }
            self.id = other_set;
            self.forks = vec![Fork { timeline: upgrade.timeline, parent: Position::default() }];
        }

        // The recorded reports do not describe the placements that will run these directories.
        for member in self.members.values_mut() {
            member.report = Report::default();
            member.generation = Generation::default();
        }
        self.phase = Phase::Electing(Election::new(ElectionCause::Restart, context.now));

        upgrade.switched = Generation(context.revision.0);
        upgrade.must_stop = false;
        self.upgrade = Some(upgrade);
    }

    /// P13: a stage that a disaster recovery has interrupted may have ended either way, so it is not continued.
    pub(super) fn distrust_upgrade(&mut self, now: Timestamp) {
        let Some(upgrade) = &mut self.upgrade else { return };
        if let Some(previous) = &mut upgrade.previous {
            previous.distrust(now);
        }

        if upgrade.stage.is_offline() {
            upgrade.stage = if upgrade.stage.uses_new_version() { Stage::Upgraded } else { Stage::Failed };
            upgrade.failure = Some("the cluster was recovered from a backup".to_owned());
        }
        upgrade.must_stop = false;
    }
}
