//! Sets up the execution environment that a unit specifies for its commands.

use std::collections::BTreeMap;
use std::io;
use std::os::fd::BorrowedFd;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use muster_core::spec::SandboxSpec;
use muster_guard::protocol::{EnvText, Refusal, TaskSpec};
use muster_guard::within::{self, Step};
use muster_unit_ocf::unit::RunPlan;
use muster_unit_ocf::unit::run_plan::{Limit, Line};
use nix::errno::Errno;
use nix::sys::resource::{RLIM_INFINITY, Resource, getrlimit, setrlimit};
use nix::unistd::{Gid, Pid, Uid};

use super::{leftovers, patterns};
use crate::reload_socket;
use crate::sandbox::identity::Identity;
use crate::sandbox::{Order, mounts, report};

const SOCKET: &str = "NOTIFY_SOCKET";
/// The variables from the guard that are passed on: `PATH`, `LANG`, and those with the prefix `MUSTERS`.
const HANDED_ON: [&str; 2] = ["PATH", "LANG"];
const MUSTERS: &str = "MUSTER_";
/// This program, even if its file has been replaced by an upgrade.
const OWN_PROGRAM: &str = "/proc/self/exe";

pub(crate) struct ProcessEnvironment {
    of_program: TaskSpec,
    order: Order,
    nice: i32,
    oom_score_adj: i32,
}

impl ProcessEnvironment {
    /// Prepares for the first command: creates directories, and sets the limits, which all commands inherit from this process.
    /// `socket` is their notification socket.
    pub fn make(work: &RunPlan, socket: &str) -> Result<Self, String> {
        let is_handed_on =
            |(name, _): &(String, String)| HANDED_ON.contains(&name.as_str()) || name.starts_with(MUSTERS);
        let mut env: BTreeMap<String, EnvText> =
            std::env::vars().filter(is_handed_on).map(|(name, value)| (name, value.into())).collect();
        env.remove(reload_socket::VARIABLE);
        env.remove(crate::unit::WITHOUT_SANDBOX);
        env.extend(work.notifies.then(|| (SOCKET.to_owned(), socket.into())));
        env.extend(work.pid_file.as_deref().map(|path| ("PIDFILE".to_owned(), path.into())));
        let mut random = [0; 16];
        getrandom::fill(&mut random).map_err(|error| format!("create INVOCATION_ID: {error}"))?;
        env.insert("INVOCATION_ID".to_owned(), format!("{:032x}", u128::from_ne_bytes(random)).into());
        env.extend(work.env.iter().map(|(name, value)| (name.clone(), value.as_str().into())));
        let mut of_program = TaskSpec {
            user: work.user.clone(),
            group: work.group.clone(),
            env,
            env_files: work.env_files.clone(),
            umask: Some(work.umask),
            low_ports: work.low_ports && work.user.is_some(),
            ..TaskSpec::default()
        };
        for (variable, paths) in directories(work, &of_program)? {
            of_program.env.insert(variable.to_owned(), paths.into());
        }
        work.limits.iter().try_for_each(limit).map_err(|error| format!("set the limits: {error}"))?;
        if work.sandbox.private_tmp {
            // All commands of the unit share it.
            mounts::enter_namespace().and_then(|()| mounts::provide_scratch())?;
        }
        let own = work.directories.iter().filter(|directory| directory.variable != "CONFIGURATION_DIRECTORY");
        let order = Order {
            sandbox: work.sandbox.clone(),
            writable: own.map(|directory| format!("{}/{}", directory.base, directory.name)).collect(),
            groups: work.supplementary_groups.clone(),
            unset: work.unset_env.clone(),
            ignore_sigpipe: work.ignore_sigpipe,
            output: work.output.clone(),
            is_directory_optional: work.directory.as_ref().is_some_and(|path| path.starts_with('-')),
            ..Order::default()
        };
        let mut made = Self { of_program, order, nice: work.nice, oom_score_adj: work.oom_score_adjust };
        made.of_program.directory = made.directory(work).map_err(|refusal| refusal.to_string())?;
        Ok(made)
    }

    /// A directory with the prefix `-` may be missing; `~` is the user's home.
    fn directory(&self, work: &RunPlan) -> Result<Option<String>, Refusal> {
        let Some(path) = &work.directory else { return Ok(None) };
        let (path, may_be_missing) =
            path.strip_prefix('-').map_or((path.as_str(), false), |path| (path, true));
        let path = if path == "~" {
            let home = within::environment(&TaskSpec { env_files: Vec::new(), ..self.of_program.clone() })?
                .remove("HOME");
            home.map_or_else(|| "/".to_owned(), |home| home.as_str().to_owned())
        } else {
            path.to_owned()
        };
        Ok(Some(path).filter(|path| !may_be_missing || Path::new(path).is_dir()))
    }

    /// Sets a variable for the commands that are started from now on.
    pub fn set(&mut self, name: &str, value: &str) {
        self.of_program.env.insert(name.to_owned(), value.into());
    }

