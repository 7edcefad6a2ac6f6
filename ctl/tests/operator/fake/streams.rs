//! The fake agent's handlers for event and log streams, and for the audit trail.

use muster_proto::v1 as pb;
use tokio_stream::StreamExt;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

use super::{Items, Reply, Service};

impl Service {
    pub(super) fn read_audit(&self, request: Request<pb::ReadAuditRequest>) -> Reply<pb::ReadAuditReply> {
        let request = request.into_inner();
        let mut scene = self.scene()?;
        scene.audited.push(request);
        let after = (request.after_revision, request.after_sequence);
        let behind = |record: &&pb::AuditRecord| (record.revision, record.sequence) > after;
        // A page has two records, regardless of the requested limit.
        let records: Vec<_> = scene.audit.iter().filter(behind).take(2).cloned().collect();
        let more = scene.audit.iter().filter(behind).count() > records.len();
        let answered_by = "n1".to_owned();
        Ok(Response::new(pb::ReadAuditReply { records, more, missing: 7, answered_by }))
    }

    /// With `follow`, the stream breaks after the first events: the command has to resume.
    pub(super) fn watch(&self, request: Request<pb::WatchRequest>) -> Reply<Items<pb::Event>> {
        let request = request.into_inner();
        let mut scene = self.scene()?;
        let cursor = (request.since_revision, request.after_seq.unwrap_or(u32::MAX));
        let is_one_of = |names: &[String], name| names.is_empty() || names.contains(name);
        let past = scene.events.iter().filter(|event| {
            let matches =
                is_one_of(&request.services, &event.service) && is_one_of(&request.nodes, &event.node);
            (event.revision, event.seq) > cursor && (matches || event.kind == "EventsMissing")
        });
        let mut items: Vec<Result<pb::Event, Status>> = past.cloned().map(Ok).collect();

        let limit = if request.limit == 0 { 1000 } else { usize::try_from(request.limit).unwrap() };
        items.drain(..items.len().saturating_sub(limit));
        let is_first = scene.watched.is_empty();
        scene.watched.push(request.clone());
        if request.follow && is_first {
            items.push(Err(Status::unavailable("the agent stops")));
            let later = std::mem::take(&mut scene.later);
            scene.events.extend(later);
        }
        let items = tokio_stream::iter(items);
        if request.follow && !is_first {
            let for_ever = items.chain(tokio_stream::pending());
            return Ok(Response::new(Box::pin(for_ever)));
        }
        Ok(Response::new(Box::pin(items)))
    }

    /// With `follow`, the stream breaks after the first lines, and others are written meanwhile.
    pub(super) fn logs(&self, request: Request<pb::LogsRequest>) -> Reply<Items<pb::LogLine>> {
        let request = request.into_inner();
        let mut scene = self.scene()?;
        let mut lines: Vec<Result<pb::LogLine, Status>> = scene
            .lines
            .iter()
            .filter(|line| line.instance.split('/').next() == Some(request.service.as_str()))
            .cloned()
            .map(Ok)
            .collect();
        if request.follow && scene.followed.is_empty() {
            lines.push(Err(Status::unavailable("the agent stops")));
            scene.lines = std::mem::take(&mut scene.lines_later);
        }
        scene.followed.push(request);
        scene.unread += 1;
        scene.unread_most = scene.unread_most.max(scene.unread);
        let by_hand = scene.lines_by_hand.take().unwrap_or_else(|| tokio::sync::mpsc::channel(1).1);
        let own = std::sync::Arc::clone(&self.0);
        let end = std::iter::from_fn(move || {
            own.lock().unwrap().unread -= 1;
            None
        });
        let lines = tokio_stream::iter(lines).chain(ReceiverStream::new(by_hand));
        Ok(Response::new(Box::pin(lines.chain(tokio_stream::iter(end)))))
    }
}
