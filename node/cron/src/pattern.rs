//! A cron expression as a set of local times. A local time is a number of seconds since 1970-01-01 00:00 on the local calendar.
//!
//! croner parses the fields. The search is done here, because it must count ticks without enumerating them, and because croner
//! combines a day field such as `*/2` with the other day field by OR, where Vixie cron uses AND.

use std::ops::Range;

use croner::parser::CronParser;
use croner::{CronComponent, CronPattern};
use jiff::civil::Date;
use jiff::tz::Offset;

use crate::ScheduleError;

/// The seconds of one day.
pub(crate) const DAY: i64 = 86_400;
/// The longest interval between two matches. February 29 falls on each day of the week at least every 40 years.
pub(crate) const LONGEST_INTERVAL: i64 = 41 * 366 * DAY;

const NICKNAMES: [(&str, &str); 7] = [
    ("@yearly", "0 0 1 1 *"),
    ("@annually", "0 0 1 1 *"),
    ("@monthly", "0 0 1 * *"),
    ("@weekly", "0 0 * * 0"),
    ("@daily", "0 0 * * *"),
    ("@midnight", "0 0 * * *"),
    ("@hourly", "0 * * * *"),
];

/// The name of each field, and the remedy for an invalid value.
const FIELDS: [(&str, &str); 6] = [
    ("second", "use 0 to 59, *, a range such as 10-20, a step such as */15 or 5-59/15, or a list of these"),
    ("minute", "use 0 to 59, *, a range such as 10-20, a step such as */15 or 5-59/15, or a list of these"),
    ("hour", "use 0 to 23, *, a range such as 9-17, a step such as */6 or 1-23/6, or a list of these"),
    ("day of the month", "use 1 to 31, *, a range such as 1-7, a step such as */2, or a list of these"),
    (
        "month",
        "use 1 to 12 or jan to dec, *, a range such as jun-aug, a step such as */3, or a list of these",
    ),
    ("day of the week", "use 0 to 7 or sun to sat, *, a range such as mon-fri, or a list of these"),
];

/// The values that one field selects, ascending.
#[derive(Clone, Debug)]
struct Values(Vec<u16>);

impl Values {
    fn of(component: &CronComponent) -> Self {
        Self(component.values())
    }

    fn len(&self) -> u64 {
        self.count_below(i64::MAX)
    }

    fn contains(&self, value: impl Into<i64>) -> bool {
        u16::try_from(value.into()).is_ok_and(|value| self.0.binary_search(&value).is_ok())
    }

    fn count_below(&self, limit: i64) -> u64 {
        u64::try_from(self.0.partition_point(|value| i64::from(*value) < limit)).unwrap_or(u64::MAX)
    }

    fn nth(&self, index: u64) -> i64 {
        usize::try_from(index).ok().and_then(|index| self.0.get(index)).map_or(0, |value| i64::from(*value))
    }
}

/// The result of a search for the match with some index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Search {
    /// Its time.
    Found(i64),
    /// The range has only this many matches.
    Exhausted(u64),
}

/// A parsed expression.
#[derive(Clone, Debug)]
pub(crate) struct Pattern {
    seconds: Values,
    minutes: Values,
    hours: Values,
    days: Values,
    months: Values,
    weekdays: Values,
    /// Whether a date must match both day fields. Vixie cron requires that if either of them starts with `*`.
    needs_both_days: bool,
}

impl Pattern {
    pub(crate) fn parse(expression: &str) -> Result<Self, ScheduleError> {
        let fields = split(expression)?;
        let parsed = parse_fields(&fields).ok_or_else(|| invalid_field(&fields))?;
        let pattern = Self {
            seconds: Values::of(&parsed.seconds),
            minutes: Values::of(&parsed.minutes),
            hours: Values::of(&parsed.hours),
            days: Values::of(&parsed.days),
            months: Values::of(&parsed.months),
            weekdays: Values::of(&parsed.days_of_week),
            needs_both_days: fields[3].starts_with('*') || fields[5].starts_with('*'),
        };
        match pattern.search(0..LONGEST_INTERVAL, 0) {
            Search::Found(_) => Ok(pattern),
            Search::Exhausted(_) => Err(error(
                format!("{expression:?} never fires, because none of its months has such a day"),
                "correct the day of the month, or remove the schedule for a job that runs only on request",
            )),
        }
    }

    /// Whether some hours of the day are not selected.
    pub(crate) fn has_fixed_hours(&self) -> bool {
        self.hours.len() < 24
    }

