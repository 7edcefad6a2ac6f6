//! Copies the output of reload commands to the task's log and keeps its last lines, which explain a failure.
//!
//! The pipe stays open for the life of the task, because a daemon that a command starts inherits it.

use std::cell::RefCell;
use std::io::{self, PipeReader, PipeWriter, Read, Write};
use std::os::fd::{AsFd, BorrowedFd};

use nix::fcntl::{FcntlArg, OFlag, fcntl};

/// The capacity of a pipe: one read empties it.
const READ_BYTES: usize = 64 * 1024;
/// How much of the output an error message quotes.
const TAIL_BYTES: usize = 600;
const TAIL_LINES: usize = 3;
/// Resource agents put this before the reason for a failure.
const OCF_REASON: &str = "ocf-exit-reason:";

pub(crate) struct Relay {
    reader: PipeReader,
    writer: PipeWriter,
    tail: RefCell<Vec<u8>>,
}

impl Relay {
    pub fn open() -> io::Result<Self> {
        let (reader, writer) = io::pipe()?;
        fcntl(&reader, FcntlArg::F_SETFL(OFlag::O_NONBLOCK))?;
        Ok(Self { reader, writer, tail: RefCell::default() })
    }

    /// Forgets earlier output, and returns the descriptor that the next command writes to.
    pub fn begin(&self) -> BorrowedFd<'_> {
        self.copy();
        self.tail.borrow_mut().clear();
        self.writer.as_fd()
    }

    /// Copies pending output to the log.
    pub fn copy(&self) {
        let mut buffer = vec![0; READ_BYTES];
        let count = (&self.reader).read(&mut buffer).unwrap_or_default();
        buffer.truncate(count);
        // A closed log is no reason to fail the task.
        let _lost = io::stdout().write_all(&buffer).and_then(|()| io::stdout().flush());
        let mut tail = self.tail.borrow_mut();
        tail.append(&mut buffer);
        let excess = tail.len().saturating_sub(TAIL_BYTES);
        tail.drain(..excess);
    }

    /// Appends the last lines that were written since [`Self::begin`] to the description of a failure.
    pub fn explain(&self, failure: String) -> String {
        let tail = self.tail.borrow();
        let text = String::from_utf8_lossy(&tail);
        let lines = text.lines().map(|line| line.trim().trim_start_matches(OCF_REASON));
        let mut lines: Vec<&str> = lines.filter(|line| !line.is_empty()).rev().take(TAIL_LINES).collect();
        lines.reverse();
        if lines.is_empty() { failure } else { format!("{failure}: {}", lines.join("; ")) }
    }
}

impl AsFd for Relay {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.reader.as_fd()
    }
}
