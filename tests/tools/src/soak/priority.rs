//! Idle priority for background work.

use muster_harness::tool;

/// From now on, the calling thread and the threads that it starts run only when the CPU is otherwise idle.
pub fn yield_to_others() {
    let thread = nix::unistd::gettid().to_string();
    let done = tool::run("chrt", &["--idle", "--pid", "0", &thread]).and_then(tool::Finished::success);
    if let Err(error) = done {
        eprintln!("the background runs at ordinary priority: {error}");
    }
}
