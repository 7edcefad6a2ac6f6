//! Collects the output of tasks from the nodes that run them.
//!
//! A reader that follows is connected to all nodes from the start, so that it misses no output of an instance that moves.
//! Each node sends past lines only for the instances placed on it, and then every new line. After an agent has been
//! unreachable, reading resumes after the last line sent for each task.
//!
//! The nodes are looked up in the local state once it has caught up with the leader. Without a leader the local state is
//! used as it is, so logs can be read as long as their node responds.

mod runs;

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures::{StreamExt, TryStreamExt};
use muster_base::request_panic;
use muster_core::id::{Generation, NodeId, Revision, ServiceName, SlotId, TaskName};
use muster_core::refusal::Refusal;
use muster_core::state::State;
use muster_core::state::slot::Slot;
use muster_proto::v1;
use muster_wire::{LogPositions, TAIL_LINES};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;

use super::forward::logs_on_node;
use super::{CallContext, OpError, OpResult, Operations, ResponseSender, ResponseStream, convert};
use crate::handles::Handles;
use muster_auth::api_error::ApiError;
use muster_base::catch_up::state_at;
use muster_host::task_logs::{LogQuery, Past, Position};

/// The number of lines buffered for a slow reader.
const LINES_AHEAD: usize = 256;
/// The timeout for another agent to start its stream, and for the leader to respond.
const ASK_TIMEOUT: Duration = Duration::from_secs(3);
/// How long this node may take to catch up with the leader. A node that has just started needs a heartbeat or two.
const APPLY_TIMEOUT: Duration = Duration::from_secs(1);
/// The retry interval for a host that could not be followed.
const AGAIN_AFTER: Duration = Duration::from_secs(1);
/// How long to wait for a silent host to send the last lines of a removed service.
const LAST_LINES: Duration = Duration::from_secs(2);
/// How long a host may be silent while it sends the past lines of an attempt.
const SILENCE_LIMIT: Duration = Duration::from_secs(15);
/// How long a following reader may take to receive the notice that the agent is stopping.
const SHUTDOWN_NOTICE_TIMEOUT: Duration = Duration::from_millis(500);

type Lines = ResponseSender<v1::LogLine>;

impl Operations {
    /// The logs of a service's instances, from all hosts that run them or ran them last, merged in order of arrival.
    pub(crate) async fn logs(
        &self,
        context: &CallContext,
        mut request: v1::LogsRequest,
    ) -> OpResult<ResponseStream<v1::LogLine>> {
        let permit = self.stream_permit()?;
        let service = convert::service_name(&request.service)?;
        if !request.local_only {
            request.revision = self.catch_up_for(context, &service).await?;
        } else if !self.has_applied(request.revision).await {
            tracing::info!(%service, "this node has not caught up; reading logs using its local state");
        }
        let state = self.state();
        // Another agent that has relayed a part of the output may request the rest, even if the service has been removed
        // meanwhile.
        let goes_on = request.local_only && (!request.after.is_empty() || request.generation != 0);
        if !state.services.contains_key(&service) && !goes_on {
            return Err(Refusal::NoSuchService(service).into());
        }
        if request.access && !request.local_only {
            check_access_log(&state, &service, &request)?;
        }
        if request.run != 0 {
            runs::check(&state, &service, request.run)?;
        }
        let task = if request.task.is_empty() {
            None
        } else {
            Some(TaskName::new(&request.task).map_err(|error| ApiError::Invalid(error.to_string()))?)
        };
        if let Some(index) = request.index {
            let slot = SlotId { service: service.clone(), index };
            // A stopped service has no slots, but logs.
            let is_unknown = !state.slots.contains_key(&slot) && state.slots_of(&service).next().is_some();
            if is_unknown && !request.all_hosts && !request.local_only {
                return Err(Refusal::NoSuchInstance(slot).into());
            }
        }
        let (out, lines) = mpsc::channel(LINES_AHEAD);
        let states = self.handles.published.state.clone();
        let reader = Reader::new(self.handles.clone(), request, (service, task), out.clone());
        let stop = self.stop.clone();
        let stopping = reader.clone();
        tokio::spawn(async move {
            let _permit = permit;
            tokio::select! {
                () = stop.cancelled() => stopping.send_shutdown_notice().await,
                () = out.closed() => {}
                ended = request_panic::confined(reader.run(states)) => if ended.is_none() {
                    let _gone = out.send(Err(ApiError::Internal(request_panic::MESSAGE.to_owned()).into())).await;
                }
            }
        });
        Ok(Box::pin(ReceiverStream::new(lines)))
    }

