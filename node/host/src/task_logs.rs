//! Reads the task logs that each task's init writes: `TASK.log`, and the rotated files `TASK.log.1` …, of which the
//! highest number is the oldest. A job has such files for each attempt ([`attempts`]).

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
/// So many rotated files are kept.
pub(crate) const LOG_FILES_KEPT: u32 = 4;
/// Lines read ahead of a slow reader.
const LINES_AHEAD_MAX: usize = 256;
/// How long a written line may take until a follower sees it.
const FOLLOW_PACE: Duration = Duration::from_millis(100);

/// Where the logs of an instance's tasks are: `TASK.log`.
#[must_use]
pub fn log_dir(data_dir: &Path, slot: &SlotId) -> PathBuf {
    logs_of(data_dir, &slot.service).join(slot.index.to_string())
}

/// Where those of all instances of a service are: a directory each.
#[must_use]
pub fn logs_of(data_dir: &Path, service: &ServiceName) -> PathBuf {
    data_dir.join("logs").join(service.as_str())
}

/// One line of a task's log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogLine {
    /// The instance.
    pub slot: SlotId,
    /// The task.
    pub task: TaskName,
    /// When it was written, in milliseconds since 1970, where that is known.
    pub time_ms: Option<u64>,
    /// The line, without its end; bytes that are not UTF-8 are replaced.
    pub line: String,
    /// Where it ends.
    pub end: Position,
}

/// What to read.
#[derive(Clone, Debug)]
pub struct LogQuery {
    /// Of which service.
    pub service: ServiceName,
    /// Which instance; `None`: all of them.
    pub index: Option<u64>,
    /// Which task; `None`: all of them.
    pub task: Option<TaskName>,
    /// Tasks that are gone on with behind a line, whatever else is said.
    pub after: BTreeMap<(u64, TaskName), Position>,
    /// Only so many of the last lines of each task; `None`: everything that is kept.
    pub tail: Option<usize>,
    /// Only what was written since then, in milliseconds since 1970. What has no time is told.
    pub since_ms: u64,
    /// Whether to go on with what is written from now on, by any instance, until it is said that this was all.
    pub follow: Option<CancellationToken>,
    /// Only this attempt of a job.
    pub attempt: Option<Generation>,
}

/// Of which instances it is told what they have written so far.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Past {
    /// Of these.
    Of(BTreeSet<u64>),
    /// Of all that ever ran here and whose logs are kept.
    All,
}

impl Past {
    fn is_told_of(&self, index: u64) -> bool {
        match self {
            Self::Of(these) => these.contains(&index),
            Self::All => true,
        }
    }
}

/// Reads logs below `data_dir`. An instance that never ran here has no lines. `past` is asked when it is settled where
/// what follows begins, so that whatever is placed here after its answer is followed from its first line on.
pub fn read_logs<P: FnOnce() -> Past + Send + 'static>(
    data_dir: &Path,
    query: LogQuery,
    past: P,
) -> impl Stream<Item = io::Result<LogLine>> + Send + use<P> {
    let data_dir = data_dir.to_owned();
    let (lines, receiver) = mpsc::channel(LINES_AHEAD_MAX);
    tokio::spawn(async move {
        let reader = Reader { data_dir, query, past: Some(Box::new(past)), tasks: BTreeMap::new() };
        tokio::select! {
            () = lines.closed() => {}
            () = pump(reader, &lines) => {}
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

async fn pump(mut reader: Reader, lines: &mpsc::Sender<io::Result<LogLine>>) {
    let follow = reader.query.follow.clone();
    loop {
        // Looked at before the round, which then finds all that was written until it was said.
        let was_all = follow.as_ref().is_none_or(CancellationToken::is_cancelled);
        let round = muster_base::blocking::run(move || {
            let read = reader.read(was_all);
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
    /// Asked in the first round.
    past: Option<Box<dyn FnOnce() -> Past + Send>>,
    tasks: BTreeMap<(SlotId, TaskName), TaskLog>,
}

impl Reader {
    /// What can be read now, up to a limit; the flag tells whether there is more. `to_the_end`: also a last line that is not
    /// finished.
    fn read(&mut self, to_the_end: bool) -> io::Result<(Vec<LogLine>, bool)> {
        match self.past.take() {
            Some(past) => self.begin(past)?,
            // A task that appears later is read from its beginning.
            None => self.open_new(|path| TaskLog::open(path, None))?,
        }
        let (mut lines, mut has_more) = (Vec::new(), false);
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

    /// Everything that is here is followed from its end; then what is told of the past is opened anew.
    fn begin(&mut self, past: Box<dyn FnOnce() -> Past + Send>) -> io::Result<()> {
        self.open_new(|path| TaskLog::open(path, Some(0)))?;
        let past = past();
        let (query, tasks) = (&self.query, &mut self.tasks);
        if query.follow.is_none() {
            tasks.retain(|(slot, task), _| {
                past.is_told_of(slot.index) || query.after.contains_key(&(slot.index, task.clone()))
            });
        }
        for ((slot, task), log) in tasks.iter_mut() {
            let path = log.path().to_owned();
            match query.after.get(&(slot.index, task.clone())) {
                Some(behind) if query.attempt.is_some() => match log.compare_attempt(task, *behind)? {
                    // The reader has gone on to a later attempt, so it has all of this one.
                    Some(Ordering::Greater) => log.skip(),
                    Some(Ordering::Less) => *log = TaskLog::open(path, query.tail)?,
                    Some(Ordering::Equal) | None => *log = TaskLog::resume(path, *behind)?,
                },
                Some(behind) => *log = TaskLog::resume(path, *behind)?,
                None if past.is_told_of(slot.index) => *log = TaskLog::open(path, query.tail)?,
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

    /// The instances of which anything is kept here.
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

/// The names in a directory; none when it is not there.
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
