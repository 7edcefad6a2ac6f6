//! Runs a program in a sandbox. `muster run-sandboxed` starts as the guard's user, restricts itself, becomes the program's
//! user and executes the program. The process ID stays the same, so signals and exit statuses need no forwarding.
//!
//! The program's environment is passed under other names, because variables such as `LD_PRELOAD` must not affect the
//! runner while it is privileged.

mod filters;
mod groups;
mod identity;
pub(crate) mod mounts;
mod paths;
pub(crate) mod report;

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::ffi::CString;
use std::fmt::Display;
use std::fs::OpenOptions;
use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};

use muster_core::spec::SandboxSpec;
use muster_core::spec::driver::NOT_UP;
use muster_guard::protocol::{EnvText, TaskSpec};
use muster_guard::within;
use nix::errno::Errno;
use nix::sys::prctl;
use nix::unistd::{Pid, getppid};
use serde::{Deserialize, Serialize};

use self::identity::Identity;

/// The subcommand of `muster`.
pub const SUBCOMMAND: &str = "run-sandboxed";
/// Its first argument for a command that runs [`beside`] the task; otherwise that is `--`.
const BESIDE: &str = "--beside";
/// Holds the [`Order`].
const ORDER: &str = "MUSTER_SANDBOX";
/// The prefix under which the program's variables are passed.
const PASSED: &str = "MUSTER_SANDBOX_ENV_";
/// Muster's own variables keep their names.
const OWN: &str = "MUSTER_";
const NOTIFY_SOCKET: &str = "NOTIFY_SOCKET";

/// How to run the program.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Order {
    pub sandbox: SandboxSpec,
    /// The user, group, directories, environment files and `low_ports`.
    pub task: TaskSpec,
    /// What is executed, if it differs from the first argument.
    pub program: Option<String>,
    /// Directories that stay writable.
    pub writable: Vec<String>,
    /// Variables to remove.
    pub unset: Vec<String>,
    pub ignore_sigpipe: bool,
    /// The files for standard output and standard error, as `file:PATH`, `append:PATH` or `truncate:PATH`.
    pub output: [Option<String>; 2],
    /// The socket on which a failure is reported, instead of the log.
    pub report: Option<String>,
}

impl Order {
    /// Returns `spec` with its command moved under the runner `muster`.
    pub(crate) fn wrap(mut self, mut spec: TaskSpec, muster: &str) -> serde_json::Result<TaskSpec> {
        self.task = TaskSpec {
            user: spec.user.take(),
            group: spec.group.take(),
            directory: spec.directory.take(),
            runtime_directory: spec.runtime_directory.take(),
            state_directory: spec.state_directory.take(),
            env_files: std::mem::take(&mut spec.env_files),
            low_ports: std::mem::take(&mut spec.low_ports),
            ..TaskSpec::default()
        };
        let passed = |(name, value): (String, EnvText)| {
            let is_own = name.starts_with(OWN) && !name.starts_with(ORDER);
            (if is_own { name } else { format!("{PASSED}{name}") }, value)
        };
        spec.env = std::mem::take(&mut spec.env).into_iter().map(passed).collect();
        spec.env.insert(ORDER.to_owned(), serde_json::to_string(&self)?.into());
        spec.argv.splice(0..0, [muster, SUBCOMMAND, "--"].map(str::to_owned));
        Ok(spec)
    }
}

/// Returns the guard's task that runs `spec` in a sandbox. The guard starts health checks and other commands of that task as
/// its own user, so they must be passed through [`beside`].
///
/// # Errors
/// If the settings cannot be encoded.
pub fn task(spec: TaskSpec, sandbox: &SandboxSpec, muster: &Path) -> serde_json::Result<TaskSpec> {
    let own = [("/run", &spec.runtime_directory), ("/var/lib", &spec.state_directory)];
    let writable = own.iter().filter_map(|(base, name)| Some(format!("{base}/{}", name.as_ref()?))).collect();
    Order { sandbox: sandbox.clone(), writable, ..Order::default() }.wrap(spec, &muster.display().to_string())
}

/// Returns the command that runs `argv` with the user, environment and `/tmp` of a sandboxed task, without its restrictions.
#[must_use]
pub fn beside(argv: Vec<String>, muster: &Path) -> Vec<String> {
    let runner = [muster.display().to_string(), SUBCOMMAND.to_owned(), BESIDE.to_owned()];
    runner.into_iter().chain(argv).collect()
}

/// Executes the command in `arguments` as the environment orders. Returns only on failure, with an exit status.
#[must_use]
pub fn run(arguments: &[String]) -> u8 {
    let is_beside = arguments.first().is_some_and(|first| first == BESIDE);
    let json = std::env::var(ORDER).unwrap_or_default();
    let unreported = match serde_json::from_str::<Order>(&json) {
        Err(error) => Some(format!("cannot read the sandbox settings in {ORDER}: {error}")),
        Ok(mut order) => {
            let reporter = order.report.as_deref().and_then(report::Reporter::connect);
            if is_beside {
                order.sandbox =
                    SandboxSpec { private_tmp: order.sandbox.private_tmp, ..SandboxSpec::default() };
            }
            let Err(why) = execute(&order, arguments.get(1..).unwrap_or_default(), is_beside);
            let is_reported = reporter.is_some_and(|reporter| reporter.send(&why));
            (!is_reported).then_some(why)
        }
    };
    if let Some(why) = unreported {
        // A closed log leaves only the exit status.
        let _lost = writeln!(std::io::stderr(), "error: {}", muster_base::console::shown(&why));
    }
    u8::try_from(NOT_UP).unwrap_or(1)
}

