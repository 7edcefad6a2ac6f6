//! The symbolic links from a data directory to its WAL and its tablespaces.

use std::ffi::OsString;
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use super::External;
use crate::replica::backend::Error;
use crate::replica::data_dir::rename_durably;

/// A link to one of the declared directories.
pub(in crate::replica) struct Link {
    /// The data directory.
    data: PathBuf,
    path: PathBuf,
    /// For `pg_wal`, which points to an entry itself, the name of that entry.
    wal: Option<String>,
    /// The declared directory.
    pub directory: PathBuf,
    /// The names of the entries that the link reaches.
    pub entries: Vec<OsString>,
}

impl Link {
    /// Replaces the link atomically with one for entries in `place`.
    pub fn point_to(&self, place: &Path) -> Result<(), Error> {
        let target = self.wal.as_ref().map_or_else(|| place.to_owned(), |name| place.join(name));
        let temporary = self.data.join("muster-link.tmp");
        let _is_absent = fs::remove_file(&temporary);
        let linked = std::os::unix::fs::symlink(target, &temporary);
        linked.and_then(|()| rename_durably(&temporary, &self.path)).map_err(Error::io("link", &self.path))
    }

    /// Whether it is the link of a tablespace.
    pub fn is_tablespace(&self) -> bool {
        self.wal.is_none()
    }
}

/// The name of the entry for the WAL.
pub(in crate::replica) fn wal_entry(version: u32) -> String {
    format!("PG_{version}_wal")
}

/// The major version of a data directory.
pub(in crate::replica) fn major_version(data: &Path) -> Option<u32> {
    fs::read_to_string(data.join("PG_VERSION")).ok()?.trim().parse().ok()
}

fn list(directory: &Path) -> Result<Vec<fs::DirEntry>, Error> {
    match fs::read_dir(directory).and_then(Iterator::collect) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
        result => result.map_err(Error::io("read", directory)),
    }
}

/// The names of the entries of a major version in a directory.
pub(in crate::replica) fn entries(directory: &Path, version: u32) -> Result<Vec<OsString>, Error> {
    let prefix = format!("PG_{version}_");
    let names = list(directory)?.into_iter().map(|entry| entry.file_name());
    Ok(names.filter(|name| name.to_string_lossy().starts_with(&prefix)).collect())
}

/// The links in `pg_tblspc`, each with its target.
pub(in crate::replica) fn tablespace_links(data: &Path) -> Result<Vec<(PathBuf, PathBuf)>, Error> {
    let paths = list(&data.join("pg_tblspc"))?.into_iter().map(|entry| entry.path());
    Ok(paths.filter_map(|path| fs::read_link(&path).ok().map(|target| (path, target))).collect())
}

impl External {
    /// The links of `data` that point to `place` of a declared directory.
    pub(in crate::replica) fn links(
        &self,
        data: &Path,
        place: impl Fn(&Path) -> PathBuf,
    ) -> Result<Vec<Link>, Error> {
        let Some(version) = major_version(data) else { return Ok(Vec::new()) };
        let mut found = Vec::new();
        let path = data.join("pg_wal");
        let name = wal_entry(version);
        if let Some(directory) = &self.wal
            && fs::read_link(&path).is_ok_and(|target| target == place(directory).join(&name))
        {
            found.push((path, Some(name), directory));
        }
        for (path, target) in tablespace_links(data)? {
            let directory = self.tablespaces.iter().find(|directory| place(directory) == target);
            found.extend(directory.map(|directory| (path, None, directory)));
        }
        let link = |(path, wal, directory): (PathBuf, Option<String>, &PathBuf)| {
            let entries = entries(&place(directory), version)?;
            Ok(Link { data: data.to_owned(), path, wal, directory: directory.clone(), entries })
        };
        found.into_iter().map(link).collect()
    }
}
