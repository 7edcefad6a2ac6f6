//! Parses the timestamp that the guard puts at the start of each line of a task's log.

use jiff::fmt::temporal::DateTimeParser;

const TIME_BYTES: usize = "2026-01-31T12:00:00.000Z".len();

/// Splits a line into its timestamp, in milliseconds since 1970, and the task's output. The remainder of an overlong line has no
/// timestamp, nor have the lines that release 0.1.0 has stored.
pub(super) fn split(line: &[u8]) -> (Option<u64>, &[u8]) {
    if let Some((time, [b' ', text @ ..])) = line.split_at_checked(TIME_BYTES)
        && let Ok(time) = DateTimeParser::new().parse_timestamp(time)
        && let Ok(time_ms) = u64::try_from(time.as_millisecond())
    {
        return (Some(time_ms), text);
    }
    (None, line)
}

#[cfg(test)]
mod tests {
    use super::split;

    #[test]
    fn timestamp_is_split_from_the_line() {
        assert_eq!(split(b"1970-01-01T00:00:00.000Z "), (Some(0), &b""[..]));
        assert_eq!(split(b"2000-02-29T00:00:00.001Z  a"), (Some(951_782_400_001), &b" a"[..]));
        assert_eq!(split(b"2025-12-31T23:59:59.999Z b"), (Some(1_767_225_599_999), &b"b"[..]));
        for other in ["", "2025-12-31", "2025-12-31T23:59:59.999Zb", "2025-13-31T23:59:59.999Z b"] {
            assert_eq!(split(other.as_bytes()), (None, other.as_bytes()));
        }
    }
}
