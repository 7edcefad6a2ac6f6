//! The prerequisites of a start that the probe `start` tests. Unlike a [`HostPath`](super::HostPath), they are inferred from the
//! spec, so an unmet one never makes a host ineligible for a failover.

use std::collections::BTreeSet;
use std::fmt;
use std::path::Path;

use serde::{Deserialize, Serialize};

use super::driver::postgres::DEFAULT_USER;
use super::{Check, Driver, ExecSpec, PostgresSpec, SandboxSpec, ServiceSpec, TaskSpec};

/// The programs of PostgreSQL without which a standby can be neither started nor elected.
pub const POSTGRES_PROGRAMS: [&str; 4] = ["postgres", "pg_controldata", "pg_ctl", "pg_waldump"];
/// The parent of the resource agents' state directories.
pub const OCF_STATE: &str = "/run/resource-agents";

/// One prerequisite. Its text describes a host that does not meet it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Prerequisite {
    /// A user, by name or number.
    User(String),
    /// A group, by name or number.
    Group(String),
    /// A working directory or an environment file.
    Path(String),
    /// A runtime or state directory, which exists or can be created.
    Directory(String),
    /// A program and its interpreter.
    Program {
        /// An absolute path, or a name in the default `PATH`.
        name: String,
        /// Whether it runs with the default `PATH`, in which `env` then looks for the interpreter.
        has_default_path: bool,
        /// The user whose permissions are tested.
        user: Option<String>,
    },
    /// If this file exists, it can be executed. Its absence is reported as a missing path.
    Executable(String),
    /// If this resource agent uses the shell library of OCF, that library exists.
    OcfLibrary(String),
    /// The settings, user, group, paths and first `ExecStart` program of a unit. Its absence is reported as a missing path.
    Unit {
        /// The name of the unit, or its file.
        name: String,
        /// Whether no mount or other task can provide its files.
        is_self_contained: bool,
        /// Whether its sandbox settings apply.
        is_sandboxed: bool,
    },
    /// The device on which a virtual IP is held.
    Tun,
}

impl fmt::Display for Prerequisite {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::User(name) => write!(f, "user {name} does not exist; create it"),
            Self::Group(name) => write!(f, "group {name} does not exist; create it"),
            Self::Path(path) => write!(f, "{path} does not exist; create it"),
            Self::Directory(path) => write!(f, "{path} cannot be created; make its file system writable"),
            Self::Program { name, user: Some(user), .. } => write!(
                f,
                "{name} cannot be executed by {user}; check that it and its interpreter are installed and executable"
            ),
            Self::Program { name, .. } | Self::Executable(name) => {
                write!(
                    f,
                    "{name} cannot be executed; check that it and its interpreter are installed and executable"
                )
            }
            Self::OcfLibrary(agent) => {
                write!(f, "{agent} needs ocf-shellfuncs; install the package resource-agents")
            }
            Self::Unit { name, .. } => write!(
                f,
                "{name} cannot be started; check its program, user, group, directories and environment files, and that its \
                 settings are supported"
            ),
            Self::Tun => write!(f, "/dev/net/tun is not available; load the kernel module tun"),
        }
    }
}

/// Whether a program belongs to the operating system, so that no task is expected to provide it.
#[must_use]
pub fn is_system_program(name: &str) -> bool {
    !name.contains('/') || ["/usr/", "/bin/", "/sbin/"].iter().any(|directory| name.starts_with(directory))
}

/// Whether a program in this sandbox may find or execute files that it could not on the host.
#[must_use]
pub fn has_own_files(sandbox: &SandboxSpec) -> bool {
    !sandbox.bind_paths.is_empty()
        || !sandbox.bind_read_only_paths.is_empty()
        || !sandbox.exec_paths.is_empty()
}

/// The runtime and state directories that a start creates.
fn own_directories(exec: &ExecSpec) -> impl Iterator<Item = String> {
    let all = [("/run", &exec.runtime_directory), ("/var/lib", &exec.state_directory)];
    all.into_iter().filter_map(|(base, name)| Some(format!("{base}/{}", name.as_ref()?)))
}

