//! File operations that are safe for root in directories that other users can write to.

use std::ffi::{OsStr, OsString};
use std::fs::{File, Permissions};
use std::io::{self, Read, Write};
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use nix::unistd::{Uid, fchown};
use rustix::fs::{
    AtFlags, CWD, FileType, Mode, OFlags, Stat, fchmod, fstat, linkat, mkdirat, openat, readlinkat, renameat,
    statat, unlinkat,
};
use rustix::io::Errno;

use super::owner::Owner;

/// The kernel's limit of symbolic links in one path.
const MAX_LINKS: usize = 40;
/// The permissions of new directories.
const DIRECTORY_MODE: u32 = 0o755;
/// The suffixes of the hidden files beside a file. Patterns such as `sites-enabled/*` do not match hidden files.
const TEMPORARY: &str = "muster-new";
const BACKUP: &str = "muster-backup";
const MARKER: &str = "muster-managed";

/// A name in an open directory.
pub(super) struct Entry {
    directory: OwnedFd,
    name: OsString,
}

/// The content and attributes of a file.
pub(super) struct Content<'a> {
    pub bytes: &'a [u8],
    pub mode: u32,
    pub owner: Owner,
}

/// Opens a directory; with `create`, missing directories are created. A symbolic link is followed only if root owns both the
/// link and its directory.
pub(super) fn open_directory(path: &Path, create: bool) -> io::Result<OwnedFd> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let mut directory = openat(CWD, "/", flags, Mode::empty())?;
    // In a user namespace, root has another ID.
    let trusted = [fstat(&directory)?.st_uid, Uid::effective().as_raw()];
    let mut remaining: Vec<OsString> = path.iter().rev().map(OsStr::to_owned).collect();
    let mut links = 0;
    while let Some(name) = remaining.pop() {
        let found = status(&directory, &name)?;
        if let Some(link) = found.filter(|found| FileType::from_raw_mode(found.st_mode) == FileType::Symlink)
        {
            if !trusted.contains(&link.st_uid) || !trusted.contains(&fstat(&directory)?.st_uid) {
                let name = name.display();
                return Err(io::Error::other(format!(
                    "'{name}' is a symbolic link that another user controls; declare the path that it leads to"
                )));
            }
            links += 1;
            if links > MAX_LINKS {
                return Err(Errno::LOOP.into());
            }
            let target = readlinkat(&directory, &name, Vec::new())?;
            remaining
                .extend(Path::new(OsStr::from_bytes(target.as_bytes())).iter().rev().map(OsStr::to_owned));
            continue;
        }
        let is_new = create
            && found.is_none()
            && match mkdirat(&directory, &name, Mode::from(DIRECTORY_MODE)) {
                Err(Errno::EXIST) => false,
                created => created.map(|()| true)?,
            };
        directory = openat(&directory, &name, flags, Mode::empty())?;
        if is_new {
            // The umask does not apply.
            fchmod(&directory, Mode::from(DIRECTORY_MODE))?;
        }
    }
    Ok(directory)
}

fn status(directory: &OwnedFd, name: &OsStr) -> io::Result<Option<Stat>> {
    match statat(directory, name, AtFlags::SYMLINK_NOFOLLOW) {
        Err(Errno::NOENT) => Ok(None),
        found => Ok(Some(found?)),
    }
}

impl Entry {
    /// Opens the directory of a file; with `create`, missing directories are created.
    pub fn open(path: &Path, create: bool) -> io::Result<Self> {
        let (parent, name) = path.parent().zip(path.file_name()).ok_or(io::ErrorKind::InvalidInput)?;
        Ok(Self { directory: open_directory(parent, create)?, name: name.to_owned() })
    }

    /// Reads a regular file of at most `limit` bytes.
    pub fn read(&self, limit: u64) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        self.file(&self.name, OFlags::RDONLY | OFlags::NONBLOCK)?.take(limit).read_to_end(&mut bytes)?;
        Ok(bytes)
    }

    /// Replaces the file atomically. A symbolic link in its place is replaced, not followed.
    pub fn replace(&self, content: &Content<'_>) -> io::Result<()> {
        let temporary = self.hidden(TEMPORARY);
        self.unlink(&temporary)?;
        let written =
            self.file(&temporary, OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL).and_then(|file| {
                fill(file, content)?;
                Ok(renameat(&self.directory, &temporary, &self.directory, &self.name)?)
            });
        if written.is_err() {
            self.unlink(&temporary)?;
        }
        written
    }

    /// Overwrites the file and keeps its inode, which a container may have mounted.
    pub fn overwrite(&self, content: &Content<'_>) -> io::Result<()> {
        fill(self.file(&self.name, OFlags::WRONLY | OFlags::CREATE)?, content)
    }

    /// Marks the path as managed by Muster. The first time, an existing file is kept as a backup.
    pub fn take_over(&self) -> io::Result<()> {
        let existing =
            status(&self.directory, &self.name)?.map(|found| FileType::from_raw_mode(found.st_mode));
        if existing.is_some_and(|kind| !matches!(kind, FileType::RegularFile | FileType::Symlink)) {
            return Err(io::Error::other(
                "it exists and is not a regular file; remove it or use another path",
            ));
        }
        if status(&self.directory, &self.hidden(MARKER))?.is_some() {
            return Ok(());
        }
        match linkat(&self.directory, &self.name, &self.directory, self.hidden(BACKUP), AtFlags::empty()) {
            Ok(()) | Err(Errno::NOENT | Errno::EXIST) => {}
            Err(error) => return Err(io::Error::other(format!("cannot keep a backup of it: {error}"))),
        }
        self.file(&self.hidden(MARKER), OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL).map(drop)
    }

    /// Undoes [`Self::take_over`]: removes the file, and restores the backup if there is one.
    pub fn give_back(&self) -> io::Result<()> {
        if status(&self.directory, &self.hidden(MARKER))?.is_none() {
            return Ok(());
        }
        self.unlink(&self.hidden(TEMPORARY))?;
        self.unlink(&self.name)?;
        // The marker goes first, so that a repetition cannot remove the restored file.
        self.unlink(&self.hidden(MARKER))?;
        match renameat(&self.directory, self.hidden(BACKUP), &self.directory, &self.name) {
            Err(Errno::NOENT) => Ok(()),
            restored => Ok(restored?),
        }
    }

    fn hidden(&self, suffix: &str) -> OsString {
        format!(".{}.{suffix}", self.name.display()).into()
    }

    fn file(&self, name: &OsStr, flags: OFlags) -> io::Result<File> {
        Ok(openat(&self.directory, name, flags | OFlags::NOFOLLOW | OFlags::CLOEXEC, Mode::from(0o600))?
            .into())
    }

    fn unlink(&self, name: &OsStr) -> io::Result<()> {
        match unlinkat(&self.directory, name, AtFlags::empty()) {
            Err(Errno::NOENT) => Ok(()),
            removed => Ok(removed?),
        }
    }
}

fn fill(mut file: File, content: &Content<'_>) -> io::Result<()> {
    fchown(&file, content.owner.user, content.owner.group)
        .map_err(|error| io::Error::other(format!("cannot set its owner: {}", error.desc())))?;
    file.set_permissions(Permissions::from_mode(content.mode))?;
    file.write_all(content.bytes)?;
    file.set_len(u64::try_from(content.bytes.len()).map_err(io::Error::other)?)?;
    file.sync_all()
}
