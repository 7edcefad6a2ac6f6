//! Validates the mounts of a service.

use std::path::Path;

use super::{BIND, Device, GUARDED_TYPE, HOLDER, Mount, READ_ONLY, SYNC, TMPFS};
use crate::spec::validate::{MAX_PATH_BYTES, SpecError, wrong};
use crate::spec::{Enforcement, ServiceSpec, TaskSpec};

/// The maximum number of file systems in a service. Each is held by a separate process.
pub const MAX_MOUNTS: usize = 8;
/// Paths that must not be mounted over, because programs cannot run without them.
const NOT_COVERED: [&str; 4] = ["/", "/proc", "/sys", "/dev"];
/// Device tags that only `mount` and `/etc/fstab` understand.
const TAGS: [&str; 5] = ["UUID=", "LABEL=", "PARTUUID=", "PARTLABEL=", "ID="];

pub(in crate::spec) fn check(spec: &ServiceSpec) -> Result<(), SpecError> {
    let mut known: Vec<Mount> = Vec::new();
    for task in &spec.tasks {
        for mount in &task.mounts {
            let at = format!("task.{}.mounts", task.name);
            check_one(mount, &at)?;
            check_protection(mount, &at, spec)?;
            let mount = if task.lends_mounts() { mount.held(spec) } else { mount.clone() };
            if known.contains(&mount) {
                continue;
            }
            if let Some(other) = known.iter().find(|other| collide(other, &mount)) {
                let problem =
                    format!("{} is mounted with two different settings", shared_part(other, &mount));
                return Err(wrong(at, problem, "use the same settings in every task that mounts it"));
            }
            known.push(mount);
        }
    }
    if known.len() > MAX_MOUNTS {
        return Err(wrong("task", format!("has {} mounts", known.len()), "use at most 8 in a service"));
    }
    if known.is_empty() { Ok(()) } else { spec.tasks.iter().try_for_each(|task| check_task(task, &known)) }
}

fn collide(one: &Mount, other: &Mount) -> bool {
    one.path == other.path
        || (one.device == other.device && (one.has_block_device() || one.device.is_managed()))
}

fn shared_part<'a>(one: &'a Mount, other: &Mount) -> &'a str {
    if one.path == other.path && !(one.device.is_managed() && one.device == other.device) {
        &one.path
    } else {
        one.device.as_str()
    }
}

fn check_one(mount: &Mount, at: &str) -> Result<(), SpecError> {
    let path = mount.path.as_str();
    let device = mount.device.as_str();
    let is_plain = path.starts_with('/') && !path.split('/').any(|part| part == "." || part == "..");
    if !is_plain || path.ends_with('/') && path != "/" {
        let problem = format!("'{path}' is not a normalized absolute path");
        return Err(wrong(at, problem, "start it with /, without .. or a trailing /"));
    }
    if NOT_COVERED.contains(&path) {
        return Err(wrong(
            at,
            format!("'{path}' is a system directory that a mount must not hide"),
            "mount it elsewhere",
        ));
    }
    let texts = [path, device, &mount.options];
    if texts.iter().any(|text| text.len() > MAX_PATH_BYTES || text.contains('\0')) {
        return Err(wrong(
            at,
            "has a value that is longer than 1024 bytes or contains a NUL character",
            "use a shorter value",
        ));
    }
    if mount.device.is_managed() {
        let is_plain = mount.kind.is_empty() && !mount.is_local;
        let problem = "type and local do not apply to a volume or a snapshot";
        return if is_plain { Ok(()) } else { Err(wrong(at, problem, "remove them")) };
    }
    let is_type = |c: char| c.is_ascii_alphanumeric() || "._-".contains(c);
    if mount.kind.is_empty() || mount.kind == "auto" || !mount.kind.chars().all(is_type) {
        let problem = format!("'{}' is not a valid file system type", mount.kind);
        return Err(wrong(
            at,
            problem,
            "use the type that 'lsblk -f' shows, or \"nfs\", \"bind\" or \"tmpfs\"",
        ));
    }
    match &mount.device {
        Device::Other(tag) if tag.is_empty() || TAGS.iter().any(|known| tag.starts_with(known)) => {
            let problem = format!("'{tag}' is not a device path");
            Err(wrong(at, problem, "write its path, such as \"/dev/disk/by-uuid/...\""))
        }
        Device::Other(_) if mount.kind == BIND => {
            Err(wrong(at, format!("'{device}' is not an absolute directory path"), "start it with /"))
        }
        Device::OfHost(_) if mount.kind == TMPFS => {
            Err(wrong(at, "tmpfs is in memory and has no device", "remove device"))
        }
        Device::Other(_) | Device::OfHost(_) | Device::Volume(_) | Device::Snapshot(_) => Ok(()),
    }
}

