//! Notices a data disk that is hung, full or very slow, and ends the run of a primary on such a disk (P18). It does the
//! same for a primary that refuses every new session.
//!
//! Processes that wait for a disk cannot exit, so the guard would never see the task end. The runner therefore kills the server
//! itself and reports a new run, which tells the agent that the elected one is over (P3).
//!
//! The monitor also raises the counter that shows a rollback of the disk (P7), because the runner itself must not wait for a disk.
//! Its writes are the `write` probe.

use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use muster_base::probes::Failures;
use muster_base::subprocess::{Process, pid_of};
use muster_core::promotion::{Activity, Directive, Report};
use rustix::fs::Access;
use rustix::io::Errno;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::watch;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::backend::Error;
use super::device::{Requests, Space};
use super::external::{self, External};
use super::probes::{Outcomes, Test};
use super::process;
use super::{data_dir, device, log_line, process_tree};
use crate::task_clock::{self, Instant, timeout};

/// The pause between two test writes.
const PROBE_INTERVAL: Duration = Duration::from_secs(3);
/// The same before the first write and after a failed one.
const SHORT_INTERVAL: Duration = Duration::from_secs(1);
/// A write that takes this long is reported.
const SLOW_WRITE: Duration = Duration::from_secs(5);
/// A primary ends after a write has taken this long. It exceeds a typical multipath failover.
const HUNG_WRITE: Duration = Duration::from_secs(30);
/// The same, if the standbys pass the test, after the disk has had requests and completed none for this long. Standbys with the
/// same fault report it within [`PROBE_INTERVAL`] and [`SLOW_WRITE`].
const STUCK_TIME: Duration = Duration::from_secs(12);
/// The same if the disk has no requests, because its file system is frozen. A freeze for a snapshot usually ends within 10 s.
const FROZEN_TIME: Duration = Duration::from_secs(15);
/// Both apply once the standbys have passed for this long. After a shared fault, the primary's disk may be the last to recover.
const SUCCESSOR_TIME: Duration = Duration::from_secs(5);
/// A write that waits this long for the disk fails the test, unless the disk is busy.
const CRAWLING_WRITE: Duration = Duration::from_millis(750);
/// A disk that completes this many requests a second is busy. Its standbys' disks would be no faster under that load.
const BUSY_REQUESTS: u32 = 50;
/// How often the conditions are examined while a write is outstanding.
const TICK: Duration = Duration::from_millis(250);

/// A failed test.
#[derive(Clone, Debug)]
struct Failure {
    fault: Fault,
    /// The cause and the remedy.
    cause: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    Full,
    Crawling,
    /// An error, or a failure of the server's own tests.
    Other,
}

impl Fault {
    /// How long a primary must have it before it steps down. Standbys with the same fault have reported it by then.
    fn patience(self) -> Duration {
        Duration::from_secs(match self {
            Self::Full => 5,
            Self::Crawling => 14,
            Self::Other => 30,
        })
    }

    /// The number of failures in succession that suffices for a report, if it is less than usual.
    fn attempts(self) -> u32 {
        match self {
            Self::Full => 1,
            Self::Crawling => 2,
            Self::Other => u32::MAX,
        }
    }
}

/// The condition of the data disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Disk {
    /// No write has been outstanding for long.
    #[default]
    Working,
    /// A write is overdue.
    Stalled,
    /// The server was killed because of that.
    Abandoned,
    /// The server was killed, because the disk is full, faulty or very slow.
    Failed,
    /// The disk works, but the server was killed, because it refused every new session.
    Refusing,
}

impl Disk {
    /// Why the server was killed, if it was.
    pub fn cause_of_exit(self) -> Option<&'static str> {
        match self {
            Self::Working | Self::Stalled => None,
            Self::Abandoned => Some("the server was killed while its disk completed no writes"),
            Self::Failed => Some("the server was killed, because its disk is full, faulty or very slow"),
            Self::Refusing => Some("the server was killed, because it refused every new connection"),
        }
    }

    pub fn is_abandoned(self) -> bool {
        self.cause_of_exit().is_some()
    }

    /// Adds the condition to a report of the supervisor, which may itself be waiting for the disk.
    pub fn amend(self, report: &mut Report) {
        let of_disk = |fault: &str| format!("a disk of the database {fault}; check the host's storage");
        let problem = match self {
            Self::Working => return,
            Self::Stalled => of_disk("completes no writes"),
            Self::Abandoned => of_disk(
                "completes no writes, so the server was killed; it starts again when the disk responds",
            ),
            Self::Failed => of_disk("is full, faulty or very slow, so the server was killed"),
            Self::Refusing => {
                "the server refused every new connection, so it was killed; see its log".to_owned()
            }
        };

        if self.is_abandoned() {
            let Report { run, copy, data, reinit, is_unverified, next_member, .. } = *report;
            // P3: another run number tells the agent that the elected run has ended.
            let run = run.wrapping_add(1).max(1);
            *report = Report { run, copy, data, reinit, is_unverified, next_member, ..Report::default() };
        }
        report.problem = Some(problem);
    }
}

