//! The `unit` driver: runs a systemd service unit from its unit file, without systemd.

use std::sync::LazyLock;

use super::{DriverTable, LOG_REFERENCE, NOT_UP, UNFIT};
use crate::spec::file::TaskEntry;
use crate::spec::file::read::{
    DEFAULT_HEALTH_FAILURES, DEFAULT_HEALTH_INTERVAL, DEFAULT_HEALTH_TIMEOUT, missing,
};
use crate::spec::file::table::table;
use crate::spec::validate::{MAX_DURATION, SpecError, wrong};
use crate::spec::{Check, Enforcement, HealthSpec, HostPath, Reload, delegate};

const ENDING: &str = ".service";
/// systemd's limit on the length of a unit name.
const MAX_NAME_BYTES: usize = 255;
/// The task signals when the unit has started, and applies the unit's own start timeout.
static IS_UP: HealthSpec = HealthSpec {
    check: Check::Notify,
    interval: DEFAULT_HEALTH_INTERVAL,
    timeout: DEFAULT_HEALTH_TIMEOUT,
    failures: DEFAULT_HEALTH_FAILURES,
    start_timeout: Some(MAX_DURATION),
    restart_after: None,
};
/// On this signal, the task runs `ExecReload`.
static RELOAD: LazyLock<Reload> = LazyLock::new(|| Reload::Signal("HUP".to_owned()));

/// The remedy for a unit whose work outlives its task.
pub const OUTLIVES_REMEDY: &str = "use a server that runs in user space, or an exec task with a clean_up command; or, if you \
                                   fence the host yourself, set fenced_by_operator = true";

/// The receiver of the work of a distribution's unit that does not run it in its own processes. Only the name is available here,
/// because the unit file is on the hosts.
fn delegate_of(name: &str) -> Option<&'static str> {
    let name = delegate::base_name(name).strip_suffix(ENDING)?;
    Some(match name.split_once('@').map_or(name, |(template, _)| template) {
        "nfs"
        | "nfs-server"
        | "nfs-kernel-server"
        | "nfsserver"
        | "nfsv4-server"
        | "ksmbd"
        | "target"
        | "rtslib-fb-targetctl"
        | "nvmet"
        | "scst"
        | "iscsi"
        | "open-iscsi"
        | "drbd"
        | "drbd-promote"
        | "drbd-lvchange"
        | "wg-quick"
        | "ipvsadm"
        | "keepalived"
        | "ldirectord" => delegate::KERNEL,
        "libvirt-guests" | "xendomains" => "a hypervisor",
        _ => return None,
    })
}

/// A unit that is installed on every eligible host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnitSpec {
    name: String,
    /// The unit must exist, and systemd must not run it.
    needs: [HostPath; 2],
    /// Whether the sandbox settings of the unit apply.
    pub sandbox: bool,
}

table!(
    /// The `unit` driver, which runs a systemd unit.
    UnitEntry, "unit" {
        /// The name of the unit, such as `redis-server.service`, or the path of a unit file. Required.
        name: Option<String>,
        /// Whether the sandbox settings of the unit apply. Default: true.
        sandbox: Option<bool>,
    }
);

impl UnitEntry {
    /// Converts the entry to a spec. `path` is its key path, for errors.
    pub(in crate::spec) fn read(self, path: &str) -> Result<UnitSpec, SpecError> {
        let name = self.name.ok_or_else(|| {
            missing(format!("{path}.name"), "add the name of a unit: name = \"redis-server.service\"")
        })?;
        let unit = UnitSpec::new(if name.contains('.') { name } else { name + ENDING });
        Ok(unit.with_sandbox(self.sandbox.unwrap_or(true)))
    }
}

impl UnitSpec {
    /// The unit of this name, or of the file with this path.
    #[must_use]
    pub fn new(name: String) -> Self {
        let needs = [HostPath::Unit(name.clone()), HostPath::FreeUnit(name.clone())];
        Self { name, needs, sandbox: true }
    }

    /// The same unit with or without its sandbox.
    #[must_use]
    pub fn with_sandbox(self, sandbox: bool) -> Self {
        Self { sandbox, ..self }
    }

    /// The unit's name with its suffix, or the path of its file.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }
}

impl DriverTable for UnitSpec {
    fn name(&self) -> &'static str {
        "unit"
    }

    fn enforcement(&self) -> Enforcement {
        Enforcement::Kernel
    }

    fn print(&self, task: &mut TaskEntry) {
        task.unit =
            Some(UnitEntry { name: Some(self.name.clone()), sandbox: (!self.sandbox).then_some(false) });
    }

    fn check(&self, at: &str) -> Result<(), SpecError> {
        let (folder, name) = self.name.rsplit_once('/').unwrap_or(("", &self.name));
        let is_legal = |c: char| c.is_ascii_alphanumeric() || ":-_.\\@".contains(c);
        let bare = name.strip_suffix(ENDING).unwrap_or_default();
        let is_path = self.name.starts_with('/') && !folder.contains('\0');
        if bare.is_empty()
            || bare.ends_with('@')
            || !name.chars().all(is_legal)
            || name.len() > MAX_NAME_BYTES
            || !(is_path || folder.is_empty())
        {
            return Err(wrong(
                format!("{at}.name"),
                format!("'{}' is not a service unit", self.name),
                "use the name that systemctl uses, such as \"redis-server.service\" or \
                 \"postgresql@15-main.service\", or the path of the unit file",
            ));
        }
        Ok(())
    }

    fn check_own_work(&self, at: &str) -> Result<(), SpecError> {
        let Some(to) = delegate_of(&self.name) else { return Ok(()) };
        Err(delegate::refusal(
            format!("{at}.name"),
            &format!("{} delegates its work to {to}", self.name),
            OUTLIVES_REMEDY,
        ))
    }

    fn needs(&self) -> &[HostPath] {
        &self.needs
    }

    fn own_check(&self) -> Option<&'static HealthSpec> {
        Some(&IS_UP)
    }

    fn reload(&self) -> Option<&Reload> {
        Some(&RELOAD)
    }

    fn meaning(&self, status: i32) -> Option<String> {
        let why = match status {
            UNFIT => "cannot run without systemd",
            NOT_UP => "did not start",
            _ => return None,
        };
        Some(format!("{} {why}; see {LOG_REFERENCE} for the reason", self.name))
    }
}
