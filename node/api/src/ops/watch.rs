//! Streams events: past ones from the history, then new ones as they are applied, in order and without duplicates.
//!
//! The watcher subscribes before it reads the history, and the replica hands each event to the history before it notifies
//! watchers. So no event is missed, and one that arrives twice is recognised by its cursor. Where the history itself lacks
//! events that follow the watcher's cursor, an `EventsMissing` notice takes their place.

use std::sync::Arc;

use muster_base::clock;
use muster_core::event::Event;
use muster_proto::v1;
use muster_storage::history::{self, Cursor, Gap, PAGE_EVENTS, Query};
use muster_view::event::EVENTS_MISSING;
use tokio::sync::broadcast::error::RecvError;
use tokio::sync::{broadcast, watch};

use super::{CallContext, OpError, OpResult, Operations, ResponseSender, ResponseStream};
use crate::handles::Handles;

/// The number of events buffered for a slow reader. Beyond that, it falls back on the history.
const EVENTS_AHEAD: usize = 256;
/// How many past events are sent when the caller gives neither a limit nor a cursor.
const DEFAULT_LIMIT: usize = 1000;
/// The most past events that are sent to a caller without a cursor.
const MAX_LIMIT: usize = 100_000;

type Live = broadcast::Receiver<Arc<Vec<Event>>>;

impl Operations {
    /// Past events, then, with `follow`, new ones.
    pub(crate) fn watch(
        &self,
        _context: &CallContext,
        request: v1::WatchRequest,
    ) -> OpResult<ResponseStream<v1::Event>> {
        self.events(request)
    }

    /// [`Self::watch`] for a reader inside the agent.
    pub(super) fn events(&self, request: v1::WatchRequest) -> OpResult<ResponseStream<v1::Event>> {
        let permit = self.stream_permit()?;
        // Read before subscribing: the events up to this revision are in the history, and may not arrive live.
        let applied = self.state().revision.0;
        let live = self.handles.published.events.subscribe();
        let skips = self.handles.history.skips();
        let handles = self.handles.clone();
        let services = request.service.iter().chain(&request.services).cloned().collect();
        let nodes = request.node.iter().chain(&request.nodes).cloned().collect();
        let cursor = (request.since_revision, request.after_seq.unwrap_or(u32::MAX));
        let watcher =
            |out| Watcher { handles, request, services, nodes, cursor, out }.run(applied, live, skips);
        Ok(self.stream(permit, EVENTS_AHEAD, watcher))
    }
}

struct Watcher {
    handles: Handles,
    request: v1::WatchRequest,
    /// Only events about one of these services; empty: all.
    services: Vec<String>,
    /// Only events about one of these nodes; empty: all.
    nodes: Vec<String>,
    /// The position of the last event that was sent or filtered out.
    cursor: Cursor,
    out: ResponseSender<v1::Event>,
}

/// The reader has gone, or has been notified that the stream has ended.
struct Closed;

impl Watcher {
    async fn run(mut self, applied: u64, live: Live, skips: watch::Receiver<()>) {
        if self.send_past().await.is_ok() && self.request.follow {
            self.cursor = self.cursor.max((applied, u32::MAX));
            // This returns when the reader disconnects.
            let _gone = self.send_live(live, skips).await;
        }
    }

    async fn send_past(&mut self) -> Result<(), Closed> {
        let v1::WatchRequest { follow, since_revision, since_ms, after_seq, limit, .. } = self.request;
        let limit = usize::try_from(limit).ok().filter(|limit| *limit > 0);
        // A client may also resume with a revision and no limit.
        if after_seq.is_some() || (follow && since_revision > 0 && limit.is_none()) {
            // A limit would leave a hole between the past events and the new ones.
            let limit = if follow { None } else { limit };
            return self.send_following(since_ms.unwrap_or(0), limit).await;
        }
        if follow && since_revision == 0 && since_ms.is_none() {
            return Ok(());
        }

        let services = self.services.clone();
        let nodes = self.nodes.clone();
        let limit = limit.unwrap_or(DEFAULT_LIMIT).min(MAX_LIMIT);
        let query = Query { after_revision: Some(since_revision), since_ms, services, nodes, limit };
        let Some(newest) = self.handles.history.query(query).await else { return self.interrupt().await };
        for event in newest {
            self.offer(past_event(event)).await?;
        }
        Ok(())
    }

