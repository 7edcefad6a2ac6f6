//! The ticks of a cron expression in a time zone.
//!
//! With fixed hours, a tick's key is its local time: each local time fires once, at the first instant at which it has been
//! reached. Otherwise the key is the instant, and the schedule fires whenever the local time matches.

use std::ops::Range;

use jiff::tz::TimeZone;
use muster_core::spec::job::ScheduleSpec;
use muster_core::state::job::{Cursor, Tick};
use muster_core::time::Timestamp;

use crate::ScheduleError;
use crate::pattern::{DAY, LONGEST_INTERVAL, Pattern, Search};
use crate::zone::Zone;

/// There are no ticks from the year 9000 on, which keeps all arithmetic within the calendar's range.
const END_OF_KEYS: i64 = 221_845_392_000;
/// The longest period whose ticks are counted in one call, which bounds its work.
const LONGEST_COUNT: i64 = 3660 * DAY;

/// A valid schedule.
#[derive(Clone, Debug)]
pub struct Schedule {
    pattern: Pattern,
    zone: Zone,
}

/// Consecutive ticks that are due.
pub(crate) struct DueTicks<'a> {
    schedule: &'a Schedule,
    keys: Range<i64>,
    /// Their number, at least 1.
    pub(crate) count: u64,
    /// Whether no later tick is due.
    pub(crate) is_complete: bool,
}

impl DueTicks<'_> {
    pub(crate) fn nth(&self, index: u64) -> Option<Tick> {
        self.schedule.nth(self.keys.clone(), index)
    }
}

impl Schedule {
    /// Parses a schedule and looks up its time zone.
    ///
    /// # Errors
    /// The expression is invalid or never fires, or the zone is unknown.
    pub fn new(spec: &ScheduleSpec) -> Result<Self, ScheduleError> {
        Self::in_zone(&spec.cron, Zone::named(&spec.zone)?.0)
    }

    /// Parses an expression for the given time zone rules.
    ///
    /// # Errors
    /// The expression is invalid or never fires.
    pub fn in_zone(expression: &str, zone: TimeZone) -> Result<Self, ScheduleError> {
        Ok(Self { pattern: Pattern::parse(expression)?, zone: Zone(zone) })
    }

    /// The ticks that follow a cursor. Their keys increase strictly, and their instants never decrease.
    pub fn ticks_after(&self, cursor: Cursor) -> impl Iterator<Item = Tick> + '_ {
        let mut cursor = cursor;
        std::iter::from_fn(move || {
            let start = self.first_key_after(cursor);
            let tick = self.nth(start..END_OF_KEYS.min(start + LONGEST_INTERVAL), 0)?;
            cursor = Cursor::After(tick);
            Some(tick)
        })
    }

    /// Formats an instant in the schedule's zone, as `2026-03-29 03:00:00 CEST`.
    #[must_use]
    pub fn local_time(&self, at: Timestamp) -> String {
        self.zone.format(clamp(at.0 / 1000))
    }

    /// The ticks after `cursor` that are due at `now`, up to [`LONGEST_COUNT`] after the first. `None` if there is none.
    pub(crate) fn due(&self, cursor: Cursor, now: Timestamp) -> Option<DueTicks<'_>> {
        let start = clamp(self.ticks_after(cursor).next().filter(|first| first.at <= now)?.key);
        let end = END_OF_KEYS.min(self.first_key_after(Cursor::Since(now)));
        let keys = start..end.min(start + LONGEST_COUNT);
        let Search::Exhausted(count @ 1..) = self.search(keys.clone(), u64::MAX) else { return None };
        let is_complete = self.nth(keys.end..end, 0).is_none();
        Some(DueTicks { schedule: self, keys, count, is_complete })
    }

    /// The lowest key that a tick after `cursor` can have.
    fn first_key_after(&self, cursor: Cursor) -> i64 {
        let settled = match cursor {
            Cursor::After(tick) => clamp(tick.key),
            Cursor::Since(at) if self.pattern.has_fixed_hours() => self.zone.latest_local(clamp(at.0 / 1000)),
            Cursor::Since(at) => clamp(at.0 / 1000),
        };
        (settled + 1).max(0)
    }

    fn nth(&self, keys: Range<i64>, index: u64) -> Option<Tick> {
        let Search::Found(key) = self.search(keys, index) else { return None };
        let instant = if self.pattern.has_fixed_hours() { self.zone.first_instant(key) } else { key };
        let at = Timestamp(u64::try_from(instant).unwrap_or_default() * 1000);
        Some(Tick { key: u64::try_from(key).ok()?, at })
    }

    fn search(&self, keys: Range<i64>, index: u64) -> Search {
        if self.pattern.has_fixed_hours() {
            return self.pattern.search(keys, index);
        }
        let mut passed = 0;
        for (period, offset) in self.zone.periods(keys) {
            match self.pattern.search(period.start + offset..period.end + offset, index - passed) {
                Search::Found(local) => return Search::Found(local - offset),
                Search::Exhausted(count) => passed += count,
            }
        }
        Search::Exhausted(passed)
    }
}

fn clamp(seconds: u64) -> i64 {
    i64::try_from(seconds).map_or(END_OF_KEYS, |seconds| seconds.min(END_OF_KEYS))
}
