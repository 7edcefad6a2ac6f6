//! Set-up of a task's process between fork and exec.

use std::collections::BTreeMap;
use std::ffi::CString;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::Path;

use nix::errno::Errno;
use nix::fcntl::{OFlag, open};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use nix::sys::signal::{SigSet, Signal};
use nix::sys::stat::Mode;
use nix::unistd::{Pid, Uid};

use super::identity::{self, Identity};
use super::{directories, env_file, program, terminal};
use crate::kernel::{self, Fork};
use crate::launch::{Isolation, Launch};
use crate::link::{self, FromInit};
use crate::process::errno_of;
use crate::protocol::{EnvText, TaskSpec};

/// The name of a start step whose failure the guard reports as a specific refusal.
pub(crate) const ENTER_DIRECTORY: &str = "enter the directory";
/// See [`ENTER_DIRECTORY`].
pub(crate) const EXECUTE: &str = "execute the command";
/// The prefix of a step whose failure has a known cause. It is followed by the spec key, `: ` and the cause.
const USE: &str = "use the ";

const USUAL_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
/// Linux's default timer slack, in nanoseconds; the guard's own is much smaller and would be inherited.
const USUAL_TIMER_SLACK_NS: u64 = 50_000;
/// The maximum size of a failure message: `PIPE_BUF`, so that the write is atomic.
pub(crate) const FAILURE_BYTES_MAX: usize = 4096;
/// A shell's exit code for a command that can't be executed.
const CANNOT_EXECUTE: i32 = 127;

/// The start step that failed, and its errno.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Failure {
    pub(crate) step: String,
    pub(crate) errno: Errno,
}

impl Failure {
    /// Converts the errno of a step, for use with `map_err`.
    pub(crate) fn at(step: &'static str) -> impl Fn(Errno) -> Self {
        move |errno| Self { step: step.to_owned(), errno }
    }

    /// Sends the failure to the process that awaits the exec.
    pub(crate) fn write_to(&self, pipe: BorrowedFd<'_>) {
        let mut message = (self.errno as i32).to_be_bytes().to_vec();
        message.extend_from_slice(self.step.as_bytes());
        message.truncate(FAILURE_BYTES_MAX);
        // If that process has exited, there is no reader for the error.
        let _unread = nix::unistd::write(pipe, &message);
    }

    /// Decodes the message of [`Self::write_to`]. Returns `None` for the end of the pipe, which a successful exec causes.
    pub(crate) fn parse(message: &[u8]) -> Option<Self> {
        let (errno, step) = message.split_first_chunk::<4>()?;
        let errno = Errno::from_raw(i32::from_be_bytes(*errno));
        Some(Self { step: String::from_utf8_lossy(step).into_owned(), errno })
    }

    /// A failure caused by the value of `key` in the task's spec.
    fn of(key: &str, fault: &str, errno: Errno) -> Self {
        Self { step: format!("{USE}{key}: {fault}"), errno }
    }
}

/// The spec key and the cause, if the step is that of a [`Failure::of`].
pub(crate) fn faulty_key(step: &str) -> Option<(&str, &str)> {
    step.strip_prefix(USE)?.split_once(": ")
}

/// A command to run, and the destination of its output.
pub(crate) struct Command<'a> {
    pub(crate) launch: &'a Launch,
    pub(crate) argv: &'a [String],
    /// The executable; `None` means `argv[0]`.
    pub(crate) program: Option<&'a str>,
    /// Standard input; `None` means `/dev/null`.
    pub(crate) input: Option<BorrowedFd<'a>>,
    /// The destination of standard output and error; `None` means `/dev/null`.
    pub(crate) output: Option<BorrowedFd<'a>>,
    /// The socket on which the process reports its PID to the guard before the exec. `None` except for a task's main process.
    pub(crate) wire: Option<BorrowedFd<'a>>,
    /// Standard input, output and error. Overrides `input` and `output`.
    pub(crate) stdio: Option<[BorrowedFd<'a>; 3]>,
}

