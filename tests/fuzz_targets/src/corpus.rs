//! The committed inputs: `tests/fuzz/corpus/TARGET/`, one file each. Files that begin with `seed-` are generated from valid
//! values. All others were found by fuzzing and are kept permanently.

use std::fs;
use std::io;
use std::path::PathBuf;

use super::Target;

/// The file name prefix of generated inputs.
const SEED: &str = "seed-";

/// The committed inputs of a target, sorted by name.
///
/// # Errors
/// If the files cannot be read.
pub fn read(target: &Target) -> io::Result<Vec<(PathBuf, Vec<u8>)>> {
    let mut paths: Vec<PathBuf> =
        fs::read_dir(target.directory())?.map(|entry| entry.map(|e| e.path())).collect::<Result<_, _>>()?;
    paths.sort();
    paths.into_iter().map(|path| fs::read(&path).map(|bytes| (path, bytes))).collect()
}

/// The name and content of each seed, as the current code generates it.
#[must_use]
pub fn seeds(target: &Target) -> Vec<(String, Vec<u8>)> {
    (target.seeds)().into_iter().map(|(name, bytes)| (format!("{SEED}{name}"), bytes)).collect()
}

/// Regenerates the seed files. Inputs found by fuzzing are kept.
///
/// # Errors
/// If the files cannot be written.
pub fn write(target: &Target) -> io::Result<()> {
    let directory = target.directory();
    fs::create_dir_all(&directory)?;
    for entry in fs::read_dir(&directory)? {
        let path = entry?.path();
        if path.file_name().is_some_and(|name| name.to_string_lossy().starts_with(SEED)) {
            fs::remove_file(path)?;
        }
    }
    for (name, bytes) in seeds(target) {
        fs::write(directory.join(name), bytes)?;
    }
    Ok(())
}
