//! Removes the files that an earlier run left in a directory, or changes their owner. Their owner could try to redirect
//! this to other files, so symbolic links are not followed and mounts below the directory are not touched.

use std::fs::{File, read_dir};
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::path::Path;

use nix::errno::Errno;
use nix::fcntl::{AtFlags, OFlag, OpenHow, ResolveFlag, openat2};
use nix::unistd::{Gid, Uid, UnlinkatFlags, fchownat, unlinkat};

/// Removes the contents of the directory `name` below `base`, as far as possible.
pub(super) fn remove(base: &str, name: &str) {
    let found = File::open(base).map(|base| open(&base, Path::new(name)));
    if let Ok(Ok(directory)) = found {
        empty(&directory);
    }
}

/// Changes the owner of everything in the directory `name` below `base`.
pub(super) fn hand_over(base: &str, name: &str, owner: (Uid, Gid)) -> std::io::Result<()> {
    // The directory itself may be a mount point.
    let flags = OFlag::O_DIRECTORY | OFlag::O_CLOEXEC | OFlag::O_NOFOLLOW;
    change_owner(&nix::fcntl::open(&Path::new(base).join(name), flags, nix::sys::stat::Mode::empty())?, owner)
}

fn change_owner(directory: &OwnedFd, (user, group): (Uid, Gid)) -> std::io::Result<()> {
    for entry in read_dir(format!("/proc/self/fd/{}", directory.as_raw_fd()))? {
        let name = entry?.file_name();
        match open(directory, Path::new(&name)) {
            Ok(below) => change_owner(&below, (user, group))?,
            Err(Errno::EXDEV) => continue,
            Err(_) => {}
        }
        fchownat(directory, name.as_os_str(), Some(user), Some(group), AtFlags::AT_SYMLINK_NOFOLLOW)?;
    }
    Ok(())
}

fn open(base: &impl AsFd, name: &Path) -> Result<OwnedFd, Errno> {
    let flags = OFlag::O_DIRECTORY | OFlag::O_CLOEXEC;
    let resolve =
        ResolveFlag::RESOLVE_BENEATH | ResolveFlag::RESOLVE_NO_SYMLINKS | ResolveFlag::RESOLVE_NO_XDEV;
    openat2(base, name, OpenHow::new().flags(flags).resolve(resolve))
}

fn empty(directory: &OwnedFd) {
    let entries = read_dir(format!("/proc/self/fd/{}", directory.as_raw_fd()));
    for entry in entries.into_iter().flatten().flatten() {
        let name = entry.file_name();
        let kind = match open(directory, Path::new(&name)) {
            Ok(below) => {
                empty(&below);
                UnlinkatFlags::RemoveDir
            }
            Err(_) => UnlinkatFlags::NoRemoveDir,
        };
        // An entry that is in use as a mount point stays.
        let _stays = unlinkat(directory, name.as_os_str(), kind);
    }
}

#[cfg(test)]
mod tests {
    use std::fs::{create_dir_all, write};
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn leftover_removal_stays_inside_its_directory() {
        let base = tempfile::tempdir().unwrap();
        let at = |path: &str| base.path().join(path);
        create_dir_all(at("run/app/a/b")).unwrap();
        create_dir_all(at("other")).unwrap();
        for path in ["run/app/pid", "run/app/a/b/c", "other/kept"] {
            write(at(path), "1").unwrap();
        }
        symlink(at("other"), at("run/app/link")).unwrap();
        symlink(at("other"), at("run/linked")).unwrap();
        let run = at("run").display().to_string();
        for name in ["app", "linked", "missing", "../other"] {
            remove(&run, name);
        }
        assert_eq!(at("run/app").read_dir().unwrap().count(), 0);
        assert!(at("other/kept").exists());
    }
}
