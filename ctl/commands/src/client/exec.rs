//! The client side of `service exec`, which runs a command in a task's environment.

use muster_proto::v1 as pb;
use muster_proto::v1::exec_input::Input;
use muster_proto::v1::exec_output::Output;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Status, Streaming};

use super::{Client, WriteState, failure_from_status, innermost, is_transport};
use crate::failure::Failure;

/// The number of input messages that are queued for a slow command.
const INPUTS_AHEAD: usize = 16;

/// A running command; dropping this value terminates it.
pub struct ExecSession {
    /// Its standard input, which is closed when this is dropped.
    pub input: Option<mpsc::Sender<pb::ExecInput>>,
    outputs: Streaming<pb::ExecOutput>,
}

impl Client {
    /// Runs a command in a task's environment.
    ///
    /// # Errors
    /// As for any call.
    pub async fn exec(&mut self, order: pb::ExecOrder) -> Result<ExecSession, Failure> {
        let in_terminal = order.terminal.is_some();
        let begun = self.call(order, |mut grpc, request| async move {
            let (metadata, extensions, order) = request.into_parts();
            let (input, inputs) = mpsc::channel(INPUTS_AHEAD);
            // The channel has capacity for the first message.
            let _sent = input.try_send(pb::ExecInput { input: Some(Input::Order(order)) });
            let mut request = Request::from_parts(metadata, extensions, ReceiverStream::new(inputs));
            // The timeout applies only to starting the command, which may run for longer.
            request.metadata_mut().remove("grpc-timeout");
            let begun =
                if in_terminal { grpc.exec_in_terminal(request).await } else { grpc.exec(request).await };
            let begun = begun.map_err(not_twice)?;
            Ok(begun.map(|outputs| ExecSession { input: Some(input), outputs }))
        });
        let beside = begun.await?;
        self.writes.set(WriteState::Exec);
        Ok(beside)
    }
}

/// Prevents a retry on another agent if the command may have started.
fn not_twice(status: Status) -> Status {
    if is_transport(&status) {
        let why = innermost(&status);
        return Status::aborted(format!(
            "the connection to the agent was lost; the command may have started: {why}"
        ));
    }
    status
}

impl ExecSession {
    /// Returns the command's next output, and finally its exit status.
    ///
    /// # Errors
    /// The agent's error, or a lost connection; the command has terminated in both cases.
    pub async fn next(&mut self) -> Result<Output, Failure> {
        loop {
            match self.outputs.message().await {
                Ok(Some(pb::ExecOutput { output: Some(output) })) => return Ok(output),
                // A newer agent may send a kind of output that this version does not know.
                Ok(Some(pb::ExecOutput { output: None })) => {}
                Ok(None) => return Err(lost("the agent is shutting down")),
                Err(status) if is_transport(&status) => return Err(lost(&innermost(&status))),
                Err(status) => return Err(failure_from_status(&status)),
            }
        }
    }
}

fn lost(why: &str) -> Failure {
    let message = format!("the connection to the agent was lost, which terminated the command: {why}");
    Failure::Ended { message, hint: None }
}
