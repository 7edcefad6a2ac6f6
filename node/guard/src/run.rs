//! Start-up of the guard: takes the locks, opens the log and the socket, and raises the priority before the event loop runs.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt};
use std::os::unix::net::UnixListener;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{ExitCode, Stdio};
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

use muster_core::id::BootId;
use nix::errno::Errno;
use nix::sys::stat::Mode;

use crate::guard::{Guard, Startup, handover};
use crate::kernel::{self, Fork};
use crate::launch::{Isolation, Ordinary};
use crate::log_file::RotatedFile;
use crate::memory;
use crate::options::{Options, Role, USAGE};
use crate::priority;
use crate::protocol::{LogLines, LogSpec};
use crate::reaping;
use crate::report::{self, report};

/// Replaces the kernel's default timer slack, which delays a wake-up by up to 50 µs.
const TIMER_SLACK_NS: u64 = 1000;
/// Exempts the guard from the OOM killer.
const OOM_SCORE_ADJ: &str = "-1000";
const OOM_SCORE_ADJ_PATH: &str = "/proc/self/oom_score_adj";
/// The maximum size of `guard.log` in bytes. `LOGS_KEPT` rotated files are kept.
const LOG_BYTES: u64 = 4 << 20;
const LOGS_KEPT: u32 = 3;
const BACKLOG: i32 = 16;
/// How long a guard that failed to start under systemd waits before it exits.
const AFTER_FAILURE: Duration = Duration::from_secs(1);

/// A fatal error of the guard.
#[derive(Debug, thiserror::Error)]
enum RunError {
    #[error("another guard holds {path}")]
    Locked { path: String },
    #[error("{action} failed")]
    Io {
        action: &'static str,
        #[source]
        source: io::Error,
    },
    #[error("cannot use the state handed over by the previous guard binary")]
    Handover(#[source] handover::HandoverError),
}

fn io_error<E: Into<io::Error>>(action: &'static str) -> impl FnOnce(E) -> RunError {
    move |source| RunError::Io { action, source: source.into() }
}

/// See [`crate::run`].
pub(crate) fn run(arguments: &[String]) -> ExitCode {
    report::detect_journal();
    let begun = match Role::parse(arguments) {
        Some(Role::Guard(options)) => match begin(options) {
            Err(error) => return report_failed_start(&error),
            begun => begun,
        },
        Some(Role::Resume(fd)) => resume(fd),
        Some(Role::CheckHandover(fd)) => return check_handover(fd),
        Some(Role::Upgrade(run_dir)) => return crate::upgrade::run(&run_dir),
        Some(Role::Look(paths)) => return ExitCode::from(crate::probe_paths::missing(&paths)),
        None => {
            report!("{USAGE}");
            return ExitCode::from(64);
        }
    };
    let ended = begun.and_then(|mut guard| guard.run().map_err(io_error("the guard's event loop")));
    ended.map_or_else(|error| failed(&error), |()| ExitCode::SUCCESS)
}

fn failed(error: &RunError) -> ExitCode {
    let source = std::error::Error::source(error).map(|source| format!(": {source}"));
    report!("{error}{}", source.unwrap_or_default());
    ExitCode::FAILURE
}

/// Reports a failed start. systemd restarts the guard almost at once, to recover quickly from a crash. A failed start would fail
/// again, so the exit is delayed to avoid a tight restart loop.
fn report_failed_start(error: &RunError) -> ExitCode {
    let code = failed(error);
    if crate::notify::is_wanted() {
        std::thread::sleep(AFTER_FAILURE);
    }
    code
}

fn begin(mut options: Options) -> Result<Guard, RunError> {
    // Orphaned descendants are reparented to the guard, so that it can kill them and see their exit.
    nix::sys::prctl::set_child_subreaper(true).map_err(io_error("becoming a subreaper"))?;
    make_directory(&options.run_dir, 0o755).map_err(io_error("creating the run directory"))?;
    make_directory(&options.data_dir, 0o700).map_err(io_error("creating the data directory"))?;
    let lock = lock(&options.data_dir.join("guard.lock"))?;
    let run_lock = self::lock(&options.run_dir.join("guard.run.lock"))?;
    let ordinary =
        Ordinary { nice: kernel::nice(), oom_score_adj: oom_score_adj(), core_bytes: memory::core_bytes() };
    if !options.foreground {
        options.log_writer = start_log_writer(&options.data_dir).map_err(io_error("starting the log"))?;
        report::detect_journal();
    } else if !io::IsTerminal::is_terminal(&io::stderr()) {
        kernel::set_nonblocking(io::stderr().as_fd()).map_err(io_error("opening the log"))?;
    }
    let isolation = find_isolation().map_err(io_error("probing namespace support"))?;
    reaping::let_children_release_themselves();
    let boot = random_boot().map_err(io_error("getting random bytes"))?;
    protect_process();
    memory::keep_out_of_core_dumps(isolation);
    fs::write(options.run_dir.join("guard.pid"), format!("{}\n", std::process::id()))
        .map_err(io_error("writing the process id"))?;
    report!("starting: boot {boot}, isolation {isolation:?}");
    let socket = options.run_dir.join("guard.sock");
    let listener = listen(&socket).map_err(io_error("opening the socket"))?;
    let mut guard =
        Guard::new(Startup { options, boot, isolation, ordinary, locks: [lock, run_lock], listener });
    guard.realtime = priority::raise_guard();
    report!("real-time priority: {}", guard.realtime);
    // Accept connections only now that the previous guard's processes have exited.
    nix::sys::socket::listen(
        guard.listener_fd(),
        nix::sys::socket::Backlog::new(BACKLOG).expect("below the maximum"),
    )
    .map_err(io_error("opening the socket"))?;
    crate::notify::ready();
    Ok(guard)
}

fn resume(fd: i32) -> Result<Guard, RunError> {
    reaping::let_children_release_themselves();
    let mut guard = handover::restore(kernel::inherited(fd)).map_err(RunError::Handover)?;
    // Reapply the process settings that may not have survived the exec.
    protect_process();
    priority::raise_guard();
    guard.ordinary.core_bytes = guard.ordinary.core_bytes.or_else(memory::core_bytes);
    memory::keep_out_of_core_dumps(guard.isolation);
    guard.resumed();
    Ok(guard)
}

/// Implements `--check-handover`: the exit status reports whether this binary can take over the handover state.
fn check_handover(fd: i32) -> ExitCode {
    // The descriptor numbers in the state belong to the running guard, so they must not be closed here.
    let restored = handover::restore(kernel::inherited(fd)).map(std::mem::ManuallyDrop::new);
    match restored.and_then(|guard| guard.check_tasks_are_recent()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            report!("{error}");
            ExitCode::FAILURE
        }
    }
}

