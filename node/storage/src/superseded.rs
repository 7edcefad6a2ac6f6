//! The marker in a data directory whose cluster was replaced by a disaster recovery. No agent starts with it.

use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::directory::DirectoryError;
use crate::{FileError, durable};

pub(crate) const FILE: &str = "superseded.json";

/// The recovered cluster that has replaced this node's.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Superseded {
    /// Its incarnation.
    pub incarnation: u64,
    /// The time of the recovery, in milliseconds since the Unix epoch.
    pub time_ms: u64,
    /// The addresses of the host that was recovered.
    pub addresses: Vec<String>,
}

impl Superseded {
    /// Reads the marker of a data directory, if it has one.
    ///
    /// # Errors
    /// If the file exists and cannot be read.
    pub fn read(data_dir: &Path) -> Result<Option<Self>, DirectoryError> {
        let path = data_dir.join(FILE);
        match std::fs::read(&path) {
            Ok(bytes) => serde_json::from_slice(&bytes)
                .map(Some)
                .map_err(|error| DirectoryError::Damaged { path, detail: error.to_string() }),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(FileError::of("read", path)(error).into()),
        }
    }

    /// Marks a data directory durably.
    ///
    /// # Errors
    /// [`FileError`].
    pub fn write(&self, data_dir: &Path) -> Result<(), FileError> {
        let text = serde_json::to_vec_pretty(self).expect("the mark has only strings and numbers");
        durable::replace_file(&data_dir.join(FILE), &text)
    }
}
