//! A standby: responds to elections (P4), follows the primary, and notices when it cannot catch up.

use std::time::Duration;

use muster_core::backoff::Backoff;
use muster_core::promotion::instance::Sample;
use muster_core::promotion::{Directive, Fork, Order, Position};
use muster_core::time::Timestamp;

use super::config::{Role, URGENT_RETRY};
use super::replay::Unchanged;
use super::sql::Row;
use super::tools::{self, Source};
use super::{
    Background, POLL_INTERVAL, Postgres, history, pgbackrest, restore_gate, unlogged, upstream, wal_end,
};
use crate::replica::backend::{Backend, Error, Observation};
use crate::replica::log_line;
use crate::task_clock::{self, Instant, sleep};

/// How long the short retry interval applies after a change of role.
const URGENT_TIME: Duration = Duration::from_secs(2);
/// `detach` returns `Pending` after this time, so that its progress is reported.
const DETACH_TIME: Duration = Duration::from_millis(500);
/// The limit up to which the short retry interval grows.
const LONGEST_URGENT_RETRY: Duration = Duration::from_millis(640);
/// A server that accepts no connections has replayed its WAL if its startup process has slept for this long.
const ASLEEP_TIME: Duration = Duration::from_secs(1);
/// A standby that is not streaming examines the primary at this interval.
const PROBE_INTERVAL: Duration = Duration::from_secs(2);
/// The response of a primary that is stopping. It may wait for its archiver, which is no fault of a standby.
const SHUTTING_DOWN: &str = "the database system is shutting down";
/// After that response or the end of the stream, the election is awaited for this long before an unreachable primary is a problem.
/// A problem would halt a rolling update during its own switchover.
const ELECTION_TIME: Duration = Duration::from_secs(10);
/// The wait event of a startup process that has found no more WAL in any source.
const OUT_OF_WAL: &str = "RecoveryRetrieveRetryInterval";

/// The receiver is examined first: once it is gone, the positions are final.
const STATUS: &str = "SELECT EXISTS (SELECT FROM pg_stat_activity WHERE backend_type = 'walreceiver') OR r.pid IS NOT NULL AS has_receiver, \
    pg_is_in_recovery() AS in_recovery, CASE WHEN pg_is_in_recovery() THEN pg_is_wal_replay_paused() END AS is_paused, \
    s.pid, s.wait_event, s.wait_event_type, r.status, r.received_tli, r.flushed_lsn, \
    pg_last_wal_receive_lsn() AS received, pg_last_wal_replay_lsn() AS replayed, \
    (extract(epoch FROM pg_last_xact_replay_timestamp()) * 1000)::bigint AS last_commit \
    FROM (SELECT) one LEFT JOIN pg_stat_wal_receiver r ON true LEFT JOIN pg_stat_activity s ON s.backend_type = 'startup'";
/// A startup process that waits for a query does not reload `max_standby_streaming_delay`.
const END_TRANSACTIONS: &str = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity \
    WHERE backend_type = 'client backend' AND pid <> pg_backend_pid() AND (xact_start IS NOT NULL OR backend_xmin IS NOT NULL)";

#[derive(Default)]
pub(super) struct State {
    /// The result of the last `detach`, if nothing was received since.
    pub response: Option<Position>,
    /// Whether that position is only that of a delayed replay.
    is_response_delayed: bool,
    /// The position of a delayed replay at the last measurement.
    pub replayed: Option<u64>,
    /// The commit time of the last replayed transaction.
    pub last_commit: Option<Timestamp>,
    /// When the primary is examined next; `None` while streaming.
    next_probe: Option<Instant>,
    probe: Option<Background<Source>>,
    /// When the primary was last seen to be streaming or stopping.
    last_contact: Option<Instant>,
    /// The position at which the primary was last found to lack the next segment.
    stalled_at: Option<u64>,
    /// The end of its WAL when it began to follow.
    followed_from: Option<u64>,
    /// Whether `restore_command` was enabled while the server accepted no connections.
    has_restore_command: bool,
    needs_copy: bool,
    problem: Option<String>,
    /// The activity of the startup process of a server that accepts no connections, and since when it is unchanged.
    asleep: Option<Unchanged>,
    wal_end: Option<Background<Position>>,
}

/// The moment from which the startup process was seen idle at one position.
struct Idle {
    replayed: u64,
    since: Instant,
    sleeps: Option<u64>,
}

