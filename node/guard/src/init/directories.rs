//! A task's runtime and state directories under `/run` and `/var/lib`, owned by the task's user.

use std::fs::{DirBuilder, OpenOptions, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

use nix::unistd::{Gid, Uid, fchown};

/// World-readable, like the directories that systemd creates.
const MODE: u32 = 0o755;

/// Creates the directory if it is missing. Applies `owner` and `mode`, if given, to an existing directory as well.
pub(crate) fn provide(
    base: &str,
    name: &str,
    owner: Option<(Uid, Gid)>,
    mode: Option<u32>,
) -> io::Result<PathBuf> {
    let path = Path::new(base).join(name);
    DirBuilder::new().recursive(true).mode(MODE).create(&path)?;
    if owner.is_none() && mode.is_none() {
        return Ok(path);
    }
    // Do not follow a symbolic link: its target may belong to another user.
    let flags = libc::O_DIRECTORY | libc::O_NOFOLLOW;
    let directory = OpenOptions::new().read(true).custom_flags(flags).open(&path)?;
    let now = directory.metadata()?;
    if let Some((uid, gid)) =
        owner.filter(|(uid, gid)| (now.uid(), now.gid()) != (uid.as_raw(), gid.as_raw()))
    {
        fchown(&directory, Some(uid), Some(gid))?;
    }
    if let Some(mode) = mode {
        directory.set_permissions(Permissions::from_mode(mode))?;
    }
    Ok(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_is_made_once_and_belongs_to_its_owner() {
        let base = tempfile::tempdir().unwrap();
        let at = base.path().display().to_string();
        let own = (Uid::effective(), Gid::effective());
        for owner in [None, Some(own), Some(own)] {
            let path = provide(&at, "orders/db", owner, None).unwrap();
            assert_eq!(path.metadata().unwrap().uid(), own.0.as_raw());
        }
        if own.0.is_root() {
            let path = provide(&at, "orders/db", Some((Uid::from_raw(7), Gid::from_raw(8))), None).unwrap();
            let now = path.metadata().unwrap();
            assert_eq!((now.uid(), now.gid(), now.mode() & 0o777), (7, 8, MODE));
        }
        let path = provide(&at, "orders", None, Some(0o2750)).unwrap();
        assert_eq!(path.metadata().unwrap().mode() & 0o7777, 0o2750);
        std::os::unix::fs::symlink("/etc", base.path().join("link")).unwrap();
        assert!(provide(&at, "link", Some(own), None).is_err());
    }
}