impl ServiceSpec {
    /// The prerequisites that a host must meet before any task of the service has run there.
    #[must_use]
    pub fn prerequisites(&self) -> BTreeSet<Prerequisite> {
        let mut all = BTreeSet::new();
        // Another service or an earlier task may create files or mount them.
        let is_alone = self.placement.with.is_empty() && self.placement.after.is_empty();
        let mut is_first = true;
        for task in &self.tasks {
            let is_independent =
                is_alone && (is_first || task.after.as_ref().is_some_and(BTreeSet::is_empty));
            all.extend(self.prerequisites_of(task, is_independent));
            is_first &= task.driver.is_address();
        }
        all
    }

    fn prerequisites_of(&self, task: &TaskSpec, is_independent: bool) -> Vec<Prerequisite> {
        let programs =
            || task.driver.needs().iter().map(|need| need.path()).filter(|path| path.starts_with('/'));
        let executables = || programs().map(|path| Prerequisite::Executable(path.to_owned()));
        let mut all = match &task.driver {
            // It runs the agent's own program, and its service has the other prerequisites.
            Driver::Exec(exec) if exec.is_backup_job() => return Vec::new(),
            Driver::Exec(exec) => self.prerequisites_of_exec(task, exec, is_independent),
            Driver::Ocf(_) => {
                let libraries = programs().map(|path| Prerequisite::OcfLibrary(path.to_owned()));
                executables()
                    .chain(libraries)
                    .chain([Prerequisite::Directory(OCF_STATE.to_owned())])
                    .collect()
            }
            Driver::Claim(_) => executables().collect(),
            Driver::Postgres(postgres) => self.prerequisites_of_postgres(postgres, is_independent),
            Driver::Unit(unit) => {
                let provides_nothing = |task: &TaskSpec| task.mounts.is_empty() && task.files.is_empty();
                let is_self_contained = is_independent && self.tasks.iter().all(provides_nothing);
                vec![Prerequisite::Unit {
                    name: unit.name().to_owned(),
                    is_self_contained,
                    is_sandboxed: unit.sandbox,
                }]
            }
            Driver::Vip(_) => return vec![Prerequisite::Tun],
            Driver::Container(_) | Driver::Mount(_) => return Vec::new(),
        };
        for owner in task.files.iter().filter_map(|file| file.owner.as_deref()) {
            let mut names = owner.splitn(2, ':').map(str::to_owned);
            all.extend(names.next().map(Prerequisite::User));
            all.extend(names.next().map(Prerequisite::Group));
        }
        all
    }

    fn prerequisites_of_postgres(&self, postgres: &PostgresSpec, is_independent: bool) -> Vec<Prerequisite> {
        let user = postgres.user.as_deref().unwrap_or(DEFAULT_USER);
        let mut all = vec![Prerequisite::User(user.to_owned())];
        for program in POSTGRES_PROGRAMS {
            let name = format!("{}/{program}", postgres.programs.directory());
            if !self.provides(Path::new(&name)) && (is_independent || is_system_program(&name)) {
                let user = is_independent.then(|| user.to_owned());
                all.push(Prerequisite::Program { name, has_default_path: false, user });
            }
        }
        all
    }

    fn prerequisites_of_exec(
        &self,
        task: &TaskSpec,
        exec: &ExecSpec,
        is_independent: bool,
    ) -> Vec<Prerequisite> {
        let user = exec.user.clone().map(Prerequisite::User);
        let mut all: Vec<_> = user.into_iter().chain(exec.group.clone().map(Prerequisite::Group)).collect();
        let directories =
            own_directories(exec).filter(|path| is_independent && !self.may_mount(Path::new(path)));
        all.extend(directories.map(Prerequisite::Directory));
        if exec.sandbox.as_deref().is_some_and(has_own_files) {
            return all;
        }
        // An earlier task may change permissions, and a capability may override them.
        let has_capabilities = exec.sandbox.as_ref().is_some_and(|it| !it.ambient_capabilities.is_empty());
        let user = if is_independent && !has_capabilities { exec.user.clone() } else { None };
        let is_of_host = |path: &str| path.starts_with('/') && !self.provides(Path::new(path));
        let has_default_path =
            exec.env_files.is_empty() && !exec.env.contains_key("PATH") && !exec.secrets.contains_key("PATH");
        let check = task
            .check()
            .and_then(|health| if let Check::Exec(argv) = &health.check { argv.first() } else { None });
        for name in exec.command.first().into_iter().chain(check) {
            let is_located = if name.contains('/') { is_of_host(name) } else { has_default_path };
            if is_located && (is_independent || is_system_program(name)) {
                all.push(Prerequisite::Program { name: name.clone(), has_default_path, user: user.clone() });
            }
        }
        let paths =
            exec.directory.iter().chain(&exec.env_files).filter(|path| is_independent && is_of_host(path));
        all.extend(paths.cloned().map(Prerequisite::Path));
        all
    }