/// Describes a failed step, given as a verb phrase.
fn cannot<E: Display>(step: impl Display) -> impl Fn(E) -> String {
    move |error| format!("cannot {step}: {error}")
}

fn execute(order: &Order, argv: &[String], is_beside: bool) -> Result<Infallible, String> {
    let sandbox = &order.sandbox;
    let environment = environment(order)?;
    let identity = Identity::find(&order.task)?;
    let filters = filters::compile(sandbox)?;
    redirect(&order.output)?;
    // Directly under the init, this is the mount namespace of the task, in which its checks run too.
    if sandbox.private_tmp && !is_beside && order.report.is_none() && getppid() == Pid::from_raw(1) {
        mounts::provide_scratch()?;
    }
    mounts::apply(sandbox, &order.writable)?;
    // A change of user clears it.
    let death_signal = prctl::get_pdeathsig().map_err(cannot("read the parent-death signal"))?;
    identity.assume(sandbox, order.task.low_ports)?;
    prctl::set_pdeathsig(death_signal).map_err(cannot("set the parent-death signal"))?;
    let directory = order.task.directory.as_deref().unwrap_or("/");
    std::env::set_current_dir(directory).map_err(cannot(format!("enter the directory {directory}")))?;
    let name = order.program.as_ref().or(argv.first()).ok_or("no program is given")?;
    let program = locate(name, environment.get("PATH").map_or("", String::as_str))?;
    if sandbox.no_new_privileges || (sandbox.protect_kernel_tunables && !nix::unistd::geteuid().is_root()) {
        prctl::set_no_new_privs().map_err(cannot("set no_new_privileges"))?;
    }
    filters::install(&filters)?;
    let error = replace_process(&program, argv, &environment, order.ignore_sigpipe);
    Err(cannot(format!("execute {name}"))(error))
}

/// The program's environment. Also creates the runtime and state directories.
fn environment(order: &Order) -> Result<BTreeMap<String, String>, String> {
    let inherited = std::env::vars()
        .filter(|(name, _)| (name.starts_with(OWN) && !name.starts_with(ORDER)) || name == NOTIFY_SOCKET);
    let passed =
        std::env::vars().filter_map(|(name, value)| Some((name.strip_prefix(PASSED)?.to_owned(), value)));
    let env = passed.chain(inherited).map(|(name, value)| (name, value.into())).collect();
    let all = within::environment(&TaskSpec { env, ..order.task.clone() }).map_err(|why| why.to_string())?;
    let kept = all.into_iter().filter(|(name, _)| !order.unset.contains(name));
    Ok(kept.map(|(name, value)| (name, value.as_str().to_owned())).collect())
}

fn redirect([output, error]: &[Option<String>; 2]) -> Result<(), String> {
    let open = |target: &String| {
        let (how, path) = target.split_once(':').unwrap_or(("file", target));
        let mut options = OpenOptions::new();
        options.create(true).write(true).append(how == "append").truncate(how == "truncate");
        options.open(path).map_err(cannot(format!("open {path} for output")))
    };
    let file = output.as_ref().map(open).transpose()?;
    if let Some(file) = &file {
        nix::unistd::dup2_stdout(file).map_err(cannot("redirect standard output"))?;
    }
    // The same file shares its offset.
    let file = if error == output { file } else { error.as_ref().map(open).transpose()? };
    file.map_or(Ok(()), |file| nix::unistd::dup2_stderr(file).map_err(cannot("redirect standard error")))
}

fn locate(name: &str, search: &str) -> Result<PathBuf, String> {
    if name.contains('/') {
        return Ok(name.into());
    }
    let is_program = |path: &PathBuf| {
        path.metadata().is_ok_and(|file| file.is_file() && file.permissions().mode() & 0o111 != 0)
    };
    let mut candidates =
        search.split(':').filter(|part| !part.is_empty()).map(|part| Path::new(part).join(name));
    candidates.find(is_program).ok_or_else(|| format!("cannot execute {name}: it is not in PATH"))
}

/// A Rust program ignores `SIGPIPE`. `execve` preserves that, and `Command` restores the default action.
#[expect(clippy::disallowed_methods, reason = "it starts no process, but replaces this one")]
fn replace_process(
    program: &Path,
    argv: &[String],
    environment: &BTreeMap<String, String>,
    ignore_sigpipe: bool,
) -> std::io::Error {
    let Some((name, arguments)) = argv.split_first() else { return Errno::EINVAL.into() };
    if !ignore_sigpipe {
        return std::process::Command::new(program)
            .arg0(name)
            .args(arguments)
            .env_clear()
            .envs(environment)
            .exec();
    }
    let attempt = || -> std::io::Result<Infallible> {
        let argv = argv.iter().map(|word| CString::new(word.as_str())).collect::<Result<Vec<_>, _>>()?;
        let variables = environment.iter().map(|(name, value)| CString::new(format!("{name}={value}")));
        let program = CString::new(program.as_os_str().as_encoded_bytes())?;
        Ok(nix::unistd::execve(&program, &argv, &variables.collect::<Result<Vec<_>, _>>()?)?)
    };
    let Err(error) = attempt();
    error
}
