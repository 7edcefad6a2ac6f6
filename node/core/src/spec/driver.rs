//! Task drivers. Each driver's file here defines its table in service files: its type, how it is parsed, printed and validated,
//! and how its termination is enforced. Other code uses [`Driver`], which dispatches to a [`DriverTable`].

pub mod claim;
pub mod container;
pub mod exec;
pub mod mount;
pub mod ocf;
pub mod postgres;
pub mod sandbox;
pub mod unit;
pub mod vip;

use std::ops::Deref;
use std::time::Duration;

use super::file::TaskEntry;
use super::file::read::{DEFAULT_HEALTH_FAILURES, DEFAULT_HEALTH_INTERVAL, DEFAULT_HEALTH_TIMEOUT};
use super::validate::{SpecError, wrong};
use super::{Check, CleanUp, Enforcement, HealthSpec, HostPath, Mode, Reload, TaskSpec};
use crate::id::SecretName;
use claim::ClaimSpec;
use container::ContainerSpec;
use exec::ExecSpec;
use mount::HeldMount;
use ocf::OcfSpec;
use postgres::PostgresSpec;
use unit::UnitSpec;
use vip::VipSpec;

/// Exit status: the task's unit or resource agent cannot be used as configured.
pub const UNFIT: i32 = 240;
/// Exit status: the task did not start.
pub const NOT_UP: i32 = 241;
/// How the description of an exit status refers to the task's log. The host replaces everything from here on by the logged cause.
pub const LOG_REFERENCE: &str = "'musterctl service logs'";

/// The health check of tasks that signal their own readiness, after which later tasks may start.
static IS_READY: HealthSpec = HealthSpec {
    check: Check::Notify,
    interval: DEFAULT_HEALTH_INTERVAL,
    timeout: DEFAULT_HEALTH_TIMEOUT,
    failures: DEFAULT_HEALTH_FAILURES,
    start_timeout: None,
    restart_after: None,
};

/// The driver and its own settings.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(
    clippy::large_enum_variant,
    reason = "nearly all tasks are processes: a box would cost each of them"
)]
pub enum Driver {
    /// A process of the host.
    Exec(ExecSpec),
    /// A file system that is held for other tasks; never declared.
    Mount(HeldMount),
    /// An OCF resource agent.
    Ocf(OcfSpec),
    /// A systemd unit.
    Unit(UnitSpec),
    /// A container.
    Container(Box<ContainerSpec>),
    /// A virtual IP.
    Vip(VipSpec),
    /// A PostgreSQL server.
    Postgres(Box<PostgresSpec>),
    /// An address that an API points at the host.
    Claim(Box<ClaimSpec>),
}

/// The interface of all drivers. Optional capabilities have default implementations.
pub trait DriverTable {
    /// The driver's name in files.
    fn name(&self) -> &'static str;

    /// The strongest enforcement that this driver supports.
    fn enforcement(&self) -> Enforcement;

    /// Writes the driver's table into a task's entry in a service file, omitting defaults.
    fn print(&self, task: &mut TaskEntry);

    /// Validates the constraints that the types cannot express. `at` is the key path of the table.
    ///
    /// # Errors
    /// The first invalid setting.
    fn check(&self, at: &str) -> Result<(), SpecError>;

    /// Checks that the driver can be used in this task of a service with this mode.
    ///
    /// # Errors
    /// The reason why it cannot.
    fn check_use(&self, _at: &str, _task: &TaskSpec, _mode: Mode) -> Result<(), SpecError> {
        Ok(())
    }

    /// Rejects settings that are well-formed but can never work ([`lint`](super::lint)).
    ///
    /// # Errors
    /// The first such setting.
    fn lint_errors(&self, _at: &str) -> Result<(), SpecError> {
        Ok(())
    }

    /// A warning about a probable mistake.
    fn warning(&self, _at: &str) -> Option<String> {
        None
    }

    /// Checks that the task does not delegate work that would continue after the lease expires ([`delegate`](super::delegate)).
    ///
    /// # Errors
    /// Names the receiver of the work.
    fn check_own_work(&self, _at: &str) -> Result<(), SpecError> {
        Ok(())
    }

    /// A warning if [`Self::check_own_work`] accepts it, but its work is not known to stop with the task.
    fn own_work_warning(&self, _at: &str) -> Option<String> {
        None
    }

    /// The program that the task executes, if the operator specifies one.
    fn program(&self) -> Option<&str> {
        None
    }

    /// Explains an exit status that reports a failed start, if the task's program is Muster's own.
    fn meaning(&self, _status: i32) -> Option<String> {
        None
    }

    /// The driver's own requirements on each host, in addition to the task's.
    fn needs(&self) -> &[HostPath] {
        &[]
    }

