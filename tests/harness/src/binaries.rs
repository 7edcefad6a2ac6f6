//! Locates Muster's binaries relative to the test executable, and checks the prerequisites of real-process tests.

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::OnceLock;

use libtest_mimic::{Arguments, Conclusion};

use super::{HarnessError, sweep, tool};

/// The directory into which `.ci/releases` builds.
const DEFAULT_RELEASES: &str = "/var/tmp/muster-releases";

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

    /// The binaries of the tested releases of `tests/releases.txt`, newest first. Each release is a directory, named after its
    /// commit, in `MUSTER_RELEASED`. The list is empty if that variable is not set and its default directory does not exist.
    ///
    /// # Errors
    /// If a release is missing in the directory.
    pub fn releases() -> Result<Vec<Self>, HarnessError> {
        let dir = match std::env::var_os("MUSTER_RELEASED") {
            Some(dir) => PathBuf::from(dir),
            None if Path::new(DEFAULT_RELEASES).exists() => PathBuf::from(DEFAULT_RELEASES),
            None => return Ok(Vec::new()),
        };
        let binaries = |commit: String| {
            let release = dir.join(commit);
            let context = format!("the release in {}, which .ci/releases builds", release.display());
            let release = release.canonicalize().map_err(HarnessError::io(context))?;
            Ok(Self { muster: release.join("muster"), musterctl: release.join("musterctl") })
        };
        tested_commits()?.into_iter().map(binaries).collect()
    }
}

/// Returns the commits of the tested releases, newest first.
fn tested_commits() -> Result<Vec<String>, HarnessError> {
    let program = concat!(env!("CARGO_MANIFEST_DIR"), "/../../.ci/releases");
    let listed = tool::run(program, &["list", "tested"])?.success()?;
    let commits = listed.stdout.lines().rev().filter_map(|line| line.split_once(' '));
    Ok(commits.map(|(_version, commit)| commit.to_owned()).collect())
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
    fn only_the_newest_release_is_tested() {
        let newest = include_str!("../../releases.txt").lines().last().unwrap().split(' ').nth(1).unwrap();
        assert_eq!(tested_commits().unwrap(), [newest]);
    }
}
