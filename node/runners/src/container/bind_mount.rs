//! Passes an instance's mounts to its container. Only the instance sees these mounts, and an engine can use only mounts
//! that the host sees, so they are temporarily bind-mounted on the host, in a directory owned by root, until the
//! container has them (decision 35).
//!
//! The directories are then removed, not just unmounted. That also removes every copy that another mount namespace
//! received in the meantime, which would keep the device in use.

use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use nix::mount::{MntFlags, umount2};
use nix::sched::{CloneFlags, setns};
use rustix::fs::{CWD, Mode, OFlags, mkdirat, openat};
use rustix::io::Errno;
use rustix::mount::{MoveMountFlags, OpenTreeFlags, move_mount, open_tree};
use serde::{Deserialize, Serialize};

use super::populate::Volumes;

/// The temporary bind mounts on the host for one container.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TemporaryBindMount {
    /// The path of the host's mount namespace, through the instance's first holder.
    pub host: PathBuf,
    /// The host directory that contains them, each named by its number.
    pub folder: PathBuf,
    /// Each is a mount point and a directory on it.
    pub parts: Vec<(String, String)>,
    /// The parts on replicated volumes that the container may write to: the index of each, and its path in the container.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub volumes: Vec<(usize, String)>,
}

/// The parts as detached mounts.
pub(super) struct Taken(TemporaryBindMount, Vec<OwnedFd>);

/// The parts stay mounted on the host until this is dropped.
pub(super) struct Lent(PathBuf);

impl TemporaryBindMount {
    /// Adds a part, and returns the path at which an engine will find it.
    pub fn add(&mut self, mount: &str, below: &str) -> String {
        self.parts.push((mount.to_owned(), below.to_owned()));
        format!("{}/{}", self.folder.display(), self.parts.len())
    }

    /// Opens the directories of `volumes`.
    pub(super) fn open_volumes(&self) -> io::Result<Volumes> {
        let parts = self.volumes.iter().filter_map(|(index, path)| Some((self.parts.get(*index)?, path)));
        let opened =
            parts.map(|((mount, below), path)| Ok((directory(Path::new(mount), below)?, path.clone())));
        Ok(Volumes { host: self.host.clone(), directories: opened.collect::<io::Result<_>>()? })
    }

    pub(super) fn take(self) -> io::Result<Taken> {
        let flags = OpenTreeFlags::OPEN_TREE_CLONE
            | OpenTreeFlags::OPEN_TREE_CLOEXEC
            | OpenTreeFlags::AT_EMPTY_PATH
            | OpenTreeFlags::AT_RECURSIVE;
        let copy = |(mount, below): &(String, String)| {
            let copied =
                directory(Path::new(mount), below).and_then(|found| Ok(open_tree(found, "", flags)?));
            copied.map_err(|error| io::Error::new(error.kind(), format!("{mount}{below}: {error}")))
        };
        let trees = self.parts.iter().map(copy).collect::<io::Result<_>>()?;
        Ok(Taken(self, trees))
    }
}

/// Creates missing directories, as needed on a new disk. Symlinks on the mount are not followed: a container may have created one
/// to reach the host's files at its next start.
fn directory(mount: &Path, below: &str) -> io::Result<OwnedFd> {
    let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
    let mut names = below.split('/').filter(|name| !name.is_empty());
    let root = openat(CWD, mount, flags, Mode::empty())?;
    names.try_fold(root, |above, name| match mkdirat(&above, name, Mode::from(0o755)) {
        Ok(()) | Err(Errno::EXIST) => Ok(openat(above, name, flags | OFlags::NOFOLLOW, Mode::empty())?),
        Err(errno) => Err(errno.into()),
    })
}

impl Taken {
    /// Needs the host's `/proc` and a single-threaded process. After an error, the process may be left in the host's mount
    /// namespace.
    pub(super) fn lend(self) -> io::Result<Lent> {
        let Self(TemporaryBindMount { host, folder, .. }, trees) = self;
        let own = File::open("/proc/self/ns/mnt")?;
        setns(File::open(host)?, CloneFlags::CLONE_NEWNS)?;
        take_back(&folder)?;
        DirBuilder::new().mode(0o700).create(&folder)?;
        let lent = Lent(folder);
        for (number, tree) in (1_u32..).zip(trees) {
            let place = lent.0.join(number.to_string());
            fs::create_dir(&place)?;
            move_mount(tree, "", CWD, &place, MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH)?;
        }
        setns(own, CloneFlags::CLONE_NEWNS)?;
        Ok(lent)
    }
}

impl Drop for Lent {
    fn drop(&mut self) {
        // A file blocks the path, because for 'docker cp' Docker would recreate the folders and copy into them. If this fails,
        // the task's clean-up retries.
        let _left = take_back(&self.0).and_then(|()| File::create_new(&self.0));
    }
}

/// Removes the temporary bind mounts in this folder from the host. The contents of those file systems are not touched.
///
/// # Errors
/// If one cannot be removed.
pub fn take_back(folder: &Path) -> io::Result<()> {
    let places = match fs::read_dir(folder) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(error) if error.kind() == io::ErrorKind::NotADirectory => return fs::remove_file(folder),
        places => places?,
    };
    for place in places {
        let place = place?.path();
        // It may be mounted in other namespaces only.
        let _not_here = umount2(&place, MntFlags::MNT_DETACH | MntFlags::UMOUNT_NOFOLLOW);
        fs::remove_dir(place)?;
    }
    fs::remove_dir(folder)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn symlinks_cannot_escape_a_mount() {
        let mount = tempfile::tempdir().unwrap();
        fs::create_dir_all(mount.path().join("db/main")).unwrap();
        std::os::unix::fs::symlink("/", mount.path().join("link")).unwrap();
        let is_found = |below| directory(mount.path(), below).is_ok();
        assert_eq!(["", "/db/main/", "/new/one"].map(is_found), [true; 3]);
        assert_eq!(["/link", "/link/etc"].map(is_found), [false; 2]);
    }

    #[test]
    fn removing_bind_mounts_deletes_no_data() {
        let parent = tempfile::tempdir().unwrap();
        let folder = parent.path().join("lent");
        take_back(&folder).unwrap();
        fs::create_dir_all(folder.join("1/data")).unwrap();
        assert!(take_back(&folder).is_err());
        fs::remove_dir(folder.join("1/data")).unwrap();
        drop(Lent(folder.clone()));
        assert!(fs::create_dir_all(folder.join("1")).is_err(), "no engine can make it anew");
        take_back(&folder).unwrap();
        assert!(!folder.exists());
    }
}
