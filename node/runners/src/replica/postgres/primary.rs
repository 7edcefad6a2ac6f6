//! A primary: promotion (P2), changes of the quorum (P10), and the preparation for copies and rewinds.

mod switchover;

use std::collections::BTreeMap;
use std::time::Duration;

use muster_base::clock;
use muster_core::promotion::{Directive, Order, Position};
use postgres_protocol::escape::escape_identifier;

use super::config::{self, Role, STANDBY_PREFIX};
use super::lag::Tracker;
use super::passwords::verifier;
use super::sql::Row;
use super::{
    Background, Layout, POLL_INTERVAL, Postgres, REPLICATION_ROLE, archive, history, tools, unlogged,
};
use crate::replica::backend::{Error, Observation};
use crate::replica::log_line;
use crate::task_clock::{self, sleep, timeout};

/// The time limit of the end of recovery, and of the start that may follow it.
const PROMOTION_TIME: Duration = Duration::from_secs(60);
/// The pause between a promotion and its checkpoint, which would slow down the first commits.
const CHECKPOINT_DELAY: Duration = Duration::from_millis(500);
/// The time limit for the WAL senders to load a new quorum.
const SENDER_TIME: Duration = Duration::from_secs(5);
/// The time limit of the query that precedes a shutdown.
const LAST_QUERY_TIME: Duration = Duration::from_secs(1);
/// The functions that `pg_rewind` calls on its source.
const REWIND_FUNCTIONS: &str = "pg_ls_dir(text, boolean, boolean), pg_stat_file(text, boolean), \
    pg_read_binary_file(text), pg_read_binary_file(text, bigint, bigint, boolean)";

#[derive(Default)]
pub(super) struct State {
    is_source: bool,
    lag: Tracker,
    /// The lags of the read-only standbys in seconds.
    pub time_lags: BTreeMap<u64, u64>,
    /// Creates the replication role, and performs the timeline's first checkpoint.
    preparation: Option<Background<()>>,
    preparation_problem: Option<String>,
    pub databases: super::databases::State,
    /// Checkpoints that prove that the checkpointer has loaded the quorum.
    quorum_checkpoints: Option<Background<()>>,
    switchover_checkpoint: Option<Background<()>>,
    /// Whether the checkpoint for the current switchover has finished.
    is_flushed: bool,
}

impl Postgres {
    /// Promotes the server to the directive's timeline, and checks that this timeline begins at the standby's response.
    pub(super) async fn end_recovery(&mut self, directive: &Directive) -> Result<(), Error> {
        let response = match self.standby.response {
            Some(response) => response,
            None => self.stop_receiving(directive).await?,
        };
        self.read_kept_segments().await;
        self.forget_replay();
        self.role = Role::Primary;
        // No WAL may be removed before the predecessor's unarchived segments are queued.
        self.archiver.keeps_all_wal = self.layout.spec.archive.is_some();

        // The quorum must apply to the very first commit.
        let accepts_connections = self.running.is_ready;
        if accepts_connections {
            self.apply_quorum(directive).await?;
        } else {
            self.configure_by_signal(directive).await?;
        }

        // P2: PostgreSQL takes the first timeline number without a history file.
        let wal = self.layout.wal();
        history::reserve(&wal, directive.timeline)?;
        history::recycle_segments(&wal, response, directive.timeline, self.running.segment_bytes)
            .unwrap_or_else(log_line);
        if self.layout.spec.archive.is_some() {
            archive::mark_inherited(&wal, response, self.running.segment_bytes).unwrap_or_else(log_line);
        }

        let promotion = self.promote_server(directive, accepts_connections);
        let late = |_| Error::Fatal(format!("the promotion took more than {} s", PROMOTION_TIME.as_secs()));
        let result = timeout(PROMOTION_TIME, promotion).await.map_err(late)?;
        let timeline = result.map_err(|error| Error::Fatal(format!("the promotion failed: {error}")))?;

        // P8: the standbys compare their logs with the fork that the state has recorded, so it must be the real one.
        let ancestors = history::ancestors(&wal, timeline)?;
        let fork = ancestors.last().copied().unwrap_or_default();
        if timeline != directive.timeline || fork != response {
            return Err(Error::Fatal(format!(
                "PostgreSQL has started timeline {timeline} at {fork}, instead of timeline {} at {response}",
                directive.timeline
            )));
        }

        self.health.postpone();
        self.prepare_as_source(directive);
        self.take_over_archive(directive, ancestors).await;
        Ok(())
    }

