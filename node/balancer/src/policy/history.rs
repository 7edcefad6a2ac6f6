//! The recent responses of one instance, and the comparison with those of its siblings (INGRESS.md O2).

use std::collections::VecDeque;
use std::ops::{Add, Sub};
use std::time::{Duration, Instant};

/// The number of seconds for which responses are remembered.
pub(super) const WINDOW: usize = 60;
/// An outlier has at least this many bad responses, and its siblings at least this many good ones.
pub(super) const MIN_RESPONSES: u64 = 6;
/// At least one in this many responses of an outlier is bad.
const MAX_RESPONSES_PER_BAD_ONE: u64 = 10;
/// An outlier's share of bad responses is more than this multiple of its siblings' share.
const SHARE_FACTOR: u64 = 5;
/// The least value of the chi-squared statistic. Chance reaches it once in a thousand comparisons.
const SIGNIFICANT: u128 = 11;
/// The same if siblings have bad responses too, and so the comparison is repeated every second: once in a million.
const HIGHLY_SIGNIFICANT: u128 = 24;
/// The stricter limit applies for this long after a sibling's bad response.
const NOISY_FOR: Duration = Duration::from_secs(600);
/// An instance is no standard for others if most of its responses in this many seconds were bad.
const RECENT: usize = 10;

/// A number of responses.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Counts {
    pub good: u64,
    pub bad: u64,
}

impl Add for Counts {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self { good: self.good + other.good, bad: self.bad + other.bad }
    }
}

impl Sub for Counts {
    type Output = Self;

    fn sub(self, other: Self) -> Self {
        Self { good: self.good - other.good, bad: self.bad - other.bad }
    }
}

impl Counts {
    pub fn total(self) -> u64 {
        self.good + self.bad
    }

    /// Returns whether its share of bad responses is clearly above the other one's.
    pub fn is_worse_than(self, other: Self) -> bool {
        self.bad > 0 && (other.bad == 0 || self.bad * other.total() > SHARE_FACTOR * other.bad * self.total())
    }

    /// Pearson's test of two samples.
    fn differs_from(self, other: Self, least: u128) -> bool {
        let [a, b, c, d] = [self.bad, self.good, other.bad, other.good].map(u128::from);
        (a + b + c + d) * (a * d).abs_diff(b * c).pow(2) >= least * (a + b) * (c + d) * (a + c) * (b + d)
    }
}

/// The responses of one instance by one criterion.
#[derive(Clone, Debug, Default)]
pub(super) struct History {
    /// The current second comes first. Older seconds without a response are omitted.
    seconds: VecDeque<Counts>,
    last_bad: Option<Instant>,
}

impl History {
    pub fn count(&mut self, is_bad: bool, now: Instant) {
        if self.seconds.is_empty() {
            self.seconds.push_front(Counts::default());
        }
        self.seconds[0] = self.seconds[0] + Counts { good: u64::from(!is_bad), bad: u64::from(is_bad) };
        if is_bad {
            self.last_bad = Some(now);
        }
    }

    /// Begins the next second.
    pub fn advance(&mut self) {
        self.seconds.push_front(Counts::default());
        self.seconds.truncate(WINDOW);
        while self.seconds.back() == Some(&Counts::default()) {
            self.seconds.pop_back();
        }
    }

    /// The sum of the latest seconds.
    pub fn last(&self, seconds: usize) -> Counts {
        self.seconds.iter().copied().take(seconds).fold(Counts::default(), Add::add)
    }

    pub fn is_mostly_bad(&self) -> bool {
        let recent = self.last(RECENT);
        recent.bad >= MIN_RESPONSES && recent.bad > recent.good
    }

    fn is_noisy(&self, now: Instant) -> bool {
        self.last_bad.is_some_and(|at| now < at + NOISY_FOR)
    }
}

/// The combined responses of the instances with which another one is compared.
#[derive(Clone, Debug)]
pub(super) struct Baseline {
    seconds: [Counts; WINDOW],
    /// The number of these instances that have had a bad response lately.
    noisy: usize,
}

impl Baseline {
    pub fn of<'a>(histories: impl Iterator<Item = &'a History>, now: Instant) -> Self {
        let mut baseline = Self { seconds: [Counts::default(); WINDOW], noisy: 0 };
        for history in histories {
            baseline.seconds.iter_mut().zip(&history.seconds).for_each(|(sum, own)| *sum = *sum + *own);
            baseline.noisy += usize::from(history.is_noisy(now));
        }
        baseline
    }

    /// Removes one of its instances.
    pub fn remove(&mut self, history: &History, now: Instant) {
        self.seconds.iter_mut().zip(&history.seconds).for_each(|(sum, own)| *sum = *sum - *own);
        self.noisy -= usize::from(history.is_noisy(now));
    }

    pub fn total(&self) -> Counts {
        self.seconds.into_iter().fold(Counts::default(), Add::add)
    }

    /// Returns whether an instance has been clearly worse since some second of the window.
    pub fn has_outlier(&self, history: &History) -> bool {
        let all = self.total();
        let least = if self.noisy > 0 { HIGHLY_SIGNIFICANT } else { SIGNIFICANT };
        let mut own = Counts::default();
        let mut others = Counts::default();
        history.seconds.iter().zip(self.seconds).any(|(second, of_others)| {
            own = own + *second;
            others = others + of_others;
            own.bad >= MIN_RESPONSES
                && others.good >= MIN_RESPONSES
                && own.bad * MAX_RESPONSES_PER_BAD_ONE >= own.total()
                && own.is_worse_than(others)
                && own.is_worse_than(all)
                && own.differs_from(others, least)
        })
    }
}
