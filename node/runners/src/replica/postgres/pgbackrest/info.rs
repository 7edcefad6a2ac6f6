//! Parses the output of `pgbackrest info --output=json`: a list with one entry for each stanza.
//!
//! Each caller declares the fields that it needs. A job reads only repositories that Muster has written, and requires complete
//! entries. An instance also reads an operator's repository, which may have offline backups and several database systems.

use std::path::PathBuf;

use serde::Deserialize;
use serde::de::DeserializeOwned;

/// A tablespace of a backup. It is listed only if that backup was requested.
#[derive(Clone, Debug, Deserialize)]
pub(in super::super) struct Tablespace {
    pub oid: u32,
    pub destination: PathBuf,
}

/// The requested stanza; `None` if the list is empty.
pub(in super::super) fn parse<Stanza: DeserializeOwned>(json: &str) -> Result<Option<Stanza>, String> {
    let mut stanzas: Vec<Stanza> = serde_json::from_str(json).map_err(invalid)?;
    Ok(stanzas.pop())
}

/// The message for output that is not JSON, or lacks a field.
pub(in super::super) fn invalid(error: serde_json::Error) -> String {
    format!("the output of pgbackrest info is invalid: {error}")
}
