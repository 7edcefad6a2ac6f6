//! Streams events: past ones from the history, then new ones as they are applied, without gaps or duplicates.
//!
//! The watcher subscribes before it reads the history, and the replica hands each event to the history before it notifies
//! watchers. So no event is missed, and one that arrives twice is recognised by its position.

use std::sync::Arc;

use muster_core::event::Event;
use muster_proto::v1;
use tokio::sync::broadcast;
use tokio::sync::broadcast::error::RecvError;

use super::{CallContext, OpError, OpResult, Operations, ResponseSender, ResponseStream};
use crate::handles::Handles;
use muster_storage::history::{self, Query};

/// How many events wait for a slow reader; behind that it falls back on the history.
const EVENTS_AHEAD: usize = 256;
/// How many past events are told when the caller does not say.
const DEFAULT_LIMIT: usize = 1000;
/// The most past events that are told.
const MAX_LIMIT: usize = 100_000;

/// An event's place: its revision, and its number among the events of that revision.
type Place = (u64, u32);

impl Operations {
    /// Past events, then, with `follow`, new ones.
    pub(crate) fn watch(
        &self,
        _context: &CallContext,
        request: v1::WatchRequest,
    ) -> OpResult<ResponseStream<v1::Event>> {
        let place = self.stream_permit()?;
        let live = self.handles.published.events.subscribe();
        let handles = self.handles.clone();
        let services = request.service.iter().chain(&request.services).cloned().collect();
        let nodes = request.node.iter().chain(&request.nodes).cloned().collect();
        let watcher = |out| Watcher { handles, request, services, nodes, last_sent: None, out }.run(live);
        Ok(self.stream(place, EVENTS_AHEAD, watcher))
    }
}

struct Watcher {
    handles: Handles,
    request: v1::WatchRequest,
    /// Only those about one of these; empty: all.
    services: Vec<String>,
    /// The same.
    nodes: Vec<String>,
    /// The place of the last event that was told or passed over.
    last_sent: Option<Place>,
    out: ResponseSender<v1::Event>,
}

/// The reader has gone, or was told that nothing more comes from here.
struct Closed;

impl Watcher {
    async fn run(mut self, live: broadcast::Receiver<Arc<Vec<Event>>>) {
        if self.send_past().await.is_ok() && self.request.follow {
            // It ends when the reader goes.
            let _gone = self.send_live(live).await;
        }
    }

    async fn send_past(&mut self) -> Result<(), Closed> {
        let request = &self.request;
        let from_now_on = request.follow && request.since_revision == 0 && request.since_ms.is_none();
        if from_now_on {
            self.last_sent = Some((self.handles.published.state.borrow().revision.0, u32::MAX));
            return Ok(());
        }
        let limit = match usize::try_from(request.limit) {
            Ok(0) => DEFAULT_LIMIT,
            limit => limit.unwrap_or(MAX_LIMIT).min(MAX_LIMIT),
        };
        let after_revision = Some(request.since_revision);
        self.send_history(after_revision, limit).await
    }

    async fn send_live(&mut self, mut live: broadcast::Receiver<Arc<Vec<Event>>>) -> Result<(), Closed> {
        loop {
            match live.recv().await {
                Ok(batch) => {
                    for (seq, event) in (0u32..).zip(batch.iter()) {
                        let message = muster_wire::event_to_proto(event, seq);
                        if self.is_wanted(&message.node, &message.service) {
                            self.send(message).await?;
                        }
                    }
                }
                Err(RecvError::Lagged(_)) => self.catch_up().await?,
                Err(RecvError::Closed) => return Ok(()),
            }
        }
    }

    /// This reader was too slow: what it missed is in the history.
    async fn catch_up(&mut self) -> Result<(), Closed> {
        let last_sent = self.last_sent.map(|(revision, _)| revision.saturating_sub(1));
        self.send_history(last_sent.or(Some(self.request.since_revision)), 0).await
    }

    /// What the history has of it, the newest `limit` events; 0: all.
    async fn send_history(&mut self, after_revision: Option<u64>, limit: usize) -> Result<(), Closed> {
        let (services, nodes) = (self.services.clone(), self.nodes.clone());
        let query = Query { after_revision, since_ms: self.request.since_ms, services, nodes, limit };
        let Some(events) = self.handles.history.query(query).await else {
            // Better an end that is heard than a gap that is not: who follows goes on elsewhere.
            let why = OpError::Interrupted("the event history is overloaded; try again");
            let _told = self.out.send(Err(why)).await;
            return Err(Closed);
        };
        for event in events {
            self.send(past_event(event)).await?;
        }
        Ok(())
    }

    /// Tells an event unless it was told before.
    async fn send(&mut self, event: v1::Event) -> Result<(), Closed> {
        let place = (event.revision, event.seq);
        if self.last_sent.is_some_and(|last_sent| place <= last_sent) {
            return Ok(());
        }
        self.last_sent = Some(place);
        self.out.send(Ok(event)).await.map_err(|_| Closed)
    }

    fn is_wanted(&self, node: &str, service: &str) -> bool {
        let is_one_of =
            |names: &[String], name| names.is_empty() || names.iter().any(|wanted| wanted == name);
        is_one_of(&self.nodes, node) && is_one_of(&self.services, service)
    }
}

/// An event as the history keeps it.
fn past_event(event: history::Event) -> v1::Event {
    let detail = |key: &str| event.detail.get(key).and_then(|v| v.as_str()).unwrap_or("").to_owned();
    v1::Event {
        revision: event.revision,
        time_ms: event.time_ms,
        instance: detail("instance"),
        message: detail("message"),
        kind: event.kind,
        node: event.node.unwrap_or_default(),
        service: event.service.unwrap_or_default(),
        seq: event.sequence,
        fields: Default::default(),
    }
}