    /// Makes the server writable, and returns the timeline that it has started.
    async fn promote_server(
        &mut self,
        directive: &Directive,
        accepts_connections: bool,
    ) -> Result<u64, Error> {
        if accepts_connections {
            self.session.rows("SELECT pg_promote(false) WHERE pg_is_in_recovery()").await?;
        } else {
            tools::promote(&self.layout).await?;
            self.wait_until_ready(directive).await?;
        }
        while self.session.row("SELECT pg_is_in_recovery() AS waits").await?.is_true("waits") {
            self.stop_slot_sync(directive);
            sleep(POLL_INTERVAL).await;
        }

        unlogged::reveal(&self.layout)?;
        if !self.running.raised.is_empty() {
            self.restart_as_primary(directive).await?;
        }

        let row =
            self.session.row("SELECT left(pg_walfile_name(pg_current_wal_lsn()), 8) AS timeline").await?;
        Ok(u64::from_str_radix(row.text("timeline"), 16).unwrap_or(0))
    }

    /// Only a server that starts as a primary can have a lower capacity than its predecessor.
    async fn restart_as_primary(&mut self, directive: &Directive) -> Result<(), Error> {
        log_line(format_args!("restarting PostgreSQL, to lower {}", self.running.raised.join(", ")));
        self.shut_down().await;
        self.wait_until_ready(directive).await
    }

    async fn wait_until_ready(&mut self, directive: &Directive) -> Result<(), Error> {
        loop {
            match self.require_ready(directive).await {
                Err(Error::Pending(_)) => sleep(POLL_INTERVAL).await,
                result => return result,
            }
        }
    }

    fn prepare_as_source(&mut self, directive: &Directive) {
        let layout = self.layout.clone();
        let is_first = matches!(directive.order, Order::Lead { is_first: true, .. });
        let is_prompt = is_first && self.primary.preparation_problem.is_none();
        let delay = if is_prompt { Duration::ZERO } else { CHECKPOINT_DELAY };

        self.primary.preparation = Some(Background::spawn(async move {
            sleep(delay).await;
            create_roles(&layout, is_first).await?;
            // pg_rewind reads the source's timeline from its last checkpoint.
            layout.session().checkpoint().await
        }));
    }

    /// Returns once no further commit can be acknowledged under an earlier quorum. A reload is asynchronous.
    async fn apply_quorum(&mut self, directive: &Directive) -> Result<(), Error> {
        self.configure(directive).await?;
        if !self.running.senders_are_current {
            self.primary.quorum_checkpoints = None;
            self.session.ping().await?;
            self.wait_for_senders().await?;
            self.running.senders_are_current = true;
        }

        // Commits begin to wait for standbys only when the checkpointer too has loaded the quorum.
        if self.running.commits_wait || directive.quorum.confirmed_by == 0 {
            return Ok(());
        }
        if let Some(result) = Background::take(&mut self.primary.quorum_checkpoints).await {
            result?;
            self.running.commits_wait = true;
            return Ok(());
        }

        if self.primary.quorum_checkpoints.is_none() {
            let mut session = self.layout.session();
            // The checkpointer handles a pending reload between two checkpoints at the latest.
            self.primary.quorum_checkpoints = Some(Background::spawn(async move {
                let first = session.checkpoint().await;
                let second = session.checkpoint().await;
                first.and(second)
            }));
        }
        Err(Error::Pending("enabling synchronous replication".to_owned()))
    }

    /// A WAL sender that waits or has sent more handles a pending reload before it processes another confirmation.
    async fn wait_for_senders(&mut self) -> Result<(), Error> {
        const BUSY: &str = "SELECT pid || ' ' || coalesce(sent_lsn, '0/0') AS state \
            FROM pg_stat_replication JOIN pg_stat_activity USING (pid) \
            WHERE coalesce(wait_event_type, '') NOT IN ('Activity', 'Client', 'IO', 'Timeout') \
            AND pg_stat_replication.state IN ('streaming', 'catchup', 'stopping')";

        let deadline = task_clock::now() + SENDER_TIME;
        let mut busy = self.session.rows(BUSY).await?;
        while !busy.is_empty() {
            if task_clock::now() >= deadline {
                return Err(Error::Failed("a WAL sender has not loaded the new quorum".to_owned()));
            }
            sleep(POLL_INTERVAL).await;

            // The column has the PID and the sent position, so a sender that has sent more no longer matches.
            let still_busy = self.session.rows(BUSY).await?;
            busy.retain(|before| still_busy.iter().any(|now| now.text("state") == before.text("state")));
        }
        Ok(())
    }

