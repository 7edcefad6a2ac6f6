//! Decides the count of an autoscaled service from samples of its load. Time is an argument, in milliseconds of any
//! monotonic clock.

use std::collections::VecDeque;

/// A load that is this close to the target changes nothing.
pub const TOLERANCE_PERCENT: u128 = 10;
/// How much longer than two intervals may pass between two samples. After a longer gap, the earlier samples are too old.
const GAP_SLACK_MS: u64 = 10_000;

/// The settings of one service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rules {
    /// The lowest count.
    pub min: u32,
    /// The highest count.
    pub max: u32,
    /// The desired load of each instance.
    pub target: u32,
    /// The time between two samples.
    pub interval_ms: u64,
    /// How long the load must stay low before an instance is removed.
    pub down_after_ms: u64,
}

/// One measurement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sample {
    /// The present count, including instances that are still starting.
    pub count: u32,
    /// The total load of the ready instances, in thousandths.
    pub total_milli: u64,
    /// Whether an instance may be removed now.
    pub may_scale_down: bool,
}

/// The result of one sample.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Decision {
    /// The count that this sample alone calls for.
    pub desired: u32,
    /// The resulting change of the count, or the reason for none.
    pub step: Step,
}

/// A change of the count, or the reason for none.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// The count suits the load.
    Keep,
    /// The count suits the load as far as `max` allows, but the load is above the target.
    AtMaximum,
    /// The load is high, and a second sample has to confirm that.
    Confirm,
    /// The load is low, and has to stay low for this many more milliseconds.
    Wait(u64),
    /// The load is low, but [`Sample::may_scale_down`] is false.
    Held,
    /// Set this count.
    Scale(u32),
}

impl Rules {
    /// The longest time between two samples that still count as consecutive.
    #[must_use]
    pub fn max_gap_ms(&self) -> u64 {
        self.interval_ms.saturating_mul(2).saturating_add(GAP_SLACK_MS)
    }

    /// The count that the load calls for, regardless of the bounds.
    fn needed(&self, sample: &Sample) -> u32 {
        let total = u128::from(sample.total_milli);
        let target = u128::from(self.target.max(1)) * 1000;
        let capacity = target * u128::from(sample.count);
        if total.abs_diff(capacity) * 100 <= capacity * TOLERANCE_PERCENT {
            return sample.count;
        }
        u32::try_from(total.div_ceil(target)).unwrap_or(u32::MAX)
    }

    fn bounded(&self, count: u32) -> u32 {
        count.max(self.min).min(self.max)
    }
}

/// The recent samples of one service. A new history, as on a new leader, begins the wait for scaling down again.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct History {
    previous: Option<Previous>,
    /// The times and desired counts of the samples that no later one has reached. The counts descend, so there are at most
    /// `max` + 1 entries.
    peaks: VecDeque<(u64, u32)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Previous {
    at_ms: u64,
    count: u32,
    desired: u32,
}

impl History {
    /// Forgets all samples. Call it when one is missing: the load may have been high at that time.
    pub fn clear(&mut self) {
        *self = Self::default();
    }

    /// Records a sample and decides.
    pub fn decide(&mut self, rules: &Rules, sample: &Sample, now_ms: u64) -> Decision {
        let count = sample.count;
        let needed = rules.needed(sample);
        let desired = rules.bounded(needed);
        let previous = self.previous.replace(Previous { at_ms: now_ms, count, desired });
        let previous =
            previous.filter(|previous| now_ms.saturating_sub(previous.at_ms) <= rules.max_gap_ms());
        // Nothing is known about the time before the first sample, so the load counts as high until then.
        self.record(rules, if previous.is_some() { desired } else { u32::MAX }, now_ms);
        let step = if desired > count {
            match previous.filter(|previous| previous.count == count && previous.desired > count) {
                Some(previous) => {
                    Step::Scale(rules.bounded(desired.min(previous.desired).min(count.saturating_mul(2))))
                }
                None => Step::Confirm,
            }
        } else if desired == count {
            if needed > count { Step::AtMaximum } else { Step::Keep }
        } else if !sample.may_scale_down {
            Step::Held
        } else if let Some((at_ms, _)) = self.peaks.iter().rfind(|(_, peak)| *peak >= count) {
            Step::Wait(at_ms.saturating_add(rules.down_after_ms).saturating_sub(now_ms))
        } else {
            Step::Scale(rules.bounded(count - 1))
        };
        Decision { desired, step }
    }

    fn record(&mut self, rules: &Rules, desired: u32, now_ms: u64) {
        while self.peaks.back().is_some_and(|(_, peak)| *peak <= desired) {
            self.peaks.pop_back();
        }
        self.peaks.push_back((now_ms, desired));
        while self.peaks.front().is_some_and(|(at_ms, _)| now_ms.saturating_sub(*at_ms) > rules.down_after_ms)
        {
            self.peaks.pop_front();
        }
    }
}

#[cfg(test)]
mod tests;
