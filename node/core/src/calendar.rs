//! Shows points in time as Gregorian dates in UTC.

use std::fmt;

/// Milliseconds since 1970, shown as `2026-01-01T00:00:00.000Z`. A time after the year 9999 is shown as the last one of that year.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UtcTime(pub u64);

impl fmt::Display for UtcTime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let time = i64::try_from(self.0).ok().and_then(|ms| jiff::Timestamp::from_millisecond(ms).ok());
        write!(f, "{:.3}", time.unwrap_or(jiff::Timestamp::MAX))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timestamps_match_calendar_dates() {
        assert_eq!(UtcTime(0).to_string(), "1970-01-01T00:00:00.000Z");
        assert_eq!(UtcTime(951_782_400_000).to_string(), "2000-02-29T00:00:00.000Z");
        assert_eq!(UtcTime(4_107_542_400_000).to_string(), "2100-03-01T00:00:00.000Z");
        assert_eq!(UtcTime(1_767_225_599_999).to_string(), "2025-12-31T23:59:59.999Z");
        assert!(UtcTime(u64::MAX).to_string().starts_with("9999-12-"));
    }
}
