//! Ticks, compared with an oracle that reads a local clock minute by minute.

use std::collections::BTreeSet;

use jiff::civil::DateTime;
use jiff::tz::{Offset, TimeZone};
use muster_core::spec::job::{Missed, ScheduleSpec};
use muster_core::state::job::{Cursor, Tick};
use muster_core::time::Timestamp;
use muster_cron::{Schedule, ScheduleError};
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

/// Zones with a year in which their offset changes: by an hour, by 30 minutes, at midnight, and by a whole day.
const YEARS: [(&str, i16); 5] = [
    ("Europe/Berlin", 2026),
    ("America/New_York", 2026),
    ("Australia/Lord_Howe", 2026),
    ("America/Sao_Paulo", 2018),
    ("Pacific/Apia", 2011),
];

fn parse(cron: &str, zone: &str) -> Result<Schedule, ScheduleError> {
    Schedule::new(&ScheduleSpec { cron: cron.to_owned(), zone: zone.to_owned(), missed: Missed::Last })
}

fn stamp(second: i64) -> Timestamp {
    Timestamp(second.unsigned_abs() * 1000)
}

fn second_of(text: &str) -> i64 {
    text.parse::<jiff::Timestamp>().expect("a timestamp").as_second()
}

fn next(cron: &str, zone: &str, after: &str, count: usize) -> Vec<String> {
    let schedule = parse(cron, zone).expect(cron);
    let ticks = schedule.ticks_after(Cursor::Since(stamp(second_of(after))));
    ticks.take(count).map(|tick| schedule.local_time(tick.at)).collect()
}

/// A numeric expression of five fields, interpreted as in crontab(5).
struct Oracle {
    fields: Vec<u64>,
    needs_both_days: bool,
}

impl Oracle {
    fn new(cron: &str) -> Self {
        let texts: Vec<&str> = cron.split(' ').collect();
        let number = |text: &str| text.parse::<usize>().expect("a number");
        let field = |(text, (low, high)): (&&str, (usize, usize))| {
            let values = text.split(',').flat_map(|item| {
                let (range, step) = item.split_once('/').unwrap_or((item, "1"));
                let (from, to) = range.split_once('-').unwrap_or((range, range));
                if range == "*" { low..=high } else { number(from)..=number(to) }.step_by(number(step))
            });
            values.fold(0_u64, |bits, value| bits | 1 << value)
        };
        let fields = texts.iter().zip([(0, 59), (0, 23), (1, 31), (1, 12), (0, 7)]).map(field).collect();
        Self { fields, needs_both_days: texts[2].starts_with('*') || texts[4].starts_with('*') }
    }

    fn matches(&self, time: DateTime) -> bool {
        let has = |field: usize, value: i8| self.fields[field] >> value & 1 == 1;
        has(0, time.minute()) && has(1, time.hour()) && has(3, time.month()) && {
            let weekday = time.weekday().to_monday_one_offset();
            let (by_month, by_week) = (has(2, time.day()), has(4, weekday) || has(4, weekday % 7));
            if self.needs_both_days { by_month && by_week } else { by_month || by_week }
        }
    }

    /// The ticks after the first reading of a clock.
    fn ticks(&self, clock: &[Reading]) -> Vec<Tick> {
        let mut ticks = Vec::new();
        let mut reached = clock[0].local;
        for reading in &clock[1..] {
            let mut fire =
                |key: i64| ticks.push(Tick { key: key.unsigned_abs(), at: stamp(reading.instant) });
            if self.fields[1].count_ones() == 24 {
                if self.matches(reading.time) {
                    fire(reading.instant);
                }
                continue;
            }
            while reached < reading.local {
                reached += 60;
                if self.matches(if reached == reading.local { reading.time } else { civil(reached) }) {
                    fire(reached);
                }
            }
        }
        ticks
    }
}

struct Reading {
    instant: i64,
    local: i64,
    time: DateTime,
}

fn instant(second: i64) -> jiff::Timestamp {
    jiff::Timestamp::from_second(second).expect("in range")
}

fn civil(local: i64) -> DateTime {
    Offset::UTC.to_datetime(instant(local))
}

fn read_clock(zone: &str, from: i64, days: i64) -> Vec<Reading> {
    let zone = TimeZone::get(zone).expect(zone);
    let read = |second| {
        let local = second + i64::from(zone.to_offset(instant(second)).seconds());
        Reading { instant: second, local, time: civil(local) }
    };
    (from..from + days * 86_400).step_by(60).map(read).collect()
}

