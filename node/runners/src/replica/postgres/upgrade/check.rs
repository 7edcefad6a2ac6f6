//! The checks of one host, while the old version serves. They use a trial server of the new version, which is removed again.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

use muster_core::promotion::Directive;
use postgres_protocol::escape::escape_literal;

use super::subscriptions::Subscriptions;
use super::trial::Trial;
use super::{directories, pg_upgrade, references, rehearsal};
use crate::replica::backend::Error;
use crate::replica::data_dir::remove;
use crate::replica::postgres::tools::{self, ControlData};
use crate::replica::postgres::{Layout, collations, lock_file};
use crate::replica::{external, process};
use crate::task_clock;

/// The programs that the upgrade and the driver run.
const PROGRAMS: &str = "postgres initdb pg_upgrade pg_dump pg_dumpall pg_restore pg_resetwal vacuumdb psql pg_basebackup \
    pg_controldata pg_ctl pg_rewind pg_waldump";
/// Free space that must remain on each file system, for the WAL of the conversion and of the first copies.
const SPARE_BYTES: u64 = 256 << 20;
/// The time limit of `du`.
const MEASURE_TIME: Duration = Duration::from_secs(3600);
/// The time limit of the checks.
const CHECK_TIME: Duration = Duration::from_secs(2 * 3600);
const SLOT_WARNING: &str = "logical replication slots are kept if their consumers have confirmed all changes when the \
    database stops; otherwise the conversion fails, and the old version starts again";

const CLUSTER: &str = "SELECT pg_encoding_to_char(encoding) AS encoding, datcollate, datctype, \
    to_jsonb(d) ->> 'datlocprovider' AS provider, coalesce(to_jsonb(d) ->> 'daticulocale', to_jsonb(d) ->> 'datlocale') AS locale, \
    (SELECT min(slot_name::text) FROM pg_replication_slots WHERE slot_type = 'logical' AND NOT temporary AND NOT pg_is_in_recovery()) AS slot, \
    current_setting('server_version_num')::int >= 170000 AS keeps_slots, \
    (SELECT min(subname::text) FROM pg_subscription WHERE subenabled AND current_setting('server_version_num')::int < 170000) AS subscription, \
    (SELECT last_failed_wal FROM pg_stat_archiver WHERE last_failed_time > coalesce(last_archived_time, '-infinity') \
    AND NOT pg_is_in_recovery()) AS unarchived FROM pg_database d WHERE datname = 'template0'";
/// A binary upgrade restores an extension without its files, but the new version could neither update it nor restore its dumps.
const EXTENSIONS: &str = "SELECT extname::text AS name, extversion AS version FROM pg_extension";

/// The properties of the old data that the new directory must have too.
pub(super) struct Source {
    pub initdb_options: Vec<String>,
    pub has_checksums: bool,
    pub subscriptions: Subscriptions,
    /// Whether it has logical replication slots, which `pg_upgrade` carries over.
    has_slots: bool,
}

