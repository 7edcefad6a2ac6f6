//! Parses the timestamp that the guard puts at the start of each line of a task's log.

use muster_core::calendar::days_until;

/// `2026-01-31T12:00:00.000Z` and a space. Each `0` matches any digit.
const FORM: &[u8; 25] = b"0000-00-00T00:00:00.000Z ";
const DAY_MS: u64 = 24 * 3600 * 1000;

/// Splits a line into its timestamp, in milliseconds since 1970, and the task's output. A line without a timestamp comes from an
/// older guard, or is the remainder of an overlong line.
pub(super) fn split(line: &[u8]) -> (Option<u64>, &[u8]) {
    let Some((time, text)) = line.split_first_chunk::<{ FORM.len() }>() else { return (None, line) };
    let fits = |(byte, form): (&u8, &u8)| if *form == b'0' { byte.is_ascii_digit() } else { byte == form };
    if !time.iter().zip(FORM).all(fits) {
        return (None, line);
    }
    (Some(milliseconds(time)), text)
}

fn milliseconds(time: &[u8; FORM.len()]) -> u64 {
    let number = |from: usize, digits: usize| {
        let digits = time.iter().skip(from).take(digits);
        digits.fold(0, |number, digit| number * 10 + u64::from(digit.saturating_sub(b'0')))
    };
    let year = number(0, 4);
    let month = number(5, 2);
    let day = number(8, 2);
    let seconds = (number(11, 2) * 60 + number(14, 2)) * 60 + number(17, 2);
    days_until(year, month, day) * DAY_MS + seconds * 1000 + number(20, 3)
}

#[cfg(test)]
mod tests {
    use super::split;

    #[test]
    fn timestamp_is_split_from_the_line() {
        assert_eq!(split(b"1970-01-01T00:00:00.000Z "), (Some(0), &b""[..]));
        assert_eq!(split(b"2000-02-29T00:00:00.001Z  a"), (Some(951_782_400_001), &b" a"[..]));
        assert_eq!(split(b"2025-12-31T23:59:59.999Z b"), (Some(1_767_225_599_999), &b"b"[..]));
        for other in ["", "2025-12-31", "2025-12-31T23:59:59.999Zb", "2025-12-31 23:59:59.999Z b"] {
            assert_eq!(split(other.as_bytes()), (None, other.as_bytes()));
        }
    }
}
