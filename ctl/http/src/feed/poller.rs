//! Refreshes the feed after each cluster event and periodically, for as long as the feed is in use.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use muster_commands::client::{Client, Connection};
use muster_commands::context::Endpoint;
use muster_proto::v1 as pb;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, sleep_until};

use super::pace::Pace;
use super::read::read;
use super::{Latest, Shared, Snapshot};

/// The time limit for opening the stream of events.
const OPEN_LIMIT: Duration = Duration::from_secs(5);
/// The pause before the stream of events is opened again.
const REOPEN_PAUSE: Duration = Duration::from_millis(500);

/// Runs until it is aborted.
pub(super) async fn run(shared: Arc<Shared>) {
    let mut version = 0;
    loop {
        while !shared.is_in_use() {
            shared.wanted.notified().await;
        }
        let agents = agents_of(&shared.connection);
        let client = Client::with_connection(&shared.connection, OPEN_LIMIT);
        let mut poller = Poller { shared: &shared, agents, client, pace: Pace::new(Instant::now()), version };
        poller.poll().await;
        version = poller.version;
        shared.latest.send_replace(Latest::default());
    }
}

struct Poller<'a> {
    shared: &'a Shared,
    /// The agents that `client` knows.
    agents: Vec<Endpoint>,
    client: Client,
    pace: Pace,
    /// The version of the last snapshot. It outlasts idle periods, because pages are cached by version.
    version: u64,
}

impl Poller<'_> {
    /// Returns when the feed is no longer in use.
    async fn poll(&mut self) {
        let event_seen = Notify::new();
        self.refresh(true).await;
        while self.shared.is_in_use() {
            // The events come from the agent that supplies the status, because that one is known to respond.
            let events = follow_events(self.client.another(), &event_seen);
            tokio::select! {
                never = events => match never {},
                () = self.poll_one_agent(&event_seen) => {}
            }
        }
    }

    /// Returns when another agent has taken over, the list of agents has changed, or the feed is no longer in use.
    async fn poll_one_agent(&mut self, event_seen: &Notify) {
        let agent = self.client.agent_index();
        while self.client.agent_index() == agent && self.shared.is_in_use() {
            sleep_until(self.pace.after_event()).await;
            let after_event = tokio::select! {
                biased;
                () = event_seen.notified() => true,
                () = sleep_until(self.pace.periodic()) => false,
            };
            self.refresh(after_event).await;
            let agents = agents_of(&self.shared.connection);
            if agents != self.agents {
                self.agents = agents;
                self.client = Client::with_connection(&self.shared.connection, OPEN_LIMIT);
                return;
            }
        }
    }

    async fn refresh(&mut self, after_event: bool) {
        let previous = self.shared.latest.borrow().snapshot.clone();
        // An event can reach this agent's history after the leader has reported its revision.
        let known = match &previous {
            Some(last) if !after_event => last.settled_revision(),
            _ => None,
        };

        let latest = match read(&mut self.client, self.pace.cost(), known).await {
            Ok(reading) => {
                self.pace.record(Instant::now(), reading.took);
                let next_due = self.pace.periodic() + self.pace.cost().unwrap_or_default();
                let snapshot = Snapshot::new(reading, previous.as_deref(), self.version, next_due);
                self.version = snapshot.version;
                Latest { snapshot: Some(Arc::new(snapshot)), failure: None }
            }
            Err(failure) => {
                // The time limit derives from the cost, which may have grown.
                self.pace = Pace::new(Instant::now());
                Latest { snapshot: previous, failure: Some(Arc::new(failure)) }
            }
        };
        self.shared.latest.send_replace(latest);
    }
}

fn agents_of(connection: &Connection) -> Vec<Endpoint> {
    match connection {
        Connection::Agents { endpoints, .. } => endpoints.borrow().clone(),
        Connection::InProcess(_) => Vec::new(),
    }
}

/// Signals each new event. Failures only delay the feed until its next periodic read, which reports them.
async fn follow_events(mut client: Client, event_seen: &Notify) -> Infallible {
    loop {
        client.set_limit(OPEN_LIMIT);
        if let Ok(mut events) = client.watch(pb::WatchRequest { follow: true, ..Default::default() }).await {
            // Covers the events that occurred while no stream was open.
            event_seen.notify_one();
            while let Ok(Some(_)) = events.next(&mut client).await {
                event_seen.notify_one();
            }
        }
        sleep(REOPEN_PAUSE).await;
    }
}