impl Idle {
    /// Whether it has searched for WAL again since then. On a busy host, the elapsed time alone does not prove that.
    fn has_retried(&self, sleeps: Option<u64>, retry: Duration) -> bool {
        if task_clock::now() < self.since + 3 * retry {
            return false;
        }
        match (self.sleeps, sleeps) {
            (Some(before), Some(now)) => now >= before + 2,
            _ => true,
        }
    }
}

/// How often a process has gone to sleep.
fn count_sleeps(pid: &str) -> Option<u64> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    status.lines().find_map(|line| line.strip_prefix("voluntary_ctxt_switches:"))?.trim().parse().ok()
}

/// The same, if the process is sleeping now, and not for a disk.
fn count_sleeps_if_asleep(pid: &str) -> Option<u64> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    if !status.contains("State:\tS") {
        return None;
    }
    count_sleeps(pid)
}

/// The position of a standby that is streaming.
fn streamed_position(status: &Row) -> Option<Position> {
    let timeline = status.number("received_tli")?;
    // Until new WAL arrives, the receiver reports the start of the segment that it has requested.
    let offset = status.lsn("flushed_lsn").max(status.lsn("replayed"))?;
    Some(Position { timeline, offset })
}

/// Whether a query holds up the startup process.
pub(super) fn waits_for_query(status: &Row) -> bool {
    status.text("wait_event").starts_with("RecoveryConflict")
        || ["Lock", "BufferPin"].contains(&status.text("wait_event_type"))
}

impl Postgres {
    async fn status(&mut self) -> Result<Row, Error> {
        let row = self.session.row(STATUS).await?;
        if !row.is_true("in_recovery") {
            return Err(Error::Fatal("the standby was promoted outside Muster".to_owned()));
        }
        self.standby.last_commit = row.number("last_commit").map(Timestamp);
        Ok(row)
    }

    /// Restarts the server if it has paused its replay because a parameter is lower than the primary's.
    async fn restart_if_too_small(&mut self, directive: &Directive) -> Result<(), Error> {
        let Some(name) = self.insufficient_capacity().await? else { return Ok(()) };
        log_line(format_args!("restarting PostgreSQL, because the primary has a higher {name}"));
        self.standby.has_restore_command = false;
        self.shut_down().await;
        self.require_ready(directive).await
    }

    /// P4: stops receiving, and returns the position with which the standby responds.
    pub(super) async fn stop_receiving(&mut self, directive: &Directive) -> Result<Position, Error> {
        if self.role != Role::Detached {
            self.role = Role::Detached;
            self.standby = State::default();
            self.urgent_retry = URGENT_RETRY;
        }
        self.standby.response = None;
        self.hold = None;
        self.replay.bound = None;
        // The archive must supply no more WAL either.
        self.close_gate()?;

        // P14: a delayed standby responds with the position of its replay, which continues.
        self.standby.is_response_delayed = directive.delay().is_some();
        if self.standby.is_response_delayed {
            let position = self.replay_position(directive).await?;
            self.standby.response = Some(position);
            return Ok(position);
        }

        let position = match self.require_ready(directive).await {
            Ok(()) => self.query_wal_end(directive).await?,
            Err(Error::Pending(message)) => self.read_wal_end().await?.ok_or(Error::Pending(message))?,
            Err(error) => return Err(error),
        };

        if history::has_later(&self.layout.wal(), position.timeline)? {
            // The server aims for a timeline that it has not reached. It could neither follow a primary on another branch,
            // nor record the correct parent when promoted.
            log_line(format_args!("restarting PostgreSQL, to keep it on timeline {}", position.timeline));
            self.shut_down().await;
            history::remove_later(&self.layout.wal(), position.timeline)?;
            self.launch(directive).await?;
            return Err(Error::Pending("PostgreSQL is restarting".to_owned()));
        }

        self.standby.response = Some(position);
        Ok(position)
    }

    /// Removes the upstream of a server that accepts connections, and returns its position once it has replayed its WAL.
    async fn query_wal_end(&mut self, directive: &Directive) -> Result<Position, Error> {
        self.urgent_until = task_clock::now() + URGENT_TIME.max(5 * self.urgent_retry);
        self.configure(directive).await?;
        // From here on, the startup process reloads its configuration before it can start another receiver.
        self.session.ping().await?;
        self.stop_slot_sync(directive);

        let offset = self.finish_replay(directive).await?;
        let timeline = self.session.replay_timeline().await?;
        Ok(Position { timeline, offset })
    }

