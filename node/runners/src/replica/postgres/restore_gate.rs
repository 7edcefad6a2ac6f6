//! Decides which files a standby may read from the WAL archive.
//!
//! PostgreSQL tries the archive before its own files and before the primary, and does nothing else until `restore_command`
//! returns. The command therefore runs only for a segment that the primary is known to lack.
//!
//! The archive also holds abandoned timelines, and records of a failed primary that its successor never received. A standby must
//! replay neither, so it takes history files only from the primary (P8).

use std::fs;
use std::path::PathBuf;

use muster_core::promotion::Fork;

use super::tools::Source;
use super::{Layout, Postgres, history, remove_file, replace_file};
use crate::replica::backend::Error;
use crate::replica::process_tree;

/// The gate is open while this script exists. It succeeds if its argument may be restored.
fn path(layout: &Layout) -> PathBuf {
    layout.state.join("restore-gate")
}

pub(super) fn is_open(layout: &Layout) -> bool {
    layout.spec.archive.is_some() && path(layout).exists()
}

/// Wraps `restore_command` in a subshell that can be killed. The status is then 1, because PostgreSQL takes a signal as fatal.
pub(super) fn wrap(layout: &Layout, command: &str) -> String {
    let escape = |text: &str| text.replace('\'', r"'\''");
    let gate = escape(&path(layout).to_string_lossy()).replace('%', "%%");
    let command = escape(command);
    format!(
        "_g='{gate}'; ([ -e \"$_g\" ] && /bin/sh \"$_g\" %f || exit 1; eval '{command}'; exit); \
         _s=$?; [ -e \"$_g\" ] || exit 1; exit $_s"
    )
}

/// Admits the segments that both the primary and the standby lack, except those in which a timeline was left: the next timeline
/// has a copy of their valid part. Returns whether the gate has changed.
pub(super) fn open(
    layout: &Layout,
    primary: &Source,
    forks: &[Fork],
    segment_bytes: u64,
) -> Result<bool, Error> {
    let ends = history::ancestry(forks).map(|fork| history::segment_name(fork.parent, segment_bytes));
    let excluded: String = ends.map(|name| format!("|{name}")).collect();
    let missing: String = primary.missing.iter().map(|name| format!("[ $1 = {name} ] || ")).collect();
    let oldest = u64::from_str_radix(&primary.oldest_segment, 16).unwrap_or(0);

    let script = format!(
        "case $1 in *.*{excluded}) exit 1;; esac\n\
         [ -e pg_wal/$1 ] && [ -e pg_wal/archive_status/$1.done ] && exit 1\n\
         {missing}[ $((0x${{1#????????}})) -lt {oldest} ]\n"
    );

    if fs::read_to_string(path(layout)).is_ok_and(|present| present == script) {
        return Ok(false);
    }
    replace_file(&path(layout), &script)?;
    Ok(true)
}

impl Postgres {
    /// Also ends a running `restore_command`.
    pub(super) fn close_gate(&self) -> Result<(), Error> {
        let path = path(&self.layout);
        if !path.exists() {
            return Ok(());
        }

        remove_file(&path)?;
        for (startup, _) in self.processes("startup") {
            for shell in process_tree::children(startup) {
                process_tree::kill_below(shell, None);
            }
        }
        Ok(())
    }
}
