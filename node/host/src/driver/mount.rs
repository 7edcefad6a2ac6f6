//! The mount driver: a Muster process holds a file system for the other tasks of its instance.

use std::path::Path;
use std::time::Duration;

use muster_core::spec::mount::Device;
use muster_core::spec::{HeldMount, Mount, ServiceSpec, TaskSpec};
use muster_guard::disk::RELEASE_SIGNAL;
use muster_guard::protocol as guard;

use super::StartOrder;
use super::under_guard::environment;

/// How long to wait for a device to become free before reporting a failure.
const FREE_WITHIN: Duration = Duration::from_secs(10);

/// The task spec for the guard; `muster` is this host's program.
pub(super) fn work(held: &HeldMount, order: &StartOrder, muster: &Path) -> guard::TaskSpec {
    let mount = &held.mount;
    let (words, clean_up) = commands(mount, order, muster);
    let mut argv: Vec<String> = std::iter::once(muster.display().to_string()).chain(words).collect();
    if !mount.options.is_empty() {
        // A single argument, because the value may itself begin with a dash.
        argv.push(format!("--options={}", mount.options));
    }
    if mount.is_shared() {
        argv.push("--shared".to_owned());
        argv.extend(held.is_fenced.then(|| "--fenced".to_owned()));
    }
    if !held.is_further && order.service.tasks.iter().any(TaskSpec::lends_mounts) {
        argv.push(format!("--way-to-host={}", way_to_host(order)));
    }
    guard::TaskSpec {
        argv,
        env: environment(order, std::iter::empty()),
        release_signal: Some(RELEASE_SIGNAL as i32),
        among_held: held.is_further,
        clean_up,
        ..guard::TaskSpec::default()
    }
}

/// The subcommand that holds a mount, and its clean-up.
fn commands(mount: &Mount, order: &StartOrder, muster: &Path) -> (Vec<String>, Option<guard::CleanUp>) {
    let own = order.id.slot.service.as_str();
    let owned = |words: &[&str]| words.iter().map(|word| (*word).to_owned()).collect::<Vec<_>>();
    let hold =
        |id: &str| owned(&["volume", "hold", id, &mount.path, &format!("--generation={}", order.generation)]);
    let release = |verb, arguments: &[&str]| {
        let mut release = clean_up(order, muster, "volume", verb);
        release.argv.extend(owned(arguments));
        Some(release)
    };
    match &mount.device {
        Device::Volume(name) => {
            let owner = owner(&order.service, &mount.device).map(|owner| format!("--owner={owner}"));
            (hold(&format!("{own}/{name}")).into_iter().chain(owner).collect(), release("release", &[own]))
        }
        Device::Snapshot(id) => {
            let words = hold(&id.to_string()).into_iter().chain([format!("--snapshot-for={own}")]);
            (words.collect(), release("release-snapshots", &[id.service.as_str(), own]))
        }
        Device::OfHost(_) | Device::Other(_) => {
            let device = mount.device.as_str();
            // The kernel still writes after the last process has exited. Until it is done, no other host may mount the device.
            let clean_up = mount.has_block_device().then(|| clean_up(order, muster, "await-device", device));
            (owned(&["hold-mount", device, &mount.path, "--type", &mount.kind]), clean_up)
        }
    }
}

/// The user and group of the first task that mounts a volume and names one.
fn owner(service: &ServiceSpec, volume: &Device) -> Option<String> {
    let users = service.tasks.iter().filter(|task| task.mounts.iter().any(|mount| mount.device == *volume));
    users.filter_map(|task| task.driver.as_exec()).find_map(|exec| {
        let group = exec.group.as_ref().map(|group| format!(":{group}")).unwrap_or_default();
        Some(format!("{}{group}", exec.user.as_ref()?))
    })
}

/// The path at which the first holder of an instance creates a link to the host's mount namespace.
pub(super) fn way_to_host(order: &StartOrder) -> String {
    format!("/run/muster-{}-{}.mounts", order.id.slot.service, order.id.slot.index)
}

/// A clean-up that runs a `muster` subcommand to release a file system.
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

    use muster_core::id::{Generation, NodeName, ServiceName, SessionId, SlotId, TaskName};
    use muster_core::spec::mount::with_holders;
    use muster_core::spec::{Driver, ExecSpec, Mode};

    use super::*;
    use crate::driver::TaskId;

    /// A task with a shared device and a tmpfs, behind their holders.
    fn held(driver: Driver, fenced_by_operator: bool) -> Arc<ServiceSpec> {
        let mounts = [["/dev/sdb1", "/db", "ext4", ""], ["tmpfs", "/db/tmp", "tmpfs", "size=1m"]];
        let mounts = mounts.map(|words| {
            let [device, path, kind, options] = words.map(str::to_owned);
            Mount { device: Device::new(device), path, kind, options, is_local: false }
        });
        let task = TaskSpec { mounts: mounts.into(), ..TaskSpec::new(TaskName::new("db").unwrap(), driver) };
        let spec = ServiceSpec::with_defaults(ServiceName::new("db").unwrap(), Mode::Exclusive, vec![task]);
        with_holders(&Arc::new(ServiceSpec { fenced_by_operator, ..spec }))
    }

    fn holders(service: &Arc<ServiceSpec>) -> [guard::TaskSpec; 2] {
        [&service.tasks[0], &service.tasks[1]].map(|task| {
            let Driver::Mount(held) = &task.driver else { panic!("it is a holder") };
            let order = StartOrder {
                id: TaskId {
                    slot: SlotId { service: service.name.clone(), index: 0 },
                    task: task.name.clone(),
                },
                generation: Generation(9),
                token: Generation(9),
                session: SessionId(7),
                node: NodeName::new("n1").unwrap(),
                binding: guard::Binding::Exclusive,
                stop_on_quorum_loss: false,
                stop_timeout: Duration::ZERO,
                spec: task.clone(),
                service: Arc::clone(service),
                run: None,
                cluster: muster_core::id::ClusterId(1),
            };
            work(held, &order, Path::new("muster"))
        })
    }

    #[test]
    fn mount_holder_gets_a_release_signal_and_its_device_is_awaited() {
        let [disk, memory] = holders(&held(Driver::Exec(ExecSpec::default()), false));
        assert_eq!(disk.argv.join(" "), "muster hold-mount /dev/sdb1 /db --type ext4 --shared");
        assert_eq!(memory.argv.join(" "), "muster hold-mount tmpfs /db/tmp --type tmpfs --options=size=1m");
        assert_eq!(
            (disk.release_signal, disk.among_held, memory.among_held),
            (Some(RELEASE_SIGNAL as i32), false, true)
        );
        let after = disk.clean_up.unwrap();
        assert_eq!(after.argv, ["muster", "await-device", "/dev/sdb1"]);
        assert_eq!((after.timeout_ms, memory.clean_up), (10_000, None));
        assert!(disk.env.contains_key("MUSTER_NODE") && after.env == disk.env);
    }

    #[test]
    fn first_mount_holder_links_the_host_namespace_for_containers() {
        let [disk, memory] = holders(&held(Driver::Container(Box::default()), true));
        assert_eq!(disk.argv[6..], ["--shared", "--fenced", "--way-to-host=/run/muster-db-0.mounts"]);
        assert_eq!(memory.argv[6..], ["--options=size=1m"]);
    }
}
