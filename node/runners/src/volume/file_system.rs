//! Creates, checks, grows and measures the file system of a volume.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, Seek, SeekFrom};
use std::os::unix::fs::{FileExt, chown};
use std::path::{Path, PathBuf};

use muster_base::subprocess::run_unlimited;
use muster_core::spec::volume::FileSystem;
use muster_core::volume::report::Usage;
use muster_guard::account::{self, HostUser};
use muster_guard::disk;
use nix::errno::Errno;
use nix::mount::{MsFlags, mount, umount};

use super::protocol::Volume;
use super::{VolumeError, import, tool};

/// New file systems are filled below this directory. No service name starts with a dot.
const STAGING: &str = "/run/muster-volumes/.format";
/// The superblocks of both types lie within the first bytes of the device.
const HEADER_BYTES: usize = 2048;
/// ext4 omits a last block group that is too small for its own metadata.
const EXT4_TAIL_BYTES: u64 = 16 << 20;
/// Both types round their size down by less than this.
const TAIL_BYTES: u64 = 1 << 20;
/// The highest exit status of `e2fsck` for a file system that is now consistent.
const E2FSCK_REPAIRED: i32 = 3;
/// The exit status of `xfs_repair` if the log has not been replayed.
const XFS_REPAIR_DIRTY_LOG: i32 = 2;
/// A checker may report every inode; this many lines of each of its outputs are logged.
const REPORT_LINES_MAX: usize = 200;
const REMEDY: &str = "restore a backup, or add options = \"x-repair\" to the mount for a full repair, which may discard damaged files";

/// Creates the file system, and fills it from `volume.import` or gives it to `owner`, which is `USER` or `USER:GROUP` of this
/// host. It overwrites the device, so the caller must hold the grant of V8. The caller's mounts must not propagate to the host.
pub(super) fn format(
    device: &Path,
    volume: &Volume,
    owner: Option<&str>,
    log: &dyn Fn(&str),
) -> Result<(), VolumeError> {
    let content = Content::find(volume, owner)?;

    log(&format!("formatting volume {} as {}", volume.name, volume.file_system.as_str()));
    let (program, options): (_, &[&str]) = match volume.file_system {
        // The layout for small file systems, with blocks of 1 KiB, would not suit a volume that grows.
        FileSystem::Ext4 => {
            ("mkfs.ext4", &["-q", "-F", "-T", "default", "-m", "0", "-E", "nodiscard,lazy_itable_init=1"])
        }
        FileSystem::Xfs => ("mkfs.xfs", &["-q", "-f", "-K"]),
    };
    tool::run_to_end(program, options.iter().map(OsStr::new).chain([device.as_os_str()]))?;

    let root = PathBuf::from(format!("{STAGING}/{}", volume.minor));
    fs::create_dir_all(&root).map_err(VolumeError::io(root.display()))?;
    let flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV | MsFlags::MS_NOEXEC;
    let failed = |verb: &str, errno: Errno| {
        VolumeError(format!("cannot {verb} the new file system on {}: {}", device.display(), errno.desc()))
    };
    mount(Some(device), &root, Some(volume.file_system.as_str()), flags, None::<&str>)
        .map_err(|errno| failed("mount", errno))?;

    // The file system is unmounted even if it could not be filled.
    let filled = content.fill(&root, log);
    let unmounted = unmount(&root).map_err(|errno| failed("unmount", errno));
    let _in_use = fs::remove_dir(&root);
    filled.and(unmounted)
}

/// Unmounts a file system. Another process may have a file open for a moment, so a busy one is tried again for two seconds.
fn unmount(root: &Path) -> nix::Result<()> {
    for _ in 0..100 {
        match umount(root) {
            Err(Errno::EBUSY) => std::thread::sleep(std::time::Duration::from_millis(20)),
            result => return result,
        }
    }
    Err(Errno::EBUSY)
}

/// The first content of a volume.
pub(super) struct Content {
    /// The directory to import.
    source: Option<PathBuf>,
    /// The user and the group of an empty volume.
    owner: Option<(u32, u32)>,
}

impl Content {
    pub(super) fn find(volume: &Volume, owner: Option<&str>) -> Result<Self, VolumeError> {
        let source = volume.import.as_deref().map(import::find).transpose()?;
        let owner = owner.filter(|_| source.is_none()).map(find_owner).transpose()?;
        Ok(Self { source, owner })
    }

