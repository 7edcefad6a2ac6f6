//! For programs of Muster's own that a task begins with, and that start others within it: the commands of a systemd unit, the verbs
//! of a resource agent. What they start has the surroundings that the guard gives to tasks.
//!
//! Whoever uses this has one thread, and is the subreaper of what it starts.

use std::collections::BTreeMap;
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::PathBuf;

use nix::errno::Errno;
use nix::fcntl::OFlag;
use nix::sys::signal::Signal;
use nix::unistd::{Pid, getpid, pipe2};

use crate::guard::starting::refusal_of;
use crate::init::child::{self, Command, FAILURE_BYTES_MAX, Failure};
use crate::init::identity::Identity;
use crate::init::{directories, env_file, readiness};
use crate::launch::{Isolation, Launch, Ordinary};
use crate::process::Process;
use crate::protocol::{EnvText, ExitHow, Refusal, TaskSpec};
use crate::{kernel, link, stray};

/// A command.
#[derive(Clone, Debug, Default)]
pub struct Step {
    /// What is executed: a path, or a name that is looked up in the environment's PATH.
    pub program: String,
    /// Its name for itself and its arguments, and its surroundings.
    pub spec: TaskSpec,
    /// Its priority.
    pub nice: i32,
    /// Its place before the out-of-memory killer.
    pub oom_score_adj: i32,
}

impl Step {
    /// Starts it; returns once it was executed. What it writes goes where this process writes.
    ///
    /// # Errors
    /// Why it can't be.
    pub fn start(&self) -> Result<Pid, Refusal> {
        self.start_into(io::stdout().as_fd())
    }

    /// The same; what it writes goes there.
    ///
    /// # Errors
    /// Why it can't be.
    pub fn start_into(&self, output: BorrowedFd<'_>) -> Result<Pid, Refusal> {
        let refused = |failure: Failure| refusal_of(&self.spec, failure.step, failure.errno as i32);
        let failed = |errno| refused(Failure { step: "create a pipe".to_owned(), errno });
        let (failure, failing) = pipe2(OFlag::O_CLOEXEC).map_err(failed)?;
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
            output: Some(output),
            wire: None,
            stdio: None,
        };
        let pid = command.fork(failing.as_fd()).map_err(refused)?;
        drop(failing);
        match failure_of(failure.as_fd()) {
            Some(failure) => Err(refused(failure)),
            None => Ok(pid),
        }
    }
}

/// What a new process says before its exec; nothing if it was executed.
fn failure_of(pipe: BorrowedFd<'_>) -> Option<Failure> {
    let mut message = [0; FAILURE_BYTES_MAX];
    let count = nix::unistd::read(pipe, &mut message).unwrap_or_default();
    let (errno, step) = message.get(..count)?.split_first_chunk::<4>()?;
    let errno = Errno::from_raw(i32::from_be_bytes(*errno));
    Some(Failure { step: String::from_utf8_lossy(step).into_owned(), errno })
}

/// The whole environment of a command with these surroundings, its files read.
///
/// # Errors
/// When a file can't be read, or the user is not there.
pub fn environment(spec: &TaskSpec) -> Result<BTreeMap<String, EnvText>, Refusal> {
    let found = Identity::find(spec).and_then(|identity| child::environment(spec, identity.as_ref()));
    found.map_err(|failure| refusal_of(spec, failure.step, failure.errno as i32))
}

/// The variables in the `EnvironmentFile`s of a unit, in order.
///
/// # Errors
/// The path of a file that cannot be read, and the cause.
pub fn unit_variables(paths: &[String]) -> Result<Vec<(String, String)>, (String, io::Error)> {
    env_file::read_with(paths, false)
}

/// Restores the default action of all signals. A Rust program ignores `SIGPIPE`, and an `exec` preserves that.
pub fn reset_signal_actions() {
    kernel::default_signal_actions();
}

/// Makes a directory for the user of these surroundings, with just these permissions.
///
/// # Errors
/// When the system refuses, or the user is not there.
pub fn own_directory(base: &str, name: &str, mode: u32, spec: &TaskSpec) -> Result<PathBuf, Refusal> {
    let refused = |step: String, errno: Errno| refusal_of(spec, step, errno as i32);
    let identity = Identity::find(spec).map_err(|failure| refused(failure.step, failure.errno))?;
    let owner = identity.as_ref().map(Identity::ids);
    directories::provide(base, name, owner, Some(mode)).map_err(|error| {
        refused(format!("create {base}/{name}"), Errno::from_raw(error.raw_os_error().unwrap_or_default()))
    })
}

/// Sends a signal to all that is below this process.
pub fn signal_all(signal: Signal) {
    stray::signal_descendants(&[], signal);
}

/// Kills all of it. What was killed has yet to be reaped.
pub fn kill_all() {
    // What it could not kill ends with the task.
    let _is_clean = stray::kill_descendants(&[]);
}

/// Reaps a child that has ended, if there is one.
///
/// # Errors
/// When the system refuses.
pub fn ended_child() -> io::Result<Option<(Pid, ExitHow)>> {
    Ok(kernel::ended_child()?)
}

/// The children of this process, those among them that lost their own parent.
#[must_use]
pub fn children() -> Vec<Pid> {
    let is_own = |process: &Process| process.parent == getpid().as_raw();
    let found = match Process::children(getpid()) {
        Ok(None) => Process::all().map(|all| all.into_iter().filter(is_own).collect()),
        found => found.map(Option::unwrap_or_default),
    };
    found.unwrap_or_default().iter().filter(|process| !process.zombie).map(Process::pid).collect()
}

/// Hears what processes of this task say of themselves, as `sd_notify` does.
#[derive(Debug)]
pub struct NotifySocket {
    /// The value of `NOTIFY_SOCKET` for them.
    pub name: String,
    socket: OwnedFd,
}

impl NotifySocket {
    /// Begins to hear.
    ///
    /// # Errors
    /// When the system refuses.
    pub fn open() -> io::Result<Self> {
        let name = readiness::new_name()?;
        Ok(Self { socket: readiness::open(&name)?, name })
    }

    /// The next message that is there. What others outside of the task say is passed over.
    #[must_use]
    pub fn hear(&self) -> Option<String> {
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
    fn a_step_dies_with_who_started_it_or_says_why_it_does_not_start() {
        apart(|| {
            assert!(environment(&TaskSpec::default()).unwrap().contains_key("PATH"));
            assert_eq!(
                step(&["/no/such"]).start(),
                Err(Refusal::CommandNotFound { path: "/no/such".into() })
            );
            let (said, output) = io::pipe().unwrap();
            step(&["setpriv", "--dump"]).start_into(output.as_fd()).unwrap();
            drop(output);
            assert!(io::read_to_string(said).unwrap().contains("Parent death signal: KILL"));
        });
    }

    #[test]
    fn children_are_known_until_they_are_ended() {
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