fn make_directory(path: &Path, mode: u32) -> io::Result<()> {
    fs::DirBuilder::new().recursive(true).mode(mode).create(path)
}

/// Takes an exclusive flock. The guard locks the data directory (LEASES.md R11) and also the run directory. Otherwise a second
/// guard with the same run directory would read the running guard's crash recovery file and close its session.
fn lock(path: &Path) -> Result<File, RunError> {
    let file = OpenOptions::new().write(true).create(true).truncate(false).mode(0o600).open(path);
    let file = file.map_err(io_error("opening the lock"))?;
    match kernel::try_flock(file.as_fd()) {
        Ok(()) => Ok(file),
        Err(Errno::EWOULDBLOCK) => Err(RunError::Locked { path: path.display().to_string() }),
        Err(errno) => Err(io_error("locking a directory")(errno)),
    }
}

/// Binds the socket without listening yet.
fn listen(path: &Path) -> io::Result<UnixListener> {
    use nix::sys::socket::{AddressFamily, SockFlag, SockType, UnixAddr, bind, socket};
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let flags = SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK;
    let fd = socket(AddressFamily::Unix, SockType::Stream, flags, None)?;
    bind(fd.as_raw_fd(), &UnixAddr::new(path)?)?;
    fs::set_permissions(path, fs::Permissions::from_mode(0o600))?;
    Ok(fd.into())
}

