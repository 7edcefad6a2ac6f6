//! Reads one task's log across its rotated files.

use std::cmp::Ordering;
use std::fs::{File, Metadata};
use std::io::{self, Read, Seek, SeekFrom};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use muster_core::id::{Generation, TaskName};

use super::{attempts, tail};

/// The maximum size of one read from a file, so that many followers share the machine fairly.
const READ_BYTES_MAX: usize = 256 * 1024;
/// A line longer than this is cut into several.
const LINE_BYTES_MAX: usize = 64 * 1024;

/// A position in a task's log, at the end of a line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Position {
    /// Identifies the file. A file keeps its number when it is rotated, and numbers are not reused. Never 0.
    pub file: u64,
    /// In bytes.
    pub offset: u64,
}

/// The reader of one task's log.
pub(super) struct TaskLog {
    path: PathBuf,
    current: Option<Opened>,
    /// The beginning of a line whose end was not written yet.
    partial: Vec<u8>,
    /// The creation time of the first file that was read.
    began: Option<SystemTime>,
    /// The log is skipped, and nothing is read from it.
    is_skipped: bool,
}

struct Opened {
    file: File,
    number: u64,
    /// The file's creation time, if the file system records it.
    born: Option<SystemTime>,
    /// The offset of `partial` in this file; negative if it began in the previous file.
    begin: i64,
    /// The attempt of a job that wrote it.
    attempt: Option<Generation>,
}

impl Opened {
    fn open(path: &Path, offset: u64) -> io::Result<Option<Self>> {
        let Some(mut file) = open_if_there(path)? else { return Ok(None) };
        file.seek(SeekFrom::Start(offset))?;
        let metadata = file.metadata()?;
        let number = number_of(&metadata);
        let born = metadata.created().ok();
        let begin = i64::try_from(offset).unwrap_or(i64::MAX);
        let attempt = attempts::attempt_of(path);
        Ok(Some(Self { file, number, born, begin, attempt }))
    }

    fn position(&self, consumed: usize) -> Position {
        let offset = self.begin.saturating_add(i64::try_from(consumed).unwrap_or(i64::MAX));
        Position { file: self.number, offset: u64::try_from(offset).unwrap_or(0) }
    }
}

impl TaskLog {
    /// Begins at the last `tail` lines, or at the oldest line that is kept.
    pub fn open(path: PathBuf, tail: Option<usize>) -> io::Result<Self> {
        let files = files(&path)?;
        let start = tail.map(|lines| tail::position(&files, lines)).transpose()?.flatten();
        Self::at(path, &files, start)
    }

    /// Resumes after a line, or at the oldest retained line if that line is gone.
    pub fn resume(path: PathBuf, behind: Position) -> io::Result<Self> {
        let files = files(&path)?;
        let start = files.iter().position(|file| holds(file, behind)).map(|index| (index, behind.offset));
        Self::at(path, &files, start)
    }

    /// Begins at an offset in one of the files, or at the oldest line.
    fn at(path: PathBuf, files: &[PathBuf], start: Option<(usize, u64)>) -> io::Result<Self> {
        let current = match start {
            Some((index, offset)) => Opened::open(&files[index], offset)?,
            None => open_oldest(files)?,
        };
        let began = current.as_ref().and_then(|current| current.born);
        Ok(Self { path, current, partial: Vec::new(), began, is_skipped: false })
    }

    /// Compares the attempt in which a position of the same task lies with the attempt of this log. `None` if it is in no file.
    pub fn compare_attempt(&self, task: &TaskName, position: Position) -> io::Result<Option<Ordering>> {
        let own = attempts::attempt_of(&self.path);
        let all = files(&self.path.with_file_name(attempts::file_name(task, None)))?;
        Ok(all.iter().find(|file| holds(file, position)).map(|file| attempts::attempt_of(file).cmp(&own)))
    }

    /// Reads nothing from now on.
    pub fn skip(&mut self) {
        self.current = None;
        self.is_skipped = true;
    }

