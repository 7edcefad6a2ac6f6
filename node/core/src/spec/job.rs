//! The settings of a job: a service whose tasks run to completion, on request or on a schedule.

use std::time::Duration;

use super::duration::Time;
use super::file::print::unless;
use super::file::{Choice, Named, ServiceEntry};
use super::validate::{MAX_DURATION, SpecError, wrong};
use super::{Driver, Mode, OnTaskFailure, Restart, ServiceSpec, TaskSpec};
use crate::id::ServiceName;

/// The time zone of a schedule that names none.
pub const DEFAULT_ZONE: &str = "UTC";
/// The maximum length of a cron expression or of the name of a time zone.
pub const MAX_SCHEDULE_BYTES: usize = 256;
/// The maximum number of attempts of one run.
pub const MAX_ATTEMPTS: u32 = 10;
/// The default number of attempts with `on_lost = "retry"`.
const ATTEMPTS_WITH_RETRY: u32 = 3;

/// When and how often a job runs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct JobSpec {
    /// `None` for a batch job, which runs only on request.
    pub schedule: Option<ScheduleSpec>,
    /// The longest time that one attempt may take.
    pub timeout: Option<Duration>,
    /// The effect of a tick or a request while a run is in progress.
    pub overlap: Overlap,
    /// The effect of an attempt whose outcome is unknown.
    pub on_lost: OnLost,
    /// The number of further attempts after the first one.
    pub retries: u32,
    /// The service whose release command it runs. Only Muster generates such a job.
    pub release_of: Option<ServiceName>,
}

/// A cron schedule. The core does not interpret it, so that replicas with different time zone databases stay equal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScheduleSpec {
    /// The cron expression.
    pub cron: String,
    /// The IANA name of its time zone.
    pub zone: String,
    /// The effect of ticks that could not be fired on time.
    pub missed: Missed,
}

/// Which ticks run after the cluster could not fire them on time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Missed {
    /// The most recent one.
    #[default]
    Last,
    /// None.
    Skip,
    /// All, in order.
    All,
}

/// The effect of a tick or a request while a run is in progress.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Overlap {
    /// The tick is skipped, and a request is refused.
    #[default]
    Skip,
    /// The new run waits.
    Queue,
    /// The run in progress is cancelled, and the new one starts when it has stopped.
    Replace,
}

/// The effect of an attempt whose outcome is unknown.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum OnLost {
    /// The run ends: at most once.
    #[default]
    GiveUp,
    /// The run is attempted again: at least once.
    Retry,
}

impl Named for Missed {
    const KEY: &'static str = "missed";
    const NAMES: &'static [&'static str] = &["last", "skip", "all"];
    const VALUES: &'static [Self] = &[Self::Last, Self::Skip, Self::All];
}

impl Named for Overlap {
    const KEY: &'static str = "overlap";
    const NAMES: &'static [&'static str] = &["skip", "queue", "replace"];
    const VALUES: &'static [Self] = &[Self::Skip, Self::Queue, Self::Replace];
}

impl Named for OnLost {
    const KEY: &'static str = "on_lost";
    const NAMES: &'static [&'static str] = &["give-up", "retry"];
    const VALUES: &'static [Self] = &[Self::GiveUp, Self::Retry];
}

impl OnLost {
    fn default_attempts(self) -> u32 {
        match self {
            Self::GiveUp => 1,
            Self::Retry => ATTEMPTS_WITH_RETRY,
        }
    }
}

impl JobSpec {
    /// The maximum number of attempts of one run, including the first.
    #[must_use]
    pub fn attempts(&self) -> u32 {
        self.retries.saturating_add(1)
    }

    /// Reads the keys of a job. Returns `None` for the other modes, which may not have them.
    pub(super) fn read(entry: &ServiceEntry, mode: Mode) -> Result<Option<Self>, SpecError> {
        let of_schedule = [("zone", entry.zone.is_some()), ("missed", entry.missed.is_some())];
        let of_job = [
            ("schedule", entry.schedule.is_some()),
            ("timeout", entry.timeout.is_some()),
            ("overlap", entry.overlap.is_some()),
            ("on_lost", entry.on_lost.is_some()),
            ("attempts", entry.attempts.is_some()),
        ];
        if mode != Mode::Job {
            return match first_set(&of_job).or(first_set(&of_schedule)) {
                Some(key) => Err(wrong(key, "applies only to jobs", "remove it, or use mode = \"job\"")),
                None => Ok(None),
            };
        }
        if entry.schedule.is_none()
            && let Some(key) = first_set(&of_schedule)
        {
            return Err(wrong(
                key,
                "has no effect without a schedule",
                "remove it, or add schedule = \"0 3 * * *\"",
            ));
        }
        let on_lost = entry.on_lost.map(|choice| choice.0).unwrap_or_default();
        let attempts = entry.attempts.unwrap_or(on_lost.default_attempts());
        Ok(Some(Self {
            schedule: entry.schedule.clone().map(|cron| ScheduleSpec {
                cron,
                zone: entry.zone.clone().unwrap_or_else(|| DEFAULT_ZONE.to_owned()),
                missed: entry.missed.map(|choice| choice.0).unwrap_or_default(),
            }),
            timeout: entry.timeout.map(|time| time.0),
            overlap: entry.overlap.map(|choice| choice.0).unwrap_or_default(),
            on_lost,
            retries: attempts.checked_sub(1).ok_or_else(attempts_out_of_range)?,
            release_of: None,
        }))
    }

