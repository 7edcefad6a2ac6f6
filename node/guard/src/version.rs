//! The version of the running executable.
//!
//! The executable sets it at its start. If a library knew the commit, every commit would recompile that library.

use std::sync::OnceLock;

static VERSION: OnceLock<&str> = OnceLock::new();

/// Sets the version. Only the first call has an effect.
pub fn set(version: &'static str) {
    VERSION.get_or_init(|| version);
}

/// Returns the version, with the commit if the executable knows it.
#[must_use]
pub fn get() -> &'static str {
    VERSION.get().copied().unwrap_or(env!("CARGO_PKG_VERSION"))
}