/// The file for test writes beside the data directory and in each other directory.
pub(super) fn probe_files(data: &Path, external: &External) -> Vec<PathBuf> {
    let directories =
        std::iter::once(data_dir::state_dir(data)).chain(external.directories().map(external::work));
    directories.map(|directory| directory.join("write-test")).collect()
}

/// The file with the counter of a data directory's disk.
pub(super) fn counter_file(data: &Path) -> PathBuf {
    data_dir::state_dir(data).join("counter")
}

/// Reads that counter. It is 0 until it is first written.
pub(super) fn read_counter(data: &Path) -> Result<u64, Error> {
    match std::fs::read(counter_file(data)) {
        Ok(bytes) => Ok(String::from_utf8_lossy(&bytes).parse().unwrap_or(0)),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(0),
        Err(error) => Err(Error::io("read", &counter_file(data))(error)),
    }
}

/// Writes to the disks at intervals.
pub(super) struct Monitor {
    /// The data directory.
    pub data: PathBuf,
    /// The files to write, one on each disk.
    pub files: Vec<PathBuf>,
    pub counter_file: PathBuf,
    /// The value that is durable in that file.
    pub counter: watch::Sender<u64>,
    pub condition: watch::Sender<Disk>,
    pub outcomes: Outcomes,
    pub reports: watch::Receiver<Report>,
    pub directives: watch::Receiver<Option<Directive>>,
    /// Cancelled when the task is about to be killed.
    pub out_of_time: CancellationToken,
}

impl Monitor {
    /// Returns when the disk responds again after the server was killed.
    pub async fn run(self) {
        let mut counted_position = None;
        let mut failures = Failures::default();
        let mut failing_since = None;
        let mut devices = vec![None; self.files.len()];
        let mut pause = SHORT_INTERVAL;

        while !self.condition.borrow().is_abandoned() {
            sleep(pause).await;
            let began = task_clock::now();
            let result = self.test_all(&mut devices).await;
            let is_written = result.is_ok();
            let failure = result.err().flatten();
            let fault = failure.as_ref().map_or(Fault::Other, |failure| failure.fault);

            // The directories may not exist before the server runs.
            let is_steady = matches!(self.reports.borrow().activity, Activity::Streaming | Activity::Primary);
            let has_disk_fault = failure.is_some() || self.outcomes.has_failed(Test::Session);
            let is_failing = is_steady && (has_disk_fault || self.outcomes.has_failed(Test::Admission));
            if !is_failing {
                failing_since = None;
            } else if failing_since.is_none() {
                failing_since = Some(began);
            }

            // P18: by then, a standby with the same fault has reported it.
            let has_lasted = failing_since.is_some_and(|since| task_clock::now() >= since + fault.patience());
            // One slow write may be the end of a freeze.
            let is_repeated = fault != Fault::Crawling || failures.count() > 0;
            if has_lasted && is_repeated {
                let cause = if has_disk_fault { Disk::Failed } else { Disk::Refusing };
                if self.step_down(cause) {
                    return;
                }
            }

            let is_confirmed = failures.confirm(failure.is_some() && is_steady, Duration::ZERO)
                || failures.count() >= fault.attempts();
            let is_known = is_confirmed || is_written;
            if is_known {
                self.outcomes.record(Test::Write, failure.map(|failure| failure.cause));
            } else if failures.count() == 0 {
                self.outcomes.forget(Test::Write);
            }
            pause = if is_known && !is_failing { PROBE_INTERVAL } else { SHORT_INTERVAL };

            // P7: a run has a position only after it has compared the counter with the state.
            let position = self.reports.borrow().position;
            if position.is_some() && position != counted_position {
                let data_device = devices.first().copied().flatten();
                if self.raise_counter(data_device).await {
                    counted_position = position;
                }
            }
        }
    }

