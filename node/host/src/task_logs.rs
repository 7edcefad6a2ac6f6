//! Reads the task logs that each task's init writes: `TASK.log`, and the rotated files `TASK.log.1` …, of which the
//! highest number is the oldest. A job has such files for each attempt ([`attempts`]).

pub(crate) mod access;
pub mod attempts;
pub mod removed;
mod tail;
mod task_log;
mod time;

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use futures::Stream;
use muster_core::id::{Generation, ServiceName, SlotId, TaskName};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;

pub use task_log::Position;
use task_log::TaskLog;

/// A task's log is rotated at this size.
pub(crate) const LOG_BYTES_MAX: u64 = 16 << 20;
/// The number of rotated files that are kept.
pub(crate) const LOG_FILES_KEPT: u32 = 4;
/// Lines read ahead of a slow reader.
const LINES_AHEAD_MAX: usize = 256;
/// The maximum delay until a follower sees a written line.
const FOLLOW_PACE: Duration = Duration::from_millis(100);

/// The directory with the logs of an instance's tasks, each named `TASK.log`.
#[must_use]
pub fn log_dir(data_dir: &Path, slot: &SlotId) -> PathBuf {
    logs_of(data_dir, &slot.service).join(slot.index.to_string())
}

/// The directory with the logs of a service, with one subdirectory for each instance.
#[must_use]
pub fn logs_of(data_dir: &Path, service: &ServiceName) -> PathBuf {
    data_dir.join("logs").join(service.as_str())
}

/// One line of a task's log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogLine {
    pub slot: SlotId,
    pub task: TaskName,
    /// When it was written, in milliseconds since 1970, where that is known.
    pub time_ms: Option<u64>,
    /// The line, without its newline; bytes that are not UTF-8 are replaced.
    pub line: String,
    /// The position after the line.
    pub end: Position,
}

/// Selects the log lines to read.
#[derive(Clone, Debug)]
pub struct LogQuery {
    pub service: ServiceName,
    /// The instance; `None`: all of them.
    pub index: Option<u64>,
    /// The task; `None`: all of them.
    pub task: Option<TaskName>,
    /// For each of these tasks, the position at which to resume. It takes precedence over `tail` and the selection of past
    /// instances.
    pub after: BTreeMap<(u64, TaskName), Position>,
    /// The number of last lines to return for each task; `None`: all retained lines.
    pub tail: Option<usize>,
    /// Only lines written since this time, in milliseconds since 1970. Lines without a timestamp are always included.
    pub since_ms: u64,
    /// If set, new lines of any instance are followed until the token is cancelled.
    pub follow: Option<CancellationToken>,
    /// Only this attempt of a job.
    pub attempt: Option<Generation>,
}

/// Selects the instances whose existing output is returned.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Past {
    /// These instances.
    Of(BTreeSet<u64>),
    /// All instances that ever ran here and whose logs are retained.
    All,
}

impl Past {
    fn includes(&self, index: u64) -> bool {
        match self {
            Self::Of(these) => these.contains(&index),
            Self::All => true,
        }
    }
}

/// Reads logs below `data_dir`. An instance that never ran here has no lines. `past` is called after the starting positions for
/// following are fixed, so that an instance that is placed here after that call is followed from its first line.
pub fn read_logs<P: FnOnce() -> Past + Send + 'static>(
    data_dir: &Path,
    query: LogQuery,
    past: P,
) -> impl Stream<Item = io::Result<LogLine>> + Send + use<P> {
    let data_dir = data_dir.to_owned();
    let follow = query.follow.clone();
    let mut reader = Reader { data_dir, query, past: Some(Box::new(past)), tasks: BTreeMap::new() };
    stream(follow, move |to_the_end| reader.read(to_the_end))
}

/// The lines of one read, and whether there are more.
type Round = io::Result<(Vec<LogLine>, bool)>;

/// Calls `reader` on a blocking thread for as long as it has lines, or is followed.
fn stream(
    follow: Option<CancellationToken>,
    reader: impl FnMut(bool) -> Round + Send + 'static,
) -> ReceiverStream<io::Result<LogLine>> {
    let (lines, receiver) = mpsc::channel(LINES_AHEAD_MAX);
    tokio::spawn(async move {
        tokio::select! {
            () = lines.closed() => {}
            () = pump(follow, reader, &lines) => {}
        }
    });
    ReceiverStream::new(receiver)
}

/// Describes the output of the queried attempt that has been deleted or rotated away, except before the query's positions.
pub(crate) fn missing(data_dir: &Path, query: &LogQuery) -> Vec<String> {
    let Some(generation) = query.attempt else { return Vec::new() };
    let directory = log_dir(data_dir, &SlotId { service: query.service.clone(), index: 0 });
    if attempts::is_deleted(&directory, generation) {
        return vec![format!(
            "the output of this attempt has been deleted; a host keeps that of a job's latest {} attempts, up to {} MiB",
            attempts::KEPT_ATTEMPTS,
            attempts::KEPT_BYTES >> 20
        )];
    }
    let names = names_in(&directory).unwrap_or_default();
    let is_cut = |name: &String| {
        let (task, attempt) = attempts::parse(name.strip_suffix(&format!(".{LOG_FILES_KEPT}"))?)?;
        let is_wanted = query.task.as_ref().is_none_or(|wanted| *wanted == task) && query.tail.is_none();
        (attempt == query.attempt && is_wanted && !query.after.contains_key(&(0, task.clone())))
            .then_some(task)
    };
    let mib = (LOG_BYTES_MAX * u64::from(LOG_FILES_KEPT)) >> 20;
    let describe = |task| {
        format!("task {task} wrote more than {mib} MiB; its earliest lines may have been rotated away")
    };
    names.iter().filter_map(is_cut).map(describe).collect()
}

