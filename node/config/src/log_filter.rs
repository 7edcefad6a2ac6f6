//! Parses the `log.level` setting.

use tracing_subscriber::EnvFilter;

/// Libraries that call their everyday life an error: a peer that is gone, a stop, a log that a crash has cut short. What
/// of it is wrong the agent says itself.
const QUIET: &str = "openraft=off,h2=error,raft_log=error,chunked_wal=off,sled=error";

/// The filter for a level or a list of directives; the default filter if the text is invalid.
#[must_use]
pub fn filter(level: &str) -> EnvFilter {
    EnvFilter::try_new(directives(level)).unwrap_or_else(|_| EnvFilter::new("warn,muster=info"))
}

/// Whether a level or filter is one that is understood.
#[must_use]
pub fn is_level(level: &str) -> bool {
    EnvFilter::try_new(directives(level)).is_ok()
}

/// A plain level is Muster's own; the libraries below say only what is wrong.
fn directives(level: &str) -> String {
    let plain = level.chars().all(|c| c.is_ascii_alphabetic());
    if plain { format!("warn,muster={level},{QUIET}") } else { level.to_owned() }
}