    /// Waits until this node's state has caught up with the leader, and returns that revision. Without a leader, or if this node
    /// is far behind, the local state of the service is used.
    pub(super) async fn catch_up_for(&self, context: &CallContext, service: &ServiceName) -> OpResult<u64> {
        let (obstacle, revision) = match self.newest_revision(&context.within(ASK_TIMEOUT)).await {
            Ok(revision) if self.has_applied(revision).await => return Ok(revision),
            Ok(revision) => {
                let behind = ApiError::TimedOut(format!("{} to catch up with the leader", self.handles.name));
                (OpError::from(behind), revision)
            }
            Err(error) if error.is_without_leader() => (error, 0),
            Err(error) => return Err(error),
        };
        if !self.state().services.contains_key(service) {
            return Err(obstacle);
        }
        tracing::info!(%service, why = %obstacle.message(), "reading logs from the last known locations of the service");
        Ok(revision)
    }

    /// Waits until this node has applied a revision. Returns false on timeout.
    pub(super) async fn has_applied(&self, revision: u64) -> bool {
        let mut states = self.handles.published.state.clone();
        state_at(&mut states, APPLY_TIMEOUT, Revision(revision)).await.is_ok()
    }
}

/// Checks that a request for an access log can have a result.
fn check_access_log(state: &State, service: &ServiceName, request: &v1::LogsRequest) -> Result<(), ApiError> {
    if request.index.is_some() || !request.task.is_empty() || request.run != 0 {
        return Err(ApiError::Invalid(format!(
            "an access log belongs to a whole service; name only {service}"
        )));
    }
    if state.services.get(service).is_some_and(|it| it.spec.routes().next().is_none()) {
        return Err(ApiError::Invalid(format!(
            "service {service} has no access log, because it has no route; add host and access_log = true to a port"
        )));
    }
    Ok(())
}

/// The hosts that may have a service's output.
struct Hosts {
    /// The hosts of its current instances, and those on which its unplaced instances last failed.
    placed: BTreeSet<NodeId>,
    /// The hosts that may have earlier output and can be queried: this host, and those with a session.
    askable: BTreeSet<NodeId>,
}

impl Hosts {
    fn of(state: &State, me: NodeId, service: &ServiceName, index: Option<u64>) -> Self {
        let mut placed = BTreeSet::new();
        for (id, slot) in state.slots_of(service) {
            if index.is_some_and(|wanted| wanted != id.index) {
                continue;
            }
            placed.extend(slot.placements.iter().map(|p| p.node));
            if slot.placements.is_empty() {
                placed.extend(slot.failures.iter().map(|f| f.node));
            }
        }
        if placed.is_empty()
            && let Some(node) = last_run_node(state, service)
        {
            placed.insert(node);
        }

        let askable = state.live_sessions().map(|session| session.node).chain([me]).collect();
        Self { placed, askable }
    }
}

/// The node of a job's latest attempt.
fn last_run_node(state: &State, service: &ServiceName) -> Option<NodeId> {
    let attempts = state.job(service)?.runs().filter_map(|run| run.attempts.last());
    let latest = attempts.max_by_key(|attempt| attempt.generation)?;
    state.node_named(latest.node.as_str()).map(|node| node.id)
}

#[derive(Clone)]
struct Reader {
    handles: Handles,
    request: v1::LogsRequest,
    service: ServiceName,
    task: Option<TaskName>,
    out: Lines,
    positions: Arc<Mutex<LogPositions>>,
    /// Cancelled when the service is removed. Each host then sends its remaining lines and finishes.
    removed: CancellationToken,
}

/// How reading from one host ended.
type Ended = (NodeId, Result<(), ApiError>);

impl Reader {
    fn new(
        handles: Handles,
        request: v1::LogsRequest,
        (service, task): (ServiceName, Option<TaskName>),
        out: Lines,
    ) -> Self {
        let positions = Arc::new(Mutex::new(LogPositions::from(request.after.as_slice())));
        Self { handles, request, service, task, out, positions, removed: CancellationToken::new() }
    }

    async fn run(mut self, mut states: watch::Receiver<Arc<State>>) {
        if self.request.run != 0 {
            return self.read_run(states).await;
        }
        // A stopped service has only past output, so all hosts are read. This is decided only once, so that a following reader
        // does not get old output during a failover, when no instance is placed.
        let begins = self.request.after.is_empty() && !self.request.local_only;
        let state = states.borrow().clone();
        let Hosts { placed, .. } = Hosts::of(&state, self.handles.me, &self.service, self.request.index);
        self.request.all_hosts |= begins && placed.is_empty();
        if self.request.follow { self.follow(&mut states).await } else { self.read(&state).await }
    }