    /// Puts it into an empty directory, durably.
    pub(super) fn fill(&self, root: &Path, log: &dyn Fn(&str)) -> Result<(), VolumeError> {
        let failed = || VolumeError::io("cannot write to the new file system");
        // Opened first, so that the flush reports every write error since then.
        let directory = File::open(root).map_err(failed())?;

        // Databases refuse to initialize a directory that is not empty. e2fsck creates this one again when it needs it.
        let _absent = fs::remove_dir(root.join("lost+found"));
        if let Some((user, group)) = self.owner {
            chown(root, Some(user), Some(group)).map_err(failed())?;
        }
        if let Some(source) = &self.source {
            import::copy(source, root, log)?;
        }

        disk::write_out(directory).map_err(failed())
    }
}

fn find_owner(owner: &str) -> Result<(u32, u32), VolumeError> {
    let failed = |kind: &str, name: &str, errno| {
        VolumeError(match errno {
            Errno::ENOENT => format!("{kind} {name} does not exist on this host; create it"),
            errno => format!("cannot look up {kind} {name}: {errno}"),
        })
    };
    let (user_name, group_name) = match owner.split_once(':') {
        Some((user, group)) => (user, Some(group)),
        None => (owner, None),
    };

    let user = HostUser::find(user_name).map_err(|errno| failed("user", user_name, errno))?;
    let group = match group_name {
        Some(name) => account::find_group(name).map_err(|errno| failed("group", name, errno))?,
        None => user.gid,
    };
    Ok((user.uid.as_raw(), group.as_raw()))
}

/// Prepares a device for mounting. It reads only the superblock, unless ext4 has recorded errors there: the kernel replays the
/// journal itself.
pub(super) fn check(device: &Path, kind: FileSystem, log: &dyn Fn(&str)) -> Result<(), VolumeError> {
    let shown = device.display();
    let header = File::open(device).and_then(|file| header(&file)).map_err(VolumeError::io(&shown))?;
    let Some(superblock) = Superblock::parse(&header, kind) else {
        let kind = kind.as_str();
        return Err(VolumeError(format!(
            "{shown} has no {kind} superblock, and is never formatted twice; {REMEDY}"
        )));
    };
    if !superblock.has_errors {
        return Ok(());
    }

    log(&format!("the file system on {shown} has recorded errors; running e2fsck"));
    match run_checker("e2fsck", &["-p"], device, log)? {
        Some(0..=E2FSCK_REPAIRED) => Ok(()),
        _ => Err(VolumeError(format!(
            "the file system on {shown} is damaged, and 'e2fsck -p' cannot repair it; {REMEDY}"
        ))),
    }
}

/// Runs a full repair, which may discard damaged files, if the comma-separated mount options ask for one. An operator cannot run
/// it by hand, because only a holder keeps a copy primary.
pub(super) fn repair_on_request(
    device: &Path,
    kind: FileSystem,
    options: &str,
    log: &dyn Fn(&str),
) -> Result<(), VolumeError> {
    let has = |wanted| options.split(',').any(|option| option.trim() == wanted);
    let (program, arguments, highest_success): (_, &[&str], _) = match kind {
        FileSystem::Xfs if has("x-repair-zero-log") => ("xfs_repair", &["-L"], 0),
        _ if !has("x-repair") => return Ok(()),
        FileSystem::Xfs => ("xfs_repair", &[], 0),
        FileSystem::Ext4 => ("e2fsck", &["-f", "-y"], E2FSCK_REPAIRED),
    };

    log(&format!("running {program}, as the mount options request; remove that option afterwards"));
    match run_checker(program, arguments, device, log)? {
        Some(status) if status <= highest_success => Ok(()),
        Some(XFS_REPAIR_DIRTY_LOG) if kind == FileSystem::Xfs => {
            log(
                "the log must be replayed first: restart the service, or use x-repair-zero-log if the mount fails",
            );
            Ok(())
        }
        _ => Err(VolumeError(format!("{program} cannot repair {}; restore a backup", device.display()))),
    }
}

