//! The logs of jobs. Each attempt writes its own files, `TASK@GENERATION.log`, so that its output is never mixed with that of
//! another run. The files of old attempts are deleted when an attempt ends.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use muster_core::id::{Generation, TaskName};
use muster_core::state::job::KEPT_HISTORY;
use muster_guard::atomic_file::{self, Durability, Readers};

use super::names_in;

/// The number of attempts of one job whose output a host keeps.
pub const KEPT_ATTEMPTS: usize = KEPT_HISTORY;
/// The total size of those logs. The latest attempt is kept whatever its size.
pub const KEPT_BYTES: u64 = 128 << 20;
/// The file that holds the newest generation whose logs were deleted.
const DELETED: &str = "deleted";

/// The name of the file that a task writes; `attempt` is set for a job.
#[must_use]
pub fn file_name(task: &TaskName, attempt: Option<Generation>) -> String {
    attempt.map_or_else(|| format!("{task}.log"), |generation| format!("{task}@{}.log", generation.0))
}

/// The task and the attempt of a log file that has not been rotated.
pub(super) fn parse(name: &str) -> Option<(TaskName, Option<Generation>)> {
    let stem = name.strip_suffix(".log")?;
    match stem.split_once('@') {
        Some((task, generation)) => {
            Some((TaskName::new(task).ok()?, Some(Generation(generation.parse().ok()?))))
        }
        None => Some((TaskName::new(stem).ok()?, None)),
    }
}

/// The attempt that wrote a file, whether or not it has been rotated.
pub(super) fn attempt_of(path: &Path) -> Option<Generation> {
    let (_, rest) = path.file_name()?.to_str()?.split_once('@')?;
    Some(Generation(rest.split_once(".log")?.0.parse().ok()?))
}

/// The logs that make up the output of a task, newest first: `path` itself, and for `TASK.log` those of the task's attempts.
pub(super) fn logs_with(path: &Path) -> io::Result<Vec<PathBuf>> {
    let own = path.file_name().and_then(|name| parse(name.to_str()?));
    let (Some((task, None)), Some(directory)) = (own, path.parent()) else {
        return Ok(vec![path.to_owned()]);
    };
    let found = names_in(directory)?.into_iter().filter_map(|name| match parse(&name)? {
        (of, Some(generation)) if of == task => Some((generation, directory.join(name))),
        _ => None,
    });
    let mut logs: Vec<PathBuf> = found.collect::<BTreeMap<_, _>>().into_values().rev().collect();
    // A job may have been a service before, or have become one.
    let changed = |path: &Path| path.metadata().and_then(|found| found.modified()).ok();
    let is_newest = logs.first().is_none_or(|latest| changed(path) > changed(latest));
    logs.insert(if is_newest { 0 } else { logs.len() }, path.to_owned());
    Ok(logs)
}

/// Deletes the logs of the oldest attempts beyond [`KEPT_ATTEMPTS`] and [`KEPT_BYTES`].
///
/// # Errors
/// If the directory cannot be read or changed.
pub fn prune(directory: &Path) -> io::Result<()> {
    let mut attempts: BTreeMap<Generation, Vec<PathBuf>> = BTreeMap::new();
    for path in names_in(directory)?.into_iter().map(|name| directory.join(name)) {
        if let Some(generation) = attempt_of(&path) {
            attempts.entry(generation).or_default().push(path);
        }
    }
    let mut bytes = 0_u64;
    let newest_to_delete = attempts.iter().rev().enumerate().find_map(|(newer, (generation, files))| {
        bytes += files.iter().filter_map(|file| file.metadata().ok()).map(|found| found.len()).sum::<u64>();
        (newer >= KEPT_ATTEMPTS || (newer > 0 && bytes > KEPT_BYTES)).then_some(*generation)
    });
    let Some(last) = newest_to_delete else { return Ok(()) };
    // The files are deleted even if the disk is too full for the marker.
    let marker = directory.join(DELETED);
    let text = last.0.to_string();
    let draft = marker.with_extension("new");
    let marked = atomic_file::replace(&marker, &draft, text.as_bytes(), Readers::Umask, Durability::None);
    for file in attempts.range(..=last).flat_map(|(_, files)| files) {
        match std::fs::remove_file(file) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
    }
    marked.map_err(|error| error.source)
}

/// Whether the logs of an attempt have been deleted.
pub(super) fn is_deleted(directory: &Path, generation: Generation) -> bool {
    let mark = std::fs::read_to_string(directory.join(DELETED)).ok();
    mark.and_then(|text| text.parse::<u64>().ok()).is_some_and(|last| generation.0 <= last)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn write(directory: &Path, name: &str, bytes: u64) {
        std::fs::File::create(directory.join(name)).unwrap().set_len(bytes).unwrap();
    }

    #[test]
    fn the_oldest_attempts_are_deleted_by_number_and_by_size() {
        let folder = tempfile::tempdir().unwrap();
        let (directory, newest) = (folder.path(), u64::try_from(KEPT_ATTEMPTS).unwrap() + 2);
        (1..=newest).for_each(|generation| write(directory, &format!("main@{generation}.log"), 1));
        write(directory, "main@2.log.1", 1);
        write(directory, "main.log", 1);
        prune(directory).unwrap();
        assert_eq!([2, 3].map(|generation| is_deleted(directory, Generation(generation))), [true, false]);
        assert_eq!(names_in(directory).unwrap().len(), KEPT_ATTEMPTS + 2);

        write(directory, &format!("main@{newest}.log.1"), KEPT_BYTES);
        prune(directory).unwrap();
        let mut left = names_in(directory).unwrap();
        left.sort();
        assert_eq!(
            left,
            [DELETED, "main.log", &format!("main@{newest}.log"), &format!("main@{newest}.log.1")]
        );
    }
}