/// Rejects mounts to which other hosts could write at the same time.
fn check_protection(mount: &Mount, at: &str, spec: &ServiceSpec) -> Result<(), SpecError> {
    let device = mount.device.as_str();
    if mount.is_shared() && !spec.mode.is_exclusive() {
        let problem = format!("{device} would be mounted by several hosts at once, which corrupts it");
        return Err(wrong(
            at,
            problem,
            "set local = true if each host has its own device, or use mode = \"exclusive\"",
        ));
    }
    if mount.is_shared() && mount.kind != GUARDED_TYPE && !spec.fenced_by_operator {
        let problem = format!(
            "nothing prevents another host from mounting {device}: {} has no multi-mount protection",
            mount.kind
        );
        let remedy = "use ext4 with mmp; set local = true if only one host can reach it, or fenced_by_operator = true \
            if your storage fences hosts that lost their lease";
        return Err(wrong(at, problem, remedy));
    }
    if mount.is_shared() && mount.has_option(READ_ONLY) && !spec.fenced_by_operator {
        let problem = format!("with 'ro' there is no check whether another host has {device} mounted");
        return Err(wrong(at, problem, "remove 'ro' from its options, and configure the tasks not to write"));
    }
    if mount.is_served() && spec.mode.is_exclusive() && !mount.has_option(SYNC) && !spec.fenced_by_operator {
        let problem = format!("a partitioned host may still flush writes of its stopped tasks to {device}");
        let remedy = "add 'sync' to its options, so that no writes are cached; or set fenced_by_operator = true if \
            the server fences hosts that lost their lease";
        return Err(wrong(at, problem, remedy));
    }
    if spec.mode.is_exclusive() && mount.enforcement() < spec.enforcement {
        let problem = format!(
            "{device} has enforcement \"{}\": a Muster process, not the kernel, stops writes to it",
            Enforcement::User.as_str()
        );
        return Err(wrong(at, problem, "to accept that for this service, set enforcement = \"user\""));
    }
    Ok(())
}

/// Rejects task settings that conflict with the holder tasks.
fn check_task(task: &TaskSpec, mounts: &[Mount]) -> Result<(), SpecError> {
    let number = task.name.as_str().strip_prefix(HOLDER);
    if number.is_some_and(|number| number.parse::<usize>().is_ok()) {
        let problem =
            format!("'{}' is reserved for the task that holds one of the service's mounts", task.name);
        return Err(wrong("task.name", problem, "use another name"));
    }
    let has_colon = |mount: &&Mount| mount.path.contains(':') && task.lends_mounts();
    if let Some(mount) = task.mounts.iter().find(has_colon) {
        let problem = format!("container engines treat the ':' in {} as a path separator", mount.path);
        return Err(wrong(format!("task.{}.mounts", task.name), problem, "mount it elsewhere"));
    }
    for volume in task.mounts.iter().filter(|mount| mount.device.is_managed() && task.lends_mounts()) {
        let needs_it = |other: &Mount| other.device.need().is_some_and(|need| volume.covers(need.path()));
        if task.mounts.iter().any(|other| other != volume && (other.path == volume.path || needs_it(other))) {
            let problem = format!("{} is used by two mounts of this container", volume.path);
            let remedy = "give each its own path; list a directory of a volume in the container's volumes";
            return Err(wrong(format!("task.{}.mounts", task.name), problem, remedy));
        }
    }
    let is_inside = |path: &str| mounts.iter().any(|mount| mount.covers(path));
    match task.needs.iter().find(|need| is_inside(need.path())) {
        Some(need) => Err(wrong(
            format!("task.{}", task.name),
            format!(
                "requires {}, which is on a mount of this service and so does not exist on the host",
                need.path()
            ),
            "remove it: tasks start only after their mounts are ready",
        )),
        None => Ok(()),
    }
}

/// Rejects container volumes that would write to the host's disk instead of a mount. Older versions accepted some of them, so
/// `apply` does not enforce this rule.
pub(in crate::spec) fn check_volumes(spec: &ServiceSpec) -> Result<(), SpecError> {
    for task in &spec.tasks {
        for volume in task.driver.as_container().into_iter().flat_map(|container| &container.volumes) {
            let mut mounts = spec.tasks.iter().flat_map(|task| &task.mounts);
            if let Some((mount, remedy)) =
                mounts.find_map(|mount| Some((mount, misses(spec, task, volume, mount)?)))
            {
                let problem = format!(
                    "'{volume}' refers to the host's own disk, not to the file system mounted at {}",
                    mount.path
                );
                return Err(wrong(format!("task.{}.container.volumes", task.name), problem, remedy));
            }
        }
    }
    Ok(())
}

/// The remedy, if a volume bypasses this mount.
fn misses(spec: &ServiceSpec, task: &TaskSpec, volume: &str, mount: &Mount) -> Option<&'static str> {
    let mut parts = volume.split(':');
    let source = parts.next()?;
    let target = Path::new(parts.next()?);
    let path = Path::new(&mount.path);
    if task.mounts.iter().any(|own| own.covers(source)) {
        None
    } else if !task.mounts.contains(mount) {
        mount.held(spec).covers(source).then_some("give this task the same mounts")
    } else if target == path {
        Some("remove the volume: the container already has the mount at that path")
    } else if mount.device.is_managed() {
        None
    } else {
        let is_above = path.starts_with(source) && target != Path::new(source);
        (is_above || Path::new(source).starts_with(path))
            .then_some("start the volume with the path of the mount")
    }
}
