//! Parses and formats times and durations: ISO 8601 in UTC, `3 s ago`, `1h30m`.

use std::time::Duration;

use jiff::civil::DateTime;
use jiff::tz::Offset;
use muster_core::calendar::UtcTime;
use muster_core::spec::duration::{Time, TimeError};

mod zoned;

pub use self::zoned::parse_zoned;

const MS_PER_DAY: u64 = 86_400_000;

/// A point in time as ISO 8601 UTC with milliseconds: `2026-01-01T00:00:00.000Z`.
pub fn iso(time_ms: u64) -> String {
    UtcTime(time_ms).to_string()
}

/// Parses ISO 8601: a date, or a date and a time. Without an offset, it is in UTC.
pub fn parse_iso(text: &str) -> Option<u64> {
    let time = text.parse().or_else(|_| Offset::UTC.to_timestamp(text.parse::<DateTime>()?)).ok()?;
    u64::try_from(time.as_millisecond()).ok()
}

/// A human-readable relative time: `3 s ago`, `in 5 min`.
pub fn relative(time_ms: u64, now_ms: u64) -> String {
    if time_ms > now_ms.saturating_add(999) {
        format!("in {}", span(time_ms - now_ms))
    } else if now_ms.saturating_sub(time_ms) < 1000 {
        "now".to_owned()
    } else {
        format!("{} ago", span(now_ms - time_ms))
    }
}

/// A length of time in its largest unit: `820 ms`, `3 s`, `5 min`, `2 h`, `4 d`.
pub fn span(ms: u64) -> String {
    match ms {
        0..1_000 => format!("{ms} ms"),
        1_000..120_000 => format!("{} s", ms / 1000),
        120_000..7_200_000 => format!("{} min", ms / 60_000),
        7_200_000..172_800_000 => format!("{} h", ms / 3_600_000),
        _ => format!("{} d", ms / MS_PER_DAY),
    }
}

/// Formats a configured limit: with tenths of a second where [`span`] would omit them.
#[must_use]
pub fn limit(ms: u64) -> String {
    match (ms / 1000, ms % 1000 / 100) {
        (1..10, 1..) => format!("{}.{} s", ms / 1000, ms % 1000 / 100),
        _ => span(ms),
    }
}

/// Parses a duration: numbers with units, such as `500ms`, `30s`, `1h30m`, `2d`.
///
/// # Errors
/// A message that lists the accepted forms.
pub fn parse_duration(text: &str) -> Result<Duration, String> {
    let time: Time = text.trim().parse().map_err(|error: TimeError| error.to_string())?;
    Ok(time.0)
}

/// A duration in whole milliseconds.
pub fn as_ms(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_become_iso_and_back() {
        for (ms, text) in [
            (0, "1970-01-01T00:00:00.000Z"),
            (951_782_400_000, "2000-02-29T00:00:00.000Z"),
            (1_767_225_600_000, "2026-01-01T00:00:00.000Z"),
            (1_772_323_199_999, "2026-02-28T23:59:59.999Z"),
            (4_107_542_400_000, "2100-03-01T00:00:00.000Z"),
        ] {
            assert_eq!(iso(ms), text);
            assert_eq!(parse_iso(text), Some(ms));
        }
    }

    #[test]
    fn shorter_forms_are_read_and_impossible_ones_refused() {
        assert_eq!(parse_iso("2026-01-01"), Some(1_767_225_600_000));
        assert_eq!(parse_iso("2026-01-01T00:00"), Some(1_767_225_600_000));
        assert_eq!(parse_iso("2026-01-01T02:00:00+02:00"), Some(1_767_225_600_000));
        assert_eq!(parse_iso("2026-01-01T00:00:00.5Z"), Some(1_767_225_600_500));
        for wrong in ["2026-02-30", "2026-13-01", "yesterday", "2026-01-01T25:00:00Z", "1969-01-01"] {
            assert_eq!(parse_iso(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn spans_are_short() {
        assert_eq!(relative(1_000, 4_900), "3 s ago");
        assert_eq!(relative(4_900, 5_000), "now");
        assert_eq!(relative(3_700_000, 0), "in 61 min");
        assert_eq!(span(90_000_000), "25 h");
        assert_eq!(span(400_000_000), "4 d");
        assert_eq!(
            (limit(1_500), limit(2_000), limit(30_000)),
            ("1.5 s".into(), "2 s".into(), "30 s".into())
        );
    }

    #[test]
    fn durations_are_read_as_typed() {
        assert_eq!(parse_duration("30s"), Ok(Duration::from_secs(30)));
        assert_eq!(parse_duration("1h30m"), Ok(Duration::from_secs(5400)));
        assert_eq!(parse_duration("250ms"), Ok(Duration::from_millis(250)));
        for wrong in ["", "5", "s", "5 parsecs", "-3s", "99999999999999999999s"] {
            assert!(parse_duration(wrong).is_err(), "{wrong}");
        }
    }
}
