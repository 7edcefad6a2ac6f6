//! Carries out a plan in a staging directory. The result is a database that was shut down cleanly (B12, B14).

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use muster_core::repository::WORKER_LIMIT;
use muster_core::time::Timestamp;
use postgres_protocol::escape::escape_literal;

use super::Job;
use super::plan::{Plan, Target};
use super::private_server::PrivateServer;
use crate::backup::pgbackrest::retry_throttled;
use crate::replica::backend::Error;
use crate::replica::parked::Staging;
use crate::replica::postgres::pgbackrest::info::Tablespace;
use crate::replica::postgres::sql::Row;
use crate::replica::postgres::{
    Layout, config, databases, history, passwords, remove_file, tablespaces, tools,
};
use crate::replica::{external, log_line, process};

/// The settings of `ALTER SYSTEM`. The private server runs without them.
const OVERRIDES: &str = "postgresql.auto.conf";
/// The most WAL that the private server keeps: the default of `max_wal_size`.
const MAX_WAL_BYTES: u64 = 1 << 30;
/// The time limit of a query. The first ones read the catalogs from a busy disk.
const QUERY_TIME: Duration = Duration::from_secs(120);
/// These releases empty the directory of a tablespace when they replay its creation.
const UNSAFE_RELEASES: [&str; 5] = ["13.0", "13.1", "13.2", "13.3", "13.4"];
/// The databases whose `DROP DATABASE` has begun.
const HALF_DROPPED: &str = "SELECT FROM pg_database d WHERE datconnlimit = -2 \
    OR d.oid NOT IN (SELECT pg_tablespace_databases(dattablespace))";

pub(super) struct Restore<'a> {
    job: &'a Job<'a>,
    staging: &'a Staging,
    plan: &'a Plan,
    /// That of the private server.
    layout: Layout,
}

/// The declared directory for a tablespace. That of a copy has a suffix.
fn directory_for<'a>(tablespace: &Tablespace, declared: &'a [PathBuf]) -> Option<&'a Path> {
    let prefix = format!("{}-", tablespace.destination.display());
    let fits =
        |path: &&PathBuf| **path == tablespace.destination || path.to_string_lossy().starts_with(&prefix);
    declared.iter().filter(fits).min_by_key(|path| path.as_os_str().len()).map(PathBuf::as_path)
}

fn move_if_present(name: &str, from: &Path, to: &Path) -> Result<(), Error> {
    if from.join(name).exists() { external::move_entry(name.as_ref(), from, to) } else { Ok(()) }
}

/// Removes the line with which `ALTER SYSTEM` would give a copy its background workers back.
fn without_worker_limit(overrides: &[u8]) -> Vec<u8> {
    let is_kept =
        |line: &&[u8]| !line.trim_ascii_start().to_ascii_lowercase().starts_with(WORKER_LIMIT.as_bytes());
    overrides.split_inclusive(|byte| *byte == b'\n').filter(is_kept).flatten().copied().collect()
}

impl<'a> Restore<'a> {
    pub fn new(job: &'a Job<'a>, staging: &'a Staging, plan: &'a Plan) -> Self {
        let data = staging.data();
        let state = staging.work();
        let layout = Layout { data, socket_dir: config::socket_dir(&state), state, ..job.layout.clone() };
        Self { job, staging, plan, layout }
    }

    /// Checks the programs and the free space, and returns the major version. [`Error::Full`] means too little space, also in the
    /// later steps.
    pub async fn check(&self) -> Result<u32, Error> {
        let plan = self.plan;
        let version = self.check_programs().await?;

        let wal_bytes = plan.segment_bytes.saturating_mul(plan.segments.len() as u64).min(MAX_WAL_BYTES);
        match self.staging.lack_of_space(plan.backup.bytes().saturating_add(wal_bytes)) {
            Some(problem) => Err(Error::Full(problem)),
            None => Ok(version),
        }
    }

    /// Downloads the files of the backup.
    pub async fn fetch(&self) -> Result<(), Error> {
        let attempt = || async {
            self.staging.clear().await?;
            self.restore_files().await
        };
        self.staging.watch_space(retry_throttled(attempt)).await
    }

    /// Replays the WAL. Returns the time of the last commit, or else that of the backup.
    pub async fn finish(self, version: u32, is_copy: bool) -> Result<Timestamp, Error> {
        let work = async {
            let server = self.reach_target().await?;
            let point = self.prepare_database(server.log.last_commit.as_deref(), is_copy).await?;
            server.stop().await?;
            self.finish_files(version, is_copy).map(|()| point)
        };
        let result = self.staging.watch_space(work).await;

        if self.layout.socket_dir != self.layout.state {
            let _is_absent = fs::remove_dir_all(&self.layout.socket_dir);
        }
        result
    }

    /// Returns their major version.
    async fn check_programs(&self) -> Result<u32, Error> {
        let version = tools::program_version(&self.layout).await?;
        let bin = self.layout.spec.programs.directory();
        if let Some(needed) = self.plan.version.filter(|needed| *needed != version) {
            return Err(Error::Failed(format!(
                "the backup belongs to PostgreSQL {needed}, but {bin} has version {version}; install version {needed}, and \
                 restore with --as"
            )));
        }

        let output =
            process::run(tools::tool(&self.layout, "postgres").arg("--version"), tools::QUICK_TIME).await?;
        // The output begins with `postgres (PostgreSQL) RELEASE`.
        if let Some(release) = output.stdout.split_whitespace().nth(2)
            && UNSAFE_RELEASES.contains(&release)
        {
            return Err(Error::Failed(format!(
                "PostgreSQL {release} in {bin} cannot replay WAL safely beside a running database; install 13.5 or later"
            )));
        }

        Ok(version)
    }