    /// Whether a path may appear only with an instance, or with a required path, which hosts report separately.
    fn provides(&self, path: &Path) -> bool {
        let is_written = |task: &TaskSpec| {
            task.files.iter().any(|file| Path::new(&file.path).starts_with(path))
                || task
                    .driver
                    .as_exec()
                    .into_iter()
                    .flat_map(own_directories)
                    .any(|own| path.starts_with(own))
        };
        self.may_mount(path) || self.tasks.iter().any(is_written)
    }

    /// Whether a path is below a mount of the service, or below a required path.
    fn may_mount(&self, path: &Path) -> bool {
        self.tasks.iter().any(|task| {
            task.mounts.iter().any(|mount| path.starts_with(&mount.path))
                || task.needs.iter().any(|need| path.starts_with(need.path()))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::{ServiceName, TaskName};
    use crate::spec::mount::Device;
    use crate::spec::{Mode, Mount, VipSpec};

    fn exec(program: &str) -> ExecSpec {
        ExecSpec { command: vec![program.to_owned()], ..ExecSpec::default() }
    }

    fn service(drivers: Vec<Driver>) -> ServiceSpec {
        let tasks = drivers.into_iter().map(|driver| TaskSpec::new(TaskName::new("task").unwrap(), driver));
        ServiceSpec::with_defaults(ServiceName::new("app").unwrap(), Mode::Exclusive, tasks.collect())
    }

    fn program(name: &str, has_default_path: bool, user: Option<&str>) -> Prerequisite {
        Prerequisite::Program { name: name.to_owned(), has_default_path, user: user.map(str::to_owned) }
    }

    #[test]
    fn a_later_task_needs_only_system_programs() {
        let vip = Driver::Vip(VipSpec::new([192, 0, 2, 1].into()));
        let programs = ["/opt/first", "/opt/second", "/usr/bin/third"].map(|name| Driver::Exec(exec(name)));
        let spec = service([vip].into_iter().chain(programs).collect());
        assert_eq!(
            spec.prerequisites(),
            BTreeSet::from([
                Prerequisite::Tun,
                program("/opt/first", true, None),
                program("/usr/bin/third", true, None)
            ])
        );
    }

    #[test]
    fn paths_that_the_service_provides_are_not_prerequisites() {
        let mut spec = service(vec![Driver::Exec(ExecSpec {
            user: Some("app".to_owned()),
            directory: Some("/var/lib/app/work".to_owned()),
            state_directory: Some("app".to_owned()),
            env_files: vec!["-/etc/optional".to_owned(), "/etc/app".to_owned()],
            ..exec("/srv/app/run")
        })]);
        let mut expected = BTreeSet::from([
            Prerequisite::User("app".to_owned()),
            Prerequisite::Path("/etc/app".to_owned()),
            Prerequisite::Directory("/var/lib/app".to_owned()),
        ]);
        let unmounted = spec.prerequisites();
        let (device, path) = (Device::new("/dev/sdb".to_owned()), "/srv/app".to_owned());
        spec.tasks[0].mounts.push(Mount {
            device,
            path,
            kind: "ext4".to_owned(),
            options: String::new(),
            is_local: false,
        });
        assert_eq!(spec.prerequisites(), expected);
        expected.insert(program("/srv/app/run", false, Some("app")));
        assert_eq!(unmounted, expected);
    }
}
