//! What holds a file system for the other tasks of its instance: a process of Muster's own.

use std::path::Path;
use std::time::Duration;

use muster_core::spec::{HeldMount, TaskSpec};
use muster_guard::disk::LET_GO;
use muster_guard::protocol as guard;

use super::StartOrder;
use super::under_guard::environment;

/// So long is waited for a device to be free before that is told.
const FREE_WITHIN: Duration = Duration::from_secs(10);

/// What the guard is told to run; `muster`: this host's program.
pub(super) fn work(held: &HeldMount, order: &StartOrder, muster: &Path) -> guard::TaskSpec {
    let mount = &held.mount;
    let program = muster.display().to_string();
    let words = [program.as_str(), "hold-mount", mount.device.as_str(), &mount.path, "--type", &mount.kind];
    let mut argv: Vec<String> = words.map(str::to_owned).into();
    if !mount.options.is_empty() {
        // In one word: it may begin like an option itself.
        argv.push(format!("--options={}", mount.options));
    }
    if mount.is_shared() {
        argv.push("--shared".to_owned());
        argv.extend(held.is_fenced.then(|| "--fenced".to_owned()));
    }
    if !held.is_further && order.service.tasks.iter().any(TaskSpec::lends_mounts) {
        argv.push(format!("--way-to-host={}", way_to_host(order)));
    }
    // The kernel still writes when the last process has ended: until it is done another host must not begin.
    let clean_up =
        mount.has_block_device().then(|| clean_up(order, muster, "await-device", mount.device.as_str()));
    guard::TaskSpec {
        argv,
        env: environment(order, std::iter::empty()),
        release_signal: Some(LET_GO as i32),
        among_held: held.is_further,
        clean_up,
        ..guard::TaskSpec::default()
    }
}

/// Where the first holder of an instance leaves a link to the host's mount namespace.
pub(super) fn way_to_host(order: &StartOrder) -> String {
    format!("/run/muster-{}-{}.mounts", order.id.slot.service, order.id.slot.index)
}

/// A verb of Muster's own that ends the use of a file system.
pub(super) fn clean_up(order: &StartOrder, muster: &Path, verb: &str, path: &str) -> guard::CleanUp {
    guard::CleanUp {
        argv: vec![muster.display().to_string(), verb.to_owned(), path.to_owned()],
        env: environment(order, std::iter::empty()),
        timeout_ms: u64::try_from(FREE_WITHIN.as_millis()).unwrap_or(u64::MAX),
        ..guard::CleanUp::default()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use muster_core::id::{ServiceName, TaskName};
    use muster_core::spec::mount::{Device, with_holders};
    use muster_core::spec::{Driver, ExecSpec, Mode, Mount, ServiceSpec, TaskSpec};

    use crate::driver::under_guard::{HOLDS, needed_version};

    #[test]
    fn a_guard_that_can_not_hold_it_starts_neither_holder_nor_user() {
        let mount = Mount {
            device: Device::new("/dev/sdb1".to_owned()),
            path: "/srv/db".to_owned(),
            kind: "ext4".to_owned(),
            options: String::new(),
            is_local: false,
        };
        let exec = Driver::Exec(ExecSpec::default());
        let task = TaskSpec { mounts: vec![mount], ..TaskSpec::new(TaskName::new("db").unwrap(), exec) };
        let spec = ServiceSpec::with_defaults(ServiceName::new("db").unwrap(), Mode::Exclusive, vec![task]);
        let run = with_holders(&Arc::new(spec));
        assert_eq!(run.tasks.iter().map(needed_version).collect::<Vec<_>>(), [HOLDS, HOLDS]);
    }
}
