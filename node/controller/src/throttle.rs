//! Tracks recently started actions. An action is repeated only after a pause, so that duplicates do not fill the log
//! before the first attempt appears in the state.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

/// The time at which each action was last started.
#[derive(Debug)]
pub(super) struct Throttle<T>(BTreeMap<T, Instant>);

impl<T> Default for Throttle<T> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<T: Ord> Throttle<T> {
    /// Whether the action was not started within `pause`. If so, it is recorded as started now.
    pub fn is_due(&mut self, at: Instant, action: T, pause: Duration) -> bool {
        if self.age(at, &action).is_some_and(|age| age < pause) {
            return false;
        }
        self.begin(at, action);
        true
    }

    /// How long ago the action was started.
    pub fn age(&self, at: Instant, action: &T) -> Option<Duration> {
        self.0.get(action).map(|begun| at.saturating_duration_since(*begun))
    }

    pub fn begin(&mut self, at: Instant, action: T) {
        self.0.insert(action, at);
    }

    /// Allows the action to be started again immediately.
    pub fn forget(&mut self, action: &T) {
        self.0.remove(action);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_action_is_throttled_independently() {
        let (begin, mut throttle) = (Instant::now(), Throttle::default());
        let mut due = |ms, action| {
            throttle.is_due(begin + Duration::from_millis(ms), action, Duration::from_millis(300))
        };
        assert_eq!(
            [due(0, 'a'), due(299, 'a'), due(299, 'b'), due(300, 'a'), due(301, 'a')],
            [true, false, true, true, false]
        );
        throttle.forget(&'a');
        assert_eq!(throttle.age(begin + Duration::from_millis(302), &'a'), None);
    }
}
