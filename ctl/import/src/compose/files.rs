//! Turns small mounted files into files of the service, which every host has.

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use muster_core::spec::file::FileEntry;
use muster_core::spec::local_data::HostVolume;
use muster_core::spec::task_file::{MAX_FILES, MAX_SERVICE_FILES_BYTES};

use super::member::Member;

/// Directories that are mounted below these hold settings, even without `:ro`.
const SETTINGS: [&str; 2] = ["/etc", "/docker-entrypoint-initdb.d"];
/// The deepest directory that is searched. It also ends a cycle of symbolic links.
const MAX_DEPTH: usize = 8;

/// A mount of a path of the host.
pub struct Bind {
    /// Its entry in `volumes`.
    entry: String,
    pub source: PathBuf,
    pub target: PathBuf,
    pub is_writable: bool,
}

/// The bind mounts of a container, except those of system paths.
pub fn binds(member: &Member) -> Vec<Bind> {
    let bind = |entry: &String| {
        let volume = HostVolume::parse(entry, |_| false).filter(|it| it.source.starts_with('/'))?;
        let target = entry.split(':').nth(1)?.into();
        Some(Bind {
            entry: entry.clone(),
            source: volume.source.into(),
            target,
            is_writable: volume.is_writable,
        })
    };
    member.container().volumes.iter().filter_map(bind).collect()
}

impl Bind {
    /// Whether it is a directory that a container is likely to change.
    pub fn is_data(&self) -> bool {
        let is_for_settings = SETTINGS.iter().any(|path| self.target.starts_with(path));
        // An empty directory is there to be filled, unless it is one of the host's own.
        let has_settings = is_for_settings && (self.has_content() || self.source.starts_with("/etc"));
        self.is_writable && !self.source.is_file() && !has_settings
    }

    pub fn has_content(&self) -> bool {
        self.source.is_file() || self.source.read_dir().is_ok_and(|mut entries| entries.next().is_some())
    }

    /// Replaces the mount by files. Returns why that is impossible, and then changes nothing.
    pub fn embed(&self, member: &mut Member) -> Result<(), String> {
        let mut files = Vec::new();
        collect(&self.source, &self.target, 0, &mut files)?;
        let size = |file: &FileEntry| file.content.as_ref().map_or(0, String::len);
        let all = || member.task.files.iter().chain(&files);
        if all().count() > MAX_FILES || all().map(size).sum::<usize>() > MAX_SERVICE_FILES_BYTES {
            return Err(too_large());
        }

        member.task.files.extend(files);
        member.container_mut().volumes.retain(|entry| *entry != self.entry);
        super::storage::forget_notes(&self.source.display().to_string(), &mut member.notes);
        Ok(())
    }
}

fn too_large() -> String {
    format!("a container's files are limited to {MAX_FILES}, and to {} KiB", MAX_SERVICE_FILES_BYTES >> 10)
}

fn collect(source: &Path, target: &Path, depth: usize, files: &mut Vec<FileEntry>) -> Result<(), String> {
    let failed = |error: std::io::Error| format!("{}: {error}", source.display());
    let metadata = source.metadata().map_err(failed)?;
    if files.len() >= MAX_FILES || depth > MAX_DEPTH {
        return Err(too_large());
    }

    if metadata.is_dir() {
        let names =
            source.read_dir().map_err(failed)?.take(MAX_FILES + 1).map(|entry| Ok(entry?.file_name()));
        let mut names = names.collect::<Result<Vec<_>, _>>().map_err(failed)?;
        names.sort();
        return names
            .iter()
            .try_for_each(|name| collect(&source.join(name), &target.join(name), depth + 1, files));
    }
    if metadata.len() > MAX_SERVICE_FILES_BYTES as u64 {
        return Err(too_large());
    }

    let bytes = metadata.is_file().then(|| std::fs::read(source)).transpose().map_err(failed)?;
    let content = bytes.and_then(|bytes| String::from_utf8(bytes).ok()).filter(|text| !text.contains('\0'));
    let is_executable = metadata.permissions().mode() & 0o111 != 0;
    files.push(FileEntry {
        path: Some(target.display().to_string()),
        content: Some(content.ok_or_else(|| format!("{} is not UTF-8 text", source.display()))?),
        mode: is_executable.then(|| "0755".to_owned()),
        ..FileEntry::default()
    });
    Ok(())
}

/// The note for a writable mount that has become files.
pub fn read_only_note(bind: &Bind) -> String {
    format!(
        "changed: {} is stored with the service, so the container cannot keep changes to it; if it must, use a volume",
        bind.source.display()
    )
}