    /// Reads the existing output.
    async fn read(self, state: &State) {
        let mut sources = JoinSet::new();
        for node in self.wanted(state) {
            if self.is_lost(state, node) {
                let name = state.name_of(node);
                self.send_notice(&name, &format!("{name} is lost, so its output is not shown")).await;
            } else {
                self.begin(&mut sources, node, state);
            }
        }
        let mut failed = None;
        while let Some(ended) = sources.join_next().await {
            // A panic in a source would have terminated the process.
            failed = failed.or(ended.ok().and_then(|(_, result)| result.err()));
        }
        // Report an unreachable host only after the output of the other hosts has been sent.
        if let Some(error) = failed {
            let _gone = self.out.send(Err(error.into())).await;
        }
    }

    /// Whether the cluster has declared another host lost. Asking it would only delay the output, and end with an error.
    fn is_lost(&self, state: &State, node: NodeId) -> bool {
        node != self.handles.me && state.session_of(node).is_none()
    }

    /// Follows the output until the service is removed.
    async fn follow(mut self, states: &mut watch::Receiver<Arc<State>>) {
        let mut sources = JoinSet::new();
        let mut begun = BTreeSet::new();
        let mut complained = BTreeSet::new();
        loop {
            let state = states.borrow_and_update().clone();
            let is_removed = !state.services.contains_key(&self.service);
            if is_removed {
                self.removed.cancel();
            }
            for node in self.wanted(&state).difference(&begun.clone()) {
                begun.insert(*node);
                self.begin(&mut sources, *node, &state);
            }
            if is_removed {
                return self.end(sources, &state).await;
            }
            // A host that connects later, or reconnects, may have written more lines meanwhile than the requested tail.
            self.request.tail = self.tail().map_or(0, |tail| tail.max(TAIL_LINES));
            tokio::select! {
                Some(Ok((node, result))) = sources.join_next() => {
                    begun.remove(&node);
                    if let Err(error) = result && complained.insert(node) {
                        tracing::info!(service = %self.service, %error, "cannot follow logs; retrying");
                    }
                }
                changed = states.changed() => if changed.is_err() { return self.send_shutdown_notice().await },
            }
        }
    }

    /// Reads all sources to the end, and retries once each source that fails.
    async fn end(&self, mut sources: JoinSet<Ended>, state: &State) {
        let mut again = BTreeSet::new();
        while let Some(ended) = sources.join_next().await {
            if let Ok((node, Err(_))) = ended
                && again.insert(node)
            {
                self.begin(&mut sources, node, state);
            }
        }
    }

    /// Notifies a following reader that the agent is stopping, so that it continues on another agent. A stream that ends without
    /// an error means that the service is gone.
    async fn send_shutdown_notice(&self) {
        let send_shutdown_notice = ApiError::Unreachable {
            node: self.handles.name.to_string(),
            why: "its agent is shutting down".to_owned(),
        };
        let _gone = self.out.send_timeout(Err(send_shutdown_notice.into()), SHUTDOWN_NOTICE_TIMEOUT).await;
    }

    /// The hosts to read from.
    fn wanted(&self, state: &State) -> BTreeSet<NodeId> {
        if self.request.local_only {
            return [self.handles.me].into();
        }
        let Hosts { placed, askable } = Hosts::of(state, self.handles.me, &self.service, self.request.index);
        if self.request.access {
            let serves = |id: &NodeId| state.nodes.get(id).is_some_and(|node| state.is_ingress_node(node));
            return askable.into_iter().filter(serves).collect();
        }
        let asks_all = self.request.follow || self.request.all_hosts;
        if asks_all { placed.union(&askable).copied().collect() } else { placed }
    }

    /// Starts or resumes reading from a host.
    fn begin(&self, sources: &mut JoinSet<Ended>, node: NodeId, state: &State) {
        let mut reader = self.clone();
        let name = state.name_of(node);
        reader.request.after = self.positions_of(&name);
        sources.spawn(async move {
            let is_here = node == reader.handles.me;
            let follows = reader.request.follow;
            let removed = reader.removed.clone();
            let ended =
                if is_here { reader.read_local().await } else { reader.read_remote(node, name).await };
            if follows {
                removed.run_until_cancelled(tokio::time::sleep(AGAIN_AFTER)).await;
            }
            (node, ended)
        });
    }

    /// The instances whose past output this host returns.
    fn local_past_instances(&self) -> Past {
        let state = self.handles.published.state.borrow().clone();
        let me = self.handles.me;
        if self.request.all_hosts
            || self.request.generation != 0
            || last_run_node(&state, &self.service) == Some(me)
        {
            return Past::All;
        }
        let is_here = |slot: &Slot| {
            let failed = slot.placements.is_empty() && slot.failures.iter().any(|f| f.node == me);
            failed || slot.placements.iter().any(|p| p.node == me)
        };
        let here = state.slots_of(&self.service).filter(|(_, slot)| is_here(slot));
        Past::Of(here.map(|(id, _)| id.index).collect())
    }

