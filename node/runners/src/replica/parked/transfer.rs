//! Moves data between the data directory and the directory of its set. That takes renames on several file systems, so a journal
//! names the transfer in progress. It is always completed, whatever the next directive says.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::{Parked, RECEIPT, exists};
use crate::replica::backend::Error;
use crate::replica::data_dir::{RECORD, rename_durably, state_dir, sync_directory, write_durably};
use crate::replica::external::{self, External, Link};
use crate::replica::log_line;

/// The files in the state directory that describe the data. The others describe the instance or its disks.
const RECORDS: [&str; 4] = [RECEIPT, RECORD, "unlogged-hidden", "restored-backup"];

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Transfer {
    /// The directory of the set did not exist at the start.
    Park(Parked),
    /// The data directory was empty at the start, and had no records.
    Unpark(Parked),
}

fn journal(data: &Path) -> PathBuf {
    state_dir(data).join("transfer.json")
}

fn remove_durably(path: &Path) -> Result<(), Error> {
    let removed = fs::remove_file(path).and_then(|()| path.parent().map_or(Ok(()), sync_directory));
    match removed {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(Error::io("remove", path)(error)),
        Ok(()) | Err(_) => Ok(()),
    }
}

pub(super) fn remove_records(directory: &Path) -> Result<(), Error> {
    RECORDS.into_iter().try_for_each(|name| remove_durably(&directory.join(name)))
}

/// Returns false if none is left.
fn move_record(from: &Path, to: &Path) -> Result<bool, Error> {
    for name in RECORDS {
        if exists(&from.join(name))? {
            external::move_entry(name.as_ref(), from, to)?;
            return Ok(true);
        }
    }
    Ok(false)
}

/// Moves one entry, or the link after the last one.
fn move_link(link: &Link, from: &Path, to: &Path) -> Result<(), Error> {
    match link.entries.first() {
        Some(name) => external::move_entry(name, from, to),
        None => link.point_to(to),
    }
}

impl Transfer {
    pub fn read(data: &Path) -> Result<Option<Self>, Error> {
        let path = journal(data);
        // `DataDir::open` explains a state directory that cannot be used.
        let is_absent = |error: &io::Error| error.kind() == ErrorKind::NotFound || !state_dir(data).is_dir();
        match fs::read(&path).and_then(|json| Ok(serde_json::from_slice(&json)?)) {
            Err(error) if is_absent(&error) => Ok(None),
            result => result.map_err(Error::io("read", &path)),
        }
    }

    pub fn begin(&self, data: &Path) -> Result<(), Error> {
        let json = serde_json::to_vec(self).map_err(|error| Error::Failed(error.to_string()))?;
        write_durably(&journal(data), &json)
    }

    /// Makes the next change, and removes the journal after the last one.
    pub fn advance(&self, data: &Path, external: &External) -> Result<(), Error> {
        match self {
            Self::Park(parked) => park(parked, data, external),
            Self::Unpark(parked) => unpark(parked, data, external),
        }
    }
}

/// Makes the first change that the disk still lacks.
fn park(parked: &Parked, data: &Path, external: &External) -> Result<(), Error> {
    if !exists(&parked.0)? {
        return external::create(&parked.0);
    }
    if !exists(&parked.data())? {
        return rename_durably(data, &parked.data()).map_err(Error::io("rename", data));
    }

    if let Some(link) = external.links(&parked.data(), Path::to_owned)?.first() {
        let place = external::aside(&link.directory, &parked.0);
        external::create(&place)?;
        return move_link(link, &link.directory, &place);
    }
    if move_record(&state_dir(data), &parked.0)? {
        return Ok(());
    }

    log_line(format_args!("moved the previous data to {}", parked.data().display()));
    remove_durably(&journal(data))
}

/// Like [`park`], in the other direction.
fn unpark(parked: &Parked, data: &Path, external: &External) -> Result<(), Error> {
    let place = |directory: &Path| external::aside(directory, &parked.0);
    if let Some(link) = external.links(&parked.data(), place)?.first() {
        return move_link(link, &place(&link.directory), &link.directory);
    }
    if move_record(&parked.0, &state_dir(data))? {
        return Ok(());
    }
    if exists(&parked.data())? {
        return rename_durably(&parked.data(), data).map_err(Error::io("create", data));
    }

    for directory in external.directories().map(place).chain([parked.0.clone()]) {
        let _is_absent = fs::remove_dir(directory);
    }
    log_line(format_args!("moved {} to {}", parked.data().display(), data.display()));
    remove_durably(&journal(data))
}