async fn pump(
    follow: Option<CancellationToken>,
    mut reader: impl FnMut(bool) -> Round + Send + 'static,
    lines: &mpsc::Sender<io::Result<LogLine>>,
) {
    loop {
        // Checked before the round, so that the round reads everything that was written before the cancellation.
        let was_all = follow.as_ref().is_none_or(CancellationToken::is_cancelled);
        let round = muster_base::blocking::run(move || {
            let read = reader(was_all);
            (reader, read)
        });
        let Ok((back, read)) = round.await else { return };
        reader = back;
        let (batch, has_more) = match read {
            Ok(read) => read,
            Err(error) => {
                lines.send(Err(error)).await.ok();
                return;
            }
        };
        for line in batch {
            if lines.send(Ok(line)).await.is_err() {
                return;
            }
        }
        if !has_more {
            match &follow {
                Some(follow) if !was_all => {
                    follow.run_until_cancelled(tokio::time::sleep(FOLLOW_PACE)).await;
                }
                _ => return,
            }
        }
    }
}

struct Reader {
    data_dir: PathBuf,
    query: LogQuery,
    /// Called in the first round.
    past: Option<Box<dyn FnOnce() -> Past + Send>>,
    tasks: BTreeMap<(SlotId, TaskName), TaskLog>,
}

impl Reader {
    /// Reads the available lines, up to a limit, and returns whether there are more. `to_the_end`: include an unterminated last
    /// line.
    fn read(&mut self, to_the_end: bool) -> Round {
        match self.past.take() {
            Some(past) => self.begin(past)?,
            // A task that appears later is read from its beginning.
            None => self.open_new(|path| TaskLog::open(path, None))?,
        }
        let mut lines = Vec::new();
        let mut has_more = false;
        let mut logs: Vec<_> = self.tasks.iter_mut().collect();
        // The tasks of an attempt are read one after the other, in the order of their first output.
        let is_in_order = self.query.attempt.is_some();
        if is_in_order {
            logs.sort_by_key(|(_, log)| log.began());
        }
        for ((slot, task), log) in logs {
            if has_more && is_in_order && self.query.follow.is_none() {
                break;
            }
            has_more |= log.read(to_the_end, |line, end| {
                let (time_ms, line) = time::split(line);
                if time_ms.is_none_or(|time_ms| time_ms >= self.query.since_ms) {
                    let line = String::from_utf8_lossy(line).into_owned();
                    lines.push(LogLine { slot: slot.clone(), task: task.clone(), time_ms, line, end });
                }
            })?;
        }
        Ok((lines, has_more))
    }

    /// Opens all existing logs at their end, then reopens those whose past output is requested.
    fn begin(&mut self, past: Box<dyn FnOnce() -> Past + Send>) -> io::Result<()> {
        self.open_new(|path| TaskLog::open(path, Some(0)))?;
        let past = past();
        let query = &self.query;
        let tasks = &mut self.tasks;
        if query.follow.is_none() {
            tasks.retain(|(slot, task), _| {
                past.includes(slot.index) || query.after.contains_key(&(slot.index, task.clone()))
            });
        }
        for ((slot, task), log) in tasks.iter_mut() {
            let path = log.path().to_owned();
            match query.after.get(&(slot.index, task.clone())) {
                Some(behind) if query.attempt.is_some() => match log.compare_attempt(task, *behind)? {
                    // The client has reached a later attempt, so it already has all of this one.
                    Some(Ordering::Greater) => log.skip(),
                    Some(Ordering::Less) => *log = TaskLog::open(path, query.tail)?,
                    Some(Ordering::Equal) | None => *log = TaskLog::resume(path, *behind)?,
                },
                Some(behind) => *log = TaskLog::resume(path, *behind)?,
                None if past.includes(slot.index) => *log = TaskLog::open(path, query.tail)?,
                None => {}
            }
        }
        Ok(())
    }

    fn open_new(&mut self, open: impl Fn(PathBuf) -> io::Result<TaskLog>) -> io::Result<()> {
        for index in self.instances()? {
            let slot = SlotId { service: self.query.service.clone(), index };
            let directory = log_dir(&self.data_dir, &slot);
            for name in names_in(&directory)? {
                let Some((task, attempt)) = attempts::parse(&name) else { continue };
                let is_wanted = self.query.task.as_ref().is_none_or(|wanted| *wanted == task)
                    && self.query.attempt.is_none_or(|wanted| Some(wanted) == attempt);
                let key = (slot.clone(), task);
                if is_wanted && !self.tasks.contains_key(&key) {
                    let path = directory.join(attempts::file_name(&key.1, self.query.attempt));
                    self.tasks.insert(key, open(path)?);
                }
            }
        }
        Ok(())
    }

    /// The instances that have logs on this host.
    fn instances(&self) -> io::Result<Vec<u64>> {
        let directory = logs_of(&self.data_dir, &self.query.service);
        let mut found = Vec::new();
        for name in names_in(&directory)? {
            let index = name.parse::<u64>().ok();
            found.extend(index.filter(|index| self.query.index.is_none_or(|wanted| wanted == *index)));
        }
        Ok(found)
    }
}

/// The names in a directory; empty if it does not exist.
fn names_in(directory: &Path) -> io::Result<Vec<String>> {
    let entries = match std::fs::read_dir(directory) {
        Ok(entries) => entries,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        Err(error) => return Err(error),
    };
    let names = entries.map(|entry| Ok(entry?.file_name().into_string().ok()));
    names.filter_map(Result::transpose).collect()
}

#[cfg(test)]
mod tests;
