//! The guard's own log: lines on its standard error, which never waits; what does not fit is dropped.

use std::sync::atomic::{AtomicBool, Ordering};

use muster_core::calendar::UtcTime;
use nix::sys::stat::fstat;

use crate::clock;

/// Whether the journal reads it, which knows the time and who speaks.
static IN_JOURNAL: AtomicBool = AtomicBool::new(false);

/// Finds out who reads what this process says from now on.
pub(crate) fn find_reader() {
    let own = fstat(std::io::stderr()).map(|found| format!("{}:{}", found.st_dev, found.st_ino));
    // systemd tells which file leads to the journal.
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
    // In one piece, since others write there too. `eprintln!` would panic where the journal is full or gone, and takes a
    // lock that a fork may have left locked.
    let _dropped = nix::unistd::write(std::io::stderr(), line.as_bytes());
}

/// `report!("…", …)`, like `println!`.
macro_rules! report {
    ($($part:tt)*) => { $crate::report::write_line(format_args!($($part)*)) };
}
pub(crate) use report;