    /// Tests each disk, and returns the first failure. An error has none if the result is unknown.
    async fn test_all(&self, devices: &mut [Option<u64>]) -> Result<(), Option<Failure>> {
        let mut has_passed = true;
        let mut first_failure = None;
        for (file, device) in self.files.iter().zip(devices) {
            if let Err(failure) = self.test(file, device).await {
                has_passed = false;
                first_failure = first_failure.or(failure);
            }
        }
        if !has_passed {
            return Err(first_failure);
        }

        // The disks have just responded, so these calls do not wait for them.
        self.test_reserve();
        match denied_access(&self.data) {
            Some(cause) => Err(Some(Failure { fault: Fault::Other, cause })),
            None => Ok(()),
        }
    }

    fn test_reserve(&self) {
        let directories = self.files.iter().filter_map(|file| file.parent()).chain([self.data.as_path()]);
        let disks: Vec<_> = directories.map(|path| (path, device::space(path))).collect();

        if let Some((path, _)) = disks.iter().find(|(_, space)| space.is_some_and(Space::is_low)) {
            let cause = format!("the disk of {} is nearly full; free some space", path.display());
            self.outcomes.record(Test::Reserve, Some(cause));
        } else if disks.iter().all(|(_, space)| space.is_some_and(Space::is_ample)) {
            self.outcomes.record(Test::Reserve, None);
        } else {
            self.outcomes.forget(Test::Reserve);
        }
    }

    /// Tests one disk, whose `device` is kept between tests.
    async fn test(&self, file: &Path, device: &mut Option<u64>) -> Result<(), Option<Failure>> {
        let directory = file.parent().unwrap_or(file);
        let began = task_clock::now();
        let before = device.and_then(device::requests);
        let written = self.write(file, &[0; 512], *device).await;
        if matches!(written, Err(None)) {
            return Err(None);
        }

        // The disk has just responded, so these calls do not wait for it.
        *device = device::of(directory);
        if let Some(full) = [self.data.as_path(), directory].into_iter().find(|path| device::is_full(path)) {
            let cause = format!("the disk of {} is full; free some space", full.display());
            return Err(Some(Failure { fault: Fault::Full, cause }));
        }

        let blocked = written.map_err(|cause| cause.map(|cause| Failure { fault: Fault::Other, cause }))?;
        if blocked < CRAWLING_WRITE {
            return Ok(());
        }

        // A slow write is a fault only if the kernel's counters show that the disk was not busy.
        let after = device.and_then(device::requests);
        let completed = match (before, after) {
            (Some(before), Some(after)) => after.completed.checked_sub(before.completed),
            _ => None,
        };
        let took = task_clock::now() - began;
        let has_low_rate = completed.is_some_and(|count| Duration::from_secs(count) < took * BUSY_REQUESTS);
        if has_low_rate {
            let cause = format!(
                "writes to the disk of {} take more than {} ms although it is not busy; check the host's storage",
                directory.display(),
                CRAWLING_WRITE.as_millis()
            );
            return Err(Some(Failure { fault: Fault::Crawling, cause }));
        }
        Ok(())
    }

    /// Kills the server of a primary whose standbys would do better. A switchover would need several writes to the same disk.
    fn step_down(&self, cause: Disk) -> bool {
        let is_due = self.has_healthy_successor() && *self.condition.borrow() == Disk::Working;
        if is_due {
            process_tree::kill_descendants(None);
            self.change(Disk::Working, cause);
            log_line("killed the server, because its write probe keeps failing");
        }
        is_due
    }

    /// Returns whether the higher value is durable.
    async fn raise_counter(&self, device: Option<u64>) -> bool {
        let count = *self.counter.borrow();
        let next = self.directives.borrow().as_ref().map(|directive| directive.next_disk_count(count));
        let Some(next) = next else { return false };

        // A fixed length overwrites the old value within one sector.
        let content = format!("{next:020}");
        let is_written = self.write(&self.counter_file, content.as_bytes(), device).await.is_ok();
        if is_written {
            self.counter.send_replace(next);
        }
        is_written
    }

    /// Changes the condition only if it is `from`, and returns whether it has.
    fn change(&self, from: Disk, to: Disk) -> bool {
        self.condition.send_if_modified(|condition| {
            if *condition != from {
                return false;
            }
            *condition = to;
            true
        })
    }

