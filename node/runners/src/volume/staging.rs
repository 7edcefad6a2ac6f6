//! The files that a job restores from a backup, until they are imported into new volumes (V15).

use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::mpsc;
use std::time::Duration;

use muster_core::time::Timestamp;
use muster_core::volume::staging::{self, VolumeData};
use muster_guard::disk;
use rustix::fs::FallocateFlags;

use super::{VolumeError, import, pool};
use crate::backup::space;

/// Holds the time of the backup, once all files are durable. No volume has this name.
const COMPLETE: &str = ".complete";
/// The time for which an inspection of the pool deletes files. The next one continues.
const DELETION_PER_RUN: Duration = Duration::from_secs(10);
/// The most directories that an inspection reports.
const MAX_LISTED: usize = 1024;
/// The unit in which zeros become holes.
const HOLE_BYTES: usize = 64 << 10;
const MIB: u64 = 1 << 20;

/// The directory of one restore or test. It has a subdirectory for each volume.
#[derive(Clone)]
pub(crate) struct Staging {
    pub path: PathBuf,
    data: VolumeData,
}

impl Staging {
    pub fn new(data: &VolumeData, service: &str, id: &str) -> Self {
        Self {
            path: Path::new(&staging::root(&data.pool)).join(staging::entry(service, id)),
            data: data.clone(),
        }
    }

    /// Creates the directory, which only root can enter.
    pub fn create(&self) -> Result<(), VolumeError> {
        let created = DirBuilder::new().recursive(true).mode(0o700).create(&self.path);
        created.map_err(VolumeError::io(format_args!("cannot create {}", self.path.display())))
    }

    pub fn delete(&self) -> Result<(), VolumeError> {
        delete(&self.path)
    }

    /// Checks that `bytes` more can be staged, and that the pool then has space for a new copy of the volumes.
    pub fn check_space(&self, bytes: u64) -> Result<(), VolumeError> {
        if self.data.restores_directories {
            // The import copies the staged files.
            return space::check(&self.path, bytes.saturating_mul(2)).map_err(VolumeError);
        }
        space::check(&self.path, bytes).map_err(VolumeError)?;

        let pool = &self.data.pool;
        let staged = if self.path.starts_with(pool) { bytes } else { 0 };
        let needed = self.data.volumes.iter().map(|(_, size)| *size).fold(staged, u64::saturating_add);
        let free = pool::free_for_data(pool::store::at(pool).free_bytes()?);
        if needed <= free {
            return Ok(());
        }

        let needed = needed.div_ceil(MIB);
        let free = free / MIB;
        Err(VolumeError(format!(
            "too little space in the pool {pool}: the restore needs {needed} MiB, and {free} MiB are free; enlarge the pool"
        )))
    }

    /// Checks that each volume has been restored, and is large enough for its files.
    pub fn fit_volumes(&self) -> Result<(), VolumeError> {
        for (name, size) in &self.data.volumes {
            let path = self.path.join(name);
            if !path.symlink_metadata().is_ok_and(|found| found.is_dir()) {
                return Err(VolumeError(format!(
                    "the backup has no volume {name}; choose a time at which the service had it"
                )));
            }

            if self.data.restores_directories {
                continue;
            }

            let mut bytes = import::disk_usage(&path)?;
            // restic writes sparse files in full. The metadata of a file system takes less than half of its volume.
            if bytes > size / 2 {
                make_sparse(&path).map_err(VolumeError::io(path.display()))?;
                bytes = import::disk_usage(&path)?;
            }

            if bytes > *size {
                let needed = bytes.div_ceil(MIB);
                let size = size / MIB;
                return Err(VolumeError(format!(
                    "the backup of volume {name} has {needed} MiB, but the volume has {size} MiB; apply a larger size"
                )));
            }
        }
        Ok(())
    }

    /// Makes the files durable, and then records the time of their backup.
    pub fn complete(&self, time: Timestamp) -> Result<(), VolumeError> {
        let flush = || disk::write_out(File::open(&self.path)?);
        let record = || {
            flush()?;
            fs::write(self.path.join(COMPLETE), time.0.to_string())?;
            flush()
        };
        record().map_err(VolumeError::io(format_args!("cannot write {}", self.path.display())))
    }

    /// The time that [`Self::complete`] has recorded.
    pub fn completed(&self) -> Option<Timestamp> {
        fs::read_to_string(self.path.join(COMPLETE)).ok()?.parse().ok().map(Timestamp)
    }
}

