//! Checks of tablespaces. PostgreSQL replicates their locations, and a standby that lacks one exits.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use super::tools::{self, ControlData};
use super::{Layout, history};
use crate::replica::backend::Error;
use crate::replica::external::{entries, tablespace_links};
use crate::replica::{log_line, process};

/// The remedy for a tablespace in a directory that the service file does not list.
pub(super) fn undeclared(location: &Path) -> String {
    format!(
        "a tablespace is in {}, which the service file does not list; create that directory on every host, and add it to tablespaces",
        location.display()
    )
}

/// The location of a tablespace of the data directory that is not declared.
pub(super) fn find_undeclared(layout: &Layout) -> Option<PathBuf> {
    let mut locations = tablespace_links(&layout.data).ok()?.into_iter().map(|(_, location)| location);
    locations.find(|location| !layout.external.tablespaces.contains(location))
}

/// Checks that the files of every tablespace are present. A standby would start without them, and could then be promoted.
pub(super) fn check_present(layout: &Layout, version: u32) -> Result<(), Error> {
    for (link, location) in tablespace_links(&layout.data)? {
        if entries(&link, version)?.is_empty() {
            return Err(Error::Failed(format!(
                "the tablespace in {} is missing; mount its file system, or run 'musterctl service reinit' if it is lost",
                location.display()
            )));
        }
    }
    Ok(())
}

/// Checks that a standby can replay every `CREATE TABLESPACE` in its WAL. A failure of `pg_waldump` is logged, and does not
/// prevent the start: the check only explains why the server would exit.
pub(super) async fn check_pending(layout: &Layout, control: &ControlData) -> Result<(), Error> {
    let unusable = find_unusable(layout, control).await.unwrap_or_else(|error| {
        log_line(format_args!("cannot search the WAL for new tablespaces: {error}; if the server exits, check that their directories exist"));
        None
    });
    let Some(location) = unusable else { return Ok(()) };
    Err(Error::Failed(format!(
        "cannot replay CREATE TABLESPACE, because {} is not a directory of {} on this host; create it, and add it to \
         tablespaces in the service file",
        location.display(),
        layout.user
    )))
}

/// The first location in the unreplayed WAL in which the server cannot create a tablespace.
pub(super) async fn find_unusable(layout: &Layout, control: &ControlData) -> Result<Option<PathBuf>, Error> {
    let redo = control.position("Latest checkpoint's TimeLineID", "Latest checkpoint's REDO location")?;
    let is_usable = |path: &&Path| {
        path.metadata().is_ok_and(|found| found.is_dir() && found.uid() == nix::unistd::geteuid().as_raw())
    };
    let mut result = Ok(None);
    for start in history::starts_from(&layout.wal(), redo)? {
        let Some(mut command) = tools::waldump(layout, control, start, &["--rmgr=Tablespace"])? else {
            continue;
        };
        let output = process::run(&mut command, tools::WALDUMP_TIME).await?;
        if let Some(location) =
            output.stdout.lines().filter_map(created_location).find(|path| !is_usable(path))
        {
            return Ok(Some(location.to_owned()));
        }
        result = tools::waldump_records(output).and(result);
    }
    result
}

/// The location in a line of `pg_waldump` that creates a tablespace outside the data directory.
fn created_location(line: &str) -> Option<&Path> {
    let quoted = line.split_once("desc: CREATE ")?.1.split_once('"')?.1.trim_end().strip_suffix('"')?;
    Some(Path::new(quoted)).filter(|path| path.is_absolute())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn the_location_is_read_from_a_creation_only(path in "/[ -~]{0,40}") {
            let line = |record: &str| format!("rmgr: Tablespace  len (rec/tot): 45/45, lsn: 0/01741860, desc: {record}");
            let created = line(&format!("CREATE 16384 \"{path}\""));
            prop_assert_eq!(created_location(&created), Some(Path::new(&path)));
            prop_assert!(created_location(&line("CREATE 16384 \"\"")).is_none());
            prop_assert!(created_location(&line("DROP 16384")).is_none());
        }
    }
}
