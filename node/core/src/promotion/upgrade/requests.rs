//! Requests of operators that concern a major upgrade. An error is the reason for the refusal, with its remedy.

use super::{Installation, Stage, Upgrade, UpgradeResult};
use crate::id::Generation;
use crate::promotion::rules::{Rules, Sound};
use crate::promotion::{Change, Context, MemberId, ReplicaSet};

pub(super) const WRITTEN: &str = "the database has been written to since the upgrade, and a rollback would lose those \
    writes; add --accept-loss to roll back anyway";

/// A request of `service upgrade`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum UpgradeRequest {
    /// Checks the hosts, and then upgrades.
    Start {
        /// The new version.
        to: Box<Installation>,
        /// Whether it ends after the checks.
        is_check_only: bool,
    },
    /// Cancels an upgrade, or returns to the old data.
    RollBack {
        /// Whether writes on the new version may be given up.
        accept_loss: bool,
    },
    /// Deletes the old data.
    Finish,
}

impl ReplicaSet {
    /// Carries out a request. `current` is from the service spec. A repeated request changes nothing.
    ///
    /// # Errors
    /// If the request does not fit the stage, or could lose data.
    pub fn request_upgrade(
        &mut self,
        context: &Context,
        current: &Installation,
        request: &UpgradeRequest,
    ) -> Result<Option<Change>, String> {
        match request {
            UpgradeRequest::Start { to, is_check_only } => {
                self.start_upgrade(context, current, to, *is_check_only)
            }
            UpgradeRequest::RollBack { accept_loss } => self.roll_back(context, *accept_loss),
            UpgradeRequest::Finish => self.finish_upgrade(context),
        }
    }

    /// Why the set is not in the condition to stop its primary for an upgrade, or to give up its old data.
    pub(super) fn upgrade_obstacle(&self, context: &Context) -> Option<String> {
        let Some(primary) = self.primary().filter(|primary| primary.is_open && context.is_wanted) else {
            return Some("it has no primary that accepts writes; see 'musterctl service show'".to_owned());
        };
        if primary.is_stopping || primary.switchover.is_some() || self.next_quorum.is_some() {
            return Some(
                "a switchover or a change of its instances is in progress; wait until it has finished"
                    .to_owned(),
            );
        }

        for id in &self.quorum.members {
            let state = if context.hosts.get(id).is_some_and(|host| host.is_leaving) {
                "is about to be stopped by a drain or an update"
            } else if *id != primary.member && !self.can_take_over(context, *id) {
                "is not streaming and in sync"
            } else {
                continue;
            };
            return Some(format!("{} {state}; see 'musterctl service show'", context.name(*id)));
        }
        None
    }

    fn start_upgrade(
        &mut self,
        context: &Context,
        current: &Installation,
        to: &Installation,
        is_check_only: bool,
    ) -> Result<Option<Change>, String> {
        if let Some(last) = &self.upgrade {
            let is_same = last.to == *to;
            match last.stage {
                Stage::Checking if is_same && last.is_check_only == is_check_only => return Ok(None),
                Stage::Converting | Stage::Switching | Stage::Upgraded | Stage::Finished if is_same => {
                    return Ok(None);
                }
                Stage::Checked | Stage::RolledBack | Stage::Finished | Stage::Failed => {}
                Stage::Upgraded => {
                    return Err("it keeps the old data of its last upgrade; run 'musterctl service upgrade --finish' first".to_owned());
                }
                Stage::Checking
                | Stage::Converting
                | Stage::Switching
                | Stage::Verifying
                | Stage::Reverting => {
                    return Err(
                        "a check, an upgrade or a rollback is in progress; wait until it has finished"
                            .to_owned(),
                    );
                }
            }
        }

        if current.programs.directory() == to.programs.directory() {
            return Err(format!("it already runs {}; name a later version", current.name()));
        }
        let contains = |outer: &str, inner: &str| format!("{inner}/").starts_with(&format!("{outer}/"));
        if contains(&current.data, &to.data) || contains(&to.data, &current.data) {
            return Err(format!(
                "the new version needs a data directory apart from {}; set --data",
                current.data
            ));
        }
        if let Some(obstacle) = self.upgrade_obstacle(context) {
            return Err(obstacle);
        }

        // The suffix of an earlier upgrade is replaced, so that the ID does not grow with each one.
        let original_id = self.id.split('+').next().unwrap_or_default();
        self.upgrade = Some(Box::new(Upgrade {
            stage: Stage::Checking,
            request: context.revision.0,
            since: context.now,
            is_check_only,
            from: current.clone(),
            to: to.clone(),
            other_set: format!("{original_id}+{}-{}", context.revision, context.now.0),
            timeline: self.timeline,
            must_stop: false,
            converted: (0, 0),
            baseline: 0,
            is_written: false,
            switched: self.upgrade.as_ref().map_or(Generation::default(), |last| last.switched),
            previous: None,
            warnings: Vec::new(),
            failure: None,
        }));
        Ok(Some(Change::Upgrade(Stage::Checking)))
    }

