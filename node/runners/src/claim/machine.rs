//! Decides which call of the provider comes next, and when. It is pure: times are durations since the start of the task.
//!
//! ```text
//!   read ──"mine", and this run has written──▶ confirmed ──pause──▶ read
//!     └────otherwise──▶ take VERSION ──written, conflict or failure──▶ read
//! ```
//!
//! The rules are those of INGRESS.md. There is no call that releases the address (C2).

use std::time::Duration;

use muster_core::backoff::Backoff;

/// For this long after the first confirmation, a late call of the previous holder is likely (C5).
const WATCHFUL_FOR: Duration = Duration::from_secs(120);
/// The pause between two reads during that time.
const WATCHFUL_PAUSE: Duration = Duration::from_secs(2);
/// The pause afterwards, and the longest one after a failure. Hetzner allows 3,600 requests an hour.
const CALM_PAUSE: Duration = Duration::from_secs(30);
/// The pause after the first setback. It doubles with each further one.
const FIRST_RETRY: Duration = Duration::from_millis(250);
/// The longest pause that a provider can request.
const MAX_RETRY_AFTER: Duration = Duration::from_secs(3600);
/// Setbacks are reported once they are known to last this long.
const REPORT_AFTER: Duration = Duration::from_secs(3);
/// A reported reason is replaced at most this often. Each change is an event, and a reason may contain a request ID.
const REASON_KEPT: Duration = Duration::from_secs(300);

/// A call of the provider.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Call {
    Read,
    /// Points the address at this host, if it still has this version (C3).
    Take(String),
}

/// The result of a call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    Read {
        is_mine: bool,
        version: String,
    },
    Written,
    /// The version has changed, or another change is in progress.
    Conflict,
    /// It is unknown whether a `take` has had an effect.
    Failed {
        reason: String,
        retry_after: Duration,
    },
}

/// The next call, and the pause before it.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Next(pub Duration, pub Call);

/// The state of one run of a `claim` task.
#[derive(Debug, Default)]
pub(super) struct Machine {
    /// Whether a `take` of this run has succeeded (C4).
    has_written: bool,
    /// Whether the previous call was a successful `take`.
    is_verifying: bool,
    /// Whether a `take` was tried since the last confirmation and may have had an effect.
    may_have_written: bool,
    first_confirmed: Option<Duration>,
    is_confirmed: bool,
    /// The time of the first setback since the last confirmation, and the pause after the latest one.
    setbacks: Option<(Duration, Duration)>,
    /// The reported reason, and since when it is reported.
    failure: Option<(String, Duration)>,
    repairs: u64,
}

impl Machine {
    /// Takes the outcome of `call`, which began at `began` and ended at `now`.
    pub fn step(&mut self, call: &Call, outcome: Outcome, began: Duration, now: Duration) -> Next {
        let was_verifying = std::mem::take(&mut self.is_verifying);
        let (reason, retry_after) = match outcome {
            Outcome::Read { is_mine: true, .. } if self.has_written => return self.confirm(now),
            Outcome::Read { version, .. } => {
                self.is_confirmed = false;
                if !was_verifying {
                    return Next(Duration::ZERO, Call::Take(version));
                }
                // The read may be stale, so the next call is another read.
                ("the address points elsewhere after a successful take".to_owned(), Duration::ZERO)
            }
            Outcome::Written => {
                self.has_written = true;
                self.may_have_written = true;
                self.is_verifying = true;
                return Next(Duration::ZERO, Call::Read);
            }
            Outcome::Conflict => {
                ("take conflicts with another change of the address".to_owned(), Duration::ZERO)
            }
            Outcome::Failed { reason, retry_after } => {
                self.may_have_written |= *call != Call::Read;
                (reason, retry_after)
            }
        };
        let (since, previous) = self.setbacks.unwrap_or((began, Duration::ZERO));
        let pause = Backoff::new(FIRST_RETRY, CALM_PAUSE).after(previous);
        self.setbacks = Some((since, pause));
        let pause = pause.max(retry_after.min(MAX_RETRY_AFTER));
        let is_due = self.failure.as_ref().is_none_or(|(_, reported)| now >= *reported + REASON_KEPT);
        if is_due && now + pause >= since + REPORT_AFTER {
            self.failure = Some((reason, now));
        }
        Next(pause, Call::Read)
    }

    fn confirm(&mut self, now: Duration) -> Next {
        if std::mem::take(&mut self.may_have_written) && self.first_confirmed.is_some() {
            self.repairs += 1;
        }
        self.is_confirmed = true;
        self.setbacks = None;
        self.failure = None;
        let is_watchful = now < *self.first_confirmed.get_or_insert(now) + WATCHFUL_FOR;
        Next(if is_watchful { WATCHFUL_PAUSE } else { CALM_PAUSE }, Call::Read)
    }

    /// Whether this run has written, and the latest successful read said that the address points here.
    pub fn is_confirmed(&self) -> bool {
        self.is_confirmed
    }

    /// Whether the address was confirmed at some time in this run.
    pub fn was_confirmed(&self) -> bool {
        self.first_confirmed.is_some()
    }

    /// The reason why calls have been failing for some time (C6).
    pub fn failure(&self) -> Option<&str> {
        self.failure.as_ref().map(|(reason, _)| reason.as_str())
    }

    /// How often the address was taken back after its first confirmation.
    pub fn repairs(&self) -> u64 {
        self.repairs
    }
}

#[cfg(test)]
mod tests;