impl Source {
    /// Asks the running server. It also refuses the objects that `pg_upgrade` would silently leave behind.
    pub async fn read(old: &Layout) -> Result<Self, Error> {
        let row = old.session().row(CLUSTER).await?;
        let control = ControlData::read(old).await?;
        let keeps_slots = row.is_true("keeps_slots");
        let obstacles = [
            (
                "slot",
                "the logical replication slot",
                "would be lost; let its consumer catch up, drop it, and create it again after the upgrade",
            ),
            (
                "subscription",
                "the subscription",
                "must not change during the upgrade; run ALTER SUBSCRIPTION ... DISABLE first",
            ),
            (
                "unarchived",
                "archive_command fails for",
                "and the old version's archive would stay incomplete; repair the archive first",
            ),
        ];
        if let Some((column, subject, rest)) = obstacles
            .into_iter()
            .find(|(column, ..)| !(row.text(column).is_empty() || *column == "slot" && keeps_slots))
        {
            return Err(Error::Failed(format!("{subject} {:?} {rest}", row.text(column))));
        }
        let mut initdb_options = vec![
            format!("--encoding={}", row.text("encoding")),
            format!("--lc-collate={}", row.text("datcollate")),
            format!("--lc-ctype={}", row.text("datctype")),
            format!("--wal-segsize={}", control.segment_bytes()? >> 20),
        ];
        match row.text("provider") {
            "i" => initdb_options
                .extend(["--locale-provider=icu".to_owned(), format!("--icu-locale={}", row.text("locale"))]),
            "b" => initdb_options.extend([
                "--locale-provider=builtin".to_owned(),
                format!("--builtin-locale={}", row.text("locale")),
            ]),
            _ => {}
        }
        let has_checksums = control.number("Data page checksum version")? != 0;
        let has_slots = !row.text("slot").is_empty();
        Ok(Self { initdb_options, has_checksums, has_slots, subscriptions: Subscriptions::read(old).await? })
    }
}

/// Returns the major version of the new programs, if they are complete and later than the data.
pub(super) async fn new_version(old: &Layout, target: &Layout) -> Result<u32, Error> {
    let bin = Path::new(target.spec.programs.directory());
    if let Some(missing) = PROGRAMS.split_whitespace().map(|name| bin.join(name)).find(|path| !path.exists())
    {
        return Err(Error::Failed(format!(
            "{} is missing; install the new version on every host",
            missing.display()
        )));
    }
    let present = tools::check_version(old).await?;
    let version = tools::program_version(target).await?;
    if version <= present {
        return Err(Error::Failed(format!(
            "{} has PostgreSQL {version}, and the data belongs to version {present}; name a later major version",
            bin.display()
        )));
    }
    Ok(version)
}

/// Returns the warnings.
pub(super) async fn run(
    old: Layout,
    target: Layout,
    directive: Directive,
    is_primary: bool,
) -> Result<Vec<String>, Error> {
    let version = new_version(&old, &target).await?;
    if directive.lineage.is_some() && target.spec.archive.is_none() {
        crate::backup::pgbackrest::check_supports(version).await?;
    }
    directories::discard(&target, &directive.set).await?;
    directories::check_vacant(&target, version)?;
    references::check(&old.data, &target, &directive.settings, &old.data)?;
    check_space(&old, &target).await?;
    let source = Source::read(&old).await?;
    let work = old.state.join("upgrade-check");
    let mut trial = Trial::new(&old, &target, work.join("data"), work.clone(), version);
    lock_file::release(&trial.layout.data).await?;
    trial.release_socket().await;
    remove(&work).await?;
    external::create(&work)?;
    let checks = async {
        trial.create(&old, &source, &directive).await?;
        // `pg_upgrade` needs an empty server, and reports one that does not start with less detail.
        trial.start().await?;
        let extensions = check_extensions(&old, &trial).await;
        trial.stop().await?;
        let mut warnings = Vec::from_iter(extensions?);
        if is_primary {
            pg_upgrade::run(&old, &trial, &["--check".to_owned()], |_| {}).await?;
        }
        trial.start().await?;
        let rehearsed = async {
            rehearsal::run(&old, &trial).await?;
            collations::compare(&old, &trial.layout).await
        };
        let rehearsed = rehearsed.await;
        trial.stop().await?;
        warnings.extend(rehearsed?);
        warnings.extend(source.subscriptions.warning());
        warnings.extend(source.has_slots.then(|| SLOT_WARNING.to_owned()));
        Ok(warnings)
    };
    let late = |_| Err(Error::Failed(format!("the checks did not finish within {} s", CHECK_TIME.as_secs())));
    let result = task_clock::timeout(CHECK_TIME, checks).await.unwrap_or_else(late);
    drop(trial);
    remove(&work).await?;
    result.map(|warnings: Vec<String>| {
        archive_warning(&old, &target, &directive).into_iter().chain(warnings).collect()
    })
}

