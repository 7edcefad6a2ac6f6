//! Process management for Muster's runners, which run as a task's main process and start other programs inside the task: the
//! commands of a systemd unit, or the actions of a resource agent. Those programs get the same execution environment as a task.
//!
//! The calling process must be single-threaded, and a subreaper for the processes that it starts.

use std::collections::BTreeMap;
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::PathBuf;

use nix::errno::Errno;
use nix::fcntl::OFlag;
use nix::sys::signal::Signal;
use nix::unistd::{Pid, getpgid, getpid, getppid, pipe2};

use crate::guard::starting::refusal_of;
use crate::init::child::{self, Command, FAILURE_BYTES_MAX, Failure};
use crate::init::identity::Identity;
use crate::init::{directories, env_file, readiness};
use crate::launch::{Isolation, Launch, Ordinary};
use crate::process::Process;
use crate::protocol::{EnvText, ExitHow, Refusal, TaskSpec};
use crate::{kernel, link, stray};

/// A command that a runner executes.
#[derive(Clone, Debug, Default)]
pub struct Step {
    /// The executable: a path, or a name that is looked up in the environment's PATH.
    pub program: String,
    /// The arguments, including `argv[0]`, and the execution environment.
    pub spec: TaskSpec,
    /// The nice value.
    pub nice: i32,
    /// The OOM killer score adjustment.
    pub oom_score_adj: i32,
}

impl Step {
    /// Starts the command and returns its PID after the exec. Its output goes to this process's standard output.
    ///
    /// # Errors
    /// The reason why the command could not be started.
    pub fn start(&self) -> Result<Pid, Refusal> {
        self.start_into(io::stdout().as_fd())
    }

    /// Like [`Self::start`], but sends the command's output to `output`.
    ///
    /// # Errors
    /// The reason why the command could not be started.
    pub fn start_into(&self, output: BorrowedFd<'_>) -> Result<Pid, Refusal> {
        let refused = |failure: Failure| refusal_of(&self.spec, failure.step, failure.errno as i32);
        let (failure_reader, failure_writer) =
            pipe2(OFlag::O_CLOEXEC).map_err(Failure::at("create a pipe")).map_err(refused)?;

        let ordinary = Ordinary { nice: self.nice, oom_score_adj: self.oom_score_adj, core_bytes: None };
        let launch = Launch {
            isolation: Isolation::Namespaces,
            spec: self.spec.clone(),
            ordinary,
            cgroup: None,
            name: String::new(),
            mounts_of: None,
        };
        let command = Command {
            launch: &launch,
            argv: &self.spec.argv,
            program: Some(&self.program),
            input: None,
            output: Some(output),
            wire: None,
            stdio: None,
        };
        let pid = command.fork(failure_writer.as_fd()).map_err(refused)?;

        // The exec ends the pipe only if the child holds its last write end.
        drop(failure_writer);
        match failure_of(failure_reader.as_fd()) {
            Some(failure) => Err(refused(failure)),
            None => Ok(pid),
        }
    }
}

/// Reads the error that a new process reports before its exec. Returns `None` if the exec succeeded.
fn failure_of(pipe: BorrowedFd<'_>) -> Option<Failure> {
    let mut message = [0; FAILURE_BYTES_MAX];
    let count = nix::unistd::read(pipe, &mut message).unwrap_or_default();
    Failure::parse(message.get(..count)?)
}

/// Builds the complete environment for `spec`, including the variables from its environment files.
///
/// # Errors
/// If a file cannot be read, a directory cannot be created, or the user does not exist.
pub fn environment(spec: &TaskSpec) -> Result<BTreeMap<String, EnvText>, Refusal> {
    let refused = |failure: Failure| refusal_of(spec, failure.step, failure.errno as i32);
    let identity = Identity::find(spec).map_err(refused)?;
    child::environment(spec, identity.as_ref()).map_err(refused)
}

/// The variables in the `EnvironmentFile`s of a unit, in order.
///
/// # Errors
/// The path of a file that cannot be read, and the cause.
pub fn unit_variables(paths: &[String]) -> Result<Vec<(String, String)>, (String, io::Error)> {
    env_file::read_with(paths, false)
}

/// Whether the parent is one of the helpers in a task's PID namespace, rather than a process of the task. The helpers are in the
/// process group of their shim, which has no ID in that namespace.
#[must_use]
pub fn is_started_by_guard() -> bool {
    let parent = getppid();
    parent.as_raw() != 0 && getpgid(Some(parent)) == Ok(Pid::from_raw(0))
}

