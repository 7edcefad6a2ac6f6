//! The runner's own requests to the pgBackRest stanza of a lineage.

use std::time::Duration;

use muster_core::repository::Access;

use super::super::Layout;
use super::super::listing::Listing;
use super::super::pgbackrest::{self, Choice, Primary};
use crate::backup::pgbackrest::{PgBackRest, STANZA, success};
use crate::backup::{check_mounted, redact};
use crate::replica::backend::Error;
use crate::replica::{log_line, process};

/// The time limit of a command that transfers a few small files.
const REQUEST_TIME: Duration = Duration::from_secs(60);
/// The exit status of pgBackRest for a missing file.
const FILE_MISSING: i32 = 55;

/// The contents of a stanza.
pub(super) struct Contents {
    pub listing: Listing,
    /// The backups on the primary's history, oldest first.
    pub backups: Vec<Choice>,
}

/// The failure of a probe.
pub(super) fn describe(access: &Access, error: &Error) -> String {
    format!(
        "cannot use the backup repository: {}; check the store and its keys",
        redact(access, &error.to_string())
    )
}

/// Makes one request.
pub(super) async fn reach(access: &Access, limit: Duration) -> Result<(), Error> {
    check_mounted(access).await?;
    let program = PgBackRest::new(access)?;
    success(process::run(&mut program.command("repo-ls"), limit).await?).map(drop)
}

/// Creates the stanza, or verifies that it belongs to this database.
pub(super) async fn create(layout: Layout, access: Access) -> Result<(), Error> {
    check_mounted(&access).await?;
    let program = PgBackRest::new(&access)?;

    let mut create = program.command("stanza-create");
    create.arg("--no-online").arg(format!("--pg1-path={}", layout.data.display()));
    create.arg(format!("--lock-path={}", layout.state.display()));
    let output = process::run(&mut create, REQUEST_TIME).await?;

    if output.status.code() == Some(FILE_MISSING) {
        remove_incomplete(&program).await?;
    }
    success(output).map(drop)
}

/// pgBackRest cannot continue an interrupted creation. Its files are removed if the stanza has neither WAL nor backups.
async fn remove_incomplete(program: &PgBackRest) -> Result<(), Error> {
    let names = success(process::run(program.command("repo-ls").arg("--recurse"), REQUEST_TIME).await?)?;
    let files: Vec<_> = names.lines().filter(|name| name.matches('/').count() > 1).collect();

    let info_files = ["archive", "backup"].map(|part| format!("{part}/{STANZA}/{part}.info"));
    let has_only_info_files = files.iter().all(|name| info_files.iter().any(|info| name.starts_with(info)));
    if !has_only_info_files {
        return Ok(());
    }

    for name in files {
        log_line(format_args!("removing {name} of an incomplete stanza"));
        success(process::run(program.command("repo-rm").arg(name), REQUEST_TIME).await?)?;
    }
    Ok(())
}

/// The backups are read last, so that WAL which expires meanwhile is no gap.
pub(super) async fn read(access: Access, primary: Primary) -> Result<Contents, Error> {
    let program = PgBackRest::new(&access)?;
    let listing = Listing::read(&mut program.command("repo-ls"), primary.segment_bytes).await?;
    Ok(Contents { listing, backups: pgbackrest::list(program.command("info"), &primary).await? })
}
