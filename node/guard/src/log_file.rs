//! A log file that is rotated by size, at line boundaries.

use std::ffi::CString;
use std::io::{self, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

use muster_core::calendar::UtcTime;
use nix::errno::Errno;
use nix::fcntl::{OFlag, open};
use nix::sys::stat::{FileStat, Mode, fstat, stat};

use crate::clock;
use crate::journal::Journal;
use crate::protocol::{LogLines, LogSpec};

const CHUNK_BYTES: usize = 8192;
/// A longer line is split, so that the file can be rotated. With its timestamp it still fits within the log readers' line limit.
const LINE_BYTES_MAX: usize = 48 * 1024;
/// The length of a timestamp, including the following space.
const TIME_BYTES: usize = 25;

/// A log file and its rotated copies. `names[0]` is the file being written.
pub(crate) struct RotatedFile {
    directory: Option<PathBuf>,
    names: Vec<CString>,
    max_bytes: u64,
    times: bool,
    journal: Option<Journal>,
    open: Option<Opened>,
    /// The length of the current unterminated line.
    line_bytes: usize,
    /// The buffer for the next write.
    waiting: Vec<u8>,
}

struct Opened {
    file: OwnedFd,
    size: u64,
    device: u64,
    inode: u64,
}

impl Opened {
    fn new(file: OwnedFd) -> nix::Result<Self> {
        let found = fstat(file.as_fd())?;
        Ok(Self { file, size: size_of(&found), device: found.st_dev, inode: found.st_ino })
    }

    fn is(&self, found: &FileStat) -> bool {
        (self.device, self.inode) == (found.st_dev, found.st_ino)
    }
}

fn size_of(found: &FileStat) -> u64 {
    u64::try_from(found.st_size).unwrap_or(0)
}

impl RotatedFile {
    /// Creates the writer without any disk I/O.
    pub(crate) fn new(spec: &LogSpec, lines: &LogLines) -> io::Result<Self> {
        let path = Path::new(&spec.path);
        let numbered = |number: u32| -> PathBuf {
            if number == 0 { path.to_owned() } else { PathBuf::from(format!("{}.{number}", spec.path)) }
        };
        let names = (0..=spec.keep)
            .map(|number| CString::new(numbered(number).as_os_str().as_bytes()))
            .collect::<Result<_, _>>()?;
        Ok(Self {
            directory: path.parent().map(Path::to_owned),
            names,
            max_bytes: spec.max_bytes.max(1),
            times: lines.times,
            journal: Journal::open(&lines.journal),
            open: None,
            line_bytes: 0,
            waiting: Vec::new(),
        })
    }

    /// Copies `source` to the log until EOF, and adds the bytes that could not be written to `unwritten`. The first output opens
    /// the file, and creates its directory if necessary.
    pub(crate) fn write_all_from(&mut self, source: &OwnedFd, unwritten: &AtomicU64) {
        let mut chunk = [0; CHUNK_BYTES];
        loop {
            match nix::unistd::read(source, &mut chunk) {
                Ok(0) => return,
                Ok(count) => {
                    let output = &chunk[..count];
                    if let Some(journal) = &mut self.journal {
                        journal.write(output);
                    }
                    let lost = self.write(output);
                    unwritten.fetch_add(lost as u64, Ordering::Relaxed);
                }
                Err(Errno::EINTR) => {}
                Err(_) => return,
            }
        }
    }

    /// Returns the number of bytes lost, for example on a full disk. After a loss, the next call reopens the file.
    fn write(&mut self, output: &[u8]) -> usize {
        self.find_file();
        let now = UtcTime(clock::wall_ms());
        let mut lost = 0;
        for piece in output.split_inclusive(|byte| *byte == b'\n') {
            if self.line_bytes == 0 {
                if self.is_full(TIME_BYTES + piece.len()) {
                    lost += self.flush();
                    self.rotate();
                }
                if self.times {
                    // Writing to a `Vec` cannot fail.
                    let _written = write!(self.waiting, "{now} ");
                }
            }
            self.waiting.extend_from_slice(piece);
            self.line_bytes += piece.len();
            if piece.ends_with(b"\n") {
                self.line_bytes = 0;
            } else if self.line_bytes >= LINE_BYTES_MAX {
                self.waiting.push(b'\n');
                self.line_bytes = 0;
            }
        }
        (lost + self.flush()).min(output.len())
    }

    /// Whether `more` bytes would make a non-empty file exceed its size limit.
    fn is_full(&self, more: usize) -> bool {
        let size = self.open.as_ref().map_or(0, |open| open.size) + self.waiting.len() as u64;
        size > 0 && size + more as u64 > self.max_bytes
    }

    /// Returns how many bytes could not be written.
    fn flush(&mut self) -> usize {
        let mut done = 0;
        if let Some(open) = &mut self.open {
            while done < self.waiting.len() {
                match nix::unistd::write(&open.file, &self.waiting[done..]) {
                    Ok(count) => done += count,
                    Err(Errno::EINTR) => {}
                    Err(_) => break,
                }
            }
            open.size += done as u64;
        }
        let lost = self.waiting.len() - done;
        self.waiting.clear();
        if lost > 0 {
            self.open = None;
            self.line_bytes = 0;
        }
        lost
    }

    /// Opens the file if it is not open, or reopens it if it has been removed or renamed.
    fn find_file(&mut self) {
        // Finish a partial line in the file in which it started.
        if self.line_bytes > 0 {
            return;
        }
        let found = self.open.is_some().then(|| stat(self.names[0].as_c_str()).ok()).flatten();
        match (&mut self.open, found) {
            // The file may have been truncated.
            (Some(open), Some(found)) if open.is(&found) => open.size = size_of(&found),
            _ => {
                // If this fails, so does the open, and all output counts as unwritten.
                let _made = self.directory.as_ref().map(std::fs::create_dir_all);
                self.open = self.reopen(false);
                self.end_last_line();
            }
        }
    }

    /// Terminates the file's last line, in case the previous writer was killed in the middle of it.
    fn end_last_line(&mut self) {
        let Some(size @ 1..) = self.open.as_ref().map(|open| open.size) else { return };
        let mut last = [0];
        let name = Path::new(std::ffi::OsStr::from_bytes(self.names[0].to_bytes()));
        let read = std::fs::File::open(name).and_then(|file| file.read_exact_at(&mut last, size - 1));
        if read.is_ok() && last != *b"\n" {
            self.waiting.push(b'\n');
        }
    }

    fn rotate(&mut self) {
        self.open = None;
        for index in (1..self.names.len()).rev() {
            // A rotated file may not exist yet.
            let _absent = nix::fcntl::renameat(
                nix::fcntl::AT_FDCWD,
                self.names[index - 1].as_c_str(),
                nix::fcntl::AT_FDCWD,
                self.names[index].as_c_str(),
            );
        }
        self.open = self.reopen(self.names.len() == 1);
    }

    fn reopen(&self, truncate: bool) -> Option<Opened> {
        let mut flags = OFlag::O_WRONLY | OFlag::O_CREAT | OFlag::O_APPEND | OFlag::O_CLOEXEC;
        if truncate {
            flags |= OFlag::O_TRUNC;
        }
        let file = open(self.names[0].as_c_str(), flags, Mode::from_bits_truncate(0o600)).ok()?;
        Opened::new(file).ok()
    }
}

#[cfg(test)]
mod tests;
