//! A standby: responds to elections (P4), follows the primary, and notices when it cannot catch up.

use std::time::Duration;

use muster_base::clock;
use muster_core::promotion::{Directive, Order, Position};
use tokio::time::{Instant, sleep};

use super::config::{Role, URGENT_RETRY};
use super::sql::Row;
use super::tools::{self, Source};
use super::{Background, POLL_INTERVAL, Postgres, archive, history, upstream};
use crate::replica::backend::{Backend, Error, Observation};
use crate::replica::say;

/// How long the short retry interval applies after a change of role.
const URGENT_TIME: Duration = Duration::from_secs(2);
/// `detach` returns `Pending` after this time, so that its progress is reported.
const DETACH_TIME: Duration = Duration::from_millis(500);
/// A standby that is not streaming reads the archive after this time, and examines the primary at this interval.
const PROBE_INTERVAL: Duration = Duration::from_secs(2);
/// The wait event of a startup process that has found no more WAL in any source.
const OUT_OF_WAL: &str = "RecoveryRetrieveRetryInterval";

/// The receiver is examined first: once it is gone, the positions are final.
const STATUS: &str = "SELECT EXISTS (SELECT FROM pg_stat_activity WHERE backend_type = 'walreceiver') OR r.pid IS NOT NULL AS has_receiver, \
    pg_is_in_recovery() AS in_recovery, CASE WHEN pg_is_in_recovery() THEN pg_is_wal_replay_paused() END AS is_paused, \
    s.pid, s.wait_event, s.wait_event_type, r.status, r.received_tli, r.flushed_lsn, \
    pg_last_wal_receive_lsn() AS received, pg_last_wal_replay_lsn() AS replayed \
    FROM (SELECT) one LEFT JOIN pg_stat_wal_receiver r ON true LEFT JOIN pg_stat_activity s ON s.backend_type = 'startup'";
/// A startup process that waits for a query does not reload `max_standby_streaming_delay`.
const END_TRANSACTIONS: &str = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity \
    WHERE backend_type = 'client backend' AND pid <> pg_backend_pid() AND (xact_start IS NOT NULL OR backend_xmin IS NOT NULL)";

#[derive(Default)]
pub(super) struct State {
    /// The result of the last `detach`, if nothing was received since.
    pub response: Option<Position>,
    /// When the primary is examined next; `None` while streaming.
    next_probe: Option<Instant>,
    probe: Option<Background<Source>>,
    /// The position at which the primary was last found to lack the next segment.
    stalled_at: Option<u64>,
    needs_copy: bool,
    problem: Option<String>,
}

/// The moment from which the startup process was seen idle at one position.
struct Idle {
    replayed: u64,
    since: Instant,
    sleeps: Option<u64>,
}

impl Idle {
    /// Whether it has searched for WAL again since then. On a busy host, the elapsed time alone does not prove that.
    fn has_retried(&self, sleeps: Option<u64>) -> bool {
        clock::monotonic() >= self.since + 3 * URGENT_RETRY
            && self.sleeps.zip(sleeps).is_none_or(|(before, now)| now >= before + 2)
    }
}

/// How often a process has gone to sleep.
fn count_sleeps(pid: &str) -> Option<u64> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    status.lines().find_map(|line| line.strip_prefix("voluntary_ctxt_switches:"))?.trim().parse().ok()
}

impl Postgres {
    async fn status(&mut self) -> Result<Row, Error> {
        let row = self.session.row(STATUS).await?;
        if !row.is_true("in_recovery") {
            return Err(Error::Fatal("the standby was promoted outside Muster".to_owned()));
        }
        Ok(row)
    }

    /// Restarts the server if it has paused its replay because a parameter is lower than the primary's.
    async fn restart_if_too_small(&mut self, directive: &Directive) -> Result<(), Error> {
        let Some(name) = self.insufficient_capacity().await? else { return Ok(()) };
        say(format_args!("restarting PostgreSQL, because the primary has a higher {name}"));
        self.shut_down().await;
        self.require_ready(directive).await
    }

    pub(super) async fn stop_receiving(&mut self, directive: &Directive) -> Result<Position, Error> {
        (self.role, self.standby) = (Role::Detached, State::default());
        archive::close_gate(&self.layout)?;
        let ready = self.require_ready(directive).await;
        if matches!(ready, Err(Error::Pending(_))) {
            self.running.check_start_time()?;
        }
        ready?;
        self.urgent_until = clock::monotonic() + URGENT_TIME;
        self.configure(directive).await?;
        // From here on, the startup process reloads its configuration before it can start another receiver.
        self.session.ping().await?;
        let offset = self.finish_replay(directive).await?;
        let position = Position { timeline: self.session.replay_timeline().await?, offset };
        if history::has_later(&self.layout.wal(), position.timeline)? {
            // The server aims for a timeline that it has not reached. It could neither follow a primary on another branch,
            // nor record the correct parent when promoted.
            say(format_args!("restarting PostgreSQL, to keep it on timeline {}", position.timeline));
            self.shut_down().await;
            history::remove_later(&self.layout.wal(), position.timeline)?;
            self.launch(directive).await?;
            return Err(Error::Pending("PostgreSQL is restarting".to_owned()));
        }
        self.standby.response = Some(position);
        Ok(position)
    }