    /// The default health check of its tasks.
    fn own_check(&self) -> Option<&'static HealthSpec> {
        None
    }

    /// The default interval and timeout of a command health check.
    fn command_check_time(&self) -> Duration {
        DEFAULT_HEALTH_INTERVAL
    }

    /// The secrets that it names, one for each use.
    fn secrets(&self) -> Vec<&SecretName> {
        Vec::new()
    }

    /// The command that undoes the task's changes to the kernel.
    fn clean_up(&self) -> Option<&CleanUp> {
        None
    }

    /// How the task is made to reload its configuration.
    fn reload(&self) -> Option<&Reload> {
        None
    }
}

impl Deref for Driver {
    type Target = dyn DriverTable;

    fn deref(&self) -> &Self::Target {
        match self {
            Self::Exec(exec) => exec,
            Self::Mount(mount) => mount,
            Self::Ocf(ocf) => ocf,
            Self::Unit(unit) => unit,
            Self::Container(container) => &**container,
            Self::Vip(vip) => vip,
            Self::Postgres(postgres) => &**postgres,
            Self::Claim(claim) => &**claim,
        }
    }
}

impl Driver {
    /// The names of all drivers in files.
    pub const NAMES: &'static [&'static str] =
        &["exec", "container", "ocf", "postgres", "unit", "vip", "claim"];

    /// Takes the driver's table out of a task's entry. `at` is the key path of that entry.
    pub(super) fn read(at: &str, task: &mut TaskEntry) -> Result<Self, SpecError> {
        let tables = [
            task.exec.take().map(|exec| exec.read(&format!("{at}.exec")).map(Self::Exec)),
            task.ocf.take().map(|ocf| ocf.read(&format!("{at}.ocf")).map(Self::Ocf)),
            task.unit.take().map(|unit| unit.read(&format!("{at}.unit")).map(Self::Unit)),
            task.container.take().map(|container| {
                container.read(&format!("{at}.container")).map(|spec| Self::Container(Box::new(spec)))
            }),
            task.vip.take().map(|vip| vip.read(&format!("{at}.vip")).map(Self::Vip)),
            task.postgres.take().map(|postgres| {
                postgres.read(&format!("{at}.postgres")).map(|spec| Self::Postgres(Box::new(spec)))
            }),
            task.claim
                .take()
                .map(|claim| claim.read(&format!("{at}.claim")).map(|spec| Self::Claim(Box::new(spec)))),
        ];
        let mut declared = tables.into_iter().flatten();
        match (declared.next(), declared.next()) {
            (Some(driver), None) => driver,
            (None, _) => Err(wrong(at, "is missing", "add a driver table, such as [service.task.exec]")),
            (Some(_), Some(_)) => {
                Err(wrong(at, "has more than one driver table", "use a separate task for each driver"))
            }
        }
    }

    /// Whether it only holds an address: a virtual IP or a claim.
    #[must_use]
    pub fn is_address(&self) -> bool {
        matches!(self, Self::Vip(_) | Self::Claim(_))
    }

    /// Its settings, if it is a process of the host.
    #[must_use]
    pub fn as_exec(&self) -> Option<&ExecSpec> {
        match self {
            Self::Exec(exec) => Some(exec),
            Self::Container(_)
            | Self::Mount(_)
            | Self::Ocf(_)
            | Self::Unit(_)
            | Self::Vip(_)
            | Self::Claim(_)
            | Self::Postgres(_) => None,
        }
    }

    /// Its settings, if it is a container.
    #[must_use]
    pub fn as_container(&self) -> Option<&ContainerSpec> {
        match self {
            Self::Container(container) => Some(container),
            Self::Exec(_)
            | Self::Mount(_)
            | Self::Ocf(_)
            | Self::Unit(_)
            | Self::Vip(_)
            | Self::Claim(_)
            | Self::Postgres(_) => None,
        }
    }

    /// Its settings, if it is a PostgreSQL server.
    #[must_use]
    pub fn as_postgres(&self) -> Option<&PostgresSpec> {
        if let Self::Postgres(postgres) = self { Some(postgres) } else { None }
    }

    /// Its settings, if it is a claim.
    #[must_use]
    pub fn as_claim(&self) -> Option<&ClaimSpec> {
        if let Self::Claim(claim) = self { Some(claim) } else { None }
    }

    /// The mutable settings, if it is a process of the host.
    pub fn as_exec_mut(&mut self) -> Option<&mut ExecSpec> {
        match self {
            Self::Exec(exec) => Some(exec),
            Self::Container(_)
            | Self::Mount(_)
            | Self::Ocf(_)
            | Self::Unit(_)
            | Self::Vip(_)
            | Self::Claim(_)
            | Self::Postgres(_) => None,
        }
    }
}
