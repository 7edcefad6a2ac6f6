//! Tests of the data directory, the log, snapshots and the history.

mod directory;
mod history;
mod log;
mod snapshot;
#[allow(clippy::unwrap_used, reason = "the functions beside the tests panic on failure too")]
mod stored;
mod switch;
#[path = "../support/toy.rs"]
#[allow(dead_code, reason = "each test executable uses a part of the toy state machine")]
#[allow(
    clippy::unwrap_used,
    clippy::disallowed_methods,
    reason = "test support code panics on failure and uses the real clock"
)]
mod toy;