    /// Reads the flushed position, and checks that `ALTER SYSTEM` has not overridden the quorum.
    async fn flushed(&mut self, directive: &Directive) -> Result<Position, Error> {
        const QUERY: &str = "SELECT pg_current_wal_flush_lsn() AS flushed, current_setting('synchronous_standby_names') AS names";
        let row = self.session.row(QUERY).await?;
        if self.settings.is_loaded()
            && row.text("names") != config::standby_names(&directive.quorum, &self.role)
        {
            self.running.note_standby_names(row.text("names").to_owned());
            self.settings.invalidate();
            return Err(Error::Pending(
                "restoring synchronous_standby_names, which was changed outside Muster".to_owned(),
            ));
        }

        let offset =
            row.lsn("flushed").ok_or_else(|| Error::Failed("PostgreSQL returned no position".to_owned()))?;
        Ok(Position { timeline: directive.timeline, offset })
    }

    /// P10: a position that is read after the quorum was applied. In a switchover, it also waits for a checkpoint.
    pub(super) async fn read_barrier(&mut self, directive: &Directive) -> Result<Position, Error> {
        let quorum = self.apply_quorum(directive).await;
        // This also notices a server that hangs while a checkpoint is awaited.
        let position = self.flushed(directive).await?;
        quorum?;

        let is_switching = matches!(directive.order, Order::Lead { is_switching: true, .. });
        if !is_switching {
            self.primary.switchover_checkpoint = None;
            self.primary.is_flushed = false;
            return Ok(position);
        }
        if self.primary.is_flushed {
            return Ok(position);
        }

        if self.primary.switchover_checkpoint.is_none() {
            let flush = switchover::flush(self.layout.session());
            self.primary.switchover_checkpoint = Some(Background::spawn(flush));
        }
        if let Some(result) = Background::take(&mut self.primary.switchover_checkpoint).await {
            result?;
            self.primary.is_flushed = true;
        }
        Err(Error::Pending("performing a checkpoint before the switchover".to_owned()))
    }

    /// Writes dirty pages while clients are still served, so that the shutdown is short.
    pub(super) async fn checkpoint_before_shutdown(&mut self) {
        self.archive = archive::status::State::default();
        self.read_kept_segments().await;

        // The reset also cancels the primary's background work.
        let is_flushed = self.primary.is_flushed;
        self.primary = State::default();
        if is_flushed {
            self.suspend_archiving().await.unwrap_or_else(log_line);
        } else if self.server.is_started()
            && let Err(error) = self.session.rows_within("CHECKPOINT", self.stop_timeout / 2).await
        {
            log_line(format_args!("the checkpoint before the shutdown failed: {error}"));
        }

        self.record_backlog().await;
    }

    pub(super) async fn observe_primary(&mut self, directive: &Directive) -> Result<Observation, Error> {
        if !matches!(directive.order, Order::Lead { is_switching: true, .. }) {
            self.primary.is_flushed = false;
        }

        if let Some(result) = Background::take(&mut self.primary.preparation).await {
            self.primary.is_source = result.is_ok();
            self.primary.preparation_problem =
                result.err().map(|error| format!("cannot prepare the primary for its standbys: {error}"));
            if !self.primary.is_source {
                self.prepare_as_source(directive);
            }
        }

        self.watch_archive(directive).await;
        let password_problem = self.apply_passwords(directive, self.primary.is_source).await;
        // This waits for the first checkpoint, which the standbys need.
        let database_problem = if self.primary.is_source {
            self.primary.databases.follow(&self.layout, &mut self.session, directive).await
        } else {
            None
        };
        self.outcomes.set_findings(self.primary.databases.findings());

        let settings_problem = self.try_configure(directive).await?;
        let problem = settings_problem
            .or(password_problem)
            .or(database_problem)
            .or_else(|| self.primary.preparation_problem.clone());
        let mut observation = Observation { problem, ..Observation::default() };

        let position = self.flushed(directive).await?;
        observation.sample.position = Some(position);
        observation.sample.standbys = Some(self.standbys(directive, position).await?);

        // A release command waits for this, and needs the databases of a new server.
        let awaits_databases = matches!(directive.order, Order::Lead { is_first: true, .. })
            && !self.layout.spec.databases.is_empty()
            && !self.primary.databases.has_attempted;
        observation.sample.is_source = self.primary.is_source && !awaits_databases;
        Ok(observation)
    }