    async fn send_live(&mut self, mut live: Live, mut skips: watch::Receiver<()>) -> Result<(), Closed> {
        loop {
            let batch = tokio::select! {
                received = live.recv() => match received {
                    Ok(batch) => Some(batch),
                    Err(RecvError::Lagged(_)) => None,
                    Err(RecvError::Closed) => return Ok(()),
                },
                Ok(()) = skips.changed() => None,
            };
            // A batch that follows a snapshot must not move the cursor past the gap.
            let has_skipped = skips.borrow_and_update().has_changed();
            if batch.is_none() || has_skipped {
                self.send_following(0, None).await?;
            }
            let Some(batch) = batch else { continue };
            for (seq, event) in (0u32..).zip(batch.iter()) {
                self.offer(muster_wire::event_to_proto(event, seq)).await?;
            }
        }
    }

    /// Sends the events and gaps that follow the cursor in the history, oldest first, at most `limit` of them.
    async fn send_following(&mut self, since_ms: u64, limit: Option<usize>) -> Result<(), Closed> {
        let mut left = limit.unwrap_or(usize::MAX);
        loop {
            let Some(page) = self.handles.history.read_after(self.cursor).await else {
                return self.interrupt().await;
            };
            // The gaps beyond a full page are sent with a later one.
            let end = page.events.get(PAGE_EVENTS - 1).map(|event| (event.revision, event.sequence));
            let gaps = page.gaps.into_iter().filter(|gap| end.is_none_or(|end| gap.end() < end));
            let mut items: Vec<v1::Event> = gaps.map(|gap| self.notice(gap)).collect();
            items.extend(page.events.into_iter().map(past_event));
            items.sort_by_key(|item| (item.revision, item.seq));
            for item in items {
                if item.time_ms < since_ms && item.kind != EVENTS_MISSING {
                    self.cursor = self.cursor.max((item.revision, item.seq));
                } else if self.offer(item).await? {
                    left -= 1;
                }
                if left == 0 {
                    return Ok(());
                }
            }
            if end.is_none() {
                return Ok(());
            }
        }
    }

    /// Ends the stream so that the client resumes it at another agent.
    async fn interrupt(&self) -> Result<(), Closed> {
        let why = OpError::Interrupted("the event history is overloaded; try again");
        let _sent = self.out.send(Err(why)).await;
        Err(Closed)
    }

    /// Advances the cursor to an event, and sends the event if it is new and passes the filters. Returns whether it was sent.
    async fn offer(&mut self, event: v1::Event) -> Result<bool, Closed> {
        let position = (event.revision, event.seq);
        if position <= self.cursor {
            return Ok(false);
        }
        self.cursor = position;
        let is_one_of = |names: &[String], name| names.is_empty() || names.contains(name);
        let matches = is_one_of(&self.nodes, &event.node) && is_one_of(&self.services, &event.service);
        if !matches && event.kind != EVENTS_MISSING {
            return Ok(false);
        }
        self.out.send(Ok(event)).await.map(|()| true).map_err(|_| Closed)
    }

    /// Creates the notice for a gap. Its cursor is the end of the gap, so a reader that resumes there gets no second notice.
    fn notice(&self, gap: Gap) -> v1::Event {
        let first = gap.first.max(self.cursor.0);
        let (last, seq) = gap.end();
        let agent = &self.handles.name;
        let fields = [("agent", agent.to_string()), ("first", first.to_string()), ("last", last.to_string())];
        v1::Event {
            revision: last,
            seq,
            time_ms: clock::wall_now().0,
            kind: EVENTS_MISSING.to_owned(),
            message: format!(
                "the history of {agent} may lack events of revisions {first} to {last}; another agent may have them"
            ),
            fields: fields.into_iter().map(|(name, value)| (name.to_owned(), value)).collect(),
            ..v1::Event::default()
        }
    }
}

/// Converts an event from the history.
fn past_event(event: history::Event) -> v1::Event {
    let detail = |key: &str| event.detail.get(key).and_then(|v| v.as_str()).unwrap_or("").to_owned();
    let fields = event.detail.get("fields").and_then(|fields| fields.as_object()).into_iter().flatten();
    let fields =
        fields.filter_map(|(name, value)| Some((name.clone(), value.as_str()?.to_owned()))).collect();
    v1::Event {
        revision: event.revision,
        time_ms: event.time_ms,
        instance: detail("instance"),
        message: detail("message"),
        kind: event.kind,
        node: event.node.unwrap_or_default(),
        service: event.service.unwrap_or_default(),
        seq: event.sequence,
        fields,
    }
}