    /// The write is made by a child process, because the runner could not exit while one of its threads waits for the disk.
    /// On success the content is durable, and the result is the time for which the child waited for the disk and not for a CPU.
    /// An error has no cause if the write could not be attempted.
    async fn write(
        &self,
        file: &Path,
        content: &[u8],
        device: Option<u64>,
    ) -> Result<Duration, Option<String>> {
        let mut command = process::command("dd");
        command.args(["bs=512", "count=1", "conv=notrunc,fsync"]).env("LC_ALL", "C").stdin(Stdio::piped());
        command.arg(format!("of={}", file.display()));
        let Ok(mut job) = process::spawn(&mut command) else { return Err(None) };

        let Some(mut input) = job.0.stdin.take() else { return Err(None) };
        let is_sent = input.write_all(content).await.is_ok();
        let started = task_clock::now();
        drop(input);

        let mut blocked = Duration::ZERO;
        let completed = device.and_then(device::requests).map(|requests| requests.completed);
        let mut progress = Progress { completed, at: started };
        let mut last_without_successor = started;
        loop {
            if let Ok(status) = timeout(TICK, job.0.wait()).await {
                self.change(Disk::Stalled, Disk::Working);
                if is_sent && status.is_ok_and(|status| status.success()) {
                    return Ok(blocked);
                }
                return Err(cause_of_failure(&mut job).await);
            }

            let waits_for_disk = pid_of(&job.0).and_then(process_tree::state) == Some('D');
            if waits_for_disk {
                blocked += TICK;
            }
            let waited = task_clock::now() - started;
            if waited >= SLOW_WRITE && self.change(Disk::Working, Disk::Stalled) {
                log_line(format_args!("a write to {} is overdue", file.display()));
            }

            let requests = device.and_then(device::requests);
            // An idle disk is no evidence while the write waits for a CPU.
            let stuck = progress.stuck_for(requests).min(blocked);
            if waited >= HUNG_WRITE || stuck >= SLOW_WRITE {
                let cause =
                    format!("a write to {} does not complete; check the host's storage", file.display());
                self.outcomes.record(Test::Write, Some(cause));
            }

            // P18: the standbys must pass without a break, because this disk may be the last to recover from a shared fault.
            if !self.has_healthy_standbys() {
                last_without_successor = task_clock::now();
            }
            let has_proven_successor = task_clock::now() >= last_without_successor + SUCCESSOR_TIME;

            let has_requests = requests.is_some_and(|requests| requests.in_flight > 0);
            let patience = if has_requests { STUCK_TIME } else { FROZEN_TIME };
            let must_end = self.out_of_time.is_cancelled()
                || (waited >= HUNG_WRITE && self.may_step_down())
                || (stuck >= patience && has_proven_successor);
            if must_end && *self.condition.borrow() == Disk::Stalled {
                // The server is killed first: the report of the new run is the statement that it no longer runs.
                process_tree::kill_descendants(pid_of(&job.0));
                self.change(Disk::Stalled, Disk::Abandoned);
                log_line(format_args!(
                    "killed the server, because its disk has completed no write for {} s",
                    waited.as_secs()
                ));
            }
        }
    }

    fn has_healthy_successor(&self) -> bool {
        self.may_step_down()
            && self.directives.borrow().as_ref().is_some_and(|directive| directive.has_healthy_successor)
    }

    fn has_healthy_standbys(&self) -> bool {
        self.may_step_down()
            && self.directives.borrow().as_ref().is_some_and(|directive| directive.has_healthy_standbys)
    }

    fn may_step_down(&self) -> bool {
        matches!(self.reports.borrow().activity, Activity::Promoting | Activity::Primary)
            && self.directives.borrow().as_ref().is_some_and(|directive| directive.may_step_down)
    }
}

/// The last time at which a disk completed a request.
struct Progress {
    completed: Option<u64>,
    at: Instant,
}

impl Progress {
    /// How long the disk has completed no request; zero without the kernel's counters.
    fn stuck_for(&mut self, requests: Option<Requests>) -> Duration {
        let now = task_clock::now();
        let completed = requests.map(|requests| requests.completed);
        if completed.is_none() || completed != self.completed {
            *self = Self { completed, at: now };
        }
        now - self.at
    }
}

/// The test files are outside the data directory, so they do not show that the server cannot create files in it.
fn denied_access(data: &Path) -> Option<String> {
    match rustix::fs::access(data, Access::WRITE_OK | Access::EXEC_OK) {
        Err(error @ (Errno::ACCESS | Errno::ROFS)) => Some(format!(
            "{} is not writable: {error}; check its owner, its mode and its mount",
            data.display()
        )),
        Ok(()) | Err(_) => None,
    }
}

/// The error message of a `dd` that has exited. Its other lines are statistics, which vary.
async fn cause_of_failure(job: &mut Process) -> Option<String> {
    let mut text = String::new();
    job.0.stderr.take()?.read_to_string(&mut text).await.ok()?;
    let cause = text.lines().find_map(|line| line.strip_prefix("dd: "))?;
    Some(format!("{cause}; check the host's storage"))
}