    /// The creation time of the first file that was read, if the file system records it.
    pub fn began(&self) -> Option<SystemTime> {
        self.began
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Passes whole lines to `line`, up to a limit; with `to_the_end`, also an unterminated last line. Returns whether there is
    /// more to read.
    pub fn read(&mut self, to_the_end: bool, mut line: impl FnMut(&[u8], Position)) -> io::Result<bool> {
        if self.current.is_none() && !self.is_skipped {
            self.current = open_oldest(&files(&self.path)?)?;
        }
        let Some(current) = &mut self.current else { return Ok(false) };
        // Looked up before the read: once the file has been rotated, its content is final.
        let newer = newer_than(current, &self.path)?;
        let read = (&current.file).take(READ_BYTES_MAX as u64).read_to_end(&mut self.partial)?;
        emit_lines(current, &mut self.partial, &mut line);
        if read == READ_BYTES_MAX {
            return Ok(true);
        }
        // A line does not continue in the next attempt.
        let is_end = newer.as_ref().map_or(to_the_end, |newer| newer.attempt != current.attempt);
        if is_end && !self.partial.is_empty() {
            let end = current.position(self.partial.len());
            current.begin = i64::try_from(end.offset).unwrap_or(i64::MAX);
            line(&std::mem::take(&mut self.partial), end);
        }
        let Some(newer) = newer else { return Ok(false) };
        let begin = -i64::try_from(self.partial.len()).unwrap_or(0);
        self.current = Some(Opened { begin, ..newer });
        Ok(true)
    }
}

/// An inode number is reused after the file is deleted, so the creation time is needed to distinguish files.
fn number_of(metadata: &Metadata) -> u64 {
    let born = metadata.created().ok().and_then(|born| born.duration_since(UNIX_EPOCH).ok());
    let born_ns = born.and_then(|born| u64::try_from(born.as_nanos()).ok()).unwrap_or(0);
    number(metadata.ino(), born_ns)
}

fn number(inode: u64, born_ns: u64) -> u64 {
    (inode.rotate_left(40) ^ born_ns).max(1)
}

fn emit_lines(from: &mut Opened, partial: &mut Vec<u8>, line: &mut impl FnMut(&[u8], Position)) {
    let mut done = 0;
    loop {
        let rest = &partial[done..];
        let end = rest.iter().take(LINE_BYTES_MAX).position(|byte| *byte == b'\n');
        let (text, taken) = match end {
            Some(end) => (rest[..end].strip_suffix(b"\r").unwrap_or(&rest[..end]), end + 1),
            None if rest.len() >= LINE_BYTES_MAX => (&rest[..LINE_BYTES_MAX], LINE_BYTES_MAX),
            None => break,
        };
        done += taken;
        line(text, from.position(done));
    }
    partial.drain(..done);
    from.begin = from.begin.saturating_add(i64::try_from(done).unwrap_or(0));
}

/// The file with this rotation index; 0 is the one being written.
pub(super) fn rotated(path: &Path, index: u32) -> PathBuf {
    if index == 0 { path.to_owned() } else { PathBuf::from(format!("{}.{index}", path.display())) }
}

/// The rotation index of the oldest retained file.
pub(super) fn oldest(path: &Path) -> u32 {
    (1..).find(|index| !rotated(path, *index).exists()).map_or(0, |missing| missing - 1)
}

/// The files of a log, newest first. The newest one may not exist yet.
fn files(path: &Path) -> io::Result<Vec<PathBuf>> {
    let mut logs = attempts::logs_with(path)?;
    if logs.len() > 1 {
        logs.retain(|log| log.exists());
    }
    Ok(logs.iter().flat_map(|log| (0..=oldest(log)).map(|index| rotated(log, index))).collect())
}

fn open_oldest(files: &[PathBuf]) -> io::Result<Option<Opened>> {
    files.last().map_or(Ok(None), |file| Opened::open(file, 0))
}

fn holds(file: &Path, position: Position) -> bool {
    file.metadata().is_ok_and(|found| number_of(&found) == position.file && found.len() >= position.offset)
}

pub(super) fn open_if_there(path: &Path) -> io::Result<Option<File>> {
    match File::open(path) {
        Ok(file) => Ok(Some(file)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

/// The file that follows `current`, if `current` has been rotated.
fn newer_than(current: &Opened, path: &Path) -> io::Result<Option<Opened>> {
    let files = files(path)?;
    let is_own = |file: &PathBuf| file.metadata().is_ok_and(|found| number_of(&found) == current.number);
    let newer = match files.iter().position(is_own) {
        Some(index) => files[..index].last(),
        // The file was rotated out between two reads, or was removed or renamed externally. Continue with the oldest remaining
        // file that was created later.
        None => {
            let born = |file: &Path| file.metadata().and_then(|found| found.created()).ok();
            let is_later = |file: &&PathBuf| born(file).zip(current.born).is_none_or(|(it, own)| it > own);
            // Files that are created within one tick of the kernel's clock have the same time.
            files.iter().rev().find(is_later).or(files.first())
        }
    };
    newer.map_or(Ok(None), |file| Opened::open(file, 0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_with_the_same_creation_time_have_different_numbers() {
        assert_ne!(number(1, u64::MAX), number(2, u64::MAX));
        assert_ne!(number(1, 0), number(2, 0));
    }

    #[test]
    fn successor_of_a_deleted_file_may_share_its_creation_time() {
        let folder = tempfile::tempdir().unwrap();
        let [gone, path, _] = ["gone", "main.log", "main.log.1"].map(|name| {
            File::create(folder.path().join(name)).unwrap();
            folder.path().join(name)
        });
        // Not every file system records the creation time.
        let Ok(born) = rotated(&path, 1).metadata().unwrap().created() else { return };
        for (born, next) in [(born, 0), (UNIX_EPOCH, 1)] {
            let gone = Opened { born: Some(born), ..Opened::open(&gone, 0).unwrap().unwrap() };
            assert_eq!(
                newer_than(&gone, &path).unwrap().unwrap().number,
                number_of(&rotated(&path, next).metadata().unwrap())
            );
        }
    }
}
