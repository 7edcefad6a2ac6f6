//! Removes the empty namespaces and the directories of killed tests. Their processes died with them.

use std::path::Path;

use super::{control_group, freezer, tool};

/// The prefix of all namespace names of the harness. The test's process id follows.
pub const NAMESPACE_PREFIX: &str = "mt";
/// The prefix of all directory names of the harness.
pub const DIRECTORY_PREFIX: &str = "muster-test-";

/// Removes the leftovers of tests that are no longer running.
pub fn sweep() {
    for name in names(Path::new("/run/netns")) {
        if is_abandoned(&name, NAMESPACE_PREFIX)
            && let Err(error) = tool::ip(&format!("netns del {name}"))
        {
            eprintln!("cleaning up after another test: {error}");
        }
    }
    remove_groups(|name| is_abandoned(name, NAMESPACE_PREFIX));
    let temporary = std::env::temp_dir();
    for name in names(&temporary).into_iter().filter(|name| is_abandoned(name, NAMESPACE_PREFIX)) {
        if let Err(error) = std::fs::remove_file(temporary.join(&name)) {
            eprintln!("cleaning up after another test: {name}: {error}");
        }
    }
    for name in names(&temporary) {
        if is_abandoned(&name, DIRECTORY_PREFIX)
            && let Err(error) = std::fs::remove_dir_all(temporary.join(&name))
        {
            eprintln!("cleaning up after another test: {name}: {error}");
        }
    }
}

/// Removes the control groups with matching names from all controllers, and from the cgroup of this process.
pub(super) fn remove_groups(is_meant: impl Fn(&str) -> bool) {
    let root = Path::new(control_group::ROOT);
    for controller in names(root).into_iter().map(|name| root.join(name)).chain(freezer::own_group()) {
        for name in names(&controller).into_iter().filter(|name| is_meant(name)) {
            if let Err(error) = remove_group(&controller.join(&name)) {
                eprintln!("cleaning up control group {name}: {error}");
            }
        }
    }
}

/// Removes the child groups first. The kernel removes a group's files itself.
pub(super) fn remove_group(path: &Path) -> std::io::Result<()> {
    for entry in std::fs::read_dir(path)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            remove_group(&entry.path())?;
        }
    }
    std::fs::remove_dir(path)
}

fn names(directory: &Path) -> Vec<String> {
    let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().into_string().ok()).collect()
}

/// Whether the name is `PREFIX` + process id + `-` + anything, and that process no longer exists.
fn is_abandoned(name: &str, prefix: &str) -> bool {
    let owner = name.strip_prefix(prefix).and_then(|rest| rest.split_once('-')).map(|(pid, _)| pid);
    let owner = owner.and_then(|pid| pid.parse::<u32>().ok());
    owner.is_some_and(|pid| !Path::new(&format!("/proc/{pid}")).exists())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_namespaces_of_dead_processes_are_abandoned() {
        let own = std::process::id();
        assert!(!is_abandoned(&format!("mt{own}-0-sw"), NAMESPACE_PREFIX));
        // Above the largest process id that Linux assigns.
        assert!(is_abandoned("mt4194305-0-sw", NAMESPACE_PREFIX));
        assert!(!is_abandoned("mtab-0-sw", NAMESPACE_PREFIX));
        assert!(!is_abandoned("other4194305-0", NAMESPACE_PREFIX));
    }
}
