//! Jobs, their runs and their history.

use muster_proto::v1 as pb;
use muster_proto::v1::job_history_entry::Entry;
use schemars::JsonSchema;
use serde::Serialize;

use crate::service::Service;
use crate::state::{RunState, ServiceState};
use crate::{iso, some};

/// The schedule and the latest runs of a job.
#[derive(Clone, Debug, Default, Serialize, JsonSchema)]
pub struct JobStatus {
    /// The cron expression; null for a batch job.
    pub schedule: Option<String>,
    /// The time zone of the schedule.
    pub zone: Option<String>,
    /// The first tick that is neither fired nor skipped; null for a batch job and a stopped job.
    pub next_tick: Option<String>,
    /// The reason why the agent cannot compute ticks.
    pub schedule_error: Option<String>,
    /// Number of runs that wait for a node or for an earlier run.
    pub queued: u32,
    /// The oldest unfinished run, with its last attempt only.
    pub current: Option<JobRun>,
    /// The latest finished run that was not cancelled, with its last attempt only.
    pub last: Option<JobRun>,
    /// Time at which a run last succeeded.
    pub last_success: Option<String>,
    /// `next_tick` in milliseconds since the Unix epoch.
    #[serde(skip)]
    pub next_tick_ms: Option<u64>,
    /// `last_success` in milliseconds since the Unix epoch.
    #[serde(skip)]
    pub last_success_ms: Option<u64>,
}

/// One execution of a job.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct JobRun {
    /// The run's ID, which only increases.
    pub id: u64,
    /// queued, running, cancelling, succeeded, failed, timed_out, lost or cancelled.
    pub state: RunState,
    /// The scheduled time; null if the run was requested.
    pub tick: Option<String>,
    /// Time at which the run was queued.
    pub queued: String,
    /// Time at which its first attempt was placed.
    pub started: Option<String>,
    /// Time at which it finished.
    pub ended: Option<String>,
    /// Time from `started` to `ended`, in milliseconds.
    pub duration_ms: Option<u64>,
    /// The exit status of the task that decided the outcome, or 128 plus the signal that killed it.
    pub exit_code: Option<u32>,
    /// The cause of the outcome, or the reason why the run is waiting.
    pub message: Option<String>,
    /// Its attempts, oldest first.
    pub attempts: Vec<JobAttempt>,
    /// The time of its latest change, in milliseconds since the Unix epoch.
    #[serde(skip)]
    pub since_ms: u64,
}

/// One attempt of a run.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct JobAttempt {
    /// The attempt's number, from 1.
    pub number: u32,
    /// The node on which it was placed.
    pub node: String,
    /// Placement number, which only increases; also the fencing token.
    pub generation: u64,
    /// running, succeeded, failed, timed_out, lost or cancelled.
    pub state: RunState,
    /// Time at which it was placed.
    pub started: String,
    /// Time at which it ended.
    pub ended: Option<String>,
    /// Time from `started` to `ended`, in milliseconds.
    pub duration_ms: Option<u64>,
    /// The exit status of the task that decided the outcome, or 128 plus the signal that killed it.
    pub exit_code: Option<u32>,
    /// The cause of the outcome.
    pub message: Option<String>,
}

/// The status of a job.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct Job {
    /// Job name.
    pub name: String,
    /// idle, queued, running, unplaced, down, degraded (being stopped) or stopped.
    pub state: ServiceState,
    /// The reason why the job is not in its desired state.
    pub reason: Option<String>,
    /// The schedule and the latest runs.
    #[serde(flatten)]
    pub status: JobStatus,
}

/// `job list`.
#[derive(Debug, Serialize, JsonSchema)]
pub struct JobList {
    /// All jobs, sorted by name.
    pub jobs: Vec<Job>,
}

/// `job run`.
#[derive(Debug, Serialize, JsonSchema)]
pub struct RequestedRun {
    /// Job name.
    pub job: String,
    /// The run's ID.
    pub id: u64,
    /// A one-sentence summary.
    pub message: String,
    /// The run as it was last seen; null if the command did not wait.
    pub run: Option<JobRun>,
}

/// `job history`.
#[derive(Debug, Serialize, JsonSchema)]
pub struct JobHistory {
    /// The current status.
    #[serde(flatten)]
    pub job: Job,
    /// Every tick up to this time is fired or skipped; null for a batch job.
    pub settled_until: Option<String>,
    /// The latest entries in the order in which they were recorded, followed by the unfinished runs.
    pub history: Vec<JobHistoryEntry>,
}

/// One entry of a job's history.
#[derive(Debug, Default, Serialize, JsonSchema)]
pub struct JobHistoryEntry {
    /// run, skipped or unknown: the name of the field that is present.
    pub kind: &'static str,
    /// A run.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub run: Option<JobRun>,
    /// Ticks that got no run.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub skipped: Option<SkippedTicks>,
    /// A period that a disaster recovery has lost.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unknown: Option<UnknownPeriod>,
}

/// Consecutive ticks that were skipped for the same reason.
#[derive(Debug, Serialize, JsonSchema)]
pub struct SkippedTicks {
    /// The earliest tick.
    pub first: String,
    /// The latest tick.
    pub last: String,
    /// Number of ticks.
    pub count: u64,
    /// missed, overlap, queue_full or stopped.
    pub reason: String,
    /// The reason in words.
    pub message: String,
}

/// A period whose ticks may have run, and are not repeated.
#[derive(Debug, Serialize, JsonSchema)]
pub struct UnknownPeriod {
    /// The time of the backup.
    pub from: String,
    /// The end of the recovery.
    pub to: String,
}

