//! A pool of preallocated files. Each is a loop device, and DRBD writes the data through a `snapshot-origin` device on top of it.
//! That device allows snapshots on any file system, and rejects the discards that would punch holes into the file.

mod file_system;

use std::fs::{DirBuilder, File, OpenOptions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use muster_core::volume::SIZE_STEP;
use rustix::fs::{FallocateFlags, XattrFlags};
use rustix::io::Errno;
use tokio::time::Instant;

use super::name::{Kind, PREFIX, Part};
use super::store::{self, CHUNK_BYTES, Entries, Extent, SnapshotState, Store};
use super::{Disks, loop_device, mapper};
use crate::volume::VolumeError;

/// The extended attribute that holds a part's note.
const NOTE: &str = "trusted.muster.note";
const MAX_NOTE_BYTES: usize = 1024;

pub(super) struct Directory {
    root: PathBuf,
}

impl Directory {
    pub(super) fn new(root: PathBuf) -> Self {
        Self { root }
    }

    fn sync(&self) -> Result<(), VolumeError> {
        File::open(&self.root).and_then(|root| root.sync_all()).map_err(VolumeError::io(self.root.display()))
    }

    fn extend(&self, part: &Part, bytes: u64) -> Result<(), VolumeError> {
        let path = self.path(part);
        let extended = || -> io::Result<()> {
            if !self.root.exists() {
                DirBuilder::new().recursive(true).create(self.root.parent().unwrap_or(&self.root))?;
                DirBuilder::new().mode(0o700).create(&self.root)?;
                self.root.ancestors().try_for_each(|directory| File::open(directory)?.sync_all())?;
            }
            let file = OpenOptions::new().write(true).create(true).truncate(false).mode(0o600).open(&path)?;
            let length = file.metadata()?.len() / SIZE_STEP * SIZE_STEP;
            if length < bytes {
                // Only the new part is locked meanwhile, and a crash leaves a shorter file without holes.
                rustix::fs::fallocate(&file, FallocateFlags::empty(), length, bytes - length)?;
            }
            file.sync_all()
        };
        extended().map_err(VolumeError::io(format_args!("cannot allocate {}", path.display())))
    }

    /// Loads the table of a volume's origin again, so that it has the file's size and splits writes into chunks.
    fn activate_origin(data: &Part, disk: &Path) -> Result<PathBuf, VolumeError> {
        let table = format!("0 {} snapshot-origin {}", loop_device::sectors(disk)?, disk.display());
        mapper::load(&data.to_string(), &table)?;
        mapper::resume(&data.to_string())
    }

    /// Loads the table of a snapshot whose differences are in `file`.
    fn load_snapshot(&self, snapshot: &Part, file: &Part, disk: &Path) -> Result<(), VolumeError> {
        let differences = loop_device::attach(&self.path(file))?;
        let persistence = if matches!(snapshot.kind, Kind::Snapshot(_)) { "P" } else { "N" };
        let sectors = loop_device::sectors(disk)?;
        let chunk = CHUNK_BYTES / 512;
        let table = format!(
            "0 {sectors} snapshot {} {} {persistence} {chunk}",
            disk.display(),
            differences.display()
        );
        mapper::load(&snapshot.to_string(), &table)
    }

    /// Activates an operator's snapshot after a reboot. It must see every write, so its origin must not exist yet.
    fn restore_snapshot(&self, snapshot: &Part) -> Result<(), VolumeError> {
        let name = snapshot.to_string();
        let data = snapshot.sibling(Kind::Data);
        let is_kept = matches!(snapshot.kind, Kind::Snapshot(_)) && !snapshot.is_temporary;
        if !is_kept || mapper::find(&data.to_string()).is_some() {
            return Ok(());
        }
        if mapper::find(&name).is_none_or(|device| loop_device::sectors(&device) == Ok(0)) {
            self.load_snapshot(snapshot, snapshot, &loop_device::attach(&self.path(&data))?)?;
        }
        mapper::resume(&name).map(drop)
    }
}

impl Store for Directory {
    fn check(&self) -> Result<(), VolumeError> {
        if let Ok(root) = std::fs::metadata(&self.root)
            && (!root.is_dir() || root.uid() != 0 || root.mode() & 0o022 != 0)
        {
            let root = self.root.display();
            return Err(VolumeError(format!(
                "the pool {root} is not a directory that only root can write to; run 'install -d -o root -m 700 {root}'"
            )));
        }
        file_system::check(&self.root)
    }

    fn list(&self) -> Result<Entries, VolumeError> {
        let files = match std::fs::read_dir(&self.root) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Entries::new()),
            files => files.and_then(Iterator::collect::<io::Result<Vec<_>>>),
        };
        let entry = |file: std::fs::DirEntry| {
            let name = file.file_name().into_string().ok().filter(|name| name.starts_with(PREFIX))?;
            let reserved = file.metadata().ok()?.len();
            Some((name, Extent { reserved, usable: reserved / SIZE_STEP * SIZE_STEP }))
        };
        Ok(files.map_err(VolumeError::io(self.root.display()))?.into_iter().filter_map(entry).collect())
    }

    fn free_bytes(&self) -> Result<u64, VolumeError> {
        file_system::free_bytes(&self.root)
    }

    fn sector_bytes(&self) -> Option<u32> {
        let device = self.root.ancestors().find_map(|path| std::fs::metadata(path).ok())?.dev();
        store::sector_bytes_of(rustix::fs::major(device), rustix::fs::minor(device))
    }

    fn path(&self, part: &Part) -> PathBuf {
        self.root.join(part.to_string())
    }

    fn activate(&self, part: &Part) -> Result<PathBuf, VolumeError> {
        Ok(self.path(part))
    }

    fn allocate(&self, part: &Part, bytes: u64, _deadline: Instant) -> Result<bool, VolumeError> {
        self.extend(part, bytes).map(|()| true)
    }

    fn publish(&self, part: &Part) -> Result<(), VolumeError> {
        let path = self.path(part);
        std::fs::rename(self.path(&part.temporary()), &path).map_err(VolumeError::io(path.display()))?;
        self.sync()
    }

    fn delete(&self, part: &Part) -> Result<(), VolumeError> {
        let path = self.path(part);
        mapper::remove(&part.sibling(part.kind).to_string())?;
        if !loop_device::detach(&path)? {
            return Err(VolumeError(format!(
                "{} is still in use; 'lsblk' shows the devices",
                path.display()
            )));
        }
        std::fs::remove_file(&path).map_err(VolumeError::io(path.display()))?;
        self.sync()
    }

    fn note(&self, part: &Part) -> Result<Option<String>, VolumeError> {
        let path = self.path(part);
        let mut note = [0; MAX_NOTE_BYTES];
        match rustix::fs::getxattr(&path, NOTE, &mut note) {
            Ok(length) => Ok(Some(String::from_utf8_lossy(&note[..length]).into_owned())),
            Err(Errno::NODATA) => Ok(None),
            Err(errno) => Err(VolumeError::io(path.display())(errno.into())),
        }
    }

    fn set_note(&self, part: &Part, note: &str) -> Result<(), VolumeError> {
        let path = self.path(part);
        let written = File::open(&path).and_then(|file| {
            rustix::fs::fsetxattr(&file, NOTE, note.as_bytes(), XattrFlags::empty())?;
            file.sync_all()
        });
        written.map_err(VolumeError::io(path.display()))
    }

    fn open(&self, data: &Part) -> Result<Disks, VolumeError> {
        let _lock = store::lock()?;
        let meta = loop_device::attach(&self.path(&data.sibling(Kind::Meta)))?;
        let disk = loop_device::attach(&self.path(data))?;
        if let Some(origin) = mapper::find(&data.to_string()) {
            if loop_device::sectors(&origin)? == loop_device::sectors(&disk)? {
                return Ok(Disks { data: origin, meta });
            }
        } else {
            let entries = self.list()?;
            for snapshot in store::parts(&entries).filter(|part| part.sibling(Kind::Data) == *data) {
                // A snapshot that is not active would miss the following writes, and must not keep the volume from starting.
                self.restore_snapshot(&snapshot).or_else(|_| self.delete(&snapshot))?;
            }
        }
        Ok(Disks { data: Self::activate_origin(data, &disk)?, meta })
    }

    fn refresh(&self, data: &Part) -> Result<(), VolumeError> {
        let Some(origin) = mapper::find(&data.to_string()) else { return Ok(()) };
        let Ok(file) = std::fs::metadata(self.path(data)) else { return Ok(()) };

        if loop_device::sectors(&origin).is_ok_and(|sectors| sectors < file.len() / 512) {
            self.open(data)?;
        }
        Ok(())
    }

    fn close(&self, data: &Part) -> Result<(), VolumeError> {
        let _lock = store::lock()?;
        mapper::remove(&data.to_string())?;
        [data, &data.sibling(Kind::Meta)]
            .iter()
            .try_for_each(|part| loop_device::detach(&self.path(part)).map(drop))
    }

    fn take_snapshot(&self, snapshot: &Part, bytes: u64) -> Result<PathBuf, VolumeError> {
        let data = snapshot.sibling(Kind::Data);
        let file = snapshot.temporary();
        let name = snapshot.to_string();
        let disk = loop_device::attach(&self.path(&data))?;
        self.extend(&file, bytes)?;
        self.load_snapshot(snapshot, &file, &disk)?;
        // The origin learns the chunk size from the loaded table.
        Self::activate_origin(&data, &disk)?;
        // From here on, the snapshot has all completed writes and no later ones.
        let device = mapper::resume(&name)?;
        // The writes that were in flight must not change it after it has been read.
        Self::activate_origin(&data, &disk)?;
        self.publish(snapshot)?;
        Ok(device)
    }

    fn snapshot_state(&self, snapshot: &Part) -> Result<SnapshotState, VolumeError> {
        self.restore_snapshot(snapshot)?;
        let name = snapshot.sibling(snapshot.kind).to_string();
        if mapper::find(&name).is_none() {
            return Ok(SnapshotState { device: None, is_open: false });
        }
        let is_valid = !snapshot.is_temporary && mapper::is_valid_snapshot(&name)?;
        let device = is_valid.then(|| Path::new("/dev/mapper").join(&name));
        Ok(SnapshotState { device, is_open: mapper::is_open(&name)? })
    }
}
