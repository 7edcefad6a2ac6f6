//! Parses the target of a restore. It must have a zone, because a wrong guess would restore other data without an error.

use muster_core::time::Timestamp;

const EXAMPLES: &str = "such as '2026-03-01 12:00+01' or 2026-03-01T11:00:00Z";

/// Parses RFC 3339, or a `timestamptz` as PostgreSQL prints it. The result is rounded down to a millisecond.
///
/// # Errors
/// The cause, with examples of valid times.
pub fn parse_zoned(text: &str) -> Result<Timestamp, String> {
    let text = text.trim().to_ascii_uppercase();
    let without_name = text.trim_end_matches(|c: char| c.is_ascii_alphabetic());
    let time = without_name.trim_end();
    let name = &text[without_name.len()..];
    let zone = if matches!(name, "UTC" | "GMT") { "Z" } else { name };
    // date(1) and Git print a space before the offset.
    match format!("{time}{zone}").replace(" +", "+").replace(" -", "-").parse::<jiff::Timestamp>() {
        Ok(time) if time < jiff::Timestamp::UNIX_EPOCH => Err("it is before 1970; check the year".to_owned()),
        Ok(time) => Ok(Timestamp(time.as_millisecond().unsigned_abs())),
        Err(_) if time.parse::<jiff::civil::DateTime>().is_err() || !time.contains(':') => {
            Err(format!("it is not a valid date with a time and a time zone, {EXAMPLES}"))
        }
        Err(_) if name.is_empty() => Err(format!("it has no time zone; add the offset from UTC, {EXAMPLES}")),
        Err(_) => Err(format!("the time zone {name} is ambiguous; use only the offset from UTC, {EXAMPLES}")),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::time_format::iso;

    #[test]
    fn the_usual_forms_are_accepted() {
        for time in [
            "T11:00:00Z",
            " 12:00+01",
            " 12:00:00 +0100",
            " 05:30-05:30",
            " 11:00:00.000999 UTC",
            "t11:00z\n",
        ] {
            let parsed = parse_zoned(&format!("2026-03-01{time}")).map(|it| iso(it.0));
            assert_eq!(parsed.as_deref(), Ok("2026-03-01T11:00:00.000Z"), "{time}");
        }
    }

    #[test]
    fn no_zone_is_guessed() {
        for (text, cause) in [
            ("2026-03-01 12:00", "no time zone"),
            ("2026-03-01 12:00:00 CST", "CST is ambiguous"),
            // POSIX and ISO 8601 give this offset opposite signs.
            ("2026-03-01 12:00 UTC+01", "not a valid date"),
            ("2026-03-01", "not a valid date"),
            ("2026-02-30 12:00Z", "not a valid date"),
            ("yesterday", "not a valid date"),
            ("1969-12-31 23:59:59.9999Z", "before 1970"),
        ] {
            assert!(parse_zoned(text).unwrap_err().contains(cause), "{text}");
        }
    }

    proptest! {
        #[test]
        fn printed_times_are_read_in_every_zone(ms in 86_400_000..1_u64 << 47, minutes in -900..900_i64, micros in 0..1000) {
            prop_assert_eq!(parse_zoned(&iso(ms)), Ok(Timestamp(ms)));
            let local = iso(ms.saturating_add_signed(minutes * 60_000)).replace('T', " ").replace('Z', "");
            let (sign, offset) = (if minutes < 0 { '-' } else { '+' }, minutes.abs());
            let text = format!("{local}{micros:03}{sign}{:02}:{:02}", offset / 60, offset % 60);
            prop_assert_eq!(parse_zoned(text.trim_end_matches(":00")), Ok(Timestamp(ms)));
            prop_assert!(parse_zoned(&local).unwrap_err().contains("no time zone"));
        }

        #[test]
        fn no_text_causes_a_panic(text in "(2026-03-01[ T]12:00)?[-+:. 0-9UTCZ]{0,9}\\PC{0,3}") {
            drop(parse_zoned(&text));
        }
    }
}
