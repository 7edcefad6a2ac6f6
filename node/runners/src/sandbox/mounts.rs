//! Sets up the mount namespace of a sandbox: first all mounts, then their flags.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File, OpenOptions, Permissions};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{DirBuilderExt, FileTypeExt, MetadataExt, OpenOptionsExt, PermissionsExt, symlink};
use std::path::{Path, PathBuf};

use muster_core::spec::SandboxSpec;
use muster_guard::mount_table::{self, Mount};
use nix::errno::Errno;
use nix::libc;
use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};
use nix::sys::stat::{Mode, SFlag, mknod, umask};

use super::paths::{self, Effect, Rule};
use super::{cannot, needs_root};

/// The mount point of a task's private files. It is empty on the host.
const SCRATCH: &str = "/run/muster-sandbox";
/// The file in it that replaces inaccessible files.
const INACCESSIBLE: &str = "inaccessible";
/// The entries of a private `/dev` that come from the host.
const DEVICES: [&str; 12] =
    ["null", "zero", "full", "random", "urandom", "tty", "ptmx", "pts", "shm", "mqueue", "hugepages", "log"];
const DEVICE_LINKS: [(&str, &str); 4] = [
    ("fd", "/proc/self/fd"),
    ("stdin", "/proc/self/fd/0"),
    ("stdout", "/proc/self/fd/1"),
    ("stderr", "/proc/self/fd/2"),
];
/// The options that a remount clears unless it repeats them.
const KEPT_OPTIONS: [(&str, MsFlags); 5] = [
    ("ro", MsFlags::MS_RDONLY),
    ("nosuid", MsFlags::MS_NOSUID),
    ("nodev", MsFlags::MS_NODEV),
    ("noexec", MsFlags::MS_NOEXEC),
    ("nosymfollow", MsFlags::from_bits_retain(256)),
];
const NONE: Option<&str> = None;

/// Gives this process a mount namespace that still receives the host's mounts.
pub(crate) fn enter_namespace() -> Result<(), String> {
    unshare(CloneFlags::CLONE_NEWNS)
        .and_then(|()| mount(NONE, "/", NONE, MsFlags::MS_REC | MsFlags::MS_SLAVE, NONE))
        .map_err(needs_root("create the mount namespace of the sandbox"))
}

/// Mounts the scratch file system in the current namespace, unless it is there. Sandboxes that are created from this
/// namespace share their temporary directories, which disappear with the task.
pub(crate) fn provide_scratch() -> Result<(), String> {
    let scratch = Path::new(SCRATCH);
    let provide = || -> io::Result<()> {
        DirBuilder::new().recursive(true).mode(0o700).create(scratch)?;
        if scratch.join(INACCESSIBLE).exists() {
            return Ok(());
        }
        tmpfs(scratch, MsFlags::MS_NODEV, "mode=700")?;
        for name in ["tmp", "var-tmp"] {
            fs::create_dir(scratch.join(name))?;
            fs::set_permissions(scratch.join(name), Permissions::from_mode(0o1777))?;
        }
        OpenOptions::new().write(true).create_new(true).mode(0o0).open(scratch.join(INACCESSIBLE)).map(drop)
    };
    provide().map_err(needs_root(format!("mount {SCRATCH} for the sandbox")))
}

/// Applies the settings that need namespaces, if there are any.
pub(super) fn apply(sandbox: &SandboxSpec, writable: &[String]) -> Result<(), String> {
    let rules = paths::rules(sandbox, writable);
    if rules.is_empty() {
        return Ok(());
    }
    enter_namespace()?;
    if sandbox.protect_hostname {
        unshare(CloneFlags::CLONE_NEWUTS).map_err(cannot("create the UTS namespace of the sandbox"))?;
    }
    if rules.iter().any(|rule| matches!(rule.effect, Effect::Inaccessible | Effect::Temporary(_))) {
        provide_scratch()?;
    }
    // A rule can hide the source of a later one.
    let sources = rules.iter().map(open_source).collect::<Result<Vec<_>, _>>()?;
    let mut applied = Vec::new();
    for (rule, source) in rules.into_iter().zip(sources) {
        // Only a missing path is skipped, never a failed mount.
        if rule.is_optional && rule.path.try_exists().is_ok_and(|exists| !exists) {
            continue;
        }
        make(&rule, source.as_ref())
            .map_err(cannot(format!("set up {} in the sandbox", rule.path.display())))?;
        applied.push(rule);
    }
    restrict(&applied)
}

fn open_path(path: &Path) -> io::Result<File> {
    OpenOptions::new().read(true).custom_flags(libc::O_PATH).open(path)
}

fn open_source(rule: &Rule) -> Result<Option<File>, String> {
    let path = match &rule.effect {
        Effect::Bind { source, .. } => source.clone(),
        Effect::Temporary(name) => Path::new(SCRATCH).join(name),
        Effect::Inaccessible => Path::new(SCRATCH).join(INACCESSIBLE),
        _ => return Ok(None),
    };
    open_path(&path).map(Some).map_err(cannot(format!("bind {} into the sandbox", path.display())))
}

fn tmpfs(target: &Path, flags: MsFlags, options: &str) -> io::Result<()> {
    Ok(mount(Some("tmpfs"), target, Some("tmpfs"), flags | MsFlags::MS_NOSUID, Some(options))?)
}

/// Creates the target if it is missing.
fn bind(source: &File, target: &Path, flags: MsFlags) -> io::Result<()> {
    if !target.exists() {
        let is_directory = source.metadata()?.is_dir();
        let directory = if is_directory { target } else { target.parent().unwrap_or(target) };
        // The program's umask must not keep it from reaching the target.
        let own = umask(Mode::from_bits_truncate(0o022));
        let created = fs::create_dir_all(directory);
        umask(own);
        created?;
        if !is_directory {
            File::create_new(target)?;
        }
    }
    let source = format!("/proc/self/fd/{}", source.as_raw_fd());
    Ok(mount(Some(source.as_str()), target, NONE, MsFlags::MS_BIND | flags, NONE)?)
}

