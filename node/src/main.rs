//! The `muster` binary.

#![forbid(unsafe_code)]

use std::process::ExitCode;

/// Under many clients glibc's allocator took a fifth of an agent's time (docs/decisions/0021-allocator-and-release-build.md).
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// The release and the commit, such as `0.4.0+1a2b3c4`.
const VERSION: &str = git_version::git_version!(
    args = ["--always", "--abbrev=7", "--exclude=*"],
    prefix = concat!(env!("CARGO_PKG_VERSION"), "+"),
    fallback = env!("CARGO_PKG_VERSION"),
);

fn main() -> ExitCode {
    muster_guard::version::set(VERSION);
    muster::program::main()
}