/// The size of a directory without its WAL.
pub(super) async fn size_of(path: &Path) -> Result<u64, Error> {
    // It fails if a file disappears, and still prints the total.
    let output =
        process::run(process::command("du").args(["-sk", "--exclude=pg_wal"]).arg(path), MEASURE_TIME)
            .await?;
    let kib = output.stdout.split_whitespace().next().and_then(|number| number.parse::<u64>().ok());
    kib.map(|kib| kib.saturating_mul(1024))
        .ok_or_else(|| Error::Failed(format!("cannot measure {}", path.display())))
}

/// Every host keeps its old data beside the new data.
async fn check_space(old: &Layout, target: &Layout) -> Result<(), Error> {
    let mut copies = vec![(directories::existing(&target.data), size_of(&old.data).await?)];
    copies.extend(old.external.wal.as_deref().map(|directory| (directory, 0)));
    for directory in &old.external.tablespaces {
        for name in external::entries(directory, external::major_version(&old.data).unwrap_or_default())? {
            copies.push((directory, size_of(&directory.join(name)).await?));
        }
    }
    let mut by_device = BTreeMap::new();
    for (path, bytes) in copies {
        let device = path.metadata().map_err(Error::io("read", path))?.dev();
        let needed = by_device.entry(device).or_insert(SPARE_BYTES);
        *needed = needed.saturating_add(bytes);
        let disk = nix::sys::statvfs::statvfs(path)
            .map_err(std::io::Error::from)
            .map_err(Error::io("read", path))?;
        let free = disk.blocks_available().saturating_mul(disk.fragment_size());
        if free < *needed {
            return Err(Error::Failed(format!(
                "the disk of {} has {} MiB free, and the second copy of the data needs {} MiB; free some space",
                path.display(),
                free >> 20,
                *needed >> 20
            )));
        }
    }
    Ok(())
}

/// Checks that the new version has the extensions of every database. Returns a warning about those that it could update.
async fn check_extensions(old: &Layout, trial: &Trial) -> Result<Option<String>, Error> {
    let mut new = trial.layout.session();
    let version = trial.version;
    let mut outdated = BTreeSet::new();

    for row in old.session().rows("SELECT datname FROM pg_database WHERE datallowconn").await? {
        let database = row.text("datname");
        for used in old.session().in_database(database).rows(EXTENSIONS).await? {
            let name = used.text("name");
            let query = format!(
                "SELECT default_version FROM pg_available_extensions WHERE name = {}",
                escape_literal(name)
            );
            let Some(known) = new.rows(&query).await?.pop() else {
                return Err(Error::Failed(format!(
                    "database {database:?} uses the extension {name:?}, which PostgreSQL {version} lacks on this host; install it, or drop it"
                )));
            };
            if known.text("default_version") != used.text("version") {
                outdated.insert(name.to_owned());
            }
        }
    }

    let names = Vec::from_iter(outdated).join(", ");
    Ok((!names.is_empty()).then(|| format!("after the upgrade, run ALTER EXTENSION ... UPDATE for: {names}")))
}

fn archive_warning(old: &Layout, target: &Layout, directive: &Directive) -> Option<String> {
    let (command, _) = target.spec.archive.as_ref()?;
    let steps = match (directive.settings.copy.pgbackrest.is_some(), command.contains("pgbackrest")) {
        (true, _) => {
            "set pg1-path in pgBackRest's configuration to the new data directory on every host, and take a full backup"
        }
        (false, true) => {
            "set pg1-path in pgBackRest's configuration to the new data directory on every host, run 'pgbackrest stanza-upgrade', and take a full backup"
        }
        (false, false) if old.spec.archive == target.spec.archive => {
            "take a base backup; both versions share the WAL archive, so a restore of an older backup needs recovery_target_timeline"
        }
        (false, false) => "take a base backup",
    };
    Some(format!("after the upgrade, {steps}"))
}
