//! Prepares an unused replicated volume for a container, as engines do for their own volumes: it gets the files, the owner and
//! the mode of the image's directory at its path. If the container does not run as root, its user becomes the owner.
//!
//! Another container may be changing the volume, so no link on it is followed and no file is replaced.

use std::ffi::{CStr, CString};
use std::fs::{self, File};
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::{MetadataExt, fchown};
use std::path::{Path, PathBuf};

use muster_guard::disk;
use nix::sched::{CloneFlags, setns, unshare};
use rustix::fs::{
    AtFlags, CWD, Dir, FileType, FlockOperation, Gid, Mode, OFlags, ResolveFlags, Uid, chownat, flock,
    mkdirat, openat, openat2, readlinkat, statat, symlinkat,
};
use rustix::io::Errno;
use rustix::mount::{OpenTreeFlags, open_tree};

/// An unused volume has at most this many entries: the mount points that runtimes have created on it.
const MOUNT_POINTS_MAX: usize = 64;
/// The deepest directory that is copied. Each level keeps two descriptors open.
const DEPTH_MAX: usize = 128;
const READ: OFlags = OFlags::RDONLY.union(OFlags::NOFOLLOW).union(OFlags::NONBLOCK).union(OFlags::CLOEXEC);

/// The replicated volumes that a container may write to.
#[derive(Default)]
pub(super) struct Volumes {
    /// A path to the host's mount namespace.
    pub host: PathBuf,
    /// Each with its path in the container.
    pub directories: Vec<(OwnedFd, String)>,
}

impl Volumes {
    /// Populates those that are unused. `pid` is the container's process, which has not yet run its program, and `root` is the
    /// host's path of its root file system, if the engine reports one. The calling thread no longer shares its root and working
    /// directory afterwards.
    pub fn populate(&self, pid: i64, root: Option<&str>) {
        for (volume, path) in &self.directories {
            let populated = directory(volume, c".").and_then(|volume| {
                if !is_unused(&volume)? {
                    return Ok(());
                }
                // Containers that share the volume may start at the same time.
                flock(&volume, FlockOperation::LockExclusive)?;
                if is_unused(&volume)? {
                    let user = user_of(&fs::read_to_string(format!("/proc/{pid}/status"))?);
                    fill(&volume, self.open_image(pid, root), path, user)?;
                }
                Ok(())
            });
            if let Err(error) = populated {
                eprintln!("muster: cannot copy the image's files at {path} to its new volume: {error}");
            }
        }
    }

    /// Opens the container's root file system, without the mounts that cover parts of it.
    fn open_image(&self, pid: i64, root: Option<&str>) -> io::Result<File> {
        match root {
            // This needs no `CAP_SYS_PTRACE`.
            Some(root) => among_mounts(&self.host, || File::open(root)),
            // Only some storage drivers report a path, and Docker's containerd image store never does. The copy of a mount
            // has no mounts on it.
            None => among_mounts(Path::new(&format!("/proc/{pid}/ns/mnt")), || {
                let flags = OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC;
                Ok(open_tree(CWD, "/", flags)?.into())
            }),
        }
    }
}

/// Opens a file in another mount namespace.
fn among_mounts(namespace: &Path, open: impl FnOnce() -> io::Result<File>) -> io::Result<File> {
    let other = File::open(namespace)?;
    let own = File::open("/proc/self/ns/mnt")?;
    unshare(CloneFlags::CLONE_FS)?;
    setns(other, CloneFlags::CLONE_NEWNS)?;
    let opened = open();
    setns(own, CloneFlags::CLONE_NEWNS)?;
    opened
}

/// The user and group in the text of `/proc/PID/status`, unless the user is root.
fn user_of(status: &str) -> Option<(u32, u32)> {
    let id =
        |key| status.lines().find_map(|line| line.strip_prefix(key)?.split_whitespace().next()?.parse().ok());
    id("Uid:").filter(|user| *user != 0).zip(id("Gid:"))
}

fn fill(volume: &File, image: io::Result<File>, path: &str, user: Option<(u32, u32)>) -> io::Result<()> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
    let copied =
        image.and_then(|image| match openat2(image, path, flags, Mode::empty(), ResolveFlags::IN_ROOT) {
            Ok(source) => copy_directory(&source.into(), volume, DEPTH_MAX),
            Err(Errno::NOENT) => Ok(()),
            Err(errno) => Err(errno.into()),
        });
    if let Some((user, group)) = user {
        fchown(volume, Some(user), Some(group))?;
    }
    disk::write_out(volume).and(copied)
}

fn directory(parent: impl AsFd, name: &CStr) -> io::Result<File> {
    Ok(openat(parent, name, READ | OFlags::DIRECTORY, Mode::empty())?.into())
}

fn names(directory: &File) -> io::Result<impl Iterator<Item = io::Result<CString>> + use<>> {
    let names = Dir::read_from(directory)?.map(|entry| Ok(entry?.file_name().to_owned()));
    Ok(names.filter(|name| !name.as_ref().is_ok_and(|name| [c".", c".."].contains(&name.as_c_str()))))
}

