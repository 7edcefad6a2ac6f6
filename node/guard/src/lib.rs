//! The guard: sends a host's heartbeats, holds its lease, is the parent of its tasks and ends them in time.
//!
//! For its users: [`protocol`] is what the agent says to it over the Unix socket, [`datagram`] what it and
//! the voters say to each other over UDP. [`run`] is the process itself.

pub mod account;
pub mod client;
mod clock;
pub mod datagram;
pub mod disk;
#[cfg(test)]
mod fixture;
mod guard;
mod handle;
mod init;
mod journal;
mod kernel;
pub mod key;
pub mod lan;
mod launch;
mod link;
mod log_file;
mod memory;
pub mod notify;
mod options;
pub mod pidfd;
pub mod priority;
mod probe_paths;
mod process;
pub mod protocol;
mod report;
mod retry;
mod run;
mod shim;
mod stray;
mod timer_page;
mod title;
mod upgrade;
pub mod version;
mod watchdog_device;
pub mod within;

use std::path::Path;
use std::process::ExitCode;

pub use guard::has_unclean_resources;

/// The guard's process and its roles. `arguments` are those behind `guard`:
/// `--run-dir DIR --data-dir DIR [--foreground]`, or `--upgrade --run-dir DIR`. Call it before the process starts any thread.
pub fn run(arguments: &[String]) -> ExitCode {
    run::run(arguments)
}

/// Closes the files that this process makes from now on to other users. A guard that it starts has the umask of before, and so
/// have the tasks: they may share files with others.
pub fn keep_files_private() {
    run::keep_files_private();
}

/// Starts a detached guard (in a session of its own, its output in `data_dir/logs/guard.log`) from the binary
/// `exe`. It is ready once its socket `run_dir/guard.sock` accepts connections.
///
/// # Errors
/// When the process can't be started.
pub fn spawn_detached(exe: &Path, run_dir: &Path, data_dir: &Path) -> std::io::Result<()> {
    run::spawn_detached(exe, run_dir, data_dir)
}
