//! The check for free space before a restore.

use std::path::Path;

/// A restore leaves a tenth of its size free, and this much more, for the services on the same file system.
const RESERVE_BYTES: u64 = 64 << 20;

/// Checks that `bytes` fit into the file system of `path`, which need not exist yet.
///
/// # Errors
/// The cause and the remedy.
pub fn check(path: &Path, bytes: u64) -> Result<(), String> {
    let found = path.ancestors().find_map(|path| Some((path, rustix::fs::statvfs(path).ok()?)));
    let (path, counts) =
        found.ok_or_else(|| format!("cannot measure the free space of {}", path.display()))?;

    let free = counts.f_bavail.saturating_mul(counts.f_frsize);
    let needed = bytes.saturating_add(bytes / 10).saturating_add(RESERVE_BYTES);
    if free >= needed {
        return Ok(());
    }

    Err(format!(
        "too little space in {}: the restore needs {} MiB, and {} MiB are free; delete files or enlarge the file system",
        path.display(),
        needed.div_ceil(1 << 20),
        free >> 20
    ))
}