/// Compares the ticks after `since` until the end of `clock`.
fn compare(cron: &str, zone: &str, clock: &[Reading], since: Timestamp) {
    let mut expected = Oracle::new(cron).ticks(clock);
    expected.retain(|tick| tick.at > since);
    let end = stamp(clock[clock.len() - 1].instant);
    let actual: Vec<Tick> = match parse(cron, zone) {
        Ok(schedule) => {
            schedule.ticks_after(Cursor::Since(since)).take_while(|tick| tick.at <= end).collect()
        }
        Err(error) => {
            assert!(error.problem.contains("never fires"), "{cron}: {error}");
            Vec::new()
        }
    };
    let difference = actual.iter().zip(&expected).find(|(actual, expected)| actual != expected);
    assert_eq!((difference, actual.len()), (None, expected.len()), "{cron} in {zone} since {since:?}");
    assert!(actual.windows(2).all(|pair| pair[0].key < pair[1].key && pair[0].at <= pair[1].at));
}

#[test]
fn whole_years_match_the_oracle() {
    let expressions = [
        "30 2 * * *",
        "0 0 * * *",
        "*/15 0-3,23 * * *",
        "0 */6 * * *",
        "*/20 * * * *",
        "0 * * * 7",
        "45 1 13,30 * 5",
        "15 2 */2 * 0",
    ];
    for (zone, year) in YEARS {
        let from = second_of(&format!("{year}-01-01T00:00Z"));
        let clock = read_clock(zone, from, 367);
        let offsets: BTreeSet<i64> = clock.iter().map(|reading| reading.local - reading.instant).collect();
        assert!(offsets.len() > 1, "{zone} does not change its offset in {year}");
        for cron in expressions {
            compare(cron, zone, &clock, stamp(from));
        }
    }
}

#[test]
fn a_skipped_time_fires_at_the_end_of_the_gap_and_a_repeated_one_the_first_time() {
    let berlin = |cron, after, count| next(cron, "Europe/Berlin", after, count);
    assert_eq!(
        berlin("30 2 * * *", "2026-03-28T12:00Z", 2),
        ["2026-03-29 03:00:00 CEST", "2026-03-30 02:30:00 CEST"]
    );
    assert_eq!(
        berlin("30 2 * * *", "2026-10-24T12:00Z", 2),
        ["2026-10-25 02:30:00 CEST", "2026-10-26 02:30:00 CET"]
    );
    assert_eq!(berlin("30 2 * * *", "2026-10-25T01:15Z", 1), ["2026-10-26 02:30:00 CET"]);
    assert_eq!(
        berlin("30 * * * *", "2026-10-25T00:00Z", 2),
        ["2026-10-25 02:30:00 CEST", "2026-10-25 02:30:00 CET"]
    );
    assert_eq!(next("0 12 * * *", "Pacific/Apia", "2011-12-30T00:00Z", 1), ["2011-12-31 00:00:00 +14"]);
}

#[test]
fn names_nicknames_and_seconds_are_understood() {
    let utc = |cron| next(cron, "UTC", "2026-01-01T00:00Z", 40);
    for (cron, same) in [
        ("0 0 * JAN-mar,Dec mon-FRI", "0 0 * 1-3,12 1-5"),
        ("0 0 * jul wed", "0 0 * 7 3"),
        ("0 0 * * 7", "0 0 * * sun"),
        ("0 0 * * fri-sun", "0 0 * * 0,5,6"),
        ("@Weekly", "0 0 0 * * 0"),
        ("@annually", "0 0 1 1 *"),
        (" 05  4 * * * ", "5 4 * * *"),
        ("*/100 * * * *", "@hourly"),
    ] {
        assert_eq!(utc(cron), utc(same), "{cron}");
    }
    assert_eq!(
        utc("*/25 * * * * *")[..3],
        ["00:25", "00:50", "01:00"].map(|time| format!("2026-01-01 00:{time} UTC"))
    );
}

