//! The only access to the files, environment and programs of this host.
//!
//! A command that runs for an HTTP client must not touch the server, so every function here then fails or finds nothing.
//! This crate's `clippy.toml` forbids the underlying functions everywhere else.

#![expect(clippy::disallowed_methods, reason = "every call here follows the check in `permit`")]

use std::ffi::{OsStr, OsString};
use std::fs::{DirBuilder, File, Metadata, OpenOptions, ReadDir};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use muster_backup::{Backup, BackupError, Envelope, IfExists, KeyError, Kit, KitError};
use muster_core::spec::driver::unit::UnitSpec;
use muster_unit_ocf::unit::{RunPlan, Unsupported, load, values};

use crate::console;

fn permit() -> io::Result<()> {
    if console::is_captured() {
        let reason = "an HTTP request cannot name a file on the server";
        return Err(io::Error::new(io::ErrorKind::PermissionDenied, reason));
    }
    Ok(())
}

pub fn open(path: &Path) -> io::Result<File> {
    open_with(OpenOptions::new().read(true), path)
}

pub fn open_with(options: &OpenOptions, path: &Path) -> io::Result<File> {
    permit().and_then(|()| options.open(path))
}

pub fn read(path: &Path) -> io::Result<Vec<u8>> {
    permit().and_then(|()| std::fs::read(path))
}

/// Follows symbolic links.
pub fn metadata(path: &Path) -> io::Result<Metadata> {
    permit().and_then(|()| std::fs::metadata(path))
}

pub fn exists(path: &Path) -> bool {
    metadata(path).is_ok()
}

pub fn is_file(path: &Path) -> bool {
    metadata(path).is_ok_and(|found| found.is_file())
}

pub fn is_dir(path: &Path) -> bool {
    metadata(path).is_ok_and(|found| found.is_dir())
}

pub fn read_dir(path: &Path) -> io::Result<ReadDir> {
    permit().and_then(|()| std::fs::read_dir(path))
}

pub fn read_link(path: &Path) -> io::Result<PathBuf> {
    permit().and_then(|()| std::fs::read_link(path))
}

pub fn canonicalize(path: &Path) -> io::Result<PathBuf> {
    permit().and_then(|()| std::fs::canonicalize(path))
}

pub fn rename(from: &Path, to: &Path) -> io::Result<()> {
    permit().and_then(|()| std::fs::rename(from, to))
}

pub fn remove_file(path: &Path) -> io::Result<()> {
    permit().and_then(|()| std::fs::remove_file(path))
}

/// Creates a directory and its missing parents with mode 0700.
pub fn create_private_dir(path: &Path) -> io::Result<()> {
    permit().and_then(|()| DirBuilder::new().recursive(true).mode(0o700).create(path))
}

pub fn temp_dir() -> io::Result<PathBuf> {
    permit().map(|()| std::env::temp_dir())
}

/// The value of an environment variable.
pub fn variable_os(name: &str) -> Option<OsString> {
    permit().ok().and_then(|()| std::env::var_os(name))
}

/// The value of an environment variable, unless it is empty or not UTF-8.
pub fn variable(name: &str) -> Option<String> {
    variable_os(name)?.into_string().ok().filter(|value| !value.is_empty())
}

/// The arguments of this process.
pub fn arguments() -> Vec<String> {
    permit().map(|()| std::env::args().collect()).unwrap_or_default()
}

pub fn command(program: impl AsRef<OsStr>) -> io::Result<Command> {
    permit().map(|()| Command::new(program))
}

/// Writes a private file atomically and durably.
pub fn store(path: &Path, content: &[u8], if_exists: IfExists) -> io::Result<()> {
    permit().and_then(|()| muster_backup::store(path, content, if_exists))
}

pub fn inspect_backup(
    file: &Path,
    key: Option<&Path>,
) -> io::Result<Result<(Envelope, Option<Backup>), BackupError>> {
    permit().map(|()| muster_backup::inspect(file, key))
}

pub fn read_kit(file: &Path) -> io::Result<Result<Kit, KitError>> {
    permit().map(|()| Kit::read(file))
}

pub fn read_recipients(file: &Path) -> io::Result<Result<Vec<String>, KeyError>> {
    permit().map(|()| muster_backup::read_recipients_file(file))
}

/// Reads a systemd unit, if this host has it.
pub fn unit(unit: &UnitSpec) -> Option<Result<RunPlan, Unsupported>> {
    let found = permit().and_then(|()| load::find(unit.name())).ok()?;
    Some(RunPlan::read_with(&found, values::of_this_host(), unit.sandbox))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_http_client_reaches_no_file_variable_or_program() {
        let directory = tempfile::tempdir().unwrap();
        let (file, new) = (directory.path().join("file"), directory.path().join("new"));
        std::fs::write(&file, "text").unwrap();
        let reached = || {
            [
                open(&file).is_ok(),
                read(&file).is_ok(),
                exists(&file),
                read_dir(directory.path()).is_ok(),
                canonicalize(&file).is_ok(),
                create_private_dir(&new).is_ok(),
                store(&new.join("stored"), b"text", IfExists::Fail).is_ok(),
                read_recipients(&file).is_ok(),
                inspect_backup(&file, None).is_ok(),
                variable("PATH").is_some(),
                !arguments().is_empty(),
                command("true").is_ok(),
                rename(&file, &file).is_ok(),
                remove_file(&file).is_ok(),
            ]
        };
        let (captured, _) = console::capture(bytes::Bytes::new(), 0, async { reached() }).await;
        assert_eq!(captured, [false; 14]);
        assert!(file.exists() && !new.exists());
        assert_eq!(reached(), [true; 14]);
    }
}