impl Command<'_> {
    /// Forks the process and returns without waiting for the exec. The child writes any error up to and including the exec to `failure`.
    pub(crate) fn fork(&self, failure: BorrowedFd<'_>) -> Result<Pid, Failure> {
        self.fork_with(failure, || Ok(()))
    }

    /// Like [`Self::fork`]. The child calls `report` before it does anything else.
    pub(crate) fn fork_with(
        &self,
        failure: BorrowedFd<'_>,
        report: impl FnOnce() -> nix::Result<()>,
    ) -> Result<Pid, Failure> {
        match self.fork_in_cgroup().map_err(Failure::at("fork"))? {
            Fork::Parent(pid) => Ok(pid),
            Fork::Child => {
                let reported = report().map_err(Failure::at("notify the init"));
                let Err(failed) = reported.and_then(|()| self.become_task());
                failed.write_to(failure);
                kernel::exit_now(CANNOT_EXECUTE);
            }
        }
    }

    /// Forks directly into the task's cgroup, because a later migration can block in the kernel for a long time.
    fn fork_in_cgroup(&self) -> nix::Result<Fork> {
        let Some(path) = self.launch.cgroup.as_deref() else { return kernel::fork(0) };
        let directory = open(path, OFlag::O_DIRECTORY | OFlag::O_RDONLY | OFlag::O_CLOEXEC, Mode::empty());

        match directory.and_then(|directory| kernel::fork_into_cgroup(directory.as_fd())) {
            Ok(side) => Ok(side),
            // After a transient error the task's other processes are in the cgroup, and may just have been frozen (R29).
            Err(errno @ (Errno::EAGAIN | Errno::ENOMEM | Errno::EMFILE | Errno::ENFILE))
                if self.launch.spec.suspend_ms > 0 =>
            {
                Err(errno)
            }
            // The PID namespace is enough to contain the task without a cgroup.
            Err(_) => kernel::fork(0),
        }
    }

    /// Sets up the forked process and executes the command. Returns only on failure.
    fn become_task(&self) -> Result<std::convert::Infallible, Failure> {
        let spec = &self.launch.spec;
        if let Some(wire) = self.wire {
            link::send_json(wire, &FromInit::Exec).map_err(Failure::at("notify the guard"))?;
        }

        nix::unistd::setsid().map_err(Failure::at("create a session"))?;
        self.connect_output().map_err(Failure::at("connect the output"))?;

        // These can need the privileges that the change of user drops.
        self.ordinary_priority()?;
        self.limits()?;

        let identity = Identity::find(spec)?;
        // Read the environment files before switching to the user, who may lack permission.
        let environment = environment(spec, identity.as_ref())?;
        if let Some(identity) = &identity {
            identity.assume(spec.low_ports)?;
        }
        if spec.low_ports && !Uid::effective().is_root() {
            self.keep_low_ports()?;
        }
        // Must follow the change of user, which clears the parent-death signal.
        self.set_parent_death_signal()?;

        let directory = spec.directory.as_deref().unwrap_or("/");
        nix::unistd::chdir(directory).map_err(Failure::at(ENTER_DIRECTORY))?;
        if let Some(umask) = spec.umask {
            nix::sys::stat::umask(Mode::from_bits_truncate(umask));
        }

        // An exec preserves ignored and blocked signals, and open descriptors.
        kernel::default_signal_actions();
        SigSet::empty().thread_set_mask().map_err(Failure::at("unblock signals"))?;
        kernel::close_from(3, true);
        Err(execute(self.program, self.argv, &environment))
    }

    fn set_parent_death_signal(&self) -> Result<(), Failure> {
        let is_main = self.wire.is_some();
        if is_main && let Some(signal) = self.launch.spec.release_signal {
            // A holder must release its resource even if its init is killed.
            let signal = Signal::try_from(signal).map_err(Failure::at("select the release signal"))?;
            return nix::sys::prctl::set_pdeathsig(signal).map_err(Failure::at("set the release signal"));
        }

        // A main process in a PID namespace needs no signal, because the namespace dies with the init.
        if !is_main || self.launch.isolation == Isolation::Nothing {
            kernel::die_with_parent(None).map_err(Failure::at("set the parent-death signal"))?;
        }
        Ok(())
    }

    fn keep_low_ports(&self) -> Result<(), Failure> {
        if self.launch.isolation == Isolation::UserNamespace {
            // Capabilities in a user namespace do not apply to the host's network namespace, which owns the ports.
            return Err(Failure::of(
                "low_ports",
                "the guard on this host does not run as root",
                Errno::EPERM,
            ));
        }
        kernel::keep_low_ports_only().map_err(Failure::at("keep the capability to bind low ports"))
    }

    fn connect_output(&self) -> nix::Result<()> {
        if let Some(stdio) = self.stdio {
            for (target, fd) in (0..).zip(stdio) {
                kernel::place_fd(fd, target)?;
            }
            return terminal::set_controlling_terminal();
        }

        let null: OwnedFd = open("/dev/null", OFlag::O_RDWR | OFlag::O_CLOEXEC, Mode::empty())?;
        let input = self.input.unwrap_or(null.as_fd());
        let output = self.output.unwrap_or(null.as_fd());
        kernel::place_fd(input, 0)?;
        kernel::place_fd(output, 1)?;
        kernel::place_fd(output, 2)
    }

    fn ordinary_priority(&self) -> Result<(), Failure> {
        let ordinary = self.launch.ordinary;
        // Lowering the score is refused without privileges, but in that case the guard could not lower its own either.
        let _refused = std::fs::write("/proc/self/oom_score_adj", ordinary.oom_score_adj.to_string());

        nix::sys::prctl::set_timerslack(USUAL_TIMER_SLACK_NS).map_err(Failure::at("set the timer slack"))?;

        // The init's children already have ordinary priority. A negative nice value is refused without privileges.
        let _refused = kernel::set_ordinary_priority(ordinary.nice);
        Ok(())
    }

    fn limits(&self) -> Result<(), Failure> {
        if let Some(soft) = self.launch.ordinary.core_bytes {
            let (_, hard) = getrlimit(Resource::RLIMIT_CORE).map_err(Failure::at("set the limits"))?;
            setrlimit(Resource::RLIMIT_CORE, soft.min(hard), hard).map_err(Failure::at("set the limits"))?;
        }

        let limits = &self.launch.spec.limits;
        let all = [
            (Resource::RLIMIT_NOFILE, limits.nofile),
            (Resource::RLIMIT_NPROC, limits.nproc),
            (Resource::RLIMIT_CORE, limits.core_bytes),
            (Resource::RLIMIT_MEMLOCK, limits.memlock_bytes),
            (Resource::RLIMIT_AS, limits.address_space_bytes),
            (Resource::RLIMIT_FSIZE, limits.file_bytes),
            (Resource::RLIMIT_STACK, limits.stack_bytes),
        ];
        for (resource, limit) in all {
            let Some(limit) = limit else { continue };
            setrlimit(resource, limit, limit).map_err(|errno| limit_failure(resource, limit, errno))?;
        }
        Ok(())
    }
}

