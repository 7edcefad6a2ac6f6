//! The guard's own log. Lines are written to standard error without blocking, and are dropped if it is full.

use std::sync::atomic::{AtomicBool, Ordering};

use muster_core::calendar::UtcTime;
use nix::sys::stat::fstat;

use crate::clock;

/// Whether standard error goes to the journal, which adds the timestamp and the process name itself.
static IN_JOURNAL: AtomicBool = AtomicBool::new(false);

/// Detects whether standard error is connected to the journal.
pub(crate) fn detect_journal() {
    let own = fstat(std::io::stderr()).map(|found| format!("{}:{}", found.st_dev, found.st_ino));
    // systemd passes the device and inode numbers of the journal stream.
    let journal = std::env::var("JOURNAL_STREAM");
    IN_JOURNAL
        .store(journal.ok().is_some_and(|journal| own.is_ok_and(|own| own == journal)), Ordering::Relaxed);
}

/// Writes one line.
pub(crate) fn write_line(line: std::fmt::Arguments<'_>) {
    let line = if IN_JOURNAL.load(Ordering::Relaxed) {
        format!("{line}\n")
    } else {
        format!("{} guard: {line}\n", UtcTime(clock::wall_ms()))
    };
    // Use a single write, because other processes share the stream. `eprintln!` would panic if the journal is full or gone, and
    // takes a lock that may have been held during a fork.
    let _dropped = nix::unistd::write(std::io::stderr(), line.as_bytes());
}

/// Writes a line to the guard's log. Takes the same arguments as `println!`.
macro_rules! report {
    ($($part:tt)*) => { $crate::report::write_line(format_args!($($part)*)) };
}
pub(crate) use report;
