//! Parses the `log.level` setting.

use tracing_subscriber::EnvFilter;

/// Silences libraries that log routine events as errors: a lost peer, a shutdown, or a log that a crash has truncated. The agent
/// itself reports those that are real faults.
const QUIET: &str = "openraft=off,h2=error,raft_log=error,chunked_wal=off,sled=error";

/// The filter for a level or a list of directives; the default filter if the text is invalid.
#[must_use]
pub fn filter(level: &str) -> EnvFilter {
    EnvFilter::try_new(directives(level)).unwrap_or_else(|_| EnvFilter::new("warn,muster=info"))
}

/// Whether a level or filter is valid.
#[must_use]
pub fn is_level(level: &str) -> bool {
    EnvFilter::try_new(directives(level)).is_ok()
}

/// A plain level applies only to Muster; libraries log only warnings and errors.
fn directives(level: &str) -> String {
    let plain = level.chars().all(|c| c.is_ascii_alphabetic());
    if plain { format!("warn,muster={level},{QUIET}") } else { level.to_owned() }
}
