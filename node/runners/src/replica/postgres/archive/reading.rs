//! Reads the archive with `restore_command`, and tests that it belongs to this database alone (A4).

use std::time::Duration;

use futures::future::Either;
use muster_core::promotion::Directive;
use tokio::fs;
use tokio_util::task::AbortOnDropHandle;

use super::super::{Layout, Postgres, history};
use crate::replica::backend::Error;
use crate::replica::probes::{Test, TestResult};
use crate::replica::process;

/// The time limit of one `restore_command` in the search for missing files.
const SEARCH_TIME: Duration = Duration::from_secs(300);
/// The same in the probe, so that three failures take less than a minute.
pub(super) const PROBE_TIME: Duration = Duration::from_secs(15);
/// The pause between two probes. A store may charge for each request.
pub(super) const INTERVAL: Duration = Duration::from_secs(40);
/// The first probe waits until a new primary has archived its history file.
pub(super) const FIRST_DELAY: Duration = Duration::from_secs(10);

pub(super) struct Reader<'a> {
    pub layout: &'a Layout,
    /// The file that the command writes, relative to the data directory.
    target: &'static str,
    limit: Duration,
}

impl<'a> Reader<'a> {
    pub fn for_search(layout: &'a Layout) -> Self {
        Self { layout, target: "pg_wal/MUSTER_ARCHIVE_CHECK", limit: SEARCH_TIME }
    }

    /// Returns the content of a history file, or no bytes for a segment; `None` if the command fails.
    async fn fetch(&self, name: &str) -> Result<Option<Vec<u8>>, Error> {
        let Some((_, command)) = &self.layout.spec.archive else { return Ok(None) };
        let expand =
            |part: &str| part.replace("%f", name).replace("%p", self.target).replace("%r", &"0".repeat(24));
        let script = command.split("%%").map(expand).collect::<Vec<_>>().join("%");

        let mut shell = process::command("/bin/sh");
        let target = self.layout.data.join(self.target);
        let _left_by_an_interruption = fs::remove_file(&target).await;
        let output =
            process::run(shell.args(["-c", &script]).current_dir(&self.layout.data), self.limit).await;

        let content = if name.contains('.') {
            fs::read(&target).await.ok()
        } else {
            // A command that is not atomic leaves a short segment if it is killed.
            let own = fs::metadata(self.layout.wal().join(name)).await.map_or(0, |own| own.len());
            fs::metadata(&target).await.is_ok_and(|fetched| fetched.len() >= own).then(Vec::new)
        };
        let _may_be_missing = fs::remove_file(&target).await;

        if output?.status.success() { Ok(content) } else { Ok(None) }
    }

    /// Whether the archive lacks a file. The command's status does not distinguish that from a transient error, so it must fail
    /// twice.
    pub async fn lacks(&self, name: &str) -> Result<bool, Error> {
        Ok(self.fetch(name).await?.is_none() && self.fetch(name).await?.is_none())
    }

    /// Whether it has the newest or the oldest complete segment of this instance. Some tools expire history files.
    async fn has_own_segment(&self) -> Result<bool, Error> {
        let wal = self.layout.wal();
        let names =
            tokio::task::spawn_blocking(move || super::with_status(&wal, ".done")).await.unwrap_or_default();

        let mut segments = names.iter().filter(|name| !name.contains('.'));
        for name in [segments.next_back(), segments.next()].into_iter().flatten() {
            if self.fetch(name).await?.is_some() {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

pub(in super::super) async fn test(layout: Layout, timeline: u64) -> TestResult {
    let reader = Reader { layout: &layout, target: "pg_wal/MUSTER_ARCHIVE_PROBE", limit: PROBE_TIME };
    let unreadable =
        |error| Some(format!("restore_command cannot read the WAL archive: {error}; check the store"));

    // The history file of this timeline must equal the instance's own.
    let current = history::file_name(timeline);
    let own = fs::read(layout.wal().join(&current)).await.map_err(|_| None)?;
    let archived = reader.fetch(&current).await.map_err(unreadable)?;
    if archived.as_ref().is_some_and(|archived| *archived != own) {
        return Err(Some(describe_second_writer(&current)));
    }
    if archived.is_none() && !reader.has_own_segment().await.map_err(unreadable)? {
        return Err(Some(format!(
            "restore_command cannot fetch {current} from the WAL archive; check the store, and run the command as {} on this host",
            layout.user
        )));
    }

    // The next timeline must have none.
    let next = history::file_name(timeline + 1);
    if reader.fetch(&next).await.map_err(unreadable)?.is_some() {
        return Err(Some(describe_second_writer(&next)));
    }
    Ok(())
}

fn describe_second_writer(file: &str) -> String {
    format!(
        "another database has written {file} to the WAL archive, so a restore may return its data; \
         give this service a new archive, and take a base backup"
    )
}

impl Postgres {
    /// Runs the probe while the instance is known to be on the latest timeline. Otherwise the next one could be its own set's.
    pub(in super::super) fn probe_archive(&mut self, directive: &Directive, is_current: bool) {
        let wanted = if self.lineage.path.is_some() {
            // A lineage has no second writer, so its probe does not depend on the timeline.
            Some(0)
        } else if is_current && self.layout.spec.archive.is_some() {
            Some(directive.timeline)
        } else {
            None
        };
        let running = self.archiver.probe.as_ref().map(|(timeline, _)| *timeline);
        if running == wanted {
            return;
        }

        self.outcomes.forget(Test::ArchiveRead);
        self.archiver.probe = wanted.map(|timeline| (timeline, self.spawn_archive_probe(timeline)));
    }

    fn spawn_archive_probe(&self, timeline: u64) -> AbortOnDropHandle<()> {
        let lineage_access = self.lineage.path.is_some().then(|| self.lineage.access.subscribe());
        let layout = self.layout.clone();
        let outcomes = self.outcomes.clone();

        AbortOnDropHandle::new(tokio::spawn(async move {
            tokio::time::sleep(FIRST_DELAY).await;
            let run = move || match &lineage_access {
                Some(access) => Either::Left(super::lineage::test(access.borrow().clone())),
                None => Either::Right(test(layout.clone(), timeline)),
            };
            outcomes.repeat(Test::ArchiveRead, (INTERVAL, INTERVAL), run).await;
        }))
    }
}
