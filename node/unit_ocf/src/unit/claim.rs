//! Determines whether systemd itself manages a unit. Reads systemd's files instead of querying it, because systemd may hang and
//! a failover cannot wait.

use std::path::{Path, PathBuf};

use super::load::{FOLDERS, find_in, is_mask};

/// Exists while systemd manages the host.
pub(super) const RUNS: &str = "run/systemd/system";
/// Contains a link for each active unit.
const ACTIVE: &str = "run/systemd/units";
/// Directories with these suffixes contain links to the units that start automatically.
const WANTED: [&str; 3] = ["wants", "requires", "upholds"];

/// Whether systemd runs the unit, or would start it automatically.
#[must_use]
pub fn is_claimed(unit: &str) -> bool {
    is_claimed_below(Path::new("/"), unit)
}

/// How systemd claims a unit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Claim {
    /// The unit is active.
    Active,
    /// The unit is inactive, but systemd would start it.
    Enabled,
}

/// Returns how systemd claims the unit, if it does.
#[must_use]
pub fn of(unit: &str) -> Option<Claim> {
    claim_below(Path::new("/"), unit)
}

fn is_claimed_below(root: &Path, unit: &str) -> bool {
    claim_below(root, unit).is_some()
}

fn claim_below(root: &Path, unit: &str) -> Option<Claim> {
    if !root.join(RUNS).is_dir() {
        return None;
    }
    let folders = FOLDERS.map(|folder| root.join(folder.trim_start_matches('/')));
    let name = unit.rsplit('/').next().unwrap_or(unit).to_owned();
    let real = find_in(unit, &folders).ok().map(|found| found.name);
    let names: Vec<String> = std::iter::once(name).chain(real).collect();
    let is_active =
        |name: &str| root.join(ACTIVE).join(format!("invocation:{name}")).symlink_metadata().is_ok();
    let is_started =
        |name: &String| is_active(name) || (!is_masked(name, &folders) && is_wanted(name, &folders));
    if names.iter().any(|name| is_active(name)) {
        return Some(Claim::Active);
    }
    let is_enabled = |name: &String| !is_masked(name, &folders) && starters(name).iter().any(is_started);
    names.iter().any(is_enabled).then_some(Claim::Enabled)
}

/// The unit itself, and the socket, timer and path units that activate it if they are enabled.
fn starters(name: &str) -> [String; 4] {
    let bare = name.strip_suffix(".service").unwrap_or(name);
    ["service", "socket", "timer", "path"].map(|ending| format!("{bare}.{ending}"))
}

/// A link to a masked unit starts nothing.
fn is_masked(name: &str, folders: &[PathBuf]) -> bool {
    let first = folders.iter().map(|folder| folder.join(name)).find(|path| path.symlink_metadata().is_ok());
    first.is_some_and(|path| is_mask(&path))
}

fn is_wanted(name: &str, folders: &[PathBuf]) -> bool {
    let entries = folders.iter().filter_map(|folder| folder.read_dir().ok()).flatten().flatten();
    let wanting = entries.map(|entry| entry.path()).filter(|path| {
        path.extension().and_then(|ending| ending.to_str()).is_some_and(|ending| WANTED.contains(&ending))
    });
    wanting.map(|folder| folder.join(name)).any(|path| path.symlink_metadata().is_ok())
}

#[cfg(test)]
mod tests {
    use std::fs::{create_dir_all, remove_file};
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn active_or_enabled_unit_is_claimed_by_systemd() {
        let root = tempfile::tempdir().unwrap();
        let at = |path: &str| root.path().join(path);
        let link = |to: &str, from: &str| {
            create_dir_all(at(from).parent().unwrap()).unwrap();
            symlink(to, at(from)).unwrap();
        };
        create_dir_all(at("lib/systemd/system")).unwrap();
        std::fs::write(at("lib/systemd/system/a.service"), "[Service]\n").unwrap();
        let wanted = "etc/systemd/system/multi-user.target.wants/a.service";
        link("/lib/systemd/system/a.service", wanted);
        let is_claimed = |unit: &str| is_claimed_below(root.path(), unit);
        assert!(!is_claimed("a.service"), "systemd does not run this host");
        create_dir_all(at(RUNS)).unwrap();
        assert!(is_claimed("a.service") && is_claimed("/srv/a.service") && !is_claimed("b.service"));
        assert_eq!(claim_below(root.path(), "a.service"), Some(Claim::Enabled));
        link("/dev/null", "etc/systemd/system/a.service");
        assert!(!is_claimed("a.service"), "it is masked");
        link("0123", "run/systemd/units/invocation:a.service");
        assert!(is_claimed("a.service"), "it runs all the same");
        assert_eq!(claim_below(root.path(), "a.service"), Some(Claim::Active));
        for path in ["run/systemd/units/invocation:a.service", "etc/systemd/system/a.service", wanted] {
            remove_file(at(path)).unwrap();
        }
        assert!(!is_claimed("a.service"));
        let socket = "etc/systemd/system/sockets.target.wants/a.socket";
        link("/lib/systemd/system/a.socket", socket);
        assert!(is_claimed("a.service"), "a connection would start it");
        remove_file(at(socket)).unwrap();
        let real = at("lib/systemd/system/a.service").display().to_string();
        link(&real, "etc/systemd/system/alias.service");
        link("0123", "run/systemd/units/invocation:a.service");
        assert!(is_claimed("alias.service"));
    }
}
