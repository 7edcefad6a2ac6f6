//! Folders of service files.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};

use super::FileError;

use crate::local;

/// The extensions of service files in a folder.
const ENDINGS: [&str; 4] = ["toml", "json", "yaml", "yml"];

/// Replaces each folder with the service files in it, recursively and sorted by name. Hidden entries are skipped.
pub fn expanded(files: &[String]) -> Result<Vec<String>, FileError> {
    let mut all = Vec::new();
    for file in files {
        if !local::is_dir(Path::new(file)) {
            all.push(file.clone());
            continue;
        }
        let mut found = BTreeSet::new();
        let mut seen = BTreeSet::new();
        let read = |source| FileError::Read { file: file.clone(), source };
        collect(Path::new(file), &mut found, &mut seen).map_err(read)?;
        if found.is_empty() {
            let why = format!("the directory has no files that end with .{}", ENDINGS.join(", ."));
            return Err(read(io::Error::new(io::ErrorKind::NotFound, why)));
        }
        all.extend(found.into_iter().map(|path| path.to_string_lossy().into_owned()));
    }
    Ok(all)
}

/// A symlink may lead back to a folder that was already visited.
fn collect(folder: &Path, found: &mut BTreeSet<PathBuf>, seen: &mut BTreeSet<PathBuf>) -> io::Result<()> {
    if !seen.insert(local::canonicalize(folder)?) {
        return Ok(());
    }
    for entry in local::read_dir(folder)? {
        let entry = entry?;
        let path = entry.path();
        if entry.file_name().to_string_lossy().starts_with('.') {
            continue;
        }
        let ends_so =
            |ending: &std::ffi::OsStr| ENDINGS.iter().any(|known| ending.eq_ignore_ascii_case(known));
        if local::is_dir(&path) {
            collect(&path, found, seen)?;
        } else if path.extension().is_some_and(ends_so) {
            found.insert(path);
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn directory_expands_to_its_service_files() {
        let dir = tempfile::tempdir().unwrap();
        let at = |name: &str| dir.path().join(name);
        std::fs::create_dir_all(at("team/.git")).unwrap();
        for name in ["b.toml", "a.yaml", "notes.md", ".c.toml", "team/d.JSON", "team/.git/e.toml"] {
            std::fs::write(at(name), "").unwrap();
        }
        std::os::unix::fs::symlink(dir.path(), at("team/again")).unwrap();
        let folder = dir.path().display().to_string();
        let found = expanded(&["-".to_owned(), folder.clone()]).unwrap();
        let found: Vec<&str> = found
            .iter()
            .map(|path| path.strip_prefix(&folder).unwrap_or(path).trim_start_matches('/'))
            .collect();
        assert_eq!(found, ["-", "a.yaml", "b.toml", "team/d.JSON"]);
        let empty = at("team/.git/empty").display().to_string();
        std::fs::create_dir(&empty).unwrap();
        assert!(matches!(expanded(&[empty]), Err(FileError::Read { .. })));
    }
}
