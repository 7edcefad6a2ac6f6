//! The simulation's own account of the ticks. It uses neither the cron parser nor the time zone database.

use muster_core::state::job::TickRange;
use muster_core::time::Timestamp;

pub const HOUR: u64 = 3600;
/// All ticks are multiples of this many seconds.
const RESOLUTION: u64 = 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Violation {
    /// A tick was settled twice.
    Doubled,
    /// A tick was passed without a run or a record.
    Dropped,
    /// A tick was proposed before the clocks of a majority had passed it.
    Early,
    /// A due tick was not settled although nothing failed.
    Stalled,
    /// Two replicas differ.
    Diverged,
}

/// An expression and its meaning.
#[derive(Clone, Copy)]
pub struct Expression {
    pub cron: &'static str,
    pub has_fixed_hours: bool,
    /// Whether it selects a second of the day.
    pub selects: fn(u64) -> bool,
}

pub const EXPRESSIONS: [Expression; 5] = [
    Expression { cron: "*/20 * * * * *", has_fixed_hours: false, selects: |_| true },
    Expression { cron: "*/7 * * * *", has_fixed_hours: false, selects: |s| (s % HOUR).is_multiple_of(420) },
    Expression { cron: "30 2 * * *", has_fixed_hours: true, selects: |s| s == 2 * HOUR + 1800 },
    Expression {
        cron: "0 0-5 * * *",
        has_fixed_hours: true,
        selects: |s| s < 6 * HOUR && s.is_multiple_of(HOUR),
    },
    Expression {
        cron: "*/5 1-3 * * *",
        has_fixed_hours: true,
        selects: |s| (HOUR..4 * HOUR).contains(&s) && s.is_multiple_of(300),
    },
];

/// One host's rules for the zone: the offsets before and after a transition, in seconds.
#[derive(Clone, Copy)]
pub struct Rules {
    pub transition: u64,
    pub before: u64,
    pub after: u64,
}

impl Rules {
    pub fn local(self, second: u64) -> u64 {
        second + if second < self.transition { self.before } else { self.after }
    }
}

impl Expression {
    /// The highest key that is due at `time`.
    pub fn reached(self, rules: Rules, time: Timestamp) -> u64 {
        let second = time.0 / 1000;
        if self.has_fixed_hours {
            rules.local(second).max(rules.local(second.min(rules.transition - 1)))
        } else {
            second
        }
    }

    pub fn keys_after(self, key: u64) -> impl Iterator<Item = u64> {
        (key / RESOLUTION + 1..)
            .map(|step| step * RESOLUTION)
            .filter(move |key| (self.selects)(key % (24 * HOUR)))
    }
}

pub struct Ledger {
    pub expression: Expression,
    /// The key up to which ticks are settled. Before the first tick, there is one for each set of rules.
    settled: Vec<u64>,
}

impl Ledger {
    pub fn new(expression: Expression, since: Timestamp, rules: &[Rules]) -> Self {
        Self { expression, settled: rules.iter().map(|rules| expression.reached(*rules, since)).collect() }
    }

    /// The keys that the next tick may have.
    pub fn expected(&self) -> impl Iterator<Item = u64> {
        self.settled.iter().filter_map(|key| self.expression.keys_after(*key).next())
    }

    /// Enters ticks that got a run or were recorded as skipped.
    pub fn settle(&mut self, ticks: TickRange) -> Result<(), Violation> {
        let (first, last) = (ticks.first.key, ticks.last.key);
        if self.expected().all(|key| key != first) {
            return Err(if self.expected().all(|key| first < key) {
                Violation::Doubled
            } else {
                Violation::Dropped
            });
        }
        let keys = self.expression.keys_after(first - 1).take_while(|key| *key <= last);
        assert_eq!(keys.fold((0, 0), |(count, _), key| (count + 1, key)), (ticks.count, last));
        self.settled = vec![last];
        Ok(())
    }
}
