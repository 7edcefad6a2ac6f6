//! When the next backup is due, and whether the backups are up to date.

use std::time::Duration;

use muster_core::problem::kind;
use muster_core::scheduler::span;
use muster_core::state::State;
use muster_core::time::Timestamp;
use muster_proto::v1;
use muster_view::state::BackupState;

use crate::ops::view::cluster_problem;

/// The delay between a failed backup and the next attempt. The leader lengthens it while failures continue.
pub const FIRST_RETRY: Duration = Duration::from_secs(5);
/// Added to two intervals before a backup is stale, so that an election does not matter under a short interval.
const STALE_GRACE: Duration = Duration::from_secs(60);

pub(super) fn of(state: &State, now: Timestamp) -> BackupState {
    let backups = &state.backups;
    let last_good = backups.last_good.as_ref().map(|last| last.time);
    let Some((schedule, since)) = &backups.schedule else {
        return if last_good.is_some() { BackupState::Manual } else { BackupState::None };
    };
    let recovered = state.restore.as_ref().and_then(|restore| restore.finished);
    let counted_from = [last_good, recovered].into_iter().flatten().fold(*since, Timestamp::max);
    if state.is_held() {
        BackupState::Held
    } else if backups.last_failure.is_some() {
        BackupState::Failing
    } else if age(counted_from, now) > schedule.every.saturating_mul(2).saturating_add(STALE_GRACE) {
        BackupState::Stale
    } else if backups.last_scheduled.is_none() {
        BackupState::Pending
    } else {
        BackupState::Ok
    }
}

/// When the schedule next writes a backup, at the earliest `now`. `None` without a schedule and during a disaster recovery.
#[must_use]
pub fn next_due(state: &State, now: Timestamp) -> Option<Timestamp> {
    if state.is_held() {
        return None;
    }

    let backups = &state.backups;
    let (schedule, _) = backups.schedule.as_ref()?;
    let (last, delay) = match (&backups.last_failure, backups.last_scheduled) {
        (Some(failure), _) => (failure.time, FIRST_RETRY),
        (None, Some(last)) => (last, schedule.every),
        (None, None) => return Some(now),
    };

    let delay_ms = u64::try_from(delay.as_millis()).unwrap_or(u64::MAX);
    // A result from more than one delay in the future was stamped by a clock that has since been corrected.
    let is_from_wrong_clock = last.0 > now.0.saturating_add(delay_ms);
    Some(if is_from_wrong_clock { now } else { Timestamp(last.0.saturating_add(delay_ms)).max(now) })
}

/// Returns the problems for `status` and `check`. A cluster without a schedule has none.
pub(in crate::ops) fn problems(state: &State, now: Timestamp) -> Vec<v1::Problem> {
    let backups = &state.backups;
    let last_good = || match &backups.last_good {
        Some(last) => format!("the last good snapshot is {} old", span(age(last.time, now))),
        None => "there is no good snapshot".to_owned(),
    };
    let message = match (of(state, now), &backups.last_failure, &backups.schedule) {
        (BackupState::Failing, Some(failure), _) => {
            format!(
                "the scheduled snapshot failed on {} ({}): {}",
                failure.node,
                last_good(),
                failure.message
            )
        }
        (BackupState::Stale, _, Some((schedule, _))) => format!(
            "snapshots are scheduled every {}, but {}; see 'musterctl snapshot status' and the leader's log",
            span(schedule.every),
            last_good()
        ),
        _ => return Vec::new(),
    };
    vec![cluster_problem(kind::BACKUP_STALE, message)]
}

fn age(time: Timestamp, now: Timestamp) -> Duration {
    Duration::from_millis(now.0.saturating_sub(time.0))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use muster_core::command::Command;
    use muster_core::id::NodeName;
    use muster_core::state::backup::{
        BackupCommand, BackupDestination, BackupSchedule, FailedBackup, SavedBackup,
    };

    use super::*;

    const HOUR: u64 = 3_600_000;

    fn change(state: &mut State, at: u64, command: BackupCommand) {
        muster_fixtures::write(state, Timestamp(at), Command::Backup(command));
    }

    fn schedule_hourly(state: &mut State, at: u64) {
        let destination = BackupDestination::Directory("/backups".to_owned());
        let (recipients, every) = (vec!["age1".to_owned()], Duration::from_millis(HOUR));
        let schedule = BackupSchedule { recipients, every, keep: 2, destination };
        change(state, at, BackupCommand::SetSchedule(Some(Arc::new(schedule))));
    }

    fn save(state: &mut State, at: u64, scheduled: bool) {
        let saved = SavedBackup {
            time: Timestamp(at),
            revision: state.revision,
            node: NodeName::new("n1").unwrap(),
            location: String::new(),
            bytes: 1,
            checksum: String::new(),
            scheduled,
        };
        change(state, at, BackupCommand::Saved(Arc::new(saved)));
    }

    fn seen(state: &State, at: u64) -> (BackupState, usize, Option<u64>) {
        let now = Timestamp(at);
        (of(state, now), problems(state, now).len(), next_due(state, now).map(|due| due.0))
    }

    #[test]
    fn a_cluster_without_a_schedule_has_no_problem() {
        let mut state = muster_fixtures::newest();
        assert_eq!(seen(&state, 1000 * HOUR), (BackupState::None, 0, None));
        save(&mut state, HOUR, false);
        assert_eq!(seen(&state, 1000 * HOUR), (BackupState::Manual, 0, None));
    }

    #[test]
    fn a_schedule_is_stale_after_two_missed_intervals() {
        let mut state = muster_fixtures::newest();
        schedule_hourly(&mut state, 10 * HOUR);
        assert_eq!(seen(&state, 10 * HOUR), (BackupState::Pending, 0, Some(10 * HOUR)));
        assert_eq!(seen(&state, 13 * HOUR), (BackupState::Stale, 1, Some(13 * HOUR)));
        save(&mut state, 13 * HOUR, true);
        assert_eq!(seen(&state, 13 * HOUR), (BackupState::Ok, 0, Some(14 * HOUR)));
        assert_eq!(seen(&state, 15 * HOUR + 60_000).0, BackupState::Ok);
        assert_eq!(seen(&state, 15 * HOUR + 60_001).0, BackupState::Stale);
        assert_eq!(seen(&state, HOUR).2, Some(HOUR), "the clock was set back");
    }

    #[test]
    fn a_failure_is_a_problem_until_a_scheduled_backup_succeeds() {
        let mut state = muster_fixtures::newest();
        schedule_hourly(&mut state, HOUR);
        let (node, message) = (NodeName::new("n1").unwrap(), "disk full".to_owned());
        let failed = FailedBackup { time: Timestamp(HOUR), node, message };
        change(&mut state, HOUR, BackupCommand::Failed(Arc::new(failed)));
        save(&mut state, HOUR, false);
        assert_eq!(seen(&state, HOUR), (BackupState::Failing, 1, Some(HOUR + 5000)));
        save(&mut state, 2 * HOUR, true);
        assert_eq!(seen(&state, 2 * HOUR), (BackupState::Ok, 0, Some(3 * HOUR)));
    }
}