/// Turns the zeros in the files below a directory into holes. It skips programs, which would lose their capabilities.
fn make_sparse(directory: &Path) -> io::Result<()> {
    let mut pending = vec![directory.to_owned()];
    let mut block = vec![0; HOLE_BYTES];
    let zeros = vec![0; HOLE_BYTES];
    let unit = u64::try_from(HOLE_BYTES).unwrap_or(u64::MAX);
    let punch_hole = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;

    while let Some(directory) = pending.pop() {
        for entry in fs::read_dir(directory)? {
            let path = entry?.path();
            let found = path.symlink_metadata()?;
            if found.is_dir() {
                pending.push(path);
                continue;
            }
            let is_program = found.mode() & 0o111 != 0;
            if !found.is_file() || found.len() < unit || is_program {
                continue;
            }

            let file = File::options().read(true).write(true).open(path)?;
            for offset in (0..=found.len() - unit).step_by(HOLE_BYTES) {
                file.read_exact_at(&mut block, offset)?;
                if block == zeros {
                    rustix::fs::fallocate(&file, punch_hole, offset, unit)?;
                }
            }
            // A new hole changes the time of the file.
            file.set_modified(found.modified()?)?;
        }
    }
    Ok(())
}

pub(super) fn delete(path: &Path) -> Result<(), VolumeError> {
    // A partly deleted directory must not count as complete.
    let _absent = fs::remove_file(path.join(COMPLETE));
    match fs::remove_dir_all(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        deleted => deleted.map_err(VolumeError::io(format_args!("cannot delete {}", path.display()))),
    }
}

/// The names of this host's directories.
pub(super) fn list(pool: &str) -> Vec<String> {
    let entries = fs::read_dir(staging::root(pool)).into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().into_string().ok()).take(MAX_LISTED).collect()
}

/// Deletes the listed directories that have these names.
pub(super) fn discard(pool: &str, names: &[String]) -> Result<(), VolumeError> {
    let root = PathBuf::from(staging::root(pool));
    let mut found = list(pool);
    found.retain(|name| names.contains(name));
    if found.is_empty() {
        return Ok(());
    }

    delete_for_a_while(found.iter().map(|name| root.join(name)).collect()).map(drop)
}

/// Deletes directories for a limited time, and returns whether they are gone. An unfinished deletion ends with this process.
pub(super) fn delete_for_a_while(paths: Vec<PathBuf>) -> Result<bool, VolumeError> {
    let (sender, receiver) = mpsc::sync_channel(1);
    let work = move || sender.send(paths.iter().try_for_each(|path| delete(path)));
    std::thread::Builder::new().spawn(work).map_err(VolumeError::io("cannot start a thread"))?;
    receiver.recv_timeout(DELETION_PER_RUN).map_or(Ok(false), |deleted| deleted.map(|()| true))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn staged(pool: &Path, id: &str) -> Staging {
        let data = VolumeData {
            pool: pool.display().to_string(),
            volumes: vec![("data".to_owned(), MIB)],
            is_live: false,
            restores_directories: false,
        };
        let staging = Staging::new(&data, "git", id);
        staging.create().unwrap();
        staging
    }

    #[test]
    fn zeros_need_no_space_in_the_volume() {
        let pool = tempfile::tempdir().unwrap();
        let staging = staged(pool.path(), "1");
        assert!(staging.fit_volumes().unwrap_err().0.contains("has no volume data"));

        fs::create_dir_all(staging.path.join("data/images")).unwrap();
        let (path, mut content) = (staging.path.join("data/images/disk"), vec![0; (2 << 20) + 1]);
        for position in [HOLE_BYTES - 1, 5 * HOLE_BYTES, 2 << 20] {
            content[position] = 1;
        }
        fs::write(&path, &content).unwrap();
        File::open(&path).unwrap().set_modified(std::time::UNIX_EPOCH).unwrap();
        staging.fit_volumes().unwrap();
        assert!(fs::read(&path).unwrap() == content);
        assert_eq!(path.metadata().unwrap().mtime(), 0);

        fs::write(&path, vec![1; 2 << 20]).unwrap();
        assert!(staging.fit_volumes().unwrap_err().0.contains("apply a larger size"));
    }

    #[test]
    fn only_the_named_directories_are_discarded() {
        let pool = tempfile::tempdir().unwrap();
        let [old, _new] = ["1", "2"].map(|id| staged(pool.path(), id));
        discard(&old.data.pool, &["git+1".to_owned(), "..".to_owned()]).unwrap();
        assert_eq!(list(&old.data.pool), ["git+2"]);
    }
}
