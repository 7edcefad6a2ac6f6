//! Finds the file systems that `RequiresMountsFor` refers to. systemd generates a mount unit for each line of `/etc/fstab`.

use std::path::{Path, PathBuf};

use super::claim::RUNS;
use super::load::{FOLDERS, is_mask};

/// The mount points at or above `path` for which systemd has a mount unit. There are none on a host without systemd.
#[must_use]
pub fn configured(path: &Path) -> Vec<PathBuf> {
    if !Path::new("/").join(RUNS).is_dir() {
        return Vec::new();
    }
    let has_unit = |point: &&Path| {
        let name = unit_name(point);
        let mut files = FOLDERS.iter().map(|folder| Path::new(folder).join(&name));
        files.find(|file| file.exists()).is_some_and(|file| !is_mask(&file))
    };
    path.ancestors().filter(|point| point.parent().is_some()).filter(has_unit).map(Path::to_owned).collect()
}

/// As `systemd-escape --path --suffix=mount`.
fn unit_name(point: &Path) -> String {
    let path = point.to_string_lossy();
    let escape = |(at, byte): (usize, u8)| match byte {
        b'/' => "-".to_owned(),
        b'.' if at > 0 => ".".to_owned(),
        _ if byte.is_ascii_alphanumeric() || b":_".contains(&byte) => char::from(byte).to_string(),
        _ => format!("\\x{byte:02x}"),
    };
    path.trim_matches('/').bytes().enumerate().map(escape).chain([".mount".to_owned()]).collect()
}
