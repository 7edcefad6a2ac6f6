//! V12: overwrites a volume with its snapshot.

use std::fs::File;
use std::io::{self, Seek, SeekFrom};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::time::Duration;

use muster_base::clock;

use super::VolumeError;

/// The amount that is read at once.
const CHUNK_BYTES: usize = 4 << 20;
/// The unit of the comparison. A snapshot has already saved every block that differs, so these writes need none of its space.
const BLOCK_BYTES: usize = 4096;
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

/// A snapshot and its volume, which nothing can mount while this value exists.
pub(super) struct Devices {
    snapshot: File,
    volume: File,
}

impl Devices {
    pub(super) fn open(snapshot: &Path, volume: &Path) -> Result<Self, VolumeError> {
        let exclusive = File::options().read(true).write(true).custom_flags(nix::libc::O_EXCL).open(volume);
        Ok(Self {
            snapshot: File::open(snapshot).map_err(VolumeError::io(snapshot.display()))?,
            volume: exclusive.map_err(VolumeError::io(volume.display()))?,
        })
    }

    /// Writes the blocks that differ, durably, and returns their total size. A volume that has grown keeps its further space.
    pub(super) fn copy(&self, log: &dyn Fn(&str)) -> io::Result<u64> {
        let size = |mut file: &File| file.seek(SeekFrom::End(0));
        let total = size(&self.snapshot)?.min(size(&self.volume)?);
        let mut wanted = vec![0; CHUNK_BYTES];
        let mut present = vec![0; CHUNK_BYTES];
        let mut written = 0;
        let mut logged_at = clock::monotonic();

        for start in (0..total).step_by(CHUNK_BYTES) {
            let length = usize::try_from(total - start).unwrap_or(usize::MAX).min(CHUNK_BYTES);
            self.snapshot.read_exact_at(&mut wanted[..length], start)?;
            self.volume.read_exact_at(&mut present[..length], start)?;

            let blocks = wanted[..length].chunks(BLOCK_BYTES).zip(present[..length].chunks(BLOCK_BYTES));
            for (offset, (wanted, present)) in (start..).step_by(BLOCK_BYTES).zip(blocks) {
                if wanted != present {
                    self.volume.write_all_at(wanted, offset)?;
                    written += wanted.len() as u64;
                }
            }

            if logged_at.elapsed() >= PROGRESS_INTERVAL {
                log(&format!("restored {} of {} MiB", start >> 20, total >> 20));
                logged_at = clock::monotonic();
            }
        }

        self.volume.sync_all()?;
        Ok(written)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_differing_blocks_are_written_and_a_grown_volume_keeps_its_size() {
        let [snapshot, volume] = [(); 2].map(|()| tempfile::NamedTempFile::new().unwrap());
        let old: Vec<u8> = (0..=250).cycle().take(CHUNK_BYTES + 3 * BLOCK_BYTES).collect();
        let mut new = [&old[..], b"grown"].concat();
        for changed in [0, BLOCK_BYTES - 1, CHUNK_BYTES - 1, old.len() - 1] {
            new[changed] = 255;
        }
        std::fs::write(&snapshot, &old).unwrap();
        std::fs::write(&volume, &new).unwrap();
        let devices = Devices { snapshot: snapshot.reopen().unwrap(), volume: volume.reopen().unwrap() };
        assert_eq!([(); 2].map(|()| devices.copy(&|_| ()).unwrap()), [3 * BLOCK_BYTES as u64, 0]);
        assert!(std::fs::read(&volume).unwrap() == [&old[..], b"grown"].concat());
    }
}