    fn positions_of(&self, node: &str) -> Vec<v1::LogPosition> {
        self.positions.lock().unwrap_or_else(PoisonError::into_inner).of_node(node)
    }

    /// Forwards a line. Returns false if the reader has gone.
    async fn send(&self, line: v1::LogLine) -> bool {
        let Ok(permit) = self.out.reserve().await else { return false };
        if self.request.follow || self.request.generation != 0 {
            self.positions.lock().unwrap_or_else(PoisonError::into_inner).record(&line);
        }
        permit.send(Ok(line));
        true
    }

    /// The number of past lines to return. By default, a start time selects all lines since then, and an attempt all of its
    /// lines.
    fn tail(&self) -> Option<u32> {
        match self.request.tail {
            0 if self.request.since_ms == 0 && self.request.generation == 0 => Some(TAIL_LINES),
            0 => None,
            tail => Some(tail),
        }
    }

    async fn read_local(self) -> Result<(), ApiError> {
        let query = LogQuery {
            service: self.service.clone(),
            index: self.request.index,
            task: self.task.clone(),
            after: self.request.after.iter().filter_map(position_here).collect(),
            tail: self.tail().and_then(|tail| usize::try_from(tail).ok()),
            since_ms: self.request.since_ms,
            follow: self.request.follow.then(|| self.removed.clone()),
            attempt: Some(Generation(self.request.generation)).filter(|generation| generation.0 != 0),
        };
        if query.attempt.is_some() {
            for text in self.handles.agent.missing_logs(query.clone()).await {
                self.send_notice(&self.handles.name, &text).await;
            }
        }
        let reader = self.clone();
        let mut lines = if self.request.access {
            self.handles.agent.read_access_log(query).boxed()
        } else {
            self.handles.agent.read_logs(query, move || reader.local_past_instances()).boxed()
        };
        while let Some(line) = lines.next().await {
            let line = line.map_err(|error| {
                let service = &self.service;
                let name = &self.handles.name;
                ApiError::Internal(format!("cannot read the logs of {service} on {name}: {error}"))
            })?;
            let message = v1::LogLine {
                node: self.handles.name.to_string(),
                instance: if self.request.access { self.service.to_string() } else { line.slot.to_string() },
                task: line.task.to_string(),
                line: line.line.into_bytes().into(),
                file: line.end.file,
                offset: line.end.offset,
                time_ms: line.time_ms.unwrap_or_default(),
            };
            if !self.send(message).await {
                break;
            }
        }
        Ok(())
    }

    async fn read_remote(self, node: NodeId, name: String) -> Result<(), ApiError> {
        let unreachable = |why: &str| ApiError::Unreachable { node: name.clone(), why: why.to_owned() };
        let request = v1::LogsRequest { local_only: true, ..self.request.clone() };
        let opening = logs_on_node(&self.handles.peers, node, request);
        let mut lines = match tokio::time::timeout(ASK_TIMEOUT, opening).await {
            Ok(lines) => lines.map_err(|error| unreachable(&error.message()))?,
            Err(_) => return Err(unreachable("no response")),
        };
        // An attempt is read to its end before the next one, so a host that has stopped responding must not hold it up.
        let is_limited = self.request.generation != 0 && !self.request.follow;
        let silent = || async {
            if is_limited {
                tokio::time::sleep(SILENCE_LIMIT).await;
                return Err(unreachable("no response"));
            }
            self.removed.cancelled().await;
            tokio::time::sleep(LAST_LINES).await;
            Ok(())
        };
        loop {
            let message = tokio::select! {
                message = lines.try_next() => message,
                ended = silent() => return ended,
            };
            match message {
                Ok(Some(line)) => {
                    if !self.send(line).await {
                        return Ok(());
                    }
                }
                Ok(None) => return Ok(()),
                Err(error) => return Err(unreachable(&error.message())),
            }
        }
    }
}

/// Converts a resume position to its instance index, task and file position; `None` if it cannot be parsed.
fn position_here(at: &v1::LogPosition) -> Option<((u64, TaskName), Position)> {
    // The lines of an access log have no index.
    let index = at.instance.rsplit_once('/').map_or("0", |(_, index)| index).parse().ok()?;
    // An agent that does not support positions omits them.
    let is_known = at.file != 0;
    is_known
        .then_some(((index, TaskName::new(&at.task).ok()?), Position { file: at.file, offset: at.offset }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_agent_that_has_just_started_reads_its_own_files_too() {
        let service = ServiceName::new("talker").unwrap();
        let hosts = Hosts::of(&State::default(), NodeId(1), &service, None);
        assert_eq!(hosts.askable, BTreeSet::from([NodeId(1)]), "it may have no session yet");
        assert!(hosts.placed.is_empty());
    }
}