#[test]
fn the_rarest_schedule_is_found_and_the_calendar_ends() {
    assert_eq!(next("0 0 29 2 */7", "UTC", "2089-01-01T00:00Z", 1), ["2128-02-29 00:00:00 UTC"]);
    let schedule = parse("* * * * * *", "Europe/Berlin").unwrap();
    let end = Timestamp(u64::MAX);
    for cursor in [Cursor::Since(end), Cursor::After(Tick { key: u64::MAX, at: end })] {
        assert_eq!(schedule.ticks_after(cursor).next(), None);
    }
}

#[test]
fn errors_name_the_key_and_the_cause() {
    for (cron, zone, expected) in [
        ("60 * * * *", "UTC", "schedule: \"60\" is not a valid minute; use 0 to 59"),
        ("60 * * * * *", "UTC", "schedule: \"60\" is not a valid second"),
        ("5/10 * * * *", "UTC", "schedule: \"5/10\" is not a valid minute"),
        ("0 22-2 * * *", "UTC", "schedule: \"22-2\" is not a valid hour"),
        ("0 */0 * * *", "UTC", "schedule: \"*/0\" is not a valid hour"),
        ("0 0 L * *", "UTC", "schedule: \"L\" is not a valid day of the month"),
        ("0 0 ? * 1", "UTC", "schedule: \"?\" is not a valid day of the month"),
        ("0 0 * 13 *", "UTC", "schedule: \"13\" is not a valid month"),
        ("0 0 * * 5#2", "UTC", "schedule: \"5#2\" is not a valid day of the week"),
        ("0 0 * * monday", "UTC", "schedule: \"monday\" is not a valid day of the week"),
        ("0 0 * *", "UTC", "schedule: \"0 0 * *\" does not have five or six fields"),
        ("@reboot", "UTC", "schedule: \"@reboot\" is not supported; a job is not started when a host boots"),
        ("0 0 30 2 *", "UTC", "schedule: \"0 0 30 2 *\" never fires"),
        (
            "@daily",
            "Europe/Berln",
            "zone: \"Europe/Berln\" is not a known time zone (did you mean \"Europe/Berlin\"?)",
        ),
        (
            "@daily",
            "New York",
            "zone: \"New York\" is not a known time zone (did you mean \"America/New_York\"?)",
        ),
        ("@daily", "localtime", "zone: \"localtime\" is not a known time zone"),
        ("@daily", "Etc/Unknown", "zone: \"Etc/Unknown\" is not a known time zone"),
    ] {
        let error = parse(cron, zone).expect_err(cron).to_string();
        assert!(error.starts_with(expected), "{error}");
    }
}

fn field(low: u8, high: u8) -> impl Strategy<Value = String> {
    let item = prop_oneof![
        (low..=high).prop_map(|value| value.to_string()),
        (1..=high).prop_map(|step| format!("*/{step}")),
        (low..=high, low..=high, 1..4).prop_map(|(a, b, step)| format!("{}-{}/{step}", a.min(b), a.max(b))),
    ];
    prop_oneof![Just("*".to_owned()), prop::collection::vec(item, 1..4).prop_map(|items| items.join(","))]
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: if std::env::var_os("MUSTER_LONG").is_some() { 20_000 } else { 400 },
        rng_seed: RngSeed::Fixed(24),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn any_expression_matches_the_oracle_from_any_instant_near_a_transition(
        fields in [field(0, 59), field(0, 23), field(1, 31), field(1, 12), field(0, 7)],
        (zone, year) in prop::sample::select(&YEARS[..]),
        transition in 0..3_usize,
        shift_ms in -7_200_000..7_200_000_i64,
    ) {
        let rules = TimeZone::get(zone).unwrap();
        let new_year = instant(second_of(&format!("{year}-01-01T00:00Z")));
        let at = rules.following(new_year).nth(transition).unwrap().timestamp().as_second();
        let since = Timestamp(stamp(at).0.saturating_add_signed(shift_ms));
        compare(&fields.join(" "), zone, &read_clock(zone, at - 86_400, 3), since);
    }

    #[test]
    fn any_accepted_text_has_ticks(cron in "([*0-9]|[-*/,0-9LW#?+]{1,5}|sun|dec)( ([*0-9]|\\*|[-*/,0-9LW#?+]{1,4}|sun|dec)){4,5}") {
        if let Ok(schedule) = parse(&cron, "Europe/Berlin") {
            prop_assert_eq!(schedule.ticks_after(Cursor::Since(Timestamp(0))).take(3).count(), 3);
        }
    }
}
