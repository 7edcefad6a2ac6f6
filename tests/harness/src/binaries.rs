//! Finding Muster's binaries beside the test's own, and saying what is missing here.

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
    /// The operator's command.
    pub musterctl: PathBuf,
}

impl Binaries {
    /// The binaries of the profile that this test was built with.
    ///
    /// # Errors
    /// When one is missing.
    pub fn find() -> Result<Self, HarnessError> {
        let here = std::env::current_exe().map_err(HarnessError::io("the path of this program"))?;
        // Tests are target/PROFILE/deps/real-…, one directory below the binaries; the benchmark stands beside them.
        let dir = here.parent().unwrap_or(Path::new("/"));
        let dir = if dir.ends_with("deps") { dir.parent().unwrap_or(dir) } else { dir };
        let named = |name: &str| {
            let path = dir.join(name);
            if path.is_file() { Ok(path) } else { Err(HarnessError::NoBinary(path)) }
        };
        Ok(Self { muster: named("muster")?, musterctl: named("musterctl")? })
    }

    /// The binaries of a release, in a directory of that name under `MUSTER_RELEASED`. The default is
    /// `../shared/released`, relative to the repository. They may be absent.
    #[must_use]
    pub fn released(release: &str) -> Self {
        let default = || Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../shared/released");
        let dir = std::env::var_os("MUSTER_RELEASED").map_or_else(default, PathBuf::from).join(release);
        let dir = dir.canonicalize().unwrap_or(dir);
        Self { muster: dir.join("muster"), musterctl: dir.join("musterctl") }
    }
}

/// Why tests with real processes can't run here; `None`: they can. Found out once: several stages may ask at once.
#[must_use]
pub fn obstacle() -> Option<String> {
    static FOUND: OnceLock<Option<String>> = OnceLock::new();
    FOUND.get_or_init(find_obstacle).clone()
}

fn find_obstacle() -> Option<String> {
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

/// The end of a test program. One that ran nothing has shown nothing: where everything is required, that is a failure. A
/// filter of `cargo test` meets all programs, and elsewhere may leave one of them without a case.
#[must_use]
pub fn end(arguments: &Arguments, conclusion: &Conclusion) -> ExitCode {
    let ran = conclusion.num_passed + conclusion.num_failed;
    if ran == 0 && !arguments.list && muster_test_support::all_required() {
        eprintln!("error: no case ran, and MUSTER_REQUIRE_ALL=1");
        return ExitCode::FAILURE;
    }
    conclusion.exit_code()
}
