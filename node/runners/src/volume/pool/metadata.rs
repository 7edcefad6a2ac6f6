//! DRBD's external metadata: a superblock, the activity log, and a bitmap with one bit for each 4 KiB of data.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;

use muster_core::volume::SIZE_STEP;
use muster_core::volume::report::DataHistory;

use crate::volume::{VolumeError, tool};

/// The size of the superblock and the activity log.
const HEADER_BYTES: u64 = 36 << 10;
/// The amount of data that one byte of the bitmap covers.
const DATA_PER_BYTE: u64 = 32 << 10;
/// The position of `md_size_sect` in the superblock.
const SIZE_FIELD: u64 = 64;
/// The position of `la_size_sect`.
const DEVICE_SIZE_FIELD: u64 = 0;
/// The position of `uuid`: the current generation, that of the bitmap, and two earlier ones.
const GENERATIONS_FIELD: u64 = 8;
/// The position of `flags`, whose lowest bit is `MDF_CONSISTENT`.
const FLAGS_FIELD: u64 = 56;

/// `MDF_CONSISTENT` and `MDF_WAS_UP_TO_DATE`.
const HAS_DATA: u32 = 1 | 1 << 4;
/// `MDF_PEER_OUT_DATED`.
const PEER_IS_OUTDATED: u32 = 1 << 5;

/// The sizes in a superblock.
pub(super) struct Recorded {
    /// The size that the DRBD device last had; 0 for a new copy.
    pub device_bytes: u64,
    /// The amount of data that the bitmap covers.
    pub capacity: u64,
}

/// Returns the size of the metadata for this amount of data.
pub(super) fn bytes_for(data: u64) -> u64 {
    (HEADER_BYTES + data.div_ceil(DATA_PER_BYTE)).next_multiple_of(SIZE_STEP)
}

/// Writes the metadata of a new copy into a file or device.
pub(super) fn create(path: &Path) -> Result<(), VolumeError> {
    // With a minor instead of "-", drbdmeta would refuse while a replaced copy of the same service is attached.
    tool::run_to_end(
        "drbdmeta",
        ["--force", "-", "v08", &path.to_string_lossy(), "flex-external", "create-md"],
    )?;
    File::open(path).and_then(|file| file.sync_all()).map_err(VolumeError::io(path.display()))
}

/// V17: turns new metadata into that of a device which was in sync at this generation. Both hosts do this for data that is all
/// zeros. `drbdmeta set-gi` cannot set the size, without which DRBD would mark every block as out of sync.
pub(super) fn mark_in_sync(
    path: &Path,
    generation: u64,
    bytes: u64,
    is_single: bool,
) -> Result<(), VolumeError> {
    let written = File::options().read(true).write(true).open(path).and_then(|file| {
        let mut flags = [0; 4];
        file.read_exact_at(&mut flags, FLAGS_FIELD)?;
        let flags = u32::from_be_bytes(flags) | HAS_DATA | if is_single { PEER_IS_OUTDATED } else { 0 };

        file.write_all_at(&(bytes / 512).to_be_bytes(), DEVICE_SIZE_FIELD)?;
        file.write_all_at(&generation.to_be_bytes(), GENERATIONS_FIELD)?;
        file.write_all_at(&flags.to_be_bytes(), FLAGS_FIELD)?;
        file.sync_all()
    });
    written.map_err(VolumeError::io(path.display()))
}

/// Reads the sizes in the superblock.
pub(super) fn read(path: &Path) -> Result<Recorded, VolumeError> {
    let mut device = [0; 8];
    let mut metadata = [0; 4];
    let read = File::open(path).and_then(|file| {
        file.read_exact_at(&mut device, DEVICE_SIZE_FIELD)?;
        file.read_exact_at(&mut metadata, SIZE_FIELD)
    });
    read.map_err(VolumeError::io(path.display()))?;
    let bitmap = (u64::from(u32::from_be_bytes(metadata)) * 512).saturating_sub(HEADER_BYTES);
    Ok(Recorded {
        device_bytes: u64::from_be_bytes(device).saturating_mul(512),
        capacity: bitmap * DATA_PER_BYTE,
    })
}

/// Reads the generation identifiers in the superblock, for the data with this name.
pub(super) fn history(path: &Path, name: String) -> Option<DataHistory> {
    let file = File::open(path).ok()?;
    let mut generations = [[0; 8]; 4];
    let mut flags = [0; 4];
    file.read_exact_at(generations.as_flattened_mut(), GENERATIONS_FIELD).ok()?;
    file.read_exact_at(&mut flags, FLAGS_FIELD).ok()?;
    // The lowest bit is the role at the time, which DRBD ignores in comparisons.
    let [current, earlier @ ..] = generations.map(|bytes| u64::from_be_bytes(bytes) & !1);
    let earlier = earlier.into_iter().filter(|generation| *generation != 0).collect();
    Some(DataHistory { name, is_consistent: u32::from_be_bytes(flags) & 1 == 1, current, earlier })
}
