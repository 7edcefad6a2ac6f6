//! The secrets of a running task's files. They stay in memory, so that a change of an endpoint does not wait for the control
//! plane, and reaches an instance that is leaving and may no longer fetch them.

use std::collections::BTreeMap;
use std::time::Duration;

use muster_base::clock;
use muster_core::id::{Revision, SecretName};
use tokio::time::Instant;

use super::FileState;
use crate::driver::under_guard::UnderGuard;
use crate::driver::{SecretValues, StartOrder};

/// A member that lags may return the previous value, so changed secrets are fetched again after this time.
const CONFIRM_AFTER: Duration = Duration::from_secs(3);
/// The interval of further fetches.
const REFRESH_AFTER: Duration = Duration::from_secs(60);
/// The pause after a failed fetch.
const RETRY_AFTER: Duration = Duration::from_secs(1);
/// Fetches that fail for this long are a problem.
const PATIENCE: Duration = Duration::from_secs(10);

/// The revision of each secret; `None` if it does not exist.
pub(super) type Revisions = BTreeMap<SecretName, Option<Revision>>;

#[derive(Default)]
pub(super) struct Secrets {
    /// The latest known values.
    pub values: SecretValues,
    /// When to fetch them again.
    pub due: Option<Instant>,
    fetched: Revisions,
    /// Since when, and why, the values are out of date.
    failure: Option<(Instant, String)>,
}

impl Secrets {
    /// Fetches the values if they have changed or are due.
    pub async fn refresh(&mut self, driver: &UnderGuard, order: &StartOrder, wanted: &Revisions) {
        let is_changed = self.fetched != *wanted;
        let is_due = self.due.is_some_and(|due| due <= clock::monotonic());
        if !is_due && (!is_changed || self.failure.is_some()) {
            return;
        }
        let pause = match driver.secrets_of(order).await {
            Ok(values) => {
                self.values.retain(|name, _| wanted.contains_key(name));
                self.values.extend(values);
                self.fetched = wanted.clone();
                self.failure = None;
                if is_changed { CONFIRM_AFTER } else { REFRESH_AFTER }
            }
            Err(error) if is_changed => {
                let since = self.failure.take().map_or_else(clock::monotonic, |(since, _)| since);
                self.failure = Some((since, error.to_string()));
                RETRY_AFTER
            }
            Err(_) => {
                self.failure = None;
                REFRESH_AFTER
            }
        };
        self.due = Some(clock::monotonic() + pause);
    }

    /// The state of a file that uses these secrets, if their current values are unknown. That is no problem for an
    /// instance that is about to be replaced.
    pub fn blocked_state<'a>(
        &self,
        mut names: impl Iterator<Item = &'a SecretName>,
        wanted: &Revisions,
        is_ending: bool,
    ) -> Option<FileState> {
        let name = names
            .find(|name| !self.values.contains_key(*name) || self.fetched.get(*name) != wanted.get(*name))?;
        Some(match &self.failure {
            Some((since, reason)) if !is_ending && clock::monotonic() >= *since + PATIENCE => {
                FileState::Failed(reason.clone())
            }
            _ => FileState::Pending(format!("waiting for secret {name}")),
        })
    }
}