    /// The connected standbys with their replay lag in bytes. For a delayed one, only the WAL that it has not received counts.
    async fn standbys(
        &mut self,
        directive: &Directive,
        position: Position,
    ) -> Result<BTreeMap<u64, u64>, Error> {
        const QUERY: &str = "SELECT pid, application_name, coalesce(replay_lsn, sent_lsn) AS replayed, \
            coalesce(flush_lsn, sent_lsn) AS received, flush_lsn \
            FROM pg_stat_replication WHERE state IN ('streaming', 'catchup')";

        let rows = self.session.rows(QUERY).await?;
        self.running.read_only = directive.read_only.keys().copied().collect();
        self.note_dispensable_senders(&rows);

        let flushed = rows.iter().filter_map(|row| Some((member_of(row)?, row.lsn("flush_lsn")?)));
        self.primary.time_lags =
            self.primary.lag.observe(clock::monotonic(), position.offset, flushed, &self.running.read_only);

        let mut lags = BTreeMap::new();
        for row in &rows {
            let Some(member) = member_of(row) else { continue };
            let column = if directive.delay_of(member).is_some() { "received" } else { "replayed" };
            if let Some(reached) = row.lsn(column) {
                lags.insert(member, position.offset.saturating_sub(reached));
            }
        }
        Ok(lags)
    }

    fn note_dispensable_senders(&mut self, senders: &[Row]) {
        let read_only = &self.running.read_only;
        let is_dispensable = |row: &&Row| {
            row.text("application_name").starts_with(tools::APPLICATION)
                || member_of(row).is_some_and(|member| read_only.contains(&member))
        };
        self.running.dispensable_senders =
            senders.iter().filter(is_dispensable).filter_map(|row| row.number("pid")).collect();
    }

    /// Adds the senders that have started since the last measurement, which may precede long checkpoints.
    pub(super) async fn refresh_dispensable_senders(&mut self) {
        const QUERY: &str = "SELECT pid, application_name FROM pg_stat_replication";
        if let Ok(rows) = self.session.rows_within(QUERY, LAST_QUERY_TIME).await {
            self.note_dispensable_senders(&rows);
        }
    }
}

/// The member that a row of `pg_stat_replication` describes.
fn member_of(row: &Row) -> Option<u64> {
    row.text("application_name").strip_prefix(STANDBY_PREFIX)?.parse().ok()
}

/// Creates the replication role, and sets missing passwords. An existing password is replaced only at the first promotion:
/// later, this task's secret may be older than the password.
async fn create_roles(layout: &Layout, is_first: bool) -> Result<(), Error> {
    let mut session = layout.session();
    let query = format!(
        "SELECT EXISTS (SELECT FROM pg_authid WHERE rolname = '{REPLICATION_ROLE}') AS has_role, \
         rolpassword IS NOT NULL AS has_password FROM pg_authid WHERE rolname = session_user"
    );
    let row = session.row(&query).await?;

    let mut statements = Vec::new();
    if is_first || !row.is_true("has_role") {
        let verb = if row.is_true("has_role") { "ALTER" } else { "CREATE" };
        statements.push(format!(
            "{verb} ROLE {REPLICATION_ROLE} LOGIN REPLICATION PASSWORD {}",
            verifier(&layout.password)
        ));
        statements.push(format!("GRANT CONNECT, TEMPORARY ON DATABASE postgres TO {REPLICATION_ROLE}"));
        statements.push(format!("GRANT EXECUTE ON FUNCTION {REWIND_FUNCTIONS} TO {REPLICATION_ROLE}"));
    }
    if let Some(password) = &layout.superuser_password
        && (is_first || !row.is_true("has_password"))
    {
        statements.push(format!(
            "ALTER ROLE {} PASSWORD {}",
            escape_identifier(&layout.user),
            verifier(password)
        ));
    }

    session.rows(&statements.join("; ")).await.map(drop)
}