    async fn restore_files(&self) -> Result<(), Error> {
        let Self { job, layout, .. } = self;
        let label = &self.plan.backup.label;
        let details = job.repository.catalog(Some(label)).await?.backups.pop();
        let details =
            details.ok_or_else(|| Error::Failed(format!("backup {label} has expired; try again")))?;

        let mut places = BTreeMap::new();
        for tablespace in details.tablespace.iter().flatten() {
            let directory = directory_for(tablespace, &layout.external.tablespaces).ok_or_else(|| {
                Error::Failed(format!(
                    "in backup {label}, {}",
                    tablespaces::undeclared(&tablespace.destination)
                ))
            })?;
            places.insert(tablespace.oid, self.staging.tablespace(directory));
        }

        let report = |share| job.report(format!("restoring backup {label}: {share}%"));
        job.repository.restore(label, layout, &places, report).await?;

        // With a map, the server would link to the original locations.
        for name in ["tablespace_map", "standby.signal"] {
            remove_file(&layout.data.join(name))?;
        }

        let name = history::file_name(self.plan.timeline);
        if layout.state.join(&name).exists() {
            let path = layout.wal().join(&name);
            fs::copy(layout.state.join(name), &path).map_err(Error::io("create", &path))?;
        }

        move_if_present(OVERRIDES, &layout.data, &layout.state)
    }

    async fn replay(&self, target: &Target) -> Result<PrivateServer, Error> {
        PrivateServer::replay(self.job, &self.layout, self.plan, target).await
    }

    /// Returns a server that accepts connections.
    async fn reach_target(&self) -> Result<PrivateServer, Error> {
        let plan = self.plan;
        let is_timed = matches!(plan.target, Target::Time(_));
        let mut target = &plan.target;
        let mut server = self.replay(target).await?;

        // PostgreSQL recognises a time only by a later commit.
        if is_timed && server.log.lacks_target {
            if let Some(error) = &plan.gap_error {
                return Err(Error::Failed(error.clone()));
            }

            target = &Target::End;
            let earlier_commit = server.log.last_commit.take();
            server = self.replay(target).await?;
            if server.log.last_commit.is_none() {
                server.log.last_commit = earlier_commit;
            }
        }

        if !server.log.is_ready {
            return Err(server.log.failure());
        }

        // Without a target, PostgreSQL takes an invalid record for the end of the WAL.
        if *target == Target::End && plan.segments.last() != Some(&server.log.segment) {
            let cause = format!("segment {} of the WAL archive is damaged", server.log.segment);
            return Err(Error::Failed(format!("{cause}; choose an earlier time with --to")));
        }

        if is_timed && !self.query(HALF_DROPPED).await?.is_empty() {
            let last_commit = server.log.last_commit.take();
            server.stop().await?;
            return self.repeat_until(last_commit).await;
        }

        Ok(server)
    }

    /// A time ends the replay just before the next commit, but `DROP DATABASE` deletes its files before it commits. This restores
    /// again, and ends just after the previous commit.
    async fn repeat_until(&self, last_commit: Option<String>) -> Result<PrivateServer, Error> {
        log_line("the replay has ended within a DROP DATABASE; restoring again, up to the commit before it");
        self.fetch().await?;

        let mut target = Target::Consistent;
        if let Some(time) = last_commit {
            // A replay that stops before that commit logs the ID of its transaction.
            let stopped = self.replay(&Target::Before(time)).await?;
            let id = stopped.log.next_transaction.ok_or_else(|| stopped.log.failure())?;
            if stopped.log.is_consistent {
                target = Target::Transaction(id);
            }
        }

        let server = self.replay(&target).await?;
        if server.log.is_ready { Ok(server) } else { Err(server.log.failure()) }
    }

    async fn query(&self, sql: &str) -> Result<Vec<Row>, Error> {
        self.layout.session().rows_within(sql, QUERY_TIME).await
    }

    /// Returns the time of the data.
    async fn prepare_database(&self, last_commit: Option<&str>, is_copy: bool) -> Result<Timestamp, Error> {
        // The roles have old passwords, and the revision in a comment may equal that of a current secret by chance.
        let mut sql = format!(
            "DELETE FROM pg_shdescription WHERE classoid = 'pg_authid'::regclass \
             AND (starts_with(description, '{}') OR starts_with(description, '{}'));",
            passwords::COMMENT,
            databases::COMMENT
        );
        if is_copy {
            // Without its slot, dropping a subscription does not affect the publisher either.
            sql += "UPDATE pg_subscription SET subenabled = false, subslotname = NULL;";
        }

        let time = last_commit.map_or("NULL".to_owned(), escape_literal);
        sql += &format!("SELECT floor(extract(epoch FROM {time}::timestamptz) * 1000)::bigint AS point");
        let point = self.query(&sql).await?.pop().and_then(|row| row.number("point"));
        Ok(point.map_or(self.plan.backup.time(), Timestamp))
    }

    fn finish_files(&self, version: u32, is_copy: bool) -> Result<(), Error> {
        let Layout { data, state, .. } = &self.layout;

        // The server could not remove the link of a tablespace that it has dropped.
        for (link, _) in external::tablespace_links(data)? {
            if external::entries(&link, version)?.is_empty() {
                remove_file(&link)?;
            }
        }
        for name in ["postmaster.opts", "backup_label.old"] {
            remove_file(&data.join(name))?;
        }

        if is_copy && let Ok(overrides) = fs::read(state.join(OVERRIDES)) {
            let path = state.join(OVERRIDES);
            fs::write(&path, without_worker_limit(&overrides)).map_err(Error::io("write", &path))?;
        }
        move_if_present(OVERRIDES, state, data)
    }
}
