//! Locates Muster's binaries relative to the test executable, and checks the prerequisites of real-process tests.

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::OnceLock;

use libtest_mimic::{Arguments, Conclusion};

use super::{HarnessError, sweep, tool};

/// The programs of one build.
#[derive(Clone, Debug)]
pub struct Binaries {
    /// The agent.
    pub muster: PathBuf,
    /// The command-line client.
    pub musterctl: PathBuf,
}

impl Binaries {
    /// The binaries of the profile that this test was built with.
    ///
    /// # Errors
    /// If one is missing.
    pub fn find() -> Result<Self, HarnessError> {
        let here = std::env::current_exe().map_err(HarnessError::io("the path of this program"))?;
        // Tests are at target/PROFILE/deps/real-…, one directory below the binaries. The benchmark is next to them.
        let dir = here.parent().unwrap_or(Path::new("/"));
        let dir = if dir.ends_with("deps") { dir.parent().unwrap_or(dir) } else { dir };
        let named = |name: &str| {
            let path = dir.join(name);
            if path.is_file() { Ok(path) } else { Err(HarnessError::NoBinary(path)) }
        };
        Ok(Self { muster: named("muster")?, musterctl: named("musterctl")? })
    }

    /// The binaries of the releases, newest first. Each release is a directory, named after its commit, in
    /// `MUSTER_RELEASED`. The default is `../shared/released`, relative to the repository. The list is empty if the variable is
    /// not set and the default directory does not exist.
    ///
    /// # Errors
    /// If the directory cannot be read, or the newest release in it cannot be determined.
    pub fn releases() -> Result<Vec<Self>, HarnessError> {
        let repository = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
        let default = repository.join("../shared/released");
        let dir = match std::env::var_os("MUSTER_RELEASED") {
            Some(dir) => PathBuf::from(dir),
            None if default.exists() => default,
            None => return Ok(Vec::new()),
        };
        let failed = || HarnessError::io(format!("reading the releases in {}", dir.display()));
        let entries = std::fs::read_dir(&dir).map_err(failed())?.flatten();
        let releases = entries.filter(|entry| entry.path().join("muster").is_file());
        let names: Vec<String> = releases.filter_map(|entry| entry.file_name().into_string().ok()).collect();
        // A source archive has no history; a single release needs none.
        let log = tool::run("git", &["-C", &repository.to_string_lossy(), "rev-list", "HEAD"]);
        let commits = log.map(|log| log.stdout).unwrap_or_default();
        let ordered = newest_first(&names, &commits);
        if ordered.is_empty() {
            return Err(HarnessError::broken(format!(
                "none of the releases {names:?} in {} is an ancestor of this commit; set MUSTER_RELEASED to a \
                 directory that contains exactly one release",
                dir.display()
            )));
        }
        let binaries = |name: &String| {
            let release = dir.join(name).canonicalize().map_err(failed())?;
            Ok(Self { muster: release.join("muster"), musterctl: release.join("musterctl") })
        };
        ordered.into_iter().map(binaries).collect()
    }
}

/// Returns the only release, or those whose names abbreviate a line of `commits`, in the order of these lines.
fn newest_first<'a>(releases: &'a [String], commits: &str) -> Vec<&'a String> {
    if let [only] = releases {
        return vec![only];
    }
    commits
        .lines()
        .filter_map(|commit| releases.iter().find(|name| commit.starts_with(name.as_str())))
        .collect()
}

/// The reason why real-process tests cannot run here, if any. It is computed once, because several stages may ask concurrently.
#[must_use]
pub fn skip_reason() -> Option<String> {
    static FOUND: OnceLock<Option<String>> = OnceLock::new();
    FOUND.get_or_init(find_skip_reason).clone()
}

fn find_skip_reason() -> Option<String> {
    if !nix::unistd::geteuid().is_root() {
        return Some("network namespaces need root".to_owned());
    }
    if let Err(error) = Binaries::find() {
        return Some(error.to_string());
    }
    let name = format!("{}{}-try", sweep::NAMESPACE_PREFIX, std::process::id());
    if let Err(error) = tool::ip(&format!("netns add {name}")) {
        return Some(format!("no network namespace can be made: {error}"));
    }
    let filter =
        tool::run_inside(&name, Path::new("iptables"), &["-w", "-S"]).and_then(tool::Finished::success);
    let removed = tool::ip(&format!("netns del {name}"));
    filter.map(drop).and(removed).err().map(|error| format!("no packet filter: {error}"))
}

/// The exit code of a test program. If all tests are required, running no case is a failure. Otherwise it is allowed, because a
/// `cargo test` filter applies to all programs and may match no case in one of them.
#[must_use]
pub fn end(arguments: &Arguments, conclusion: &Conclusion) -> ExitCode {
    let ran = conclusion.num_passed + conclusion.num_failed;
    if ran == 0 && !arguments.list && muster_test_support::all_required() {
        eprintln!("error: no case ran, and MUSTER_REQUIRE_ALL=1");
        return ExitCode::FAILURE;
    }
    conclusion.exit_code()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn releases_are_ordered_by_git_history() {
        let releases = ["aa1".to_owned(), "bb2".to_owned(), "cc3".to_owned()];
        assert_eq!(newest_first(&releases, "ff0000\nbb2000\naa1000\n"), ["bb2", "aa1"]);
        assert!(newest_first(&releases, "ff0000\n").is_empty());
        assert_eq!(newest_first(&releases[..1], ""), ["aa1"]);
        assert!(newest_first(&[], "aa1000\n").is_empty());
    }
}
