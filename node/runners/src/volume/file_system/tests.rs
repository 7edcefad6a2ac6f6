use std::cell::RefCell;
use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};

use muster_core::id::VolumeName;
use nix::sched::{CloneFlags, unshare};
use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use rustix::fs::{XattrFlags, getxattr, setxattr};

use super::*;

const MIB: u64 = 1 << 20;

/// A loop device on a sparse file, with a directory to mount it on.
struct Disk {
    device: PathBuf,
    folder: tempfile::TempDir,
    volume: Volume,
}

impl Disk {
    /// Moves the calling thread to a mount namespace of its own. Returns `None` if the test is skipped.
    fn new(file_system: FileSystem, mib: u64) -> Option<Self> {
        let folder = tempfile::tempdir().unwrap();
        let image = folder.path().join("image");
        File::create(&image).unwrap().set_len(mib * MIB).unwrap();
        fs::create_dir(folder.path().join("mount")).unwrap();
        let is_possible = tool::find(&format!("mkfs.{}", file_system.as_str())).is_some()
            && unshare(CloneFlags::CLONE_NEWNS).is_ok();
        let attached =
            is_possible.then(|| tool::run("losetup", [Path::new("--find"), Path::new("--show"), &image]));
        let Some(Ok(device)) = attached else {
            muster_test_support::skip_or_panic("needs root, loop devices, e2fsprogs and xfsprogs");
            return None;
        };
        mount(None::<&str>, "/", None::<&str>, MsFlags::MS_REC | MsFlags::MS_PRIVATE, None::<&str>).unwrap();
        mount(Some("tmpfs"), "/run", Some("tmpfs"), MsFlags::empty(), None::<&str>).unwrap();
        let volume = Volume {
            name: VolumeName::new("data").unwrap(),
            minor: 1000,
            file_system,
            wanted_bytes: mib * MIB,
            agreed_bytes: mib * MIB,
            is_formatted: false,
            import: None,
            snapshot: None,
            is_restoring: false,
        };
        Some(Self { device: device.trim().into(), folder, volume })
    }

    fn format(&self, owner: Option<&str>) -> Result<(), VolumeError> {
        format(&self.device, &self.volume, owner, &|_| ())
    }

    fn mount(&self) -> PathBuf {
        let (root, kind) = (self.folder.path().join("mount"), self.volume.file_system.as_str());
        mount(Some(&self.device), &root, Some(kind), MsFlags::empty(), None::<&str>).unwrap();
        root
    }

    fn resize(&self, bytes: u64) {
        File::options().write(true).open(self.folder.path().join("image")).unwrap().set_len(bytes).unwrap();
        tool::run("losetup", [Path::new("--set-capacity"), &self.device]).unwrap();
    }

    /// Returns the result of the check, and its messages.
    fn check(&self) -> (Result<(), VolumeError>, String) {
        let logged = RefCell::new(String::new());
        (
            check(&self.device, self.volume.file_system, &|line| logged.borrow_mut().push_str(line)),
            logged.take(),
        )
    }

    fn debugfs(&self, request: &str) {
        tool::run("debugfs", [Path::new("-w"), Path::new("-R"), Path::new(request), &self.device]).unwrap();
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        let _not_mounted = unmount(&self.folder.path().join("mount"));
        let _gone = tool::run("losetup", [Path::new("--detach"), &self.device]);
    }
}

#[test]
fn a_new_file_system_is_empty_and_belongs_to_its_user() {
    for (kind, mib) in [(FileSystem::Ext4, 32), (FileSystem::Xfs, 300)] {
        let Some(disk) = Disk::new(kind, mib) else { return };
        assert!(disk.check().0.unwrap_err().0.contains("superblock"));
        assert!(disk.format(Some("no-such-user")).unwrap_err().0.contains("does not exist on this host"));
        disk.format(None).unwrap();
        disk.format(Some("1234:5678")).unwrap();
        assert_eq!(disk.check(), (Ok(()), String::new()));
        let root = disk.mount();
        let metadata = root.metadata().unwrap();
        assert_eq!((metadata.uid(), metadata.gid(), root.read_dir().unwrap().count()), (1234, 5678, 0));
        assert!(fills_device(&disk.device, &root, kind));
        let before = usage(&root).unwrap();
        fs::write(root.join("file"), vec![1; 4 << 20]).unwrap();
        let after = usage(&root).unwrap();
        assert!(
            after.used_bytes >= before.used_bytes + 4 * MIB
                && after.free_bytes <= before.free_bytes - 4 * MIB
        );
    }
}