    /// Adds the keys that differ from their defaults.
    pub(super) fn print(&self, entry: &mut ServiceEntry) {
        if let Some(schedule) = &self.schedule {
            entry.schedule = Some(schedule.cron.clone());
            entry.zone = Some(schedule.zone.clone()).filter(|zone| zone != DEFAULT_ZONE);
            entry.missed = unless(schedule.missed, &Missed::default()).map(Choice);
        }
        entry.timeout = self.timeout.map(Time);
        entry.overlap = unless(self.overlap, &Overlap::default()).map(Choice);
        entry.on_lost = unless(self.on_lost, &OnLost::default()).map(Choice);
        entry.attempts = unless(self.attempts(), &self.on_lost.default_attempts());
        // Every task of a job runs once.
        entry.task.iter_mut().for_each(|task| task.once = false);
    }
}

/// The name of a job that Muster generates for a service. The end of a long name is replaced by a hash.
pub(crate) fn generated_name(purpose: &str, service: &ServiceName) -> ServiceName {
    let name = format!("muster-{purpose}-{service}");
    let hash = || blake3::hash(name.as_bytes()).to_hex();
    let shortened = |_| ServiceName::new(&format!("{name:.50}-{:.12}", hash().as_str()));
    ServiceName::new(&name).or_else(shortened).expect("a valid name of at most 63 characters")
}

fn first_set(keys: &[(&'static str, bool)]) -> Option<&'static str> {
    keys.iter().find(|(_, is_set)| *is_set).map(|(key, _)| *key)
}

fn attempts_out_of_range() -> SpecError {
    wrong("attempts", "is out of range", "use 1 to 10")
}

/// The error for a restart setting in a job.
pub(super) fn not_restarted(path: String) -> SpecError {
    wrong(path, "does not apply to a job", "remove it; to repeat a failed run, set attempts in [[service]]")
}

pub(super) fn check(spec: &ServiceSpec) -> Result<(), SpecError> {
    if spec.job.is_some() != (spec.mode == Mode::Job) {
        return Err(wrong(
            "mode",
            "does not match the job settings",
            "use mode = \"job\" with them, and only then",
        ));
    }
    let Some(job) = &spec.job else { return Ok(()) };
    check_settings(job)?;
    let base = ServiceSpec::with_defaults(spec.name.clone(), spec.mode, Vec::new());
    if spec.restart != base.restart {
        return Err(not_restarted("restart".to_owned()));
    }
    let of_services = [
        ("update", spec.update != base.update),
        ("failback", spec.failback != base.failback),
        ("replace_after", spec.replace_after != base.replace_after),
        ("rto", spec.rto.is_some()),
        ("port", !spec.named_ports.is_empty()),
    ];
    if let Some(key) = first_set(&of_services) {
        return Err(wrong(key, "does not apply to a job", "remove it"));
    }
    spec.tasks.iter().try_for_each(check_task)
}

fn check_settings(job: &JobSpec) -> Result<(), SpecError> {
    if job.attempts() > MAX_ATTEMPTS {
        return Err(attempts_out_of_range());
    }
    if job.on_lost == OnLost::Retry && job.retries == 0 {
        return Err(wrong("on_lost", "cannot retry with attempts = 1", "use 2 or more attempts"));
    }
    if job.timeout.is_some_and(|timeout| timeout < Duration::from_secs(1) || timeout > MAX_DURATION) {
        return Err(wrong("timeout", "is out of range", "use 1s to 7d"));
    }
    let mut texts =
        job.schedule.iter().flat_map(|schedule| [("schedule", &schedule.cron), ("zone", &schedule.zone)]);
    texts.try_for_each(|(key, text)| check_schedule_text(key, text))
}

pub(super) fn check_schedule_text(key: &str, text: &str) -> Result<(), SpecError> {
    let is_plain = text.chars().all(|c| c.is_ascii_graphic() || c == ' ');
    if text.trim().is_empty() || text.len() > MAX_SCHEDULE_BYTES || !is_plain {
        return Err(wrong(
            key,
            "is empty, too long or not plain text",
            "use 1 to 256 printable ASCII characters",
        ));
    }
    Ok(())
}

fn check_task(task: &TaskSpec) -> Result<(), SpecError> {
    let at = |key: &str| format!("task.{}.{key}", task.name);
    if !matches!(task.driver, Driver::Exec(_) | Driver::Container(_) | Driver::Unit(_)) {
        return Err(wrong(
            at(task.driver.name()),
            "does not run to completion",
            "use exec, container or unit in a job",
        ));
    }
    if task.restart != Restart::Once {
        return Err(not_restarted(at("restart")));
    }
    if task.on_failure != OnTaskFailure::default() {
        return Err(not_restarted(at("on_failure")));
    }
    if task.health.is_some() {
        return Err(wrong(
            at("health"),
            "does not apply to a job",
            "remove it; to limit a run, set timeout in [[service]]",
        ));
    }
    if task.driver.clean_up().is_some() {
        let path = at(&format!("{}.clean_up", task.driver.name()));
        return Err(wrong(path, "does not apply to a job", "clean up in the command, or in a further task"));
    }
    Ok(())
}