    /// The position of a server that has replayed its WAL and still accepts no connections. Its sleep only chooses the moment: the
    /// position is read from the WAL itself.
    async fn read_wal_end(&mut self) -> Result<Option<Position>, Error> {
        if self.running.has_followed {
            // Without a connection, only a restart proves that its receiver has stopped.
            self.shut_down().await;
            return Ok(None);
        }
        if self.standby.wal_end.is_some() {
            return Background::take(&mut self.standby.wal_end).await.transpose();
        }

        let startup = self.processes("startup").pop();
        let sleeps = startup.and_then(|(pid, _)| count_sleeps_if_asleep(&pid.to_string()));
        let now = task_clock::now();
        self.standby.asleep = Unchanged::track(self.standby.asleep, sleeps, now);
        if self.standby.asleep.is_some_and(|asleep| asleep.has_lasted(ASLEEP_TIME, now)) {
            self.standby.asleep = None;
            log_line(
                "PostgreSQL accepts no connections until it receives more WAL; reading its position with pg_waldump",
            );
            self.standby.wal_end = Some(Background::spawn(wal_end::find(self.layout.clone())));
        }
        Ok(None)
    }

    /// Waits until every complete record has been replayed, and returns the end of the last one.
    async fn finish_replay(&mut self, directive: &Directive) -> Result<u64, Error> {
        let deadline = task_clock::now() + DETACH_TIME.max(5 * self.urgent_retry);
        let mut idle: Option<Idle> = None;
        let mut first_replayed = None;

        loop {
            let row = self.status().await?;
            let received = row.lsn("received").unwrap_or(0);
            let replayed = row.lsn("replayed").unwrap_or(0);
            let event = row.text("wait_event");
            let replayed_at_start = *first_replayed.get_or_insert(replayed);

            // An election ends a pause and conflicting queries.
            if row.is_true("is_paused") {
                self.restart_if_too_small(directive).await?;
                self.session.rows("SELECT pg_wal_replay_resume()").await?;
            } else if waits_for_query(&row) {
                self.session.rows(END_TRANSACTIONS).await?;
            } else if event == OUT_OF_WAL && !row.is_true("has_receiver") {
                let sleeps = count_sleeps(row.text("pid"));
                if idle.as_ref().is_some_and(|idle| idle.replayed != replayed) {
                    idle = None;
                }
                let idle = idle.get_or_insert(Idle { replayed, since: task_clock::now(), sleeps });

                // If more was received, either the last record is incomplete, or the startup process has not read it yet.
                if replayed >= received || idle.has_retried(sleeps, self.urgent_retry) {
                    return Ok(replayed);
                }
            }

            if task_clock::now() >= deadline {
                if idle.is_none() && replayed == replayed_at_start {
                    // The startup process waits only if a search for WAL takes less than the retry interval.
                    self.urgent_retry =
                        Backoff::new(URGENT_RETRY, LONGEST_URGENT_RETRY).after(self.urgent_retry);
                }
                self.examine_slow_replay(&row).await?;

                let left = received.saturating_sub(replayed).div_ceil(1 << 20);
                return Err(Error::Pending(format!("replaying the received WAL; about {left} MiB remain")));
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    pub(super) async fn start_receiving(&mut self, directive: &Directive) -> Result<(), Error> {
        // P14: a delayed standby may have received records after the fork, which it has not applied yet.
        if let Some(response) = self.standby.response
            && self.standby.is_response_delayed
            && self.server.is_started()
        {
            self.discard_abandoned_wal(directive, response).await?;
        }

        let now = task_clock::now();
        self.forget_replay();
        self.role = Role::Following(upstream(directive)?.to_owned());
        let followed_from = match self.standby.response {
            Some(response) if self.server.is_started() => Some(response.offset),
            Some(_) | None => None,
        };
        self.standby = State { next_probe: Some(now + PROBE_INTERVAL), followed_from, ..State::default() };
        self.urgent_retry = URGENT_RETRY;

        // `launch` reveals the unlogged tables before the data follows a primary.
        if unlogged::are_hidden(&self.layout) {
            self.shut_down().await;
        }
        if !self.server.is_started() {
            return self.launch(directive).await;
        }

        self.urgent_until = now + URGENT_TIME;
        self.health.postpone();
        self.running.has_followed = true;
        match self.require_ready(directive).await {
            Ok(()) => self.configure(directive).await,
            // It may need the primary's WAL before it accepts connections.
            Err(Error::Pending(_)) => self.configure_by_signal(directive).await,
            Err(error) => Err(error),
        }
    }

    pub(super) async fn observe_standby(&mut self, directive: &Directive) -> Result<Observation, Error> {
        let is_following = self.update_upstream(directive);
        if let Err(error) = self.require_ready(directive).await {
            // It may need the archive before it accepts connections.
            let may_need_wal =
                self.standby.followed_from.is_some() || (is_following && self.layout.spec.archive.is_some());
            return match error {
                Error::Pending(message) if may_need_wal => self.observe_starting(directive, message).await,
                error => Err(error),
            };
        }

        let problem = self.try_configure(directive).await?;
        let mut observation = Observation { problem, ..Observation::default() };
        let row = self.status().await?;
        if row.is_true("is_paused") {
            self.restart_if_too_small(directive).await?;
            observation.message = Some("replay is paused; resume it with pg_wal_replay_resume()".to_owned());
        }
        if !is_following {
            return Ok(observation);
        }

        // A receiver also has this status for a moment before the primary refuses its request.
        let has_advanced =
            self.standby.stalled_at.is_none_or(|stalled| row.lsn("flushed_lsn") > Some(stalled));
        if row.text("status") == "streaming" && has_advanced {
            self.note_streaming(&row, directive)?;
            observation.sample.is_streaming = true;
            observation.sample.position = streamed_position(&row);
        } else if directive.delay().is_some() && self.has_wal_to_apply(&row) {
            self.note_delayed_replay()?;
            observation.sample.is_streaming = true;
        } else {
            let offset = row.lsn("received").max(row.lsn("replayed")).unwrap_or(0);
            let is_waiting = row.text("wait_event") == OUT_OF_WAL;
            self.examine_primary(directive, Some(offset), is_waiting).await?;
            observation.sample.needs_copy = self.standby.needs_copy;
            observation.problem = observation.problem.or_else(|| self.standby.problem.clone());
        }
        Ok(observation)
    }

    /// Takes the primary's current address. Returns whether the server follows a primary, and the directive still names one.
    fn update_upstream(&mut self, directive: &Directive) -> bool {
        let Role::Following(host) = &mut self.role else { return false };
        let Order::Follow { .. } = directive.order else { return false };
        let Some((_, address)) = directive.upstream() else { return false };
        address.clone_into(host);
        true
    }

    /// Measures a follower that accepts no connections yet.
    async fn observe_starting(
        &mut self,
        directive: &Directive,
        message: String,
    ) -> Result<Observation, Error> {
        let is_waiting = self.processes("walreceiver").is_empty();
        self.examine_primary(directive, self.standby.followed_from, is_waiting).await?;

        if restore_gate::is_open(&self.layout) && !self.standby.has_restore_command {
            // This fails until the postmaster has its socket.
            self.standby.has_restore_command = self.configure_by_signal(directive).await.is_ok();
        }

        let sample = Sample { needs_copy: self.standby.needs_copy, ..Sample::default() };
        Ok(Observation { sample, message: Some(message), problem: self.standby.problem.clone(), doubt: None })
    }

    /// Ends the examination of the primary and the use of the archive, because the standby streams.
    fn note_streaming(&mut self, status: &Row, directive: &Directive) -> Result<(), Error> {
        let has_just_begun = self.standby.next_probe.is_some();
        self.standby = State::default();
        if has_just_begun {
            self.close_gate()?;
            pgbackrest::note_streaming(&self.layout)?;
        }

        self.standby.last_contact = Some(task_clock::now());
        if let Some(hold) = &self.hold {
            hold.note_received(status.lsn("flushed_lsn"));
        }
        self.watch_replay(status, directive);
        Ok(())
    }

    /// Postpones the examination of the primary, because a delayed standby still has WAL to apply.
    fn note_delayed_replay(&mut self) -> Result<(), Error> {
        let next_probe = Some(task_clock::now() + PROBE_INTERVAL);
        let State { replayed, last_contact, .. } = self.standby;
        self.standby = State { next_probe, replayed, last_contact, ..State::default() };

        // It may read the archive indefinitely.
        if self.hold.is_some() && restore_gate::is_open(&self.layout) {
            self.hold = None;
            pgbackrest::note_streaming(&self.layout)?;
        }
        Ok(())
    }

    /// Finds out why the standby is not streaming. An unreachable primary is never a reason for a copy, or for reading the
    /// archive. `offset` is unknown until a server that was started as a follower accepts connections.
    async fn examine_primary(
        &mut self,
        directive: &Directive,
        offset: Option<u64>,
        is_waiting: bool,
    ) -> Result<(), Error> {
        let Order::Follow { forks, .. } = &directive.order else { return Ok(()) };
        let now = task_clock::now();
        let bytes = self.running.segment_bytes;

        match Background::take(&mut self.standby.probe).await {
            Some(Ok(source)) if source.timeline == Some(directive.timeline) => {
                self.standby.problem = None;
                if let Some(offset) = offset {
                    self.compare(&source, directive, offset, is_waiting).await;
                }

                if self.is_repository_down() {
                    self.close_gate()?;
                } else if self.layout.spec.archive.is_some()
                    && restore_gate::open(&self.layout, &source, forks, bytes)?
                {
                    // The server gets a whole interval to try the archive before it counts as stalled.
                    self.standby.next_probe = Some(now + PROBE_INTERVAL);
                }
            }
            // The primary responds, but is not on the directive's timeline.
            Some(Ok(_)) => self.standby.problem = None,
            Some(Err(Error::Failed(text))) if text.contains(SHUTTING_DOWN) => {
                self.standby.last_contact = Some(now)
            }
            Some(Err(_)) if self.standby.last_contact.is_some_and(|at| now < at + ELECTION_TIME) => {}
            Some(Err(error)) => self.standby.problem = Some(error.to_string()),
            None => {}
        }

        let next_probe = *self.standby.next_probe.get_or_insert(now + PROBE_INTERVAL);
        if now >= next_probe && self.standby.probe.is_none() {
            let layout = self.layout.clone();
            let host = upstream(directive)?.to_owned();
            let start = |fork: &Fork| Position { timeline: fork.timeline, ..fork.parent };
            let segments: Vec<_> =
                history::ancestry(forks).map(|fork| history::segment_name(start(fork), bytes)).collect();
            let inspection = async move { tools::inspect_primary(&layout, &host, &segments).await };

            self.standby.next_probe = Some(now + PROBE_INTERVAL);
            self.standby.probe = Some(Background::spawn(inspection));
        }
        Ok(())
    }

    /// The file from which the primary sends the end of the standby's timeline: the first segment of the next one.
    fn next_fork_segment(&self, directive: &Directive, offset: u64) -> Option<String> {
        let Order::Follow { forks, .. } = &directive.order else { return None };
        let bytes = self.running.segment_bytes;

        // The newest fork comes first, so this is the earliest one after the offset.
        let fork = history::ancestry(forks).filter(|fork| fork.parent.offset > offset).last()?;
        let is_in_same_segment = fork.parent.offset / bytes == offset / bytes;
        if !is_in_same_segment {
            return None;
        }
        Some(history::segment_name(Position { timeline: fork.timeline, offset }, bytes))
    }

    /// Decides whether the standby needs a copy, because it can never catch up with this primary.
    async fn compare(&mut self, source: &Source, directive: &Directive, offset: u64, is_waiting: bool) {
        // The first 8 digits of a segment's name are its timeline, which is not compared.
        let segment = history::segment_name(Position { timeline: 0, offset }, self.running.segment_bytes);
        let is_removed = segment.get(8..).is_some_and(|needed| needed < source.oldest_segment.as_str())
            || self.next_fork_segment(directive, offset).is_some_and(|name| source.missing.contains(&name));
        // The archive may still supply the segment, so the standby must also have stopped advancing.
        let is_stalled = self.standby.stalled_at == Some(offset) && is_waiting;

        let cause = if self.identity().await.is_some_and(|own| own != source.identity) {
            Some("the primary has another system identifier")
        } else if is_removed && is_stalled {
            Some("the primary has removed WAL that this standby needs")
        } else {
            None
        };
        if let Some(cause) = cause
            && !self.standby.needs_copy
        {
            log_line(cause);
        }

        self.standby.needs_copy = cause.is_some();
        self.standby.problem = None;
        self.standby.stalled_at = is_removed.then_some(offset);
    }
}
