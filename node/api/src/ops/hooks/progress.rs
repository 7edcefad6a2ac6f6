//! Decides when a hook's cursor moves, when an event is retried, and when it is abandoned. This module does no I/O.

use std::time::Duration;

use muster_core::backoff::Backoff;
use muster_core::command::Command;
use muster_core::state::hook::{Hook, HookCommand, HookFailure};
use muster_core::time::Timestamp;
use muster_storage::history::Cursor;

/// The delay before the first retry of an event. It doubles with each further one.
const FIRST_RETRY: Duration = Duration::from_secs(1);
/// The longest delay between two attempts, and so the longest wait after a receiver has recovered.
const LONGEST_RETRY: Duration = Duration::from_secs(60);

/// The leader's copy of the replicated progress of a hook. It may be ahead of the state.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Progress {
    pub cursor: Cursor,
    pub last_delivery: Option<Timestamp>,
    pub failure: Option<HookFailure>,
}

/// The event that is being delivered.
#[derive(Clone, Copy, Debug)]
pub(super) struct Pending {
    pub cursor: Cursor,
    pub time: Timestamp,
    /// The number of retries that this leader has made.
    pub retries: u32,
}

/// The step that follows an attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Next {
    Continue,
    Retry(Duration),
    /// Record that the event is abandoned, then continue.
    Abandon,
}

impl Progress {
    pub fn of(hook: &Hook) -> Self {
        Self { cursor: hook.cursor, last_delivery: hook.last_delivery, failure: hook.failure.clone() }
    }

    /// Takes the result of an attempt into account.
    ///
    /// An event is abandoned when `retry_for` has passed since both the event and the first failure. Both times are replicated,
    /// so a new leader does not restart the period, and a long outage does not cost a whole period for each waiting event.
    pub fn after_attempt(
        &mut self,
        event: Pending,
        result: Result<(), String>,
        retry_for: Duration,
        now: Timestamp,
    ) -> Next {
        let Err(message) = result else {
            *self = Self {
                cursor: event.cursor,
                last_delivery: self.last_delivery.max(Some(now)),
                failure: None,
            };
            return Next::Continue;
        };
        let since = self.fail(message, now);
        let left = since.max(event.time).plus(retry_for).since(now);
        if left.is_zero() {
            self.cursor = event.cursor;
            return Next::Abandon;
        }
        let backoff = Backoff::new(FIRST_RETRY, LONGEST_RETRY).doubled(event.retries);
        Next::Retry(backoff.min(left))
    }

    /// Begins or continues a failure, and returns the time at which it began.
    pub fn fail(&mut self, message: String, now: Timestamp) -> Timestamp {
        let since = self.failure.as_ref().map_or(now, |failure| failure.since);
        self.failure = Some(HookFailure { since, message });
        since
    }

    /// Keeps the failure that `hook test` has recorded, unless an event was delivered since.
    pub fn keep_failed_test(&mut self, recorded: &Self) {
        if self.failure.is_none() && self.last_delivery <= recorded.last_delivery {
            self.failure.clone_from(&recorded.failure);
        }
    }

    /// Ends a failure if the state has a later delivery, which can only be that of `hook test`.
    pub fn adopt_test(&mut self, last_delivery: Option<Timestamp>) {
        if last_delivery > self.last_delivery {
            self.last_delivery = last_delivery;
            self.failure = None;
        }
    }

    /// Returns whether anything happened since `recorded` besides events that the filters excluded.
    pub fn has_attempts_since(&self, recorded: &Self) -> bool {
        (self.last_delivery, &self.failure) != (recorded.last_delivery, &recorded.failure)
    }

