//! Chooses the device and the time for the next automatic fence of a node.

use std::collections::BTreeMap;
use std::time::Duration;

use muster_core::backoff::Backoff;
use tokio::time::Instant;

/// The delay before a device is tried for the second time. It doubles with each further try.
const FIRST_DELAY: Duration = Duration::from_secs(5);
/// The longest delay. Some management controllers lock an account after frequent failed logins.
const MAX_DELAY: Duration = Duration::from_secs(120);

/// The automatic fences of one node under this leader.
#[derive(Debug, Default)]
pub(super) struct Retries {
    tries: BTreeMap<String, u32>,
    last_end: Option<Instant>,
}

impl Retries {
    /// Returns the first of the least tried devices if its delay has passed, and counts the try.
    pub(super) fn take_due<'a>(
        &mut self,
        devices: impl Iterator<Item = &'a str>,
        now: Instant,
    ) -> Option<&'a str> {
        let counted = devices.map(|name| (name, self.tries.get(name).copied().unwrap_or(0)));
        let (device, tries) = counted.min_by_key(|(_, tries)| *tries)?;

        if self.last_end.is_some_and(|end| now < end + delay(tries)) {
            return None;
        }

        self.tries.insert(device.to_owned(), tries.saturating_add(1));
        Some(device)
    }

    /// Records the end of a job for this node.
    pub(super) fn ended(&mut self, now: Instant) {
        self.last_end = Some(now);
    }
}

fn delay(tries: u32) -> Duration {
    match tries.checked_sub(1) {
        None => Duration::ZERO,
        Some(doublings) => Backoff::new(FIRST_DELAY, MAX_DELAY).doubled(doublings),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_device_is_tried_at_once_and_then_after_a_delay() {
        let (mut retries, start) = (Retries::default(), muster_base::clock::monotonic());
        let mut next = |seconds| {
            let now = start + Duration::from_secs(seconds);
            retries.take_due(["a", "b"].into_iter(), now).inspect(|_| retries.ended(now))
        };
        assert_eq!([0, 0, 0, 4, 5].map(&mut next), [Some("a"), Some("b"), None, None, Some("a")]);
        assert_eq!([9, 10, 19, 20].map(&mut next), [None, Some("b"), None, Some("a")]);
    }

    #[test]
    fn the_delay_is_bounded() {
        assert_eq!([0, 1, 2, 6, u32::MAX].map(|tries| delay(tries).as_secs()), [0, 5, 10, 120, 120]);
    }
}
