//! Time zones: lookup by name, and conversion between instants and local times, both in seconds since 1970.

use std::ops::Range;

use jiff::tz::{AmbiguousOffset, Offset, TimeZone, TimeZoneDatabase};
use muster_core::spec::file::nearest_known_key;
use muster_core::spec::job::DEFAULT_ZONE;

use crate::ScheduleError;

/// Files in the host's database whose meaning differs between hosts.
const HOST_SPECIFIC: [&str; 2] = ["localtime", "posixrules"];

/// The rules of one time zone.
#[derive(Clone, Debug)]
pub(crate) struct Zone(pub(crate) TimeZone);

impl Zone {
    /// Prefers the host's database, which receives updates, to the one that is built in.
    pub(crate) fn named(name: &str) -> Result<Self, ScheduleError> {
        if name == DEFAULT_ZONE {
            return Ok(Self(TimeZone::UTC));
        }
        let is_host_specific = HOST_SPECIFIC.iter().any(|other| other.eq_ignore_ascii_case(name));
        match jiff::tz::db().get(name).or_else(|_| TimeZoneDatabase::bundled().get(name)) {
            Ok(zone) if !zone.is_unknown() && !is_host_specific => Ok(Self(zone)),
            _ => {
                let hint =
                    suggest(name).map(|known| format!(" (did you mean {known:?}?)")).unwrap_or_default();
                Err(ScheduleError {
                    path: "zone".to_owned(),
                    problem: format!("{name:?} is not a known time zone{hint}"),
                    remedy: "use an IANA name such as \"Europe/Berlin\"; 'timedatectl list-timezones' lists them",
                })
            }
        }
    }

    /// The first instant at which the local time is `local` or later.
    pub(crate) fn first_instant(&self, local: i64) -> i64 {
        match self.resolve(local) {
            AmbiguousOffset::Unambiguous { offset } | AmbiguousOffset::Fold { before: offset, .. } => {
                local - seconds(offset)
            }
            AmbiguousOffset::Gap { before, after } => {
                self.next_transition(local - seconds(after)).unwrap_or(local - seconds(before))
            }
        }
    }

    /// The latest local time that has been reached at `instant`. It stands still while local times repeat.
    pub(crate) fn latest_local(&self, instant: i64) -> i64 {
        let offset = self.offset(instant);
        let local = instant + offset;
        match self.resolve(local) {
            AmbiguousOffset::Fold { before, after } if seconds(after) == offset => {
                self.next_transition(local - seconds(before)).map_or(local, |at| at + seconds(before) - 1)
            }
            _ => local,
        }
    }

    /// Splits a range of instants into periods with a constant offset, and returns each with that offset.
    pub(crate) fn periods(&self, mut range: Range<i64>) -> impl Iterator<Item = (Range<i64>, i64)> {
        std::iter::from_fn(move || {
            let start = (!range.is_empty()).then_some(range.start)?;
            range.start = self.next_transition(start).map_or(range.end, |at| at.clamp(start + 1, range.end));
            Some((start..range.start, self.offset(start)))
        })
    }

    /// Formats an instant as `2026-03-29 03:00:00 CEST`.
    pub(crate) fn format(&self, instant: i64) -> String {
        let at = timestamp(instant);
        let time = self.0.to_datetime(at);
        let rules = self.0.to_offset_info(at);
        let hour = time.hour();
        let minute = time.minute();
        let second = time.second();
        format!("{} {hour:02}:{minute:02}:{second:02} {}", time.date(), rules.abbreviation())
    }

    fn offset(&self, instant: i64) -> i64 {
        seconds(self.0.to_offset(timestamp(instant)))
    }

    fn resolve(&self, local: i64) -> AmbiguousOffset {
        self.0.to_ambiguous_timestamp(Offset::UTC.to_datetime(timestamp(local))).offset()
    }

    fn next_transition(&self, instant: i64) -> Option<i64> {
        self.0.following(timestamp(instant)).next().map(|transition| transition.timestamp().as_second())
    }
}

fn seconds(offset: Offset) -> i64 {
    i64::from(offset.seconds())
}

fn timestamp(second: i64) -> jiff::Timestamp {
    jiff::Timestamp::from_second(second).unwrap_or(jiff::Timestamp::MAX)
}

/// The zone whose name or city is closest to `unknown`.
fn suggest(unknown: &str) -> Option<String> {
    let database = TimeZoneDatabase::bundled();
    let names: Vec<String> = database.available().map(|name| name.as_str().to_owned()).collect();
    let city = |name: &str| name.rsplit('/').next().unwrap_or(name).replace(' ', "_").to_lowercase();
    let cities: Vec<String> = names.iter().map(|name| city(name)).collect();
    let nearest = nearest_known_key(&city(unknown), &cities.iter().map(String::as_str).collect::<Vec<_>>())?;
    names.into_iter().find(|name| city(name) == nearest)
}
