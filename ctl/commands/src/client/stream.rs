//! Streaming calls: events, which resume after a disconnect, and task logs.

use muster_proto::v1 as pb;
use muster_wire::{LogPositions, TAIL_LINES};
use tokio::time::sleep;
use tonic::Streaming;

use super::{Client, PAUSE_LONGEST, failure_from_status, innermost, is_transport};
use crate::failure::Failure;

/// Events, resumed at another agent when the connection is lost.
pub struct EventStream {
    request: pb::WatchRequest,
    stream: Streaming<pb::Event>,
    /// The revision and sequence number of the last event that was returned.
    last: Option<(u64, u32)>,
}

/// The output of tasks. With `follow`, it resumes on another agent when the connection is lost.
pub struct LogStream {
    request: pb::LogsRequest,
    stream: Streaming<pb::LogLine>,
    positions: LogPositions,
}

impl Client {
    /// Opens a stream of events.
    ///
    /// # Errors
    /// As for any call.
    pub async fn watch(&mut self, request: pb::WatchRequest) -> Result<EventStream, Failure> {
        let stream = self.open_watch(&request).await?;
        Ok(EventStream { request, stream, last: None })
    }

    async fn open_watch(&mut self, request: &pb::WatchRequest) -> Result<Streaming<pb::Event>, Failure> {
        self.call(request.clone(), |mut grpc, mut request| async move {
            // The timeout applies only to opening the stream.
            request.metadata_mut().remove("grpc-timeout");
            grpc.watch(request).await
        })
        .await
    }

    /// Opens a stream of the output of tasks, which continues an earlier one if `request.after` is not empty.
    ///
    /// # Errors
    /// As for any call.
    pub async fn logs(&mut self, mut request: pb::LogsRequest) -> Result<LogStream, Failure> {
        if !request.after.is_empty() {
            widen_tail(&mut request);
        }
        let stream = self.open_logs(&request).await?;
        Ok(LogStream { positions: LogPositions::from(request.after.as_slice()), request, stream })
    }

    async fn open_logs(&mut self, request: &pb::LogsRequest) -> Result<Streaming<pb::LogLine>, Failure> {
        self.call(request.clone(), |mut grpc, mut request| async move {
            request.metadata_mut().remove("grpc-timeout");
            grpc.logs(request).await
        })
        .await
    }

    /// The number of agents that this client can contact.
    pub fn agent_count(&self) -> usize {
        self.endpoints.len()
    }

    /// The position among them of the agent that receives the next call.
    pub fn agent_index(&self) -> usize {
        self.next
    }

    /// Sends the next call to the agent `count` positions further, over a new connection unless `count` is zero.
    pub fn skip_agents(&mut self, count: usize) {
        if count > 0 {
            self.connected = None;
            self.next = (self.next + count) % self.endpoints.len();
        }
    }

    /// Changes to the next agent and restarts the time limit.
    async fn switch_to_next_agent(&mut self) {
        self.skip_agents(1);
        self.set_limit(self.limit);
        sleep(PAUSE_LONGEST).await;
    }
}

impl LogStream {
    /// Returns the next line, or `None` at the end of the stream.
    ///
    /// # Errors
    /// The agent's error, or a lost connection.
    pub async fn next(&mut self, client: &mut Client) -> Result<Option<pb::LogLine>, Failure> {
        loop {
            match self.stream.message().await {
                Ok(Some(line)) => {
                    self.positions.record(&line);
                    return Ok(Some(line));
                }
                Ok(None) => return Ok(None),
                Err(status) if self.request.follow && is_broken_off(&status) => self.resume(client).await?,
                Err(status) if !is_transport(&status) => return Err(failure_from_status(&status)),
                Err(status) => {
                    let hint = "run the command again".to_owned();
                    let message = format!("the connection to the agent was lost: {}", innermost(&status));
                    return Err(Failure::Ended { message, hint: Some(hint) });
                }
            }
        }
    }

    async fn resume(&mut self, client: &mut Client) -> Result<(), Failure> {
        self.request.after = self.positions.to_proto();
        widen_tail(&mut self.request);
        client.switch_to_next_agent().await;
        self.stream = client.open_logs(&self.request).await?;
        Ok(())
    }
}

impl EventStream {
    /// Returns the next event, or `None` at the end of the stream.
    ///
    /// # Errors
    /// The agent's error, or no agent could be reached again within the timeout.
    pub async fn next(&mut self, client: &mut Client) -> Result<Option<pb::Event>, Failure> {
        loop {
            match self.stream.message().await {
                Ok(Some(event)) => {
                    self.last = Some((event.revision, event.seq));
                    return Ok(Some(event));
                }
                Ok(None) if !self.request.follow => return Ok(None),
                Ok(None) => self.resume(client).await?,
                Err(status) if is_broken_off(&status) => self.resume(client).await?,
                Err(status) => return Err(failure_from_status(&status)),
            }
        }
    }

    async fn resume(&mut self, client: &mut Client) -> Result<(), Failure> {
        if let Some((revision, seq)) = self.last {
            self.request.since_revision = revision;
            self.request.since_ms = None;
            self.request.after_seq = Some(seq);
        }
        if self.last.is_some() || self.request.follow {
            // Any limit would select the newest events and drop those that occurred before them during the outage.
            self.request.limit = u32::MAX;
        }
        client.switch_to_next_agent().await;
        self.stream = client.open_watch(&self.request).await?;
        Ok(())
    }
}

/// A task that started during an interruption may have written more lines than the original request asked for.
fn widen_tail(request: &mut pb::LogsRequest) {
    // For the run of a job, 0 selects all lines.
    if request.run == 0 || request.tail > 0 {
        request.tail = request.tail.max(TAIL_LINES);
    }
}

/// Whether another agent may be able to resume the stream.
fn is_broken_off(status: &tonic::Status) -> bool {
    is_transport(status) || failure_from_status(status).is_unanswered()
}
