//! Records which processes hold a CPU, so that the report of a stall can name them.
//!
//! A real-time process that stalls the machine may exit as soon as the stall ends. The samples are therefore taken by a thread of
//! the highest real-time priority, where that is permitted.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Mutex, Once, PoisonError};
use std::time::Duration;

use nix::time::ClockId;
use nix::unistd::{Pid, gettid};

use crate::Moment;

const SAMPLE_EVERY: Duration = Duration::from_millis(200);
/// A process that uses less than this between two samples is not recorded.
const NOTICED: Duration = Duration::from_millis(80);
/// Enough for ten minutes with two busy CPUs.
const RECORDS_MAX: usize = 6000;
/// The most processes in a report.
const NAMED_MAX: usize = 3;

static RECORDS: Mutex<VecDeque<Record>> = Mutex::new(VecDeque::new());

/// The CPU time that a process used in the interval before `at`.
struct Record {
    at: Moment,
    process: String,
    used: Duration,
}

/// Starts the sampling thread, once in each program.
pub(crate) fn start() {
    static STARTED: Once = Once::new();
    STARTED.call_once(|| drop(std::thread::spawn(sample_forever)));
}

/// Names the processes that used the most CPU time in a period.
pub(crate) fn describe(from: Moment, to: Moment) -> String {
    let records = RECORDS.lock().unwrap_or_else(PoisonError::into_inner);
    let mut totals: BTreeMap<&str, Duration> = BTreeMap::new();
    for record in records.iter().filter(|record| from <= record.at && record.at <= to + SAMPLE_EVERY) {
        *totals.entry(&record.process).or_default() += record.used;
    }
    if totals.is_empty() {
        return "no process held a CPU, so the machine was paused or the kernel was busy".to_owned();
    }

    let mut totals = Vec::from_iter(totals);
    totals.sort_by_key(|(_, used)| std::cmp::Reverse(*used));
    let named = totals.iter().take(NAMED_MAX).map(|(process, used)| format!("{process} for {used:.0?}"));
    format!("the CPUs were held by {}", named.collect::<Vec<_>>().join(", "))
}

fn sample_forever() {
    #[expect(clippy::disallowed_methods, reason = "no dependency has a safe call for the scheduling policy")]
    let mut chrt = std::process::Command::new("chrt");
    // Without privileges, the thread keeps its priority.
    let _refused = chrt.args(["--rr", "--pid", "99", &gettid().to_string()]).output();

    let mut previous = cpu_times();
    loop {
        std::thread::sleep(SAMPLE_EVERY);
        let current = cpu_times();
        for (pid, total) in &current {
            let used = total.saturating_sub(previous.get(pid).copied().unwrap_or_default());
            if used >= NOTICED {
                record(Record { at: Moment::now(), process: name_of(*pid), used });
            }
        }
        previous = current;
    }
}

fn record(record: Record) {
    let mut records = RECORDS.lock().unwrap_or_else(PoisonError::into_inner);
    if records.len() == RECORDS_MAX {
        records.pop_front();
    }
    records.push_back(record);
}

fn cpu_times() -> BTreeMap<Pid, Duration> {
    let cpu_time = |entry: std::fs::DirEntry| {
        let pid = Pid::from_raw(entry.file_name().to_str()?.parse().ok()?);
        let time = ClockId::pid_cpu_clock_id(pid).and_then(ClockId::now).ok()?;
        Some((pid, Duration::from(time)))
    };
    std::fs::read_dir("/proc").into_iter().flatten().flatten().filter_map(cpu_time).collect()
}

/// The name, the PID and any real-time priority.
fn name_of(pid: Pid) -> String {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    let Some((name, fields)) = stat.split_once('(').and_then(|(_, rest)| rest.rsplit_once(") ")) else {
        return format!("process {pid}");
    };

    // The priority is field 40 of proc(5), and the first field after the name is number three.
    match fields.split(' ').nth(40 - 3) {
        None | Some("0") => format!("{name} (process {pid})"),
        Some(priority) => format!("{name} (process {pid}, real-time priority {priority})"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_busy_process_is_named() {
        start();
        let begun = Moment::now();
        let own = name_of(Pid::this());
        let is_recorded = || RECORDS.lock().unwrap().iter().any(|record| record.process == own);
        while !is_recorded() {
            assert!(begun.elapsed() < crate::PATIENCE, "{}", describe(begun, Moment::now()));
        }

        assert!(own.starts_with("muster_test_sup"), "{own}");
        assert!(describe(begun, Moment::now()).starts_with("the CPUs were held by "));
        assert!(describe(Moment(0), Moment(0)).starts_with("no process held a CPU"));
    }
}
