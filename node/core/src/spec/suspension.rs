//! Decides whether a service's tasks are suspended or killed when their lease expires (LEASES.md R29), and validates
//! `suspend_for`.

use std::time::Duration;

use super::duration::Time;
use super::mount::Device;
use super::validate::{SpecError, wrong};
use super::{Driver, Enforcement, ServiceSpec, TaskSpec};

/// The default of `suspend_for`.
pub const DEFAULT_SUSPEND_FOR: Duration = Duration::from_secs(60);
/// The upper limit of `suspend_for`.
pub const MAX_SUSPEND_FOR: Duration = Duration::from_secs(3600);

impl ServiceSpec {
    /// How long its lease-bound tasks may stay frozen without a lease. Zero if they are killed when the lease expires.
    #[must_use]
    pub fn suspension_limit(&self) -> Duration {
        if self.mode.needs_lease() && obstacle(self).is_none() {
            self.suspend_for_or_default()
        } else {
            Duration::ZERO
        }
    }

    pub(super) fn suspend_for_or_default(&self) -> Duration {
        self.suspend_for.unwrap_or(DEFAULT_SUSPEND_FOR)
    }
}

/// The first setting that implies state or work that freezing the tasks does not stop.
fn obstacle(spec: &ServiceSpec) -> Option<String> {
    let of_service = [
        ("it sets fence", spec.fence.is_some()),
        ("it sets fenced_by_operator", spec.fenced_by_operator),
        ("it sets enforcement = \"user\"", spec.enforcement == Enforcement::User),
    ];
    let of_task = |task: &TaskSpec| Some(format!("task {} {}", task.name, obstacle_of_task(task)?));
    let cause = of_service.into_iter().find_map(|(cause, applies)| applies.then(|| cause.to_owned()));
    cause.or_else(|| spec.tasks.iter().find_map(of_task))
}

fn obstacle_of_task(task: &TaskSpec) -> Option<&'static str> {
    // The guard relies on this: it does not stop a holder, nor the system calls of its users.
    if task.mounts.iter().any(|mount| !is_volume(&mount.device)) {
        return Some("has mounts other than replicated volumes");
    }
    match &task.driver {
        Driver::Exec(exec) => exec.clean_up.is_some().then_some("has a clean_up command"),
        Driver::Mount(held) => (!is_volume(&held.mount.device)).then_some("holds a file system"),
        Driver::Claim(_) => Some("is a claim"),
        Driver::Container(_) => {
            (task.enforcement() == Enforcement::User).then_some("sets pid_namespace = \"engine\"")
        }
        Driver::Ocf(ocf) => {
            (!ocf.is_contained()).then_some("has a resource agent that may do work outside its own processes")
        }
        Driver::Unit(_) | Driver::Vip(_) | Driver::Postgres(_) => None,
    }
}

/// A replicated volume is safe without a lease (VOLUMES.md V14).
fn is_volume(device: &Device) -> bool {
    matches!(device, Device::Volume(_))
}

pub(super) fn check(spec: &ServiceSpec) -> Result<(), SpecError> {
    let Some(limit) = spec.suspend_for else { return Ok(()) };
    if !spec.mode.needs_lease() {
        let problem = "applies only to exclusive and promotable services and to jobs";
        return Err(wrong("suspend_for", problem, "remove it"));
    }
    if limit > MAX_SUSPEND_FOR {
        let problem = format!("{} is longer than 1 hour", Time(limit));
        return Err(wrong("suspend_for", problem, "use \"0s\" to \"1h\""));
    }
    if limit.is_zero() {
        return Ok(());
    }

    match obstacle(spec) {
        Some(cause) => Err(wrong(
            "suspend_for",
            format!("the service cannot be suspended, because {cause}"),
            "remove suspend_for; the tasks are killed when the lease expires",
        )),
        None => Ok(()),
    }
}