/// Forks a process that writes `guard.log`, so that a slow disk never blocks the guard.
fn start_log_writer(data_dir: &Path) -> io::Result<Option<i32>> {
    let path = data_dir.join("logs").join("guard.log");
    let spec = LogSpec { path: path.to_string_lossy().into_owned(), max_bytes: LOG_BYTES, keep: LOGS_KEPT };
    let (reading, writing) = nix::unistd::pipe2(nix::fcntl::OFlag::O_CLOEXEC)?;
    match kernel::fork(0)? {
        Fork::Child => {
            // The writer exits once the guard and all processes that inherited its standard error have exited. It can outlive the
            // guard, so it must close all other descriptors, especially the locks.
            let begun = kernel::place_fd(reading.as_fd(), 0);
            std::mem::forget((reading, writing));
            kernel::close_from(1, false);
            let _only_its_name = nix::sys::prctl::set_name(c"muster-log");
            if let (Ok(()), Ok(mut file)) = (begun, RotatedFile::new(&spec, &LogLines::default())) {
                file.write_all_from(&kernel::inherited(0), &AtomicU64::new(0));
            }
            kernel::exit_now(0);
        }
        Fork::Parent(pid) => {
            kernel::set_nonblocking(writing.as_fd())?;
            kernel::place_fd(writing.as_fd(), 1)?;
            kernel::place_fd(writing.as_fd(), 2)?;
            Ok(Some(pid.as_raw()))
        }
    }
}

/// Keeps the guard from waiting for memory or for coalesced timers.
fn protect_process() {
    // Each of these can fail without privileges; the guard then runs without it.
    let _refused = fs::write(OOM_SCORE_ADJ_PATH, OOM_SCORE_ADJ);
    let _refused = nix::sys::prctl::set_timerslack(TIMER_SLACK_NS);
    memory::release_program_pages();
    kernel::lock_memory();
}

fn oom_score_adj() -> i32 {
    fs::read_to_string(OOM_SCORE_ADJ_PATH).ok().and_then(|text| text.trim().parse().ok()).unwrap_or(0)
}

fn random_boot() -> io::Result<BootId> {
    let mut bytes = [0; 8];
    getrandom::fill(&mut bytes).map_err(|error| io::Error::other(error.to_string()))?;
    // 0 means 'none yet'.
    Ok(BootId(u64::from_be_bytes(bytes).max(1)))
}

/// Returns the strongest isolation available, by trying to fork a child with each.
fn find_isolation() -> nix::Result<Isolation> {
    for isolation in [Isolation::Namespaces, Isolation::UserNamespace] {
        let ids = (nix::unistd::geteuid(), nix::unistd::getegid());
        match kernel::fork(isolation.clone_flags()) {
            Ok(Fork::Child) => {
                let usable = isolation != Isolation::UserNamespace
                    || crate::init::namespace::map_identity(ids.0, ids.1).is_ok();
                kernel::exit_now(i32::from(!usable));
            }
            Ok(Fork::Parent(pid)) => {
                let status = nix::sys::wait::waitpid(pid, None)?;
                if matches!(status, nix::sys::wait::WaitStatus::Exited(_, 0)) {
                    return Ok(isolation);
                }
            }
            Err(_) => {}
        }
    }
    Ok(Isolation::Nothing)
}

/// The umask that [`keep_files_private`] replaced, or `u32::MAX` if it was not called.
static USUAL_UMASK: AtomicU32 = AtomicU32::new(u32::MAX);

/// See [`crate::keep_files_private`].
pub(crate) fn keep_files_private() {
    let usual = nix::sys::stat::umask(Mode::from_bits_truncate(0o077));
    USUAL_UMASK.store(usual.bits(), Ordering::Relaxed);
}

/// See [`crate::spawn_detached`].
pub(crate) fn spawn_detached(exe: &Path, run_dir: &Path, data_dir: &Path) -> io::Result<()> {
    // The guard's working directory is `/`, so the paths must be absolute.
    let run_dir = &std::path::absolute(run_dir)?;
    let data_dir = &std::path::absolute(data_dir)?;
    let logs = data_dir.join("logs");
    make_directory(&logs, 0o700)?;
    // Captures the guard's output until its log writer has started.
    let log = OpenOptions::new().append(true).create(true).mode(0o600).open(logs.join("guard.log"))?;
    #[expect(clippy::disallowed_methods, reason = "this is the one place where the guard itself is started")]
    let mut command = std::process::Command::new(exe);
    command.arg("guard").arg("--run-dir").arg(run_dir).arg("--data-dir").arg(data_dir);
    command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).current_dir("/");
    let umask = Mode::from_bits(USUAL_UMASK.load(Ordering::Relaxed));
    // SAFETY: the closure, which runs between fork and exec, only makes system calls and does not allocate.
    unsafe {
        command.pre_exec(move || {
            nix::unistd::setsid()?;
            umask.map(nix::sys::stat::umask);
            Ok(())
        });
    }
    // The guard remains a child of this process and is not reaped here. If it exits first, it is a zombie until this process exits.
    command.spawn().map(drop)
}

#[cfg(test)]
mod tests;
