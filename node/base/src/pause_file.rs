//! A file in the agent's run directory that tells the holders of virtual IPs until when the cluster is paused.

use std::io;
use std::path::Path;

use muster_core::time::Timestamp;
use muster_guard::atomic_file::{self, Durability, Readers};

use crate::clock;

/// The name of the file.
pub const NAME: &str = "paused-until";
/// The environment variable that has its path.
pub const VARIABLE: &str = "MUSTER_PAUSE_FILE";

/// Records the end of the pause, or that there is none.
///
/// # Errors
/// If the file cannot be written.
pub fn write(path: &Path, until: Option<Timestamp>) -> io::Result<()> {
    let temporary = path.with_extension("new");
    let text = until.map_or(0, |until| until.0).to_string();
    atomic_file::replace(path, &temporary, text.as_bytes(), Readers::Umask, Durability::None)
        .map_err(|error| error.source)
}

/// Whether the recorded pause is still in effect. It expires even if the agent is down.
#[must_use]
pub fn is_paused(path: &Path) -> bool {
    let until = std::fs::read_to_string(path).ok().and_then(|text| text.parse().ok());
    until.is_some_and(|until| clock::wall_now() < Timestamp(until))
}