/// Whether a directory and everything in it belongs to root, and no file in it has content.
fn is_unused(volume: &File) -> io::Result<bool> {
    let mut pending = vec![volume.try_clone()?];
    let mut count = 0;
    while let Some(parent) = pending.pop() {
        if parent.metadata()?.uid() != 0 {
            return Ok(false);
        }
        for name in names(&parent)? {
            let name = name?;
            let entry = statat(&parent, &name, AtFlags::SYMLINK_NOFOLLOW)?;
            count += 1;
            match FileType::from_raw_mode(entry.st_mode) {
                _ if count > MOUNT_POINTS_MAX => return Ok(false),
                FileType::Directory => pending.push(directory(&parent, &name)?),
                FileType::RegularFile if entry.st_size == 0 && entry.st_uid == 0 => {}
                _ => return Ok(false),
            }
        }
    }
    Ok(true)
}

/// Copies directories, regular files and symbolic links, with their owners, modes and modification times.
fn copy_directory(source: &File, target: &File, depth: usize) -> io::Result<()> {
    let depth =
        depth.checked_sub(1).ok_or_else(|| io::Error::other("its directories are nested too deeply"))?;
    for name in names(source)? {
        match copy_entry(source, target, &name?, depth) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
            result => result?,
        }
    }
    copy_attributes(source, target)
}

fn copy_entry(source: &File, target: &File, name: &CStr, depth: usize) -> io::Result<()> {
    let entry = statat(source, name, AtFlags::SYMLINK_NOFOLLOW)?;
    match FileType::from_raw_mode(entry.st_mode) {
        FileType::Directory => match mkdirat(target, name, Mode::RWXU) {
            Ok(()) | Err(Errno::EXIST) => {
                copy_directory(&directory(source, name)?, &directory(target, name)?, depth)
            }
            Err(errno) => Err(errno.into()),
        },
        FileType::RegularFile => {
            let mut from = File::from(openat(source, name, READ, Mode::empty())?);
            let create = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
            let mut to = File::from(openat(target, name, create, Mode::RUSR)?);
            io::copy(&mut from, &mut to)?;
            copy_attributes(&from, &to)
        }
        FileType::Symlink => {
            symlinkat(readlinkat(source, name, Vec::new())?, target, name)?;
            let user = Uid::from_raw(entry.st_uid);
            let group = Gid::from_raw(entry.st_gid);
            Ok(chownat(target, name, Some(user), Some(group), AtFlags::SYMLINK_NOFOLLOW)?)
        }
        _ => Ok(()),
    }
}

fn copy_attributes(source: &File, target: &File) -> io::Result<()> {
    let metadata = source.metadata()?;
    // A change of the owner clears the set-user-ID bit, so the mode follows it.
    fchown(target, Some(metadata.uid()), Some(metadata.gid()))?;
    target.set_permissions(metadata.permissions())?;
    target.set_modified(metadata.modified()?)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{PermissionsExt, chown, symlink};

    use super::*;

    #[test]
    fn an_unused_volume_gets_the_files_of_the_image_and_the_user_of_the_container() {
        if !nix::unistd::geteuid().is_root() {
            return muster_test_support::skip_or_panic("needs root");
        }
        let folder = tempfile::tempdir().unwrap();
        let at = |path: &str| folder.path().join(path);
        for path in ["image/srv/app/sub", "volume/sub", "other"] {
            fs::create_dir_all(at(path)).unwrap();
        }
        for (path, text) in
            [("image/srv/app/sub/a", "a"), ("image/srv/app/mounted", "image"), ("volume/mounted", "")]
        {
            fs::write(at(path), text).unwrap();
        }
        symlink("/srv/app", at("image/data")).unwrap();
        symlink("/etc", at("image/srv/app/link")).unwrap();
        chown(at("image/srv/app"), Some(472), Some(7)).unwrap();
        fs::set_permissions(at("image/srv/app"), fs::Permissions::from_mode(0o750)).unwrap();
        let [image, volume, other] = ["image", "volume", "other"].map(|path| File::open(at(path)).unwrap());
        assert!(is_unused(&volume).unwrap());
        fill(&volume, image.try_clone(), "/data", user_of("Name:\tx\nUid:\t0\t0\t0\t0\nGid:\t0\t0\t0\t0\n"))
            .unwrap();
        let owner = |file: &File| file.metadata().map(|it| (it.uid(), it.gid())).unwrap();
        assert_eq!((owner(&volume), volume.metadata().unwrap().mode() & 0o777), ((472, 7), 0o750));
        assert_eq!(
            ["volume/sub/a", "volume/mounted"].map(|path| fs::read_to_string(at(path)).unwrap()),
            ["a", ""]
        );
        assert!(at("volume/link").is_symlink() && !is_unused(&volume).unwrap());
        fill(&other, Ok(image), "/missing", user_of("Uid:\t1000\t1000\nGid:\t100\t100\n")).unwrap();
        assert_eq!((owner(&other), is_unused(&other).unwrap()), ((1000, 100), false));
    }
}
