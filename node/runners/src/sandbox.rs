//! Runs a program in a sandbox. `muster run-sandboxed` starts as the guard's user, restricts itself, becomes the program's
//! user and executes the program. The process ID stays the same, so signals and exit statuses need no forwarding.
//!
//! The program's environment is passed under other names, because variables such as `LD_PRELOAD` must not affect the
//! runner while it is privileged.

mod filters;
mod groups;
pub(crate) mod identity;
pub(crate) mod mounts;
mod paths;
pub(crate) mod report;
mod users;

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::ffi::CString;
use std::fmt::Display;
use std::fs::OpenOptions;
use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use muster_core::spec::SandboxSpec;
use muster_core::spec::driver::NOT_UP;
use muster_guard::protocol::{EnvText, TaskSpec};
use muster_guard::within;
use nix::sys::prctl;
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
/// So do those that the guard adds.
const ADDED_BY_GUARD: [&str; 2] = ["NOTIFY_SOCKET", "TERM"];

/// How to run the program.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Order {
    pub sandbox: SandboxSpec,
    /// The user, group, directories, environment files and `low_ports`.
    pub task: TaskSpec,
    /// The program to execute, if it differs from the first argument.
    pub program: Option<String>,
    /// Whether the program starts in `/` if the sandbox hides its working directory.
    pub is_directory_optional: bool,
    /// Directories that stay writable.
    pub writable: Vec<String>,
    /// Supplementary groups, in addition to those of the user.
    pub groups: Vec<String>,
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
    let mode = arguments.first().map(String::as_str);
    if mode == Some(users::HELPER) {
        return users::help();
    }
    let unreported = match read_order(mode == Some(BESIDE)) {
        Err(why) => Some(why),
        Ok((order, reporter)) => {
            let Err(why) = execute(&order, arguments.get(1..).unwrap_or_default(), mode == Some(BESIDE));
            let is_reported = reporter.is_some_and(|reporter| reporter.send(&why));
            (!is_reported).then_some(why)
        }
    };
    if let Some(why) = unreported {
        log("error", &why);
    }
    u8::try_from(NOT_UP).unwrap_or(1)
}

fn read_order(is_beside: bool) -> Result<(Order, Option<report::Reporter>), String> {
    let json = std::env::var(ORDER).unwrap_or_default();
    let mut order: Order =
        serde_json::from_str(&json).map_err(cannot(format!("read the sandbox settings in {ORDER}")))?;
    if is_beside {
        order.sandbox = SandboxSpec { private_tmp: order.sandbox.private_tmp, ..SandboxSpec::default() };
    }
    // The unit's runner waits for this connection, so the program must not run without it.
    let reporter = order.report.as_deref().map(report::Reporter::connect).transpose();
    Ok((order, reporter.map_err(cannot("connect to the unit's runner"))?))
}

fn log(level: &str, text: &str) {
    // A closed log leaves only the exit status.
    let _lost = writeln!(std::io::stderr(), "{level}: {}", muster_base::console::shown(text));
}

/// Describes a failed step, given as a verb phrase.
fn cannot<E: Display>(step: impl Display) -> impl Fn(E) -> String {
    move |error| format!("cannot {step}: {error}")
}

/// The same for a step that only root can take.
fn needs_root<E: Display>(step: impl Display) -> impl Fn(E) -> String {
    move |error| {
        format!(
            "cannot {step}: {error}; this sandbox needs a guard that runs as root with the capabilities of \
             muster-guard.service (to run a unit without its sandbox, set sandbox = false)"
        )
    }
}

/// The order matters. Lookups and helper programs come first, because the mounts can hide or disable them. The mounts need
/// root. The directory and the program are found with the program's own permissions. The filters come last, because
/// they can forbid any of the other steps.
fn execute(order: &Order, argv: &[String], is_beside: bool) -> Result<Infallible, String> {
    let sandbox = &order.sandbox;
    let environment = environment(order)?;
    let identity = Identity::find(&order.task, &order.groups)?;
    let filters = filters::compile(sandbox)?;
    let users = sandbox.private_users.then(|| users::create(identity.ids())).transpose()?;
    redirect(&order.output)?;
    // For the task's command, this is the mount namespace of the task, in which its checks run too.
    if sandbox.private_tmp && !is_beside && order.report.is_none() && within::is_started_by_guard() {
        mounts::provide_scratch()?;
    }
    mounts::apply(sandbox, &order.writable)?;
    // A change of user clears it.
    let death_signal = prctl::get_pdeathsig().map_err(cannot("read the parent-death signal"))?;
    identity.assume(sandbox, order.task.low_ports, users)?;
    prctl::set_pdeathsig(death_signal).map_err(cannot("set the parent-death signal"))?;
    let directory = order.task.directory.as_deref().unwrap_or("/");
    let fall_back =
        |error| if order.is_directory_optional { std::env::set_current_dir("/") } else { Err(error) };
    std::env::set_current_dir(directory)
        .or_else(fall_back)
        .map_err(cannot(format!("enter the directory {directory}")))?;
    let name = order.program.as_ref().or(argv.first()).ok_or("no program is given")?;
    let program = locate(name, environment.get("PATH").map_or("", String::as_str))?;
    let step = format!("execute {name}");
    let program = CString::new(program.as_os_str().as_encoded_bytes()).map_err(cannot(&step))?;
    let argv = c_strings(argv.iter().cloned()).map_err(cannot(&step))?;
    let variables = environment.iter().map(|(name, value)| format!("{name}={value}"));
    let variables = c_strings(variables).map_err(cannot(&step))?;
    if !order.ignore_sigpipe {
        within::reset_signal_actions();
    }
    if sandbox.no_new_privileges || (sandbox.protect_kernel_tunables && !nix::unistd::geteuid().is_root()) {
        prctl::set_no_new_privs().map_err(cannot("set no_new_privileges"))?;
    }
    filters::install(&filters)?;
    nix::unistd::execve(&program, &argv, &variables)
        .map_err(|errno| cannot(&step)(std::io::Error::from(errno)))
}

fn c_strings(texts: impl Iterator<Item = String>) -> Result<Vec<CString>, std::ffi::NulError> {
    texts.map(CString::new).collect()
}

/// The program's environment. Also creates the runtime and state directories.
fn environment(order: &Order) -> Result<BTreeMap<String, String>, String> {
    let inherited = std::env::vars().filter(|(name, _)| {
        (name.starts_with(OWN) && !name.starts_with(ORDER)) || ADDED_BY_GUARD.contains(&name.as_str())
    });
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