#[test]
fn an_import_keeps_all_attributes() {
    let Some(mut disk) = Disk::new(FileSystem::Ext4, 32) else { return };
    let source = disk.folder.path().join("source");
    let (file, at) =
        (source.join("sub/file"), std::time::UNIX_EPOCH + std::time::Duration::from_secs(1 << 30));
    fs::create_dir_all(source.join("sub")).unwrap();
    fs::write(&file, "data").unwrap();
    fs::hard_link(&file, source.join(".hard")).unwrap();
    symlink("/nowhere", source.join("link")).unwrap();
    File::create(source.join("sparse")).unwrap().set_len(1 << 30).unwrap();
    // Version 2; the owner rwx, user 7 r-x, the group none, the mask r-x, others none.
    let entries: [(u32, u32); 5] = [(0x7_0001, !0), (0x5_0002, 7), (0x04, !0), (0x5_0010, !0), (0x20, !0)];
    let words = std::iter::once(2).chain(entries.into_iter().flat_map(<[u32; 2]>::from));
    let acl: Vec<u8> = words.flat_map(u32::to_le_bytes).collect();
    let attributes = [("user.note", b"kept".as_slice()), ("system.posix_acl_access", &acl)];
    for path in [&file, &source] {
        chown(path, Some(999), Some(998)).unwrap();
        fs::set_permissions(path, fs::Permissions::from_mode(0o2750)).unwrap();
        attributes
            .iter()
            .for_each(|(name, value)| setxattr(path, *name, value, XattrFlags::empty()).unwrap());
        File::open(path).unwrap().set_modified(at).unwrap();
    }
    disk.volume.import = Some(source.display().to_string());
    disk.format(Some("no-such-user")).unwrap();
    let root = disk.mount();
    for path in [root.join("sub/file"), root.clone()] {
        let copy = path.metadata().unwrap();
        assert_eq!(
            (copy.uid(), copy.gid(), copy.mode() & 0o7777, copy.modified().unwrap()),
            (999, 998, 0o2750, at)
        );
        for (name, value) in attributes {
            let mut buffer = [0; 64];
            let length = getxattr(&path, name, &mut buffer).unwrap();
            assert_eq!(&buffer[..length], value, "{name}");
        }
    }
    let metadata = |name| root.join(name).metadata().unwrap();
    assert_eq!((metadata(".hard").nlink(), metadata("sparse").len()), (2, 1 << 30));
    assert_eq!(root.join("link").read_link().unwrap(), Path::new("/nowhere"));
    assert_eq!(fs::read_to_string(root.join(".hard")).unwrap(), "data");
}

#[test]
fn an_import_that_does_not_fit_fails_and_releases_the_device() {
    let Some(mut disk) = Disk::new(FileSystem::Ext4, 32) else { return };
    let source = disk.folder.path().join("source");
    fs::create_dir(&source).unwrap();
    disk.volume.import = Some(source.display().to_string());
    // More files than inodes.
    (0..2200).for_each(|number| drop(File::create(source.join(number.to_string())).unwrap()));
    assert!(disk.format(None).unwrap_err().0.ends_with("No space left on device; apply a larger size"));
    fs::write(source.join("large"), vec![1; 33 << 20]).unwrap();
    assert!(disk.format(None).unwrap_err().0.contains("MiB, but the volume holds"));
    disk.volume.import = Some("/run".to_owned());
    assert!(disk.format(None).unwrap_err().0.contains("it contains the new volume"));
}

