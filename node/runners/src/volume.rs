//! The privileged programs for replicated volumes (`docs/internals/VOLUMES.md`). `muster_core::volume::host` decides, and these
//! programs observe and act. None of them is a daemon.

mod agent;
mod command;
mod converge;
mod drbd;
mod file_system;
mod handler;
mod holder;
mod import;
pub mod kernel;
mod local;
mod pool;
mod presence;
pub mod protocol;
pub mod record;
mod restore;
mod snapshot;
mod staging;
mod tool;
pub mod write_probe;

use std::fmt::Display;
use std::io;

pub use self::command::{Command, run};
pub use self::converge::needs_resize;
pub use self::snapshot::Mounted;
pub(crate) use self::staging::Staging;

/// A failure, with its object, cause and remedy.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct VolumeError(String);

impl VolumeError {
    /// Converts an I/O error about an object.
    fn io(object: impl Display) -> impl FnOnce(io::Error) -> Self {
        move |error| Self(format!("{object}: {error}"))
    }
}
