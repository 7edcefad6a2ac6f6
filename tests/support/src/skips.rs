//! Records the tests that cannot run here, and prints one summary of them when the process exits.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io::Write;
use std::sync::{Mutex, Once, PoisonError};

/// The number of skips in this process for each reason.
static SKIPS: Mutex<BTreeMap<String, usize>> = Mutex::new(BTreeMap::new());

thread_local! {
    /// The reason for the latest skip on this thread.
    static LATEST: RefCell<Option<String>> = const { RefCell::new(None) };
}

/// Records that a test, or the rest of it, is skipped because a prerequisite is missing.
///
/// # Errors
/// Returns the reason if all tests are required.
pub fn skip(reason: &str) -> Result<(), String> {
    if crate::all_required() {
        return Err(format!("cannot run here, and MUSTER_REQUIRE_ALL=1: {reason}"));
    }
    print_summary_at_exit();
    *SKIPS.lock().unwrap_or_else(PoisonError::into_inner).entry(reason.to_owned()).or_default() += 1;
    LATEST.set(Some(reason.to_owned()));
    Ok(())
}

/// Calls [`skip`] from a test that does not return a result.
///
/// # Panics
/// If all tests are required.
pub fn skip_or_panic(reason: &str) {
    if let Err(error) = skip(reason) {
        panic!("{error}");
    }
}

/// Runs a test, and returns the reason if it called [`skip`] on this thread. A test runner uses this to report the test
/// as ignored.
///
/// # Errors
/// Returns the test's error.
pub fn noting_skip<E>(test: impl FnOnce() -> Result<(), E>) -> Result<Option<String>, E> {
    LATEST.set(None);
    test().map(|()| LATEST.take())
}

#[expect(unsafe_code, reason = "the standard test runner has no hook for the end of a run")]
fn print_summary_at_exit() {
    static REGISTERED: Once = Once::new();
    REGISTERED.call_once(|| {
        // SAFETY: `print_summary` is valid for the life of the process, does not unwind, and does not call `exit`.
        let status = unsafe { nix::libc::atexit(print_summary) };
        assert_eq!(status, 0, "the summary of skipped tests cannot be registered");
    });
}

extern "C" fn print_summary() {
    let path = std::env::current_exe().unwrap_or_default();
    let file = path.file_name().unwrap_or_default().to_string_lossy();
    // Cargo appends a hash to the name of a test executable.
    let program = file.rsplit_once('-').map_or(&*file, |(name, _hash)| name);
    let skips = SKIPS.lock().unwrap_or_else(PoisonError::into_inner);
    let total: usize = skips.values().sum();
    let reasons: Vec<String> = skips.iter().map(|(reason, count)| format!("{reason} ({count})")).collect();
    let line = format!("SKIPPED: {total} in {program}: {}\n", reasons.join("; "));
    std::io::stderr().write_all(line.as_bytes()).ok();
}