#[test]
fn ext4_is_checked_only_after_it_has_recorded_errors() {
    let Some(disk) = Disk::new(FileSystem::Ext4, 32) else { return };
    disk.format(None).unwrap();
    let root = disk.mount();
    disk::shut_down(File::open(&root).unwrap()).unwrap();
    unmount(&root).unwrap();
    assert_eq!(disk.check(), (Ok(()), String::new()), "the journal is left to the kernel");
    unmount(&disk.mount()).unwrap();
    disk.debugfs("set_super_value state 3");
    let (result, logged) = disk.check();
    assert!(result.is_ok() && logged.contains("running e2fsck"), "{result:?} {logged}");
    assert_eq!(disk.check(), (Ok(()), String::new()));
    disk.debugfs("clri <2>");
    disk.debugfs("set_super_value state 3");
    assert!(disk.check().0.unwrap_err().0.contains("x-repair"));
    for (options, is_repaired) in [("noatime", false), ("noatime,x-repair", true)] {
        repair_on_request(&disk.device, FileSystem::Ext4, options, &|_| ()).unwrap();
        assert_eq!(disk.check().0.is_ok(), is_repaired);
    }
}

#[test]
fn xfs_is_repaired_on_request_and_loses_its_log_only_on_request() {
    let Some(disk) = Disk::new(FileSystem::Xfs, 300) else { return };
    disk.format(None).unwrap();
    let root = disk.mount();
    File::create(root.join("file")).unwrap().sync_all().unwrap();
    disk::shut_down(File::open(&root).unwrap()).unwrap();
    unmount(&root).unwrap();
    for (options, needs_replay) in [("x-repair", true), ("x-repair-zero-log", false), ("x-repair", false)] {
        let logged = RefCell::new(String::new());
        repair_on_request(&disk.device, FileSystem::Xfs, options, &|line| logged.borrow_mut().push_str(line))
            .unwrap();
        assert_eq!(logged.take().contains("the log must be replayed first"), needs_replay, "{options}");
    }
}

#[test]
fn xfs_grows_while_it_is_mounted() {
    let Some(disk) = Disk::new(FileSystem::Xfs, 300) else { return };
    disk.format(None).unwrap();
    let root = disk.mount();
    let before = usage(&root).unwrap().free_bytes;
    for bytes in [304 * MIB, 450 * MIB + 8192] {
        disk.resize(bytes);
        assert!(!fills_device(&disk.device, &root, FileSystem::Xfs));
        for _ in 0..2 {
            grow(&disk.device, &root, FileSystem::Xfs).unwrap();
            assert!(fills_device(&disk.device, &root, FileSystem::Xfs));
        }
    }
    assert!(usage(&root).unwrap().free_bytes > before + 100 * MIB);
}

/// Online growth of ext4 needs `CAP_SYS_RESOURCE`, which containers often lack. The cases in virtual machines cover it.
#[test]
fn ext4_fills_its_device_except_for_an_unusable_tail() {
    let Some(disk) = Disk::new(FileSystem::Ext4, 129) else { return };
    let fills = || fills_device(&disk.device, Path::new("/"), FileSystem::Ext4);
    disk.format(None).unwrap();
    assert!(fills());
    for mib in [160, 164, 257] {
        disk.resize(mib * MIB);
        assert!(!fills(), "{mib}");
        tool::run("resize2fs", [Path::new("-f"), &disk.device]).unwrap();
        assert!(fills(), "{mib}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..Default::default() })]

    #[test]
    fn any_superblock_is_parsed_without_a_panic(bytes in prop::collection::vec(any::<u8>(), HEADER_BYTES), shift in 0_u32..80) {
        let mut header: [u8; HEADER_BYTES] = bytes.try_into().unwrap();
        header[..4].copy_from_slice(b"XFSB");
        header[1024 + 0x38..][..2].copy_from_slice(&[0x53, 0xef]);
        header[1024 + 0x18..][..4].copy_from_slice(&shift.to_le_bytes());
        prop_assert!(Superblock::parse(&header, FileSystem::Xfs).is_some());
        prop_assert_eq!(Superblock::parse(&header, FileSystem::Ext4).is_some(), shift < 64);
    }
}
