//! V11: a number beside the data of a copy, which only grows. A lower value than the recorded one shows a rollback of the disk.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use muster_base::clock;
use muster_core::volume::SIZE_STEP;

use super::ZEROING_PER_RUN;
use super::name::{Kind, Part};
use super::store::{self, Store};
use crate::volume::VolumeError;
use crate::volume::protocol::Resource;
use crate::volume::record::Record;

/// Whether the mark of a copy is below the recorded one. A missing mark is zero.
pub(in crate::volume) fn is_below(resource: &Resource) -> Result<bool, VolumeError> {
    if resource.mark == 0 {
        return Ok(false);
    }
    let Some(first) = resource.volumes.first() else { return Ok(false) };

    let store = store::at(&resource.pool);
    let part = Part::new(&resource.name, first.minor, Kind::Mark);
    Ok(!store.list()?.contains_key(&part.to_string()) || read(&store.activate(&part)?)? < resource.mark)
}

/// Raises the mark of a copy durably.
pub(in crate::volume) fn raise(record: &Record, value: u64) -> Result<(), VolumeError> {
    let Some(first) = record.minors.first() else { return Ok(()) };
    raise_in(&*store::at(&record.pool), &Part::new(&record.name, *first, Kind::Mark), value)
}

pub(super) fn raise_in(store: &dyn Store, part: &Part, value: u64) -> Result<(), VolumeError> {
    let path = Some(store.path(part)).filter(|path| path.exists()).map_or_else(|| create(store, part), Ok)?;
    let bytes = read(&path)?.max(value).to_be_bytes();
    let written = File::options().write(true).open(&path).and_then(|file| {
        file.write_all_at(&bytes, 0)?;
        file.sync_data()
    });
    written.map_err(VolumeError::io(format_args!("cannot write {}", path.display())))
}

fn create(store: &dyn Store, part: &Part) -> Result<PathBuf, VolumeError> {
    let _lock = store::lock()?;
    let entries = store.list()?;
    if !entries.contains_key(&part.sibling(Kind::Data).to_string()) {
        return Err(VolumeError(format!(
            "{} does not exist",
            store.path(&part.sibling(Kind::Data)).display()
        )));
    }
    if !entries.contains_key(&part.to_string()) {
        store.allocate(&part.temporary(), SIZE_STEP, clock::monotonic() + ZEROING_PER_RUN)?;
        store.publish(part)?;
    }
    store.activate(part)
}

fn read(path: &Path) -> Result<u64, VolumeError> {
    let mut bytes = [0; 8];
    File::open(path)
        .and_then(|file| file.read_exact_at(&mut bytes, 0))
        .map_err(VolumeError::io(path.display()))?;
    Ok(u64::from_be_bytes(bytes))
}