impl From<pb::JobStatus> for JobStatus {
    fn from(wire: pb::JobStatus) -> Self {
        let (schedule, zone) = wire.schedule.map(|schedule| (schedule.cron, schedule.zone)).unzip();
        Self {
            schedule,
            zone,
            next_tick: wire.next_tick_ms.map(iso),
            schedule_error: some(&wire.schedule_error),
            queued: wire.queued,
            current: wire.current.map(JobRun::from),
            last: wire.last.map(JobRun::from),
            last_success: wire.last_success_ms.map(iso),
            next_tick_ms: wire.next_tick_ms,
            last_success_ms: wire.last_success_ms,
        }
    }
}

impl JobStatus {
    /// The cron expression with its zone, unless that is UTC.
    pub fn schedule_text(&self) -> Option<String> {
        let zone = self.zone.as_deref().filter(|zone| *zone != muster_core::spec::job::DEFAULT_ZONE);
        let zone = zone.map(|zone| format!(" ({zone})")).unwrap_or_default();
        self.schedule.as_ref().map(|cron| format!("{cron}{zone}"))
    }

    /// Returns whether the latest run failed, timed out or was lost.
    pub fn has_failed(&self) -> bool {
        self.last.as_ref().is_some_and(|run| run.state != RunState::Succeeded)
    }
}

impl From<pb::RunStatus> for JobRun {
    fn from(wire: pb::RunStatus) -> Self {
        Self {
            id: wire.id,
            state: wire.state.as_str().into(),
            tick: wire.tick_ms.map(iso),
            queued: iso(wire.queued_ms),
            started: wire.started_ms.map(iso),
            ended: wire.ended_ms.map(iso),
            duration_ms: wire.ended_ms.zip(wire.started_ms).map(|(end, start)| end.saturating_sub(start)),
            exit_code: wire.exit_code,
            message: some(&wire.message),
            attempts: wire.attempts.into_iter().map(JobAttempt::from).collect(),
            since_ms: wire.ended_ms.or(wire.started_ms).unwrap_or(wire.queued_ms),
        }
    }
}

impl JobRun {
    /// The node of its last attempt.
    pub fn node(&self) -> Option<&str> {
        self.attempts.last().map(|attempt| attempt.node.as_str())
    }
}

impl From<pb::AttemptStatus> for JobAttempt {
    fn from(wire: pb::AttemptStatus) -> Self {
        Self {
            number: wire.number,
            node: wire.node,
            generation: wire.generation,
            state: wire.state.as_str().into(),
            started: iso(wire.started_ms),
            ended: wire.ended_ms.map(iso),
            duration_ms: wire.ended_ms.map(|end| end.saturating_sub(wire.started_ms)),
            exit_code: wire.exit_code,
            message: some(&wire.message),
        }
    }
}

impl From<Vec<Service>> for JobList {
    fn from(services: Vec<Service>) -> Self {
        let job = |Service { name, state, reason, job, .. }| Some(Job { name, state, reason, status: *job? });
        Self { jobs: services.into_iter().filter_map(job).collect() }
    }
}

impl JobHistory {
    /// Converts the reply about the job `name`. Entries of a kind that this version does not know are left out.
    pub fn new(name: &str, wire: pb::GetJobReply) -> Self {
        let status = JobStatus::from(wire.status.unwrap_or_default());
        Self {
            settled_until: status.schedule.as_ref().map(|_| iso(wire.cursor_ms)),
            job: Job {
                name: name.to_owned(),
                state: wire.state.as_str().into(),
                reason: some(&wire.reason),
                status,
            },
            history: wire.history.into_iter().filter_map(|entry| entry.entry).map(Into::into).collect(),
        }
    }

    /// The runs, oldest first.
    pub fn runs(&self) -> impl DoubleEndedIterator<Item = &JobRun> {
        self.history.iter().filter_map(|entry| entry.run.as_ref())
    }

    /// The entries by their ticks or requests. In `history`, a run follows the ticks that were skipped during it.
    pub fn by_time(&self) -> Vec<&JobHistoryEntry> {
        let mut entries: Vec<&JobHistoryEntry> = self.history.iter().collect();
        entries.sort_by_key(|entry| entry.time());
        entries
    }

    /// The oldest unfinished run, or else the newest one that has started.
    pub fn latest_run(&self) -> Option<&JobRun> {
        let current = self.job.status.current.as_ref();
        current.or_else(|| self.runs().filter(|run| run.started.is_some()).max_by_key(|run| run.id))
    }
}

impl JobHistoryEntry {
    /// The time at which the entry begins. Times in this format sort chronologically.
    fn time(&self) -> Option<&String> {
        let of_run = self.run.as_ref().map(|run| run.tick.as_ref().unwrap_or(&run.queued));
        let of_ticks = self.skipped.as_ref().map(|ticks| &ticks.first);
        of_run.or(of_ticks).or(self.unknown.as_ref().map(|period| &period.from))
    }
}

impl From<Entry> for JobHistoryEntry {
    fn from(wire: Entry) -> Self {
        match wire {
            Entry::Run(run) => Self { kind: "run", run: Some(run.into()), ..Self::default() },
            Entry::Skipped(pb::job_history_entry::Skipped { first_ms, last_ms, count, reason, message }) => {
                let skipped =
                    SkippedTicks { first: iso(first_ms), last: iso(last_ms), count, reason, message };
                Self { kind: "skipped", skipped: Some(skipped), ..Self::default() }
            }
            Entry::Unknown(period) => {
                let unknown = UnknownPeriod { from: iso(period.from_ms), to: iso(period.to_ms) };
                Self { kind: "unknown", unknown: Some(unknown), ..Self::default() }
            }
        }
    }
}