fn remount(point: &Path, flags: MsFlags) -> nix::Result<()> {
    mount(NONE, point, NONE, MsFlags::MS_BIND | MsFlags::MS_REMOUNT | flags, NONE)
}

fn make(rule: &Rule, source: Option<&File>) -> io::Result<()> {
    let path = rule.path.as_path();
    let sealed = MsFlags::MS_RDONLY | MsFlags::MS_NOSUID | MsFlags::MS_NODEV | MsFlags::MS_NOEXEC;
    match (&rule.effect, source) {
        (Effect::Bind { is_recursive, .. }, Some(source)) => {
            bind(source, path, if *is_recursive { MsFlags::MS_REC } else { MsFlags::empty() })
        }
        (Effect::Inaccessible, _) if path.metadata()?.is_dir() => tmpfs(path, sealed, "mode=000"),
        (Effect::Inaccessible, Some(source)) => {
            bind(source, path, MsFlags::empty())?;
            Ok(remount(path, sealed)?)
        }
        (Effect::Temporary(_), Some(source)) => bind(source, path, MsFlags::empty()),
        (Effect::Empty, _) => tmpfs(path, MsFlags::MS_NODEV, "mode=755"),
        (Effect::Devices, _) => private_devices(path),
        (Effect::Processes(options), _) => {
            Ok(mount(Some("proc"), path, Some("proc"), sealed - MsFlags::MS_RDONLY, Some(options.as_str()))?)
        }
        _ if path == Path::new("/") => Ok(()),
        // Only a mount point can have flags of its own.
        _ => Ok(mount(Some(path), path, NONE, MsFlags::MS_BIND | MsFlags::MS_REC, NONE)?),
    }
}

fn private_devices(dev: &Path) -> io::Result<()> {
    let entries =
        DEVICES.map(|name| (dev.join(name), fs::read_link(dev.join(name)), open_path(&dev.join(name))));
    tmpfs(dev, MsFlags::MS_NOEXEC, "mode=755")?;
    for (path, link, source) in entries {
        match (link, source) {
            (Ok(target), _) => symlink(target, path)?,
            (_, Ok(source)) => copy_device(&source, &path)?,
            (_, Err(error)) if error.kind() == io::ErrorKind::NotFound => {}
            (_, Err(error)) => return Err(error),
        }
    }
    DEVICE_LINKS.iter().try_for_each(|(name, target)| symlink(target, dev.join(name)))
}

/// A bind mount is the second choice for a device: it shares its permissions with the host, and the kernel finds no
/// pseudo-terminals through one of `/dev/ptmx`.
fn copy_device(source: &File, target: &Path) -> io::Result<()> {
    let file = source.metadata()?;
    if file.file_type().is_char_device() && mknod(target, SFlag::S_IFCHR, Mode::empty(), file.rdev()).is_ok()
    {
        std::os::unix::fs::chown(target, Some(file.uid()), Some(file.gid()))?;
        return fs::set_permissions(target, file.permissions());
    }
    bind(source, target, MsFlags::MS_REC)
}

/// Makes every mount read-only or not executable for which the rules say so.
fn restrict(rules: &[Rule]) -> Result<(), String> {
    let table = mount_table::read().map_err(cannot("list the mounts of the sandbox"))?;
    // Of several mounts at one path, the last is on top.
    let mounts: BTreeMap<PathBuf, MsFlags> = table.into_iter().filter_map(point_and_flags).collect();
    for (point, flags) in mounts {
        let is_dev = rules.iter().any(|rule| rule.effect == Effect::Devices && rule.path == point);
        let mut wanted = flags;
        if is_dev || paths::applies(rules, &point, &Effect::ReadOnly, &Effect::Writable) {
            wanted |= MsFlags::MS_RDONLY;
        }
        if paths::applies(rules, &point, &Effect::NoExec, &Effect::Exec) {
            wanted |= MsFlags::MS_NOEXEC;
        }
        let has_rule = rules.iter().any(|rule| rule.path == point);
        match if wanted == flags { Ok(()) } else { remount(&point, wanted) } {
            Ok(()) => {}
            // It is covered by another mount, or belongs to a user's FUSE daemon.
            Err(Errno::ENOENT | Errno::ENOTDIR | Errno::EINVAL | Errno::EACCES) if !has_rule => {}
            Err(errno) => return Err(cannot(format!("restrict {} in the sandbox", point.display()))(errno)),
        }
    }
    Ok(())
}

/// An automount point is skipped, because a remount would trigger it.
fn point_and_flags(mount: Mount) -> Option<(PathBuf, MsFlags)> {
    let kept = KEPT_OPTIONS.into_iter().filter(|(name, _)| mount.has_option(name));
    let flags: MsFlags = kept.map(|(_, flag)| flag).collect();
    (mount.kind != "autofs").then_some((mount.point, flags))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mount_keeps_its_path_and_restrictions() {
        let parse_mount = |line: &[u8]| point_and_flags(mount_table::parse(line).remove(0));
        let line = br"36 35 98:0 / /mnt/a\040b rw,nosuid,noatime master:1 - ext4 /dev/a ro";
        assert_eq!(parse_mount(line), Some(("/mnt/a b".into(), MsFlags::MS_NOSUID)));
        assert_eq!(parse_mount(b"36 35 0:9 / /net rw - autofs systemd-1 rw"), None);
    }
}