    /// Waits until every complete record has been replayed, and returns the end of the last one.
    async fn finish_replay(&mut self, directive: &Directive) -> Result<u64, Error> {
        let deadline = clock::monotonic() + DETACH_TIME;
        let mut idle: Option<Idle> = None;
        loop {
            let row = self.status().await?;
            let (received, replayed) = (row.lsn("received").unwrap_or(0), row.lsn("replayed").unwrap_or(0));
            let event = row.text("wait_event");
            if row.is_true("is_paused") {
                self.restart_if_too_small(directive).await?;
                self.session.rows("SELECT pg_wal_replay_resume()").await?;
            } else if event.starts_with("RecoveryConflict")
                || ["Lock", "BufferPin"].contains(&row.text("wait_event_type"))
            {
                self.session.rows(END_TRANSACTIONS).await?;
            } else if event == OUT_OF_WAL && !row.is_true("has_receiver") {
                // If more was received, either the last record is incomplete, or the startup process has not read it yet.
                let sleeps = count_sleeps(row.text("pid"));
                idle.take_if(|idle| idle.replayed != replayed);
                let idle = idle.get_or_insert(Idle { replayed, since: clock::monotonic(), sleeps });
                if replayed >= received || idle.has_retried(sleeps) {
                    return Ok(replayed);
                }
            }
            if clock::monotonic() >= deadline {
                let left = received.saturating_sub(replayed).div_ceil(1 << 20);
                return Err(Error::Pending(format!("replaying the received WAL; about {left} MiB remain")));
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    pub(super) async fn start_receiving(&mut self, directive: &Directive) -> Result<(), Error> {
        let now = clock::monotonic();
        self.role = Role::Following(upstream(directive)?.to_owned());
        self.standby = State { next_probe: Some(now + PROBE_INTERVAL), ..State::default() };
        if !self.server.is_started() {
            self.urgent_until = now;
            return self.launch(directive).await;
        }
        self.urgent_until = now + URGENT_TIME;
        self.health.postpone();
        self.require_ready(directive).await?;
        self.configure(directive).await
    }

    pub(super) async fn observe_standby(&mut self, directive: &Directive) -> Result<Observation, Error> {
        let forks = match (&mut self.role, &directive.order, directive.upstream()) {
            (Role::Following(host), Order::Follow { forks, .. }, Some((_, address))) => {
                address.clone_into(host);
                Some(forks)
            }
            _ => None,
        };
        let is_due = self.standby.next_probe.is_some_and(|due| clock::monotonic() >= due);
        // The archive is often slow, and the server would try it before the primary.
        if let Some(forks) = forks.filter(|_| is_due) {
            archive::open_gate(&self.layout, forks, self.running.segment_bytes)?;
        }
        self.require_ready(directive).await?;
        let mut observation =
            Observation { problem: self.try_configure(directive).await?, ..Observation::default() };
        let row = self.status().await?;
        if row.is_true("is_paused") {
            self.restart_if_too_small(directive).await?;
            observation.message = Some("replay is paused; resume it with pg_wal_replay_resume()".to_owned());
        }
        if forks.is_none() {
            return Ok(observation);
        }
        let position = row.number("received_tli").zip(row.lsn("flushed_lsn"));
        // A receiver also has this status for a moment before the primary refuses its request.
        let has_advanced =
            self.standby.stalled_at.is_none_or(|stalled| row.lsn("flushed_lsn") > Some(stalled));
        if row.text("status") == "streaming" && has_advanced {
            if std::mem::take(&mut self.standby).next_probe.is_some() {
                archive::close_gate(&self.layout)?;
            }
            observation.sample.is_streaming = true;
            observation.sample.position = position.map(|(timeline, offset)| Position { timeline, offset });
        } else {
            self.examine_primary(directive, &row).await?;
            observation.sample.needs_copy = self.standby.needs_copy;
            observation.problem = observation.problem.or_else(|| self.standby.problem.clone());
        }
        Ok(observation)
    }

    /// Finds out why the standby is not streaming. An unreachable primary is never a reason for a copy.
    async fn examine_primary(&mut self, directive: &Directive, status: &Row) -> Result<(), Error> {
        let now = clock::monotonic();
        match Background::take(&mut self.standby.probe).await {
            Some(Ok(source)) if source.timeline == Some(directive.timeline) => {
                self.compare(&source, status).await
            }
            Some(Ok(_)) => self.standby.problem = None,
            Some(Err(error)) => self.standby.problem = Some(error.to_string()),
            None => {}
        }
        if now >= *self.standby.next_probe.get_or_insert(now + PROBE_INTERVAL) && self.standby.probe.is_none()
        {
            let (layout, host) = (self.layout.clone(), upstream(directive)?.to_owned());
            self.standby.next_probe = Some(now + PROBE_INTERVAL);
            self.standby.probe =
                Some(Background::spawn(async move { tools::inspect_primary(&layout, &host).await }));
        }
        Ok(())
    }

    async fn compare(&mut self, source: &Source, status: &Row) {
        let offset = status.lsn("received").max(status.lsn("replayed")).unwrap_or(0);
        let segment = history::segment_name(Position { timeline: 0, offset }, self.running.segment_bytes);
        let is_removed = segment.get(8..).is_some_and(|needed| needed < source.oldest_segment.as_str());
        // The archive may still supply the segment, so the standby must also have stopped advancing.
        let is_stalled = self.standby.stalled_at == Some(offset) && status.text("wait_event") == OUT_OF_WAL;
        let cause = if self.identity().await.is_some_and(|own| own != source.identity) {
            Some("the primary has another system identifier")
        } else {
            (is_removed && is_stalled).then_some("the primary has removed WAL that this standby needs")
        };
        if let Some(cause) = cause.filter(|_| !self.standby.needs_copy) {
            say(cause);
        }
        (self.standby.needs_copy, self.standby.problem) = (cause.is_some(), None);
        self.standby.stalled_at = is_removed.then_some(offset);
    }
}