    pub fn into_command(self, hook: &Hook, gave_up: Option<String>) -> Command {
        let Self { cursor, last_delivery, failure } = self;
        let name = hook.config.name.clone();
        let created = hook.created;
        Command::Hook(HookCommand::Progress { name, created, cursor, last_delivery, failure, gave_up })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: Duration = Duration::from_secs(3600);

    fn at(seconds: u64) -> Timestamp {
        Timestamp(seconds * 1000)
    }

    fn event(revision: u64, seconds: u64) -> Pending {
        Pending { cursor: (revision, 0), time: at(seconds), retries: 0 }
    }

    fn fail(progress: &mut Progress, event: Pending, now: Timestamp) -> Next {
        progress.after_attempt(event, Err("status 500".to_owned()), HOUR, now)
    }

    #[test]
    fn retries_back_off_and_end_after_exactly_the_period() {
        let (mut progress, mut pending, mut now) = (Progress::default(), event(7, 100), at(100));
        let mut delays = Vec::new();
        while let Next::Retry(delay) = fail(&mut progress, pending, now) {
            assert_eq!(progress.cursor, (0, 0));
            delays.push(delay.as_secs());
            (pending.retries, now) = (pending.retries + 1, now.plus(delay));
        }
        assert_eq!(delays[..8], [1, 2, 4, 8, 16, 32, 60, 60]);
        assert_eq!((now, progress.cursor), (at(3700), (7, 0)));
        assert_eq!(progress.failure.unwrap().since, at(100));
    }

    #[test]
    fn a_success_moves_the_cursor_and_ends_the_failure() {
        let mut progress = Progress::default();
        fail(&mut progress, event(7, 100), at(100));
        assert_eq!(progress.after_attempt(event(7, 100), Ok(()), HOUR, at(101)), Next::Continue);
        assert_eq!(progress, Progress { cursor: (7, 0), last_delivery: Some(at(101)), failure: None });
    }

    #[test]
    fn an_old_event_gets_a_whole_period_if_the_hook_was_working() {
        let mut progress = Progress::default();
        assert_eq!(fail(&mut progress, event(7, 0), at(90_000)), Next::Retry(FIRST_RETRY));
        assert_eq!(fail(&mut progress, event(7, 0), at(93_599)), Next::Retry(FIRST_RETRY));
        assert_eq!(fail(&mut progress, event(7, 0), at(93_600)), Next::Abandon);
    }

    #[test]
    fn during_an_outage_each_event_is_retried_until_it_is_one_period_old() {
        let mut progress = Progress::default();
        fail(&mut progress, event(7, 0), at(0));
        assert_eq!(fail(&mut progress, event(8, 10), at(5000)), Next::Abandon);
        assert_eq!(fail(&mut progress, event(9, 4000), at(5000)), Next::Retry(FIRST_RETRY));
        assert_eq!(progress.cursor, (8, 0));
    }

    #[test]
    fn only_a_later_delivery_ends_a_failure() {
        let mut progress = Progress { last_delivery: Some(at(5)), ..Progress::default() };
        fail(&mut progress, event(7, 10), at(10));
        progress.adopt_test(Some(at(5)));
        assert!(progress.failure.is_some());
        progress.adopt_test(Some(at(11)));
        assert_eq!(progress, Progress { cursor: (0, 0), last_delivery: Some(at(11)), failure: None });
    }

    #[test]
    fn a_failed_test_lasts_until_a_delivery() {
        let mut recorded = Progress::default();
        recorded.fail("status 500".to_owned(), at(5));
        let mut skipped = Progress { cursor: (7, 0), ..Progress::default() };
        let mut delivered = Progress { last_delivery: Some(at(6)), ..skipped.clone() };
        skipped.keep_failed_test(&recorded);
        delivered.keep_failed_test(&recorded);
        assert_eq!((skipped.failure, delivered.failure), (recorded.failure, None));
    }

    #[test]
    fn a_repeated_failure_needs_no_write() {
        let mut progress = Progress::default();
        fail(&mut progress, event(7, 10), at(10));
        let recorded = progress.clone();
        assert!(recorded.has_attempts_since(&Progress::default()));
        fail(&mut progress, event(7, 10), at(11));
        assert_eq!(progress, recorded);
    }
}