    fn roll_back(&mut self, context: &Context, accept_loss: bool) -> Result<Option<Change>, String> {
        let upgrade =
            self.upgrade.as_ref().ok_or("it has not been upgraded, so there is nothing to roll back")?;
        match upgrade.stage {
            Stage::Checking | Stage::Converting | Stage::Switching => {
                return Ok(self.enter(context, Stage::Failed, Some("it was cancelled".to_owned())));
            }
            Stage::Checked | Stage::Failed | Stage::Verifying | Stage::Reverting | Stage::RolledBack => {
                return Ok(None);
            }
            Stage::Finished => {
                return Err(
                    "its upgrade was finished, which deleted the old data; restore a backup".to_owned()
                );
            }
            Stage::Upgraded => {}
        }

        // P15: unless the converted data was never promoted, its primary must prove that nothing was written.
        let was_never_promoted = self.forks.len() == 1 && !self.is_restored();
        let can_verify =
            self.primary_report().is_some() && self.primary().is_some_and(|primary| !primary.is_stopping);
        let stage = if accept_loss || was_never_promoted {
            Stage::Reverting
        } else if upgrade.is_written {
            return Err(WRITTEN.to_owned());
        } else if can_verify {
            Stage::Verifying
        } else {
            return Err(
                "it has no primary that could prove that nothing was written since the upgrade; wait for one, or add --accept-loss"
                    .to_owned(),
            );
        };

        self.check_old_copies(context, accept_loss)?;
        Ok(self.enter(context, stage, None))
    }

    /// Refuses a rollback after which the old version could not elect a primary.
    fn check_old_copies(&self, context: &Context, accept_loss: bool) -> Result<(), String> {
        let Some(previous) = self.upgrade.as_ref().and_then(|upgrade| upgrade.previous.as_ref()) else {
            return Ok(());
        };

        let report = |id: &MemberId| self.upgrade_report(context, *id);
        let has_copy = |id: &MemberId| report(id).is_some_and(|report| report.result == UpgradeResult::Done);
        let members = &previous.quorum.members;
        let copies = members.iter().filter(|id| has_copy(id)).count();
        let first_failure = members.iter().find_map(|id| {
            let report = report(id).filter(|report| report.result == UpgradeResult::Failed)?;
            Some(format!("{}: {}", context.name(*id), report.text))
        });

        // P5: an election needs enough responses, or that of the last primary.
        let can_elect = copies >= Sound::responses_needed(&previous.quorum)
            || previous.last_primary.as_ref().is_some_and(has_copy);
        let may_have_any_copy = copies > 0 || first_failure.is_none();
        if can_elect || (accept_loss && may_have_any_copy) {
            return Ok(());
        }

        Err(format!(
            "too few running instances have the old data to elect a primary ({})",
            first_failure.as_deref().unwrap_or("wait until the instances run, or add --accept-loss")
        ))
    }

    fn finish_upgrade(&mut self, context: &Context) -> Result<Option<Change>, String> {
        match self.upgrade.as_ref().map(|upgrade| upgrade.stage) {
            Some(Stage::Finished) => return Ok(None),
            Some(Stage::Upgraded) => {}
            Some(_) | None => {
                return Err("it has no completed upgrade to finish; see 'musterctl service show'".to_owned());
            }
        }
        if let Some(obstacle) = self.upgrade_obstacle(context) {
            return Err(format!("the old data is kept, because {obstacle}"));
        }

        if let Some(upgrade) = &mut self.upgrade {
            upgrade.previous = None;
        }
        Ok(self.enter(context, Stage::Finished, None))
    }
}