    /// Finds the match with the given index among those in `range`. The work is proportional to the number of days passed.
    pub(crate) fn search(&self, range: Range<i64>, index: u64) -> Search {
        let mut midnight = range.start - range.start.rem_euclid(DAY);
        let mut passed = 0;
        while midnight < range.end
            && !range.is_empty()
            && let Some(date) = date_at(midnight)
        {
            if !self.months.contains(date.month()) {
                midnight += i64::from(date.days_in_month() - date.day() + 1) * DAY;
                continue;
            }
            if self.selects_day(date) {
                let before = self.times_before((range.start - midnight).max(0));
                let count = self.times_before((range.end - midnight).min(DAY)) - before;
                if index - passed < count {
                    return Search::Found(midnight + self.time_of_day(before + (index - passed)));
                }
                passed += count;
            }
            midnight += DAY;
        }
        Search::Exhausted(passed)
    }

    fn selects_day(&self, date: Date) -> bool {
        let by_month = self.days.contains(date.day());
        let by_week = self.weekdays.contains(date.weekday().to_sunday_zero_offset());
        if self.needs_both_days { by_month && by_week } else { by_month || by_week }
    }

    /// The number of selected times of a day before the given second of the day.
    fn times_before(&self, time: i64) -> u64 {
        let hour = time / 3600;
        let minute = time / 60 % 60;
        let second = time % 60;
        let mut count = self.hours.count_below(hour) * self.minutes.len() * self.seconds.len();
        if self.hours.contains(hour) {
            count += self.minutes.count_below(minute) * self.seconds.len();
            if self.minutes.contains(minute) {
                count += self.seconds.count_below(second);
            }
        }
        count
    }

    /// The inverse of [`Self::times_before`].
    fn time_of_day(&self, index: u64) -> i64 {
        let minutes = self.minutes.len();
        let seconds = self.seconds.len();
        self.hours.nth(index / seconds / minutes) * 3600
            + self.minutes.nth(index / seconds % minutes) * 60
            + self.seconds.nth(index % seconds)
    }
}

fn date_at(local: i64) -> Option<Date> {
    Some(Offset::UTC.to_datetime(jiff::Timestamp::from_second(local).ok()?).date())
}

/// Returns the six fields of an expression.
fn split(expression: &str) -> Result<[&str; 6], ScheduleError> {
    let expression = expression.trim();
    let nickname = NICKNAMES.iter().find(|(name, _)| name.eq_ignore_ascii_case(expression));
    if nickname.is_none() && expression.starts_with('@') {
        let remedy = if expression.eq_ignore_ascii_case("@reboot") {
            "a job is not started when a host boots, so run the program as a service or a systemd unit"
        } else {
            "use @hourly, @daily, @weekly, @monthly, @yearly, or five fields such as \"*/10 * * * *\""
        };
        return Err(error(format!("{expression:?} is not supported"), remedy));
    }
    let fields: Vec<&str> = nickname.map_or(expression, |(_, fields)| fields).split_whitespace().collect();
    match fields[..] {
        [minute, hour, day, month, weekday] => Ok(["0", minute, hour, day, month, weekday]),
        [second, minute, hour, day, month, weekday] => Ok([second, minute, hour, day, month, weekday]),
        _ => Err(error(
            format!("{expression:?} does not have five or six fields"),
            "give minute, hour, day of the month, month and day of the week, as in \"30 2 * * *\", optionally after a \
             field for seconds",
        )),
    }
}

/// Parses the syntax of Vixie cron. croner's extensions `L`, `W`, `#`, `?` and `+` are refused.
fn parse_fields(fields: &[&str; 6]) -> Option<CronPattern> {
    let text = fields.join(" ");
    let is_word = |word: &str| word.len() == 3 && word.bytes().all(|byte| byte.is_ascii_alphabetic());
    let is_number = |word: &str| word.bytes().all(|byte| byte.is_ascii_digit());
    if !text.split([' ', ',', '-', '/']).all(|word| word == "*" || is_number(word) || is_word(word)) {
        return None;
    }
    let pattern = CronParser::new().parse(&text).ok()?.pattern;
    (!pattern.days.has_modifiers() && !pattern.days_of_week.has_modifiers()).then_some(pattern)
}

/// Names the first field that is invalid by itself.
fn invalid_field(fields: &[&str; 6]) -> ScheduleError {
    let is_invalid = |position: &usize| {
        let alone = std::array::from_fn(|other| if other == *position { fields[other] } else { "*" });
        parse_fields(&alone).is_none()
    };
    let position = (0..fields.len()).find(is_invalid).unwrap_or_default();
    let (name, remedy) = FIELDS[position];
    error(format!("{:?} is not a valid {name}", fields[position]), remedy)
}

fn error(problem: String, remedy: &'static str) -> ScheduleError {
    ScheduleError { path: "schedule".to_owned(), problem, remedy }
}