/// Describes a limit that was refused. For open files, it names the host's maximum if that is the cause.
fn limit_failure(resource: Resource, limit: u64, errno: Errno) -> Failure {
    if let Ok((_, hard)) = getrlimit(resource)
        && resource == Resource::RLIMIT_NOFILE
        && hard < limit
    {
        let fault = format!("open_files is {limit}, but this host allows {hard}");
        return Failure::of("limits", &fault, errno);
    }
    Failure::at("set the limits")(errno)
}

/// Builds the complete environment, and creates the runtime and state directories that it names.
pub(crate) fn environment(
    spec: &TaskSpec,
    identity: Option<&Identity>,
) -> Result<BTreeMap<String, EnvText>, Failure> {
    let mut all = spec.env.clone();

    let from_files = env_file::read(&spec.env_files).map_err(|(path, error)| {
        Failure::of("env_file", &format!("cannot read '{path}': {error}"), errno_of(&error))
    })?;
    for (name, value) in from_files {
        // Environment files cannot override Muster's own variables.
        if !name.starts_with("MUSTER_") {
            all.insert(name, value.into());
        }
    }

    for (variable, base, name) in [
        ("RUNTIME_DIRECTORY", "/run", &spec.runtime_directory),
        ("STATE_DIRECTORY", "/var/lib", &spec.state_directory),
    ] {
        let Some(name) = name else { continue };
        let path = directories::provide(base, name, identity.map(Identity::ids), None).map_err(|error| {
            let key = variable.to_lowercase();
            let fault = format!("cannot create {base}/{name}: {error}");
            Failure::of(&key, &fault, errno_of(&error))
        })?;
        all.insert(variable.to_owned(), path.display().to_string().into());
    }

    // The remaining variables are only defaults.
    all.entry("PATH".to_owned()).or_insert_with(|| USUAL_PATH.into());
    for (name, value) in identity.map_or_else(identity::own_variables, Identity::variables) {
        all.entry(name.to_owned()).or_insert(value.into());
    }
    Ok(all)
}

