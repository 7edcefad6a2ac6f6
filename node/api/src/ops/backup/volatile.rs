//! Detects backup directories whose files are deleted when the agent or its host stops.

use std::fs::{self, File, OpenOptions};
use std::os::fd::AsRawFd;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use muster_guard::mount_table::{self, Mount};

/// The number of symbolic links and missing components that are followed. It ends a loop of links.
const MAX_STEPS: usize = 256;

/// Returns the cause and the remedy if backups in `directory` would not last, as this process sees it.
///
/// It blocks while the file system does not respond. A directory that cannot be examined is not reported, because writing to it
/// gives a more precise error.
#[must_use]
pub fn volatility(directory: &Path) -> Option<String> {
    let nearest = open_nearest(directory)?;
    let info = fs::read_to_string(format!("/proc/self/fdinfo/{}", nearest.as_raw_fd())).ok()?;
    let id: u64 = info.lines().find_map(|line| line.strip_prefix("mnt_id:"))?.trim().parse().ok()?;
    let cause = cause_in_mount(&mount_table::read().ok()?.into_iter().find(|mount| mount.id == id)?)?;
    Some(format!("{} {cause}; use a directory on persistent storage", directory.display()))
}

/// Opens a path, or the existing directory below which it would be. Links are followed even if their target is missing, as a
/// target in the host's `/tmp` is for an agent with a private one.
fn open_nearest(path: &Path) -> Option<File> {
    let mut path = path.to_owned();
    for _ in 0..MAX_STEPS {
        match OpenOptions::new().read(true).custom_flags(nix::libc::O_PATH).open(&path) {
            Ok(file) => return Some(file),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
            Err(_) => return None,
        }
        // `read_link` would follow a link that is named with a trailing slash.
        let target = fs::read_link(path.components().as_path());
        let parent = path.parent()?;
        path = target.map_or_else(|_| parent.to_owned(), |target| parent.join(target));
    }
    None
}

fn cause_in_mount(mount: &Mount) -> Option<&'static str> {
    if mount.has_option("ro") {
        // systemd hides directories such as /home under a read-only tmpfs.
        None
    } else if mount.root.to_string_lossy().contains("/systemd-private-") {
        Some(
            "is in a private temporary directory of the agent (PrivateTmp=yes), which other programs do not see and \
             systemd deletes when the agent stops",
        )
    } else if matches!(mount.kind.as_str(), "tmpfs" | "ramfs" | "devtmpfs") {
        Some("is on a temporary file system in memory, whose files do not survive a restart")
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn private_and_memory_mounts_are_volatile() {
        let cause = |root, options, kind| {
            let line = format!("71 60 8:1 {root} /var/tmp {options} shared:1 - {kind} /dev/sda1 rw");
            cause_in_mount(&mount_table::parse(line.as_bytes())[0])
        };
        let private = "/var/tmp/systemd-private-0a1b-muster.service-Xy12/tmp";
        assert!(cause(private, "rw,relatime", "ext4").unwrap().contains("PrivateTmp"));
        assert!(cause("/", "rw", "tmpfs").unwrap().contains("in memory"));
        assert_eq!(cause("/", "rw", "ext4"), None);
        assert_eq!(cause("/export/tmp", "rw", "nfs4"), None);
        assert_eq!(cause("/systemd/inaccessible/dir", "ro,nosuid", "tmpfs"), None);
    }

    #[test]
    fn links_and_missing_subdirectories_lead_to_their_mount() {
        let directory = tempfile::tempdir().unwrap();
        let path = |name| directory.path().join(name);
        symlink("/dev/shm", path("link")).unwrap();
        symlink("/dev/shm/missing/backups", path("dangling")).unwrap();
        symlink("loop", path("loop")).unwrap();
        for name in ["link", "link/a/b", "dangling", "dangling/", "dangling/a"] {
            assert!(volatility(&path(name)).is_some_and(|why| why.contains("in memory")), "{name}");
        }
        assert_eq!(volatility(&path("loop")), None);
        assert_eq!(volatility(Path::new("/proc/missing")), None);
    }
}
