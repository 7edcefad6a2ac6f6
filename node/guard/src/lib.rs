//! The guard sends a host's heartbeats, holds its lease, runs its tasks, and kills the exclusive ones before the lease expires.
//!
//! [`run`] is the entry point. [`protocol`] defines the agent's requests on the Unix socket, and [`datagram`] the UDP messages
//! between the guard and the voters. Rule numbers such as R4 refer to `docs/internals/LEASES.md`.
//!
//! # Processes
//!
//! ```text
//! guard            renews the lease and serves the agent (guard.rs)
//! └─ shim          owns the kernel's kill timer; all exclusive tasks share one (shim.rs)
//!    └─ init       one per task; PID 1 of the task's PID namespace (init.rs)
//!       ├─ the health check process (init/checks.rs)
//!       └─ reaper  reaps the task's processes (init/reaper.rs)
//!          └─ the task's command
//! ```
//!
//! The guard, the shims and the inits have real-time priority. None of them reaps, because that can hang the host (`reaping.rs`).
//!
//! # Stopping tasks at lease expiry
//!
//! Exclusive tasks and the primaries of promotable slots are *bound* to the lease. When a majority of the voters acks a heartbeat,
//! the lease's *deadline* moves to that heartbeat's send time plus the TTL (R3). Bound tasks must be dead by the deadline, because
//! the cluster may then start them elsewhere. Killing therefore starts by `deadline − K`, where K is the kill budget (R4).
//!
//! The guard arms the shim's timer before a task is bound, and re-arms it at each renewal, or at each heartbeat if there was none.
//! It publishes the timer's expiry time T to the inits in shared memory (`timer_page.rs`). To allow for clock slew, T precedes
//! `deadline − K` by 22.6 % of the time that remains. A running guard keeps re-arming, so T converges on `deadline − K`; the tasks
//! of a stalled guard are killed early. If renewals stop, these layers act in turn. With a PID namespace, any one kills the task:
//!
//! | Time | Actor | Action | File |
//! |---|---|---|---|
//! | T − 5 ms | init | sends SIGKILL to all other processes in its PID namespace | `init.rs` |
//! | T | kernel | sends SIGKILL to the shim; its inits die with it, and their namespaces with them | `shim.rs` |
//! | T + 5 ms | health check process | kills the namespace, in case real-time processes are throttled | `init/backstop.rs` |
//! | `deadline − K` | guard | tells the inits to kill, and 5 ms later kills them, their cgroups and the shim | `guard/ending.rs` |
//!
//! The last two can occur in either order, and the guard acts earlier if it learns that another layer has. If the guard itself
//! dies, the shims and inits die with it (`PR_SET_PDEATHSIG`).
//!
//! Without PID namespaces (enforcement `user`), the init or the guard must run, to find and kill processes individually
//! (`stray.rs`): the kernel's timer does not reach all of them, and the health check process kills nothing. A *holder*, the task
//! that holds a resource such as a mount, never has a PID namespace. It gets time to release the resource before SIGKILL, and can
//! outlast the deadline (`init/stopping.rs`, `guard/tasks.rs`).
//!
//! Killing is irrevocable: late acks are ignored. Once all bound tasks have exited and their clean-up commands have succeeded
//! (`guard/clean_up.rs`), the guard sends `Fenced` (`guard/session.rs`), which lets the cluster reassign them without further
//! waiting. After a crash, the next guard does this (`guard/crash_recovery.rs`). An optional hardware watchdog resets the host if a
//! task that it covers cannot be killed or cleaned up (`guard/watchdog.rs`, R22).
//!
//! # Suspension
//!
//! Shortly before killing would start, the guard freezes the tasks that permit it, and postpones their shims' timers once it has
//! proof that they neither run nor send (R29, `guard/suspension.rs`). They continue if the session regains its lease, and are otherwise
//! killed without running again. If the guard stalls or the proof is missing, the layers above act as usual.
//!
//! # Clocks and VM pauses
//!
//! The guard measures the lease on `CLOCK_BOOTTIME`, which counts a suspend but can be slewed, and on `CLOCK_MONOTONIC_RAW`, which
//! is never slewed but stops during a suspend. It uses the larger elapsed time (R3). The kill timers use only `CLOCK_BOOTTIME`.
//!
//! The guest's clocks are assumed to advance across a VM pause. If the lease expires meanwhile, its tasks still run after the
//! resume until a process that kills them is scheduled, normally within milliseconds. If the clocks stop, the guard cannot see the
//! pause, and the tasks can run for the rest of the lease while their replacements run elsewhere. The guarantee excludes both cases
//! (R12).
//!
//! # Running without the agent
//!
//! If the agent dies, the guard keeps renewing the lease and the tasks keep running; its heartbeats report the absence. After 60 s,
//! if another host is eligible and the cluster is not paused (R16), the controller may request a *release* of the session in the
//! acks. If the agent is still absent, the guard stops the bound tasks gracefully, gives up the lease and, after their clean-up,
//! sends `Fenced` (`guard/ending.rs`). Other tasks keep running.

pub mod account;
pub mod atomic_file;
pub mod client;
mod clock;
mod cpu_meter;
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
pub mod mount_table;
pub mod notify;
mod options;
pub mod pidfd;
mod prerequisites;
pub mod priority;
mod probe_paths;
mod process;
pub mod process_stat;
pub mod protocol;
mod reaping;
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
pub mod withdrawal;
pub mod within;

use std::path::Path;
use std::process::ExitCode;

pub use guard::has_unclean_resources;

/// Runs `muster guard`. `arguments` are those after `guard`: `--run-dir DIR --data-dir DIR [--foreground]`, or `--upgrade --run-dir
/// DIR`. Must be called before the process starts any thread.
pub fn run(arguments: &[String]) -> ExitCode {
    run::run(arguments)
}

/// Gives the calling thread a file table of its own that has only the standard streams. The thread must not use any file that was
/// opened earlier. `unshare` alone would copy all descriptors, and the copies would keep other threads' locks and pipes open.
///
/// # Errors
/// If the kernel cannot copy the table.
pub fn use_empty_file_table() -> std::io::Result<()> {
    nix::sched::unshare(nix::sched::CloneFlags::CLONE_FILES)?;
    kernel::close_from(3, false);
    Ok(())
}

/// Sets the umask so that other users cannot access the files that this process creates from now on. A guard started by
/// [`spawn_detached`] gets the previous umask, and so do its tasks, which may share files with other users.
pub fn keep_files_private() {
    run::keep_files_private();
}

/// Starts a guard from the binary `exe` in a new process session (`setsid`), with its output in `data_dir/logs/guard.log`. The
/// guard is ready once `run_dir/guard.sock` accepts connections.
///
/// # Errors
/// If the log cannot be opened or the process cannot be started.
pub fn spawn_detached(exe: &Path, run_dir: &Path, data_dir: &Path) -> std::io::Result<()> {
    run::spawn_detached(exe, run_dir, data_dir)
}
