//! Parses and prints durations (`30s`, `1h30m`, `250ms`) and duration ranges (`1s..30s`).

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use jiff::SpanRelativeTo;
use jiff::fmt::friendly::SpanParser;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

/// A duration in whole milliseconds, written with units.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Time(pub Duration);

/// A range of durations, written `1s..30s`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct TimeRange {
    /// The lower bound.
    pub min: Time,
    /// The upper bound, at least `min`.
    pub max: Time,
}

/// The reason why a text is not a valid duration.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TimeError {
    /// The syntax is invalid.
    #[error("'{0}' is not a duration; use a unit, such as 500ms, 30s, 15m, 1h30m or 2d")]
    Form(String),
    /// The syntax of a range is invalid.
    #[error("'{0}' is not a duration range: write it as \"1s..30s\", the shorter duration first")]
    Range(String),
}

/// The syntax that JSON Schemas state.
pub const PATTERN: &str =
    "([0-9]+d)?([0-9]+([.][0-9]+)?h)?([0-9]+([.][0-9]+)?m(in)?)?([0-9]+([.][0-9]+)?s)?([0-9]+ms)?";
/// About 9,000 years. The parser would refuse the days of a much longer duration when it is printed.
const MAX: Duration = Duration::from_millis(1 << 48);

/// The printed units, longest first, in milliseconds.
const UNITS: [(&str, u64); 5] =
    [("d", 24 * 3_600_000), ("h", 3_600_000), ("m", 60_000), ("s", 1_000), ("ms", 1)];

impl FromStr for Time {
    type Err = TimeError;

    fn from_str(text: &str) -> Result<Self, TimeError> {
        let form = || TimeError::Form(text.to_owned());
        // The parser would read a time of day, such as 10:30:00, as a duration.
        if text.contains(':') {
            return Err(form());
        }
        let span = SpanParser::new().parse_span(text).map_err(|_| form())?;
        let signed = span.to_duration(SpanRelativeTo::days_are_24_hours()).map_err(|_| form())?;
        let duration = Duration::try_from(signed).map_err(|_| form())?;
        if duration <= MAX && duration.subsec_nanos().is_multiple_of(1_000_000) {
            Ok(Self(duration))
        } else {
            Err(form())
        }
    }
}

impl fmt::Display for Time {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut rest_ms = u64::try_from(self.0.as_millis()).unwrap_or(u64::MAX);
        if rest_ms == 0 {
            return f.write_str("0s");
        }
        for (name, unit_ms) in UNITS {
            if rest_ms >= unit_ms {
                write!(f, "{}{name}", rest_ms / unit_ms)?;
                rest_ms %= unit_ms;
            }
        }
        Ok(())
    }
}

impl FromStr for TimeRange {
    type Err = TimeError;

    fn from_str(text: &str) -> Result<Self, TimeError> {
        let form = || TimeError::Range(text.to_owned());
        let (min, max) = text.split_once("..").ok_or_else(form)?;
        let min = min.trim().parse()?;
        let max = max.trim().parse()?;
        if min <= max { Ok(Self { min, max }) } else { Err(form()) }
    }
}

impl fmt::Display for TimeRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}..{}", self.min, self.max)
    }
}

/// Implements serde for types that are written as one string, so that an error points at the value itself.
macro_rules! serde_as_text {
    ($name:ident, $expecting:literal) => {
        impl Serialize for $name {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.collect_str(self)
            }
        }

        impl<'de> Deserialize<'de> for $name {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                struct Text;
                impl de::Visitor<'_> for Text {
                    type Value = $name;

                    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                        f.write_str($expecting)
                    }

                    fn visit_str<E: de::Error>(self, text: &str) -> Result<$name, E> {
                        text.parse().map_err(E::custom)
                    }
                }
                deserializer.deserialize_str(Text)
            }
        }
    };
}

serde_as_text!(Time, "a duration in quotes, such as \"30s\"");
serde_as_text!(TimeRange, "a duration range in quotes, such as \"1s..30s\"");

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn times_are_read_and_printed() {
        for (text, ms, printed) in [
            ("30s", 30_000, "30s"),
            ("5m", 300_000, "5m"),
            ("1h30m", 5_400_000, "1h30m"),
            ("250ms", 250, "250ms"),
            ("90s", 90_000, "1m30s"),
            ("1m5ms", 60_005, "1m5ms"),
            ("7d", 604_800_000, "7d"),
            ("0s", 0, "0s"),
            ("1.5s", 1_500, "1s500ms"),
            ("2min", 120_000, "2m"),
        ] {
            let time: Time = text.parse().unwrap();
            assert_eq!((time.0, time.to_string()), (Duration::from_millis(ms), printed.to_owned()));
        }
    }

    #[test]
    fn invalid_durations_are_rejected() {
        for text in [
            "",
            "30",
            "s",
            "1us",
            "-1s",
            "1s1h",
            "1s1s",
            "1mo",
            "10:30:00",
            "1344556677889s",
            "1x",
            "١s",
            "1ms2",
            "99999999999999999999s",
        ] {
            assert!(matches!(text.parse::<Time>(), Err(TimeError::Form(_))), "{text}");
        }

        for text in ["1s", "30s..1s"] {
            assert!(matches!(text.parse::<TimeRange>(), Err(TimeError::Range(_))), "{text}");
        }
    }

    proptest! {
        #[test]
        fn durations_round_trip(min in 0..1_u64 << 47, more in 0..1_u64 << 47) {
            let min = Time(Duration::from_millis(min));
            let max = Time(min.0 + Duration::from_millis(more));
            prop_assert_eq!(min.to_string().parse(), Ok(min));
            let range = TimeRange { min, max };
            prop_assert_eq!(range.to_string().parse(), Ok(range));
        }
    }
}