/// Passes on the start of a checker's report, and returns its exit status.
fn run_checker(
    program: &str,
    arguments: &[&str],
    device: &Path,
    log: &dyn Fn(&str),
) -> Result<Option<i32>, VolumeError> {
    let output = run_unlimited(tool::command(program)?.args(arguments).arg(device))
        .map_err(VolumeError::io(program))?;
    for report in [output.stdout, output.stderr] {
        let report = String::from_utf8_lossy(&report);
        for line in report.lines().filter(|line| !line.trim().is_empty()).take(REPORT_LINES_MAX) {
            log(line);
        }
    }
    Ok(output.status.code())
}

/// Grows a mounted file system to the size of its device. It must run in the mount's namespace.
pub(super) fn grow(device: &Path, mount_point: &Path, kind: FileSystem) -> Result<(), VolumeError> {
    if fills_device(device, mount_point, kind) {
        return Ok(());
    }
    match kind {
        FileSystem::Ext4 => tool::run_to_end("resize2fs", [device]),
        FileSystem::Xfs => tool::run_to_end("xfs_growfs", [Path::new("-d"), mount_point]),
    }
    .map(drop)
}

/// Whether a mounted file system uses all of its device that it can. It is also true if the sizes cannot be read.
pub(super) fn fills_device(device: &Path, mount_point: &Path, kind: FileSystem) -> bool {
    let measure = || {
        let mut file = File::open(device).ok()?;
        let superblock = Superblock::parse(&header(&file).ok()?, kind)?;

        let blocks = match kind {
            FileSystem::Ext4 => superblock.blocks,
            // XFS bypasses the device's cache, and writes its superblock late. statvfs omits the log.
            FileSystem::Xfs => {
                rustix::fs::statvfs(mount_point).ok()?.f_blocks.checked_add(superblock.log_blocks)?
            }
        };
        let tail_bytes = match kind {
            FileSystem::Ext4 if blocks.is_multiple_of(superblock.group_blocks) => EXT4_TAIL_BYTES,
            FileSystem::Ext4 | FileSystem::Xfs => TAIL_BYTES,
        };

        let device_bytes = file.seek(SeekFrom::End(0)).ok()?;
        let unused_bytes = device_bytes.saturating_sub(blocks.saturating_mul(superblock.block_bytes));
        Some(unused_bytes < tail_bytes)
    };
    measure().unwrap_or(true)
}

/// The used and the available space, as `df` shows them.
pub(super) fn usage(mount_point: &Path) -> io::Result<Usage> {
    let counts = rustix::fs::statvfs(mount_point)?;
    Ok(Usage {
        used_bytes: counts.f_blocks.saturating_sub(counts.f_bfree).saturating_mul(counts.f_frsize),
        free_bytes: counts.f_bavail.saturating_mul(counts.f_frsize),
    })
}

fn header(device: &File) -> io::Result<[u8; HEADER_BYTES]> {
    let mut bytes = [0; HEADER_BYTES];
    device.read_exact_at(&mut bytes, 0)?;
    Ok(bytes)
}

/// The fields of a superblock that this module needs. Those that it does not need for a type are zero.
#[derive(Debug, Default)]
struct Superblock {
    block_bytes: u64,
    blocks: u64,
    group_blocks: u64,
    log_blocks: u64,
    has_errors: bool,
}

impl Superblock {
    /// Returns `None` if the device has no file system of this type.
    fn parse(header: &[u8; HEADER_BYTES], kind: FileSystem) -> Option<Self> {
        let word = |offset: usize| std::array::from_fn(|index| header[offset + index]);
        match kind {
            FileSystem::Ext4 => {
                // The offsets are those of struct ext4_super_block, which starts at 1 KiB.
                let field = |offset: usize| u32::from_le_bytes(word(1024 + offset));
                let magic = field(0x38) & 0xffff;
                let state = field(0x38) >> 16;
                if magic != 0xef53 {
                    return None;
                }
                Some(Self {
                    block_bytes: 1024_u64.checked_shl(field(0x18))?,
                    blocks: u64::from(field(0x04)) | (u64::from(field(0x150)) << 32),
                    group_blocks: field(0x20).into(),
                    has_errors: state & 0x02 != 0,
                    ..Self::default()
                })
            }
            FileSystem::Xfs => {
                // The offsets are those of struct xfs_dsb.
                let field = |offset| u64::from(u32::from_be_bytes(word(offset)));
                if word(0) != *b"XFSB" {
                    return None;
                }
                Some(Self { block_bytes: field(4), log_blocks: field(96), ..Self::default() })
            }
        }
    }
}

#[cfg(test)]
mod tests;
