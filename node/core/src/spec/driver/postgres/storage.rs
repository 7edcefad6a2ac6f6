//! The directories of a PostgreSQL instance outside its data directory, and the source of its copies.

use std::ops::RangeInclusive;
use std::path::Path;

use serde::{Deserialize, Serialize};

use super::{PostgresSpec, is_one_line};
use crate::spec::replication::NODE_PLACEHOLDER;
use crate::spec::validate::{MAX_PATH_BYTES, SpecError, wrong};

/// The most tablespace directories. Each one is probed every few seconds.
const MAX_TABLESPACES: usize = 16;
/// The longest path of a WAL or tablespace directory.
const MAX_DIRECTORY_BYTES: usize = 200;
/// The rates that `pg_basebackup` accepts, in bytes per second.
const COPY_RATES: RangeInclusive<u64> = 32 << 10..=1 << 30;
/// The longest name of a stanza.
const MAX_STANZA_BYTES: usize = 64;

/// The directories outside the data directory.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Directories {
    /// The directory that holds the WAL; `None`: the data directory.
    pub wal: Option<String>,
    /// The locations that tablespaces may have.
    pub tablespaces: Vec<String>,
}

/// How a standby gets its data.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct CopySettings {
    /// The limit of a copy from the primary, in bytes per second.
    pub rate: Option<u64>,
    /// The repository that is tried before the primary.
    pub pgbackrest: Option<PgBackRest>,
}

/// A pgBackRest repository.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PgBackRest {
    /// The name of the stanza.
    pub stanza: String,
    /// The configuration file; `None`: pgBackRest's default.
    pub config: Option<String>,
}

impl PostgresSpec {
    pub(super) fn check_directories(&self, at: &str) -> Result<(), SpecError> {
        let Directories { wal, tablespaces } = &self.directories;
        if tablespaces.len() > MAX_TABLESPACES {
            return Err(wrong(format!("{at}.tablespaces"), "has too many directories", "use at most 16"));
        }
        let all = wal.iter().map(|path| ("wal", path));
        let mut earlier = vec![&self.data];
        for (key, path) in all.chain(tablespaces.iter().map(|path| ("tablespaces", path))) {
            let refuse = |problem: String, remedy| Err(wrong(format!("{at}.{key}"), problem, remedy));
            let overlaps = |other: &&&String| {
                Path::new(path).starts_with(other.as_str()) || Path::new(other.as_str()).starts_with(path)
            };
            if key == "tablespaces" && path.contains(NODE_PLACEHOLDER) {
                return refuse(
                    format!("{path:?} depends on the node"),
                    "use one path for all hosts, because PostgreSQL replicates the location",
                );
            } else if !is_directory_path(path) {
                return refuse(
                    format!("{path:?} is not a usable directory"),
                    "use an absolute path of at most 200 letters, digits and ._-+@, without a trailing slash",
                );
            } else if let Some(other) = earlier.iter().find(overlaps) {
                return refuse(
                    format!("{path:?} overlaps {other:?}"),
                    "use separate directories for data, wal and each tablespace",
                );
            }
            earlier.push(path);
        }
        Ok(())
    }

    pub(super) fn check_copy(&self, at: &str) -> Result<(), SpecError> {
        let CopySettings { rate, pgbackrest } = &self.settings.copy;
        if rate.is_some_and(|rate| !COPY_RATES.contains(&rate)) {
            return Err(wrong(format!("{at}.copy_rate"), "is out of range", "use \"32K\" to \"1G\""));
        }
        let Some(PgBackRest { stanza, config }) = pgbackrest else { return Ok(()) };
        let is_path = |path: &str| path.starts_with('/') && path.len() <= MAX_PATH_BYTES && is_one_line(path);
        if !(1..=MAX_STANZA_BYTES).contains(&stanza.len())
            || !stanza.chars().all(|c| c.is_ascii_alphanumeric() || "_-.".contains(c))
        {
            let remedy = "use at most 64 letters, digits and ._-";
            Err(wrong(format!("{at}.pgbackrest.stanza"), "is not the name of a stanza", remedy))
        } else if config.as_deref().is_some_and(|path| !is_path(path)) {
            let remedy = "write it as \"/path/to/file\"";
            Err(wrong(format!("{at}.pgbackrest.config"), "is not an absolute path", remedy))
        } else if self.archive.is_none() {
            Err(wrong(
                format!("{at}.pgbackrest"),
                "needs the WAL archive, from which a restored standby catches up",
                "add archive_command and restore_command, with pgbackrest's archive-push and archive-get",
            ))
        } else {
            Ok(())
        }
    }
}

fn is_directory_path(path: &str) -> bool {
    let plain = path.replace(NODE_PLACEHOLDER, "node");
    path.starts_with('/')
        && path.len() <= MAX_DIRECTORY_BYTES
        && plain.split('/').skip(1).all(|part| !["", ".", ".."].contains(&part))
        && plain.chars().all(|c| c.is_ascii_alphanumeric() || "/._-+@".contains(c))
}
