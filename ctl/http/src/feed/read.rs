//! Reads the status from the first agent that can supply it.
//!
//! A frozen or isolated agent causes no error for seconds. So a slow attempt is neither awaited nor cancelled: another one
//! starts beside it at the next agent, and the first response wins. If the leader's status is unavailable through every agent,
//! their local states are requested in the same way.

use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use muster_commands::client::Client;
use muster_commands::clock;
use muster_commands::failure::Failure;
use muster_proto::v1 as pb;
use muster_view::event::Event;
use muster_view::recoveries::RecoveryList;
use tokio::time::{Instant, sleep_until, timeout};

/// The number of events in a snapshot.
const RECENT_EVENTS: u32 = 100;
/// The number of recoveries in a snapshot.
const RECENT_RECOVERIES: u32 = 200;
/// The most agents that one read asks in parallel.
const MAX_AGENTS: usize = 3;
/// An attempt is slow after this multiple of the usual duration, and at least after [`MIN_PATIENCE`].
const SLOW_FACTOR: u32 = 3;
const MIN_PATIENCE: Duration = Duration::from_millis(300);
/// The patience while the usual duration is unknown.
const FIRST_PATIENCE: Duration = Duration::from_secs(2);
/// Local state is not requested earlier than this, unless all other attempts have failed. An election takes less time.
const LEADER_PATIENCE: Duration = Duration::from_millis(1500);
/// An attempt fails after this multiple of the patience.
const LIMIT_FACTOR: u32 = 10;
/// The time limit for events and recoveries, beyond the patience. The status is published without them after that.
const HISTORY_LIMIT: Duration = Duration::from_secs(2);

/// The result of a successful read.
pub(super) struct Reading {
    pub status: pb::ClusterStatus,
    pub history: History,
    /// The time at which the response to the status request was complete.
    pub received: Instant,
    /// `received` in milliseconds since the Unix epoch.
    pub time_ms: u64,
    /// The duration of the successful attempt.
    pub took: Duration,
}

/// The recent events and recoveries of a reading.
pub(super) enum History {
    /// They were not requested, because the revision is the same as before.
    Unchanged,
    Read {
        events: Vec<Event>,
        recoveries: RecoveryList,
    },
    Unavailable,
}

/// Reads the status, and leaves `client` connected to the agent that responded. `cost` is the usual duration of a read.
/// Events and recoveries are read too, unless the status has the revision `known`.
pub(super) async fn read(
    client: &mut Client,
    cost: Option<Duration>,
    known: Option<u64>,
) -> Result<Reading, Failure> {
    let patience = cost.map_or(FIRST_PATIENCE, |cost| MIN_PATIENCE.max(cost * SLOW_FACTOR));
    let begin = Instant::now();
    let mut waiting = schedule(client.agent_count(), patience).into_iter().peekable();
    let mut running = FuturesUnordered::new();
    running.push(attempt(client.another(), false, patience, known));
    loop {
        let due = waiting.peek().map(|next| begin + next.delay);
        let outcome = tokio::select! {
            biased;
            outcome = running.next() => outcome,
            () = sleep_until(due.unwrap_or(begin)), if due.is_some() => None,
        };
        match outcome {
            Some(Ok((winner, reading))) => {
                *client = winner;
                return Ok(reading);
            }
            Some(Err(failure)) if running.is_empty() && due.is_none() => {
                client.skip_agents(1);
                return Err(failure);
            }
            Some(Err(_)) | None => {}
        }
        if let Some(next) = waiting.next() {
            let mut other = client.another();
            other.skip_agents(next.skip);
            running.push(attempt(other, next.local, patience, known));
        }
    }
}

/// An attempt that follows the first.
#[derive(Debug, PartialEq, Eq)]
struct Fallback {
    /// The time from the start of the read; the failure of another attempt starts this one earlier.
    delay: Duration,
    /// The position of the agent after the current one.
    skip: usize,
    /// Whether the agent's local state is requested.
    local: bool,
}

fn schedule(agents: usize, patience: Duration) -> Vec<Fallback> {
    let agents = agents.min(MAX_AGENTS);
    let order = (1..agents).map(|skip| (skip, false)).chain((0..agents).map(|skip| (skip, true)));
    let mut delay = Duration::ZERO;
    let with_delay = |(skip, local)| {
        delay = (delay + patience).max(if local { LEADER_PATIENCE } else { Duration::ZERO });
        Fallback { delay, skip, local }
    };
    order.map(with_delay).collect()
}

async fn attempt(
    mut client: Client,
    local: bool,
    patience: Duration,
    known: Option<u64>,
) -> Result<(Client, Reading), Failure> {
    let begin = Instant::now();
    client.set_limit(patience * LIMIT_FACTOR);
    let status = client.get_overview(local).await?;
    let received = Instant::now();
    let time_ms = clock::wall_ms();
    let history = if known == Some(status.revision) {
        History::Unchanged
    } else {
        let history = timeout(patience + HISTORY_LIMIT, history(&mut client, local)).await;
        history.ok().and_then(Result::ok).unwrap_or(History::Unavailable)
    };
    Ok((client, Reading { status, history, received, time_ms, took: begin.elapsed() }))
}

async fn history(client: &mut Client, stale: bool) -> Result<History, Failure> {
    let request = pb::ListRecoveriesRequest { stale, limit: RECENT_RECOVERIES, ..Default::default() };
    let recoveries = RecoveryList::from(client.list_recoveries(request).await?);
    let request = pb::WatchRequest { since_ms: Some(0), limit: RECENT_EVENTS, ..Default::default() };
    let mut stream = client.watch(request).await?;
    let mut events = Vec::new();
    while let Some(event) = stream.next(client).await? {
        events.push(Event::from(event));
    }
    Ok(History::Read { events, recoveries })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn plan(agents: usize, patience_ms: u64) -> Vec<(u128, usize, bool)> {
        let fallbacks = schedule(agents, Duration::from_millis(patience_ms));
        fallbacks.into_iter().map(|next| (next.delay.as_millis(), next.skip, next.local)).collect()
    }

    #[test]
    fn other_agents_are_asked_for_the_leaders_status_before_any_for_its_local_state() {
        let expected = [(300, 1, false), (600, 2, false), (1500, 0, true), (1800, 1, true), (2100, 2, true)];
        assert_eq!(plan(3, 300), expected);
        assert_eq!(plan(7, 300), expected);
    }

    #[test]
    fn a_single_agent_has_time_for_an_election_or_a_large_status() {
        assert_eq!(plan(1, 300), [(1500, 0, true)]);
        assert_eq!(plan(1, 4000), [(4000, 0, true)]);
    }
}
