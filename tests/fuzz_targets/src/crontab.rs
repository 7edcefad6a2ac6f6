//! A crontab, and each of its schedules in a zone whose offset changes by 30 minutes.

use muster_core::spec::job::{Missed, ScheduleSpec};
use muster_core::state::job::{Cursor, Tick};
use muster_core::time::Timestamp;
use muster_cron::Schedule;
use muster_cron::crontab::{self, Command, Line};

/// Ten minutes before the transitions of Lord Howe Island in 2026, and the beginning of time.
const STARTS: [u64; 3] = [1_775_314_200_000, 1_791_040_800_000, 0];
const TICKS: usize = 4;

pub(super) fn body(bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes);
    check_schedule(&text);
    for (_, line) in crontab::lines(&text) {
        match line {
            Line::Entry { schedule, rest } => {
                check_schedule(&schedule);
                let command = Command::parse(rest);
                assert!(command.input.is_empty() || command.input.ends_with('\n'), "input consists of lines");
                assert!(rest.contains(['%', '\\']) || command.script == rest, "a plain command is unchanged");
            }
            Line::Variable { name, .. } => {
                assert!(!name.is_empty() && !name.contains('='), "a name is valid")
            }
            Line::Invalid(_) => {}
        }
    }
}

fn check_schedule(cron: &str) {
    let spec =
        ScheduleSpec { cron: cron.to_owned(), zone: "Australia/Lord_Howe".to_owned(), missed: Missed::Last };
    let Ok(schedule) = Schedule::new(&spec) else { return };
    for start in STARTS.map(Timestamp) {
        let ticks: Vec<Tick> = schedule.ticks_after(Cursor::Since(start)).take(TICKS).collect();
        assert_eq!(ticks.len(), TICKS, "an accepted schedule keeps firing");
        assert!(start < ticks[0].at, "a tick follows its cursor");
        assert!(
            ticks.windows(2).all(|pair| pair[0].key < pair[1].key && pair[0].at <= pair[1].at),
            "ticks are in order"
        );
    }
}

pub(super) fn seeds() -> Vec<(String, Vec<u8>)> {
    let seeds = [
        ("seconds", "*/15 0-59/7 1,2 * jan-dec sun-sat"),
        ("system", "SHELL=/bin/sh\n# comment\n*/10 1-2 * * 0-7\troot date +\\%F\n@daily root cat%a%b\n"),
        ("user", "A = ' b '\n15 2 29 2 */7 true\n-0 0 1,15 * fri echo a\\\\b\n"),
    ];
    seeds.map(|(name, text)| (name.to_owned(), text.as_bytes().to_vec())).into()
}