/// Executes the command, searching PATH if needed. Returns only on failure.
fn execute(program: Option<&str>, argv: &[String], environment: &BTreeMap<String, EnvText>) -> Failure {
    let failed = Failure::at(EXECUTE);

    // A conversion fails if the text contains a NUL byte.
    let arguments: Result<Vec<_>, _> = argv.iter().map(|argument| CString::new(argument.as_str())).collect();
    let Ok(arguments) = arguments else { return failed(Errno::EINVAL) };
    let variables: Result<Vec<_>, _> =
        environment.iter().map(|(name, value)| CString::new(format!("{name}={}", value.as_str()))).collect();
    let Ok(variables) = variables else { return failed(Errno::EINVAL) };
    let Some(name) = program.or(argv.first().map(String::as_str)) else { return failed(Errno::EINVAL) };

    let search = environment["PATH"].as_str();
    if name.contains('/') {
        return execute_path(name, &arguments, &variables, search);
    }

    let mut reason = failed(Errno::ENOENT);
    for directory in search.split(':').filter(|directory| !directory.is_empty()) {
        let failure = execute_path(&format!("{directory}/{name}"), &arguments, &variables, search);
        match failure.errno {
            // The directory has no such program. A missing interpreter has the same errno, but another step.
            Errno::ENOENT | Errno::ENOTDIR if failure.step == EXECUTE => {}
            // A later directory may contain a usable executable. If none does, report this error.
            Errno::ENOENT | Errno::EACCES => reason = failure,
            _ => return failure,
        }
    }
    reason
}

/// Executes the file at `path`. Returns only on failure, with the cause if that is known. `search` is the task's PATH.
fn execute_path(path: &str, arguments: &[CString], variables: &[CString], search: &str) -> Failure {
    let Ok(c_path) = CString::new(path) else { return Failure::at(EXECUTE)(Errno::EINVAL) };
    let path = Path::new(path);
    if let Some(fault) = program::fault_before(path, search) {
        return Failure::of("command", &fault, Errno::ENOENT);
    }

    let Err(errno) = nix::unistd::execve(&c_path, arguments, variables);
    match program::fault_after(path, errno) {
        Some(fault) => Failure::of("command", &fault, errno),
        None => Failure::at(EXECUTE)(errno),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::{apart, as_init, as_root, write_program};

    #[test]
    fn only_a_failure_of_a_key_names_one() {
        let failure = Failure::of("command", "line 1: no interpreter", Errno::ENOENT);
        assert_eq!(faulty_key(&failure.step), Some(("command", "line 1: no interpreter")));
        assert_eq!(faulty_key(EXECUTE), None);
    }

    #[test]
    fn path_search_continues_and_reports_the_last_program_found() {
        apart(|| {
            let folders = [(); 2].map(|()| tempfile::tempdir().unwrap());
            let [first, second] = folders.each_ref().map(|folder| folder.path());
            let environment =
                [("PATH".to_owned(), format!("{}:{}", first.display(), second.display()).into())].into();
            let failure = || execute(None, &["run".to_owned()], &environment).step;
            write_program(&first.join("run"), "#!/no/shell\n", 0o755);
            assert!(failure().contains("'/no/shell'"), "{}", failure());
            write_program(&second.join("run"), "", 0o755);
            assert!(failure().ends_with("is empty"), "{}", failure());
        });
    }

    #[test]
    fn task_environment_names_its_directories() {
        as_root(|| {
            as_init(|| {
                for base in ["/run", "/var/lib"] {
                    nix::mount::mount(
                        Some("test"),
                        base,
                        Some("tmpfs"),
                        nix::mount::MsFlags::empty(),
                        None::<&str>,
                    )
                    .unwrap();
                }
                let spec = TaskSpec {
                    runtime_directory: Some("a".into()),
                    state_directory: Some("b".into()),
                    ..Default::default()
                };
                let all = environment(&spec, None).unwrap();
                for (variable, path) in [("RUNTIME_DIRECTORY", "/run/a"), ("STATE_DIRECTORY", "/var/lib/b")] {
                    assert!(all[variable].as_str() == path && Path::new(path).is_dir(), "{variable}");
                }
            })
        });
    }
}