    /// Starts a command. Environment files are read again each time, because one command may write them for the next.
    pub fn start(&self, line: &Line, main: Option<Pid>, output: BorrowedFd<'_>) -> Result<Pid, String> {
        let mut spec = self.of_program.clone();
        let files: Vec<String> = spec.env_files.drain(..).flat_map(|path| patterns::expand(&path)).collect();
        let from_files = within::unit_variables(&files)
            .map_err(|(path, error)| format!("cannot read the EnvironmentFile {path}: {error}"))?;
        let from_files = from_files.into_iter().filter(|(name, _)| !name.starts_with(MUSTERS));
        spec.env.extend(from_files.map(|(name, value)| (name, value.into())));
        spec.env = within::environment(&spec).map_err(|refusal| refusal.to_string())?;
        self.order.unset.iter().for_each(|name| drop(spec.env.remove(name)));
        spec.env.extend(main.map(|pid| ("MAINPID".to_owned(), pid.to_string().into())));
        let env = spec.env.iter().map(|(name, value)| (name.clone(), value.as_str().to_owned())).collect();
        spec.argv = line.arguments(&env);
        let listener = report::Listener::bind().map_err(|error| format!("cannot bind a socket: {error}"))?;
        let program = Some(line.program.clone());
        let report = Some(listener.name.clone());
        let mut order = Order { program, report, ..self.order.clone() };
        if line.as_root {
            spec.user = None;
            spec.group = None;
            spec.low_ports = false;
            order.groups.clear();
        }
        if line.is_unconfined {
            order.sandbox = SandboxSpec::default();
        }
        let spec = order.wrap(spec, "muster").map_err(|error| error.to_string())?;
        let step = Step {
            program: OWN_PROGRAM.to_owned(),
            spec,
            nice: self.nice,
            oom_score_adj: self.oom_score_adj,
        };
        let pid = step.start_into(output).map_err(|refusal| refusal.to_string())?;
        listener.failure_of(pid).map_err(|error| error.to_string())?.map_or(Ok(pid), Err)
    }
}

/// Creates the unit's directories, and returns the variables that name them.
fn directories(work: &RunPlan, spec: &TaskSpec) -> Result<BTreeMap<&'static str, String>, String> {
    let mut all: BTreeMap<&str, String> = BTreeMap::new();
    work.directories
        .iter()
        .filter(|directory| !directory.outlasts)
        .for_each(|directory| leftovers::remove(directory.base, &directory.name));
    for directory in &work.directories {
        // The unit's user may read its configuration, but not change it.
        let roots = TaskSpec::default();
        let owner = if directory.variable == "CONFIGURATION_DIRECTORY" { &roots } else { spec };
        let base = directory.base;
        let name = directory.name.as_str();
        // The directory's own owner changes last, so that an interrupted change is repeated.
        if let Ok(now) = Path::new(base).join(name).metadata()
            && let Some(ids) = Identity::find(owner, &[])?.ids()
            && ids != (Uid::from_raw(now.uid()), Gid::from_raw(now.gid()))
        {
            leftovers::hand_over(base, name, ids)
                .map_err(|error| format!("cannot change the owner of the files in {base}/{name}: {error}"))?;
        }
        let path = within::own_directory(base, name, directory.mode, owner).map_err(|why| why.to_string())?;
        let paths = all.entry(directory.variable).or_default();
        if !paths.is_empty() {
            paths.push(':');
        }
        paths.push_str(&path.display().to_string());
    }
    Ok(all)
}

/// A limit that the host does not allow is clamped to the host's maximum, as in systemd.
fn limit(limit: &Limit) -> io::Result<()> {
    let resource = match limit.key {
        "LimitNOFILE" => Resource::RLIMIT_NOFILE,
        "LimitNPROC" => Resource::RLIMIT_NPROC,
        "LimitCORE" => Resource::RLIMIT_CORE,
        "LimitMEMLOCK" => Resource::RLIMIT_MEMLOCK,
        "LimitAS" => Resource::RLIMIT_AS,
        "LimitFSIZE" => Resource::RLIMIT_FSIZE,
        "LimitSTACK" => Resource::RLIMIT_STACK,
        "LimitDATA" => Resource::RLIMIT_DATA,
        "LimitNICE" => Resource::RLIMIT_NICE,
        "LimitRTPRIO" => Resource::RLIMIT_RTPRIO,
        "LimitSIGPENDING" => Resource::RLIMIT_SIGPENDING,
        _ => return Ok(()),
    };
    let soft = limit.soft.unwrap_or(RLIM_INFINITY);
    let hard = limit.hard.unwrap_or(RLIM_INFINITY);
    match setrlimit(resource, soft, hard) {
        Err(Errno::EPERM) => {
            let (_, most) = getrlimit(resource)?;
            Ok(setrlimit(resource, soft.min(most), hard.min(most))?)
        }
        outcome => Ok(outcome?),
    }
}
