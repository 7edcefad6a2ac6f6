//! Deletes a database whose service was removed, with all that Muster has set aside for it.

use std::fs;
use std::path::{Path, PathBuf};

use muster_core::data::DeletedDatabase;
use muster_core::spec::driver::postgres::Directories;

use super::{LOST, OLD, owner, remove, state_dir};
use crate::replica::backend::Error;
use crate::replica::external::{self, External};

/// Deletes nothing unless the record beside the data directory names the set. The record goes last, so that an interrupted
/// deletion continues. Foreign data stays.
pub(crate) async fn delete_all(database: &DeletedDatabase) -> Result<(), Error> {
    let data = Path::new(&database.directory);
    if owner(data)?.is_none_or(|owner| owner.set != database.set) {
        return Ok(());
    }
    let external =
        External::new(&Directories { wal: database.wal.clone(), tablespaces: database.tablespaces.clone() });

    for path in directories_set_aside(data)? {
        external.remove_aside(&path).await?;
        remove(&path).await?;
    }
    for link in external.links(data, Path::to_owned)? {
        for name in &link.entries {
            remove(&link.directory.join(name)).await?;
        }
    }
    for directory in external.directories() {
        remove(&external::incoming(directory)).await?;
    }
    remove(data).await?;
    remove(&state_dir(data)).await
}

/// The old data that has its marker, and the data of restores.
fn directories_set_aside(data: &Path) -> Result<Vec<PathBuf>, Error> {
    let Some(parent) = data.parent() else { return Ok(Vec::new()) };
    let mut found = Vec::new();
    for entry in fs::read_dir(parent).map_err(Error::io("read", parent))? {
        let path = entry.map_err(Error::io("read", parent))?.path();
        let Some(suffix) = path.extension().and_then(|suffix| suffix.to_str()) else { continue };
        let is_own = match suffix.split_once('-') {
            Some((OLD | LOST, _)) => state_dir(data).join(suffix).exists(),
            Some(("set", _)) => true,
            Some(_) | None => false,
        };
        if is_own && path.with_extension("") == data {
            found.push(path);
        }
    }
    Ok(found)
}