/// Restores the default action of all signals. A Rust program ignores `SIGPIPE`, and an `exec` preserves that.
pub fn reset_signal_actions() {
    kernel::default_signal_actions();
}

/// Creates a directory with exactly this mode, owned by the user of `spec`.
///
/// # Errors
/// If the directory cannot be created or changed, or the user does not exist.
pub fn own_directory(base: &str, name: &str, mode: u32, spec: &TaskSpec) -> Result<PathBuf, Refusal> {
    let refused = |step: String, errno: Errno| refusal_of(spec, step, errno as i32);
    let identity = Identity::find(spec).map_err(|failure| refused(failure.step, failure.errno))?;
    let owner = identity.as_ref().map(Identity::ids);

    directories::provide(base, name, owner, Some(mode)).map_err(|error| {
        let errno = Errno::from_raw(error.raw_os_error().unwrap_or_default());
        refused(format!("create {base}/{name}"), errno)
    })
}

/// Sends a signal to all descendants of this process.
pub fn signal_all(signal: Signal) {
    stray::signal_descendants(&[], signal);
}

/// Sends SIGKILL to all descendants of this process. The caller must reap them.
pub fn kill_all() {
    // Any survivor is killed when the task ends.
    let _is_clean = stray::kill_descendants(&[]);
}

/// Reaps one exited child, if there is one.
///
/// # Errors
/// If `waitpid` fails.
pub fn ended_child() -> io::Result<Option<(Pid, ExitHow)>> {
    Ok(kernel::ended_child()?)
}

/// Returns the live children of this process, including adopted orphans.
#[must_use]
pub fn children() -> Vec<Pid> {
    let own_pid = getpid();
    let children = match Process::children(own_pid) {
        Ok(Some(children)) => children,
        // The kernel does not list children, so all processes are searched.
        Ok(None) => {
            let mut all = Process::all().unwrap_or_default();
            all.retain(|process| process.parent == own_pid.as_raw());
            all
        }
        Err(_) => Vec::new(),
    };

    children.iter().filter(|process| !process.zombie).map(Process::pid).collect()
}

/// Receives `sd_notify` messages from the processes of this task.
#[derive(Debug)]
pub struct NotifySocket {
    /// The value to pass in `NOTIFY_SOCKET`.
    pub name: String,
    socket: OwnedFd,
}

impl NotifySocket {
    /// Opens a socket with a random name.
    ///
    /// # Errors
    /// If the socket cannot be created or bound.
    pub fn open() -> io::Result<Self> {
        let name = readiness::new_name()?;
        Ok(Self { socket: readiness::open(&name)?, name })
    }

    /// Returns the next pending message without blocking. Messages from outside the task's PID namespace are skipped.
    #[must_use]
    pub fn receive(&self) -> Option<String> {
        loop {
            match link::receive(&self.socket, false) {
                Ok(Some(message)) if message.pid.is_some() => {
                    return Some(String::from_utf8_lossy(&message.bytes).into_owned());
                }
                Ok(_) | Err(Errno::EINTR) => {}
                Err(_) => return None,
            }
        }
    }
}

impl AsFd for NotifySocket {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::{SOON_MS, apart, ends_within, idle};

    fn step(argv: &[&str]) -> Step {
        let spec = TaskSpec { argv: argv.iter().map(ToString::to_string).collect(), ..Default::default() };
        Step { program: argv[0].to_owned(), spec, ..Default::default() }
    }

    #[test]
    fn step_dies_with_its_parent_and_reports_start_failures() {
        apart(|| {
            assert!(environment(&TaskSpec::default()).unwrap().contains_key("PATH"));
            assert_eq!(
                step(&["/no/such"]).start(),
                Err(Refusal::CommandNotFound { path: "/no/such".into() })
            );
            let (reader, output) = io::pipe().unwrap();
            step(&["setpriv", "--dump"]).start_into(output.as_fd()).unwrap();
            drop(output);
            assert!(io::read_to_string(reader).unwrap().contains("Parent death signal: KILL"));
        });
    }

    #[test]
    fn children_are_listed_and_can_be_killed_or_signalled() {
        apart(|| {
            for end in [kill_all, || signal_all(Signal::SIGTERM)] {
                let child = idle(0);
                assert_eq!(children(), [child]);
                end();
                assert!(ends_within(child, SOON_MS));
            }
        });
    }
}
