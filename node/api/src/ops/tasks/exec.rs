//! Runs a command in a task's environment. Input and output pass through the contacted agent and the agent of the task's node.

use std::time::Duration;

use bytes::Bytes;
use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt};
use muster_core::id::{Generation, NodeId, SlotId, TaskName};
use muster_core::spec::Restart;
use muster_core::state::State;
use muster_guard::protocol::{ExitHow, RunOutcome};
use muster_proto::v1;
use muster_proto::v1::exec_input::Input;
use muster_proto::v1::exec_output::Output;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::net::unix::pipe;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;

use super::TaskSelector;
use crate::ops::{CallContext, OpResult, Operations, ResponseSender, ResponseStream, convert};
use muster_auth::api_error::ApiError;
use muster_host::driver::calls::CallError;
use muster_host::driver::exec_session::ExecSession;
use muster_host::driver::exec_session::terminal::{Screen, Size, Terminal};
use muster_host::driver::{TaskId, current_task};

/// The timeout for a caller to send the command, and for another agent to start it.
const BEGIN_TIMEOUT: Duration = Duration::from_secs(10);
/// The longest command with its arguments, in bytes.
const MAX_COMMAND_BYTES: usize = 64 * 1024;
/// The output in one message, in bytes, and the number of messages buffered for a slow caller. When they are full, the command
/// blocks.
const CHUNK_BYTES: usize = 16 * 1024;
const CHUNKS_AHEAD: usize = 16;
/// How long to wait for output after the command has exited. Another process may have inherited its end of the pipe.
const LAST_OUTPUT: Duration = Duration::from_secs(1);
/// The most output that is read after the command has exited. It is the largest size of a pipe, by default.
const LAST_OUTPUT_BYTES: u64 = 1 << 20;
/// As in shells, the exit status of a killed command is this plus the signal number.
const BY_SIGNAL: i32 = 128;
/// The longest terminal type, in bytes.
const MAX_TERM_BYTES: usize = 64;

/// The caller's input, and changes of the terminal size.
type InputStream = BoxStream<'static, Input>;
type OutputSender = ResponseSender<v1::ExecOutput>;

impl Operations {
    /// Runs a command alongside a task, on whichever host that runs.
    pub(crate) async fn exec(
        &self,
        context: &CallContext,
        mut input: BoxStream<'static, OpResult<v1::ExecInput>>,
    ) -> OpResult<ResponseStream<v1::ExecOutput>> {
        let first = tokio::time::timeout(BEGIN_TIMEOUT, input.try_next()).await;
        let first = first.map_err(|_| ApiError::TimedOut("the command".to_owned()))??;
        let Some(Input::Order(order)) = first.and_then(|message| message.input) else {
            return Err(ApiError::Invalid("the first message does not contain the command".to_owned()).into());
        };

        context.summarize(&order);
        check_command(&order.command)?;
        let terminal = order.terminal.as_ref().map(terminal).transpose()?;
        let selector = TaskSelector::read(&order.service, order.index, &order.task)?;
        let input_stream = input_stream(input);

        if order.local_only {
            let incomplete =
                || ApiError::Invalid("the request does not name an instance and a task".to_owned());
            let Some(index) = selector.index else { return Err(incomplete().into()) };
            let Some([task]) = selector.tasks.as_deref() else { return Err(incomplete().into()) };
            let id = TaskId { slot: SlotId { service: selector.service, index }, task: task.clone() };
            return self.exec_local(id, order, terminal, input_stream).await;
        }

        let state = self.find(context, &selector).await?;
        let slot = convert::slot_or_primary(&state, &order.service, order.index)?;
        let id = TaskId { task: only_task(&state, &selector)?, slot };
        let placement = state.slots.get(&id.slot).and_then(|slot| slot.current());
        let nowhere = || ApiError::NotCalled(format!("instance {} is not running on any node", id.slot));
        let placement = placement.ok_or_else(nowhere)?;
        let node = placement.node;
        if node == self.handles.me {
            return self.exec_local(id, order, terminal, input_stream).await;
        }

        let index = Some(id.slot.index);
        let task = id.task.to_string();
        let there = v1::ExecOrder { index, task, local_only: true, ..order };
        self.exec_remote(context, &state, node, there, input_stream).await
    }

    /// Forwards the command to the agent of another host.
    async fn exec_remote(
        &self,
        context: &CallContext,
        state: &State,
        node: NodeId,
        order: v1::ExecOrder,
        input_stream: InputStream,
    ) -> OpResult<ResponseStream<v1::ExecOutput>> {
        let permit = self.stream_permit()?;
        let in_terminal = order.terminal.is_some();
        let inputs = inputs(order, input_stream);
        let outputs = self.exec_on_node(context, (state, node), inputs, in_terminal, BEGIN_TIMEOUT).await?;
        let stop = self.stop.clone().cancelled_owned();
        let outputs = outputs.take_until(stop).map(move |output| {
            let _held = &permit;
            output
        });
        Ok(Box::pin(outputs))
    }

    /// Runs the command alongside a task of this host.
    async fn exec_local(
        &self,
        id: TaskId,
        order: v1::ExecOrder,
        terminal: Option<Terminal>,
        input_stream: InputStream,
    ) -> OpResult<ResponseStream<v1::ExecOutput>> {
        let permit = self.stream_permit()?;
        let task_label = format!("task {} of {}", id.task, id.slot);
        let refused = |error: CallError| ApiError::NotCalled(format!("{task_label}: {error}"));
        let agent = &self.handles.agent;
        let generation = agent.local_instances().iter().find(|it| it.slot == id.slot).map(|it| it.generation);
        let state = self.state();
        let is_container = generation.and_then(|generation| is_container(&state, &id, generation));
        let mut command = order.command;
        if let Some(task) = generation.and_then(|generation| current_task(&state, &id, generation)) {
            task.direct_client(&mut command);
        }

        let session = match (order.on_host, is_container) {
            (true, _) | (false, Some(false)) => agent.exec(id, command, terminal).await,
            (false, Some(true)) => agent.exec_in_container(id, command, terminal).await,
            (false, None) => Err(CallError::NotRunning),
        };
        let session = session.map_err(refused)?;
        // When the stream ends, the session is dropped, which kills the command.
        let relay = |out| async move { relay_io(session, input_stream, &out, &task_label).await };
        Ok(self.stream(permit, CHUNKS_AHEAD, relay))
    }
}

/// Whether the task is a container in the version that this placement runs. `None` if there is no such task.
fn is_container(state: &State, id: &TaskId, generation: Generation) -> Option<bool> {
    current_task(state, id, generation).map(|task| task.driver.as_container().is_some())
}

fn check_command(command: &[String]) -> Result<(), ApiError> {
    let invalid = |why: &str| Err(ApiError::Invalid(format!("the command {why}")));
    match command.first() {
        None => invalid("is missing"),
        Some(program) if program.is_empty() => invalid("has an empty name"),
        Some(_) if command.iter().any(|word| word.contains('\0')) => invalid("contains a NUL character"),
        Some(_) if command.iter().map(String::len).sum::<usize>() > MAX_COMMAND_BYTES => {
            invalid("is longer than 64 KiB")
        }
        Some(_) => Ok(()),
    }
}

/// The named task, or else the only one that runs the user's program. Tasks that run once, and then virtual IP tasks, count
/// only if the service has no others.
fn only_task(state: &State, selector: &TaskSelector) -> Result<TaskName, ApiError> {
    let mut tasks = selector.targets(state);
    if tasks.iter().any(|task| task.restart != Restart::Once) {
        tasks.retain(|task| task.restart != Restart::Once);
    }
    if tasks.is_empty() {
        tasks.extend(
            state.services.get(&selector.service).into_iter().flat_map(|service| &service.spec.tasks),
        );
    }
    if let [only] = tasks.as_slice() {
        return Ok(only.name.clone());
    }
    let names: Vec<&str> = tasks.iter().map(|task| task.name.as_str()).collect();
    let service = &selector.service;
    let names = names.join(", ");
    Err(ApiError::Invalid(format!("service {service} has the tasks {names}: specify one with --task")))
}

fn terminal(wanted: &v1::Terminal) -> Result<Terminal, ApiError> {
    let name = wanted.name.clone();
    if name.len() > MAX_TERM_BYTES || !name.chars().all(|c| c.is_ascii_graphic()) {
        return Err(ApiError::Invalid(
            "the terminal name (TERM) must be at most 64 printable ASCII characters".to_owned(),
        ));
    }
    Ok(Terminal { name, size: size(wanted.size.unwrap_or_default()) })
}

fn size(size: v1::TerminalSize) -> Size {
    let fitting = |count| u16::try_from(count).unwrap_or(u16::MAX);
    Size { rows: fitting(size.rows), columns: fitting(size.columns) }
}

/// The input that follows the order, until the caller closes the stream.
fn input_stream(input: BoxStream<'static, OpResult<v1::ExecInput>>) -> InputStream {
    let inputs = input.take_while(|message| std::future::ready(message.is_ok()));
    inputs.filter_map(|message| async move { message.ok()?.input }).boxed()
}

/// The messages for another agent: the order, then the input.
fn inputs(order: v1::ExecOrder, mut input_stream: InputStream) -> ReceiverStream<v1::ExecInput> {
    let (out, inputs) = mpsc::channel(CHUNKS_AHEAD);
    tokio::spawn(async move {
        let passed_on = async {
            let mut next = Some(Input::Order(order));
            while let Some(input) = next {
                if out.send(v1::ExecInput { input: Some(input) }).await.is_err() {
                    return;
                }
                next = input_stream.next().await;
            }
        };
        // The call may end before the input does.
        tokio::select! {
            () = passed_on => {}
            () = out.closed() => {}
        }
    });
    ReceiverStream::new(inputs)
}

/// Relays the command's input and output, and finally its exit status.
async fn relay_io(session: ExecSession, input_stream: InputStream, out: &OutputSender, task_label: &str) {
    let ExecSession { stdin, stdout, stderr, screen, mut watcher } = session;
    let exited = CancellationToken::new();
    let outcome = async {
        let outcome = watcher.outcome().await;
        exited.cancel();
        outcome
    };
    let ended = futures::future::join3(
        outcome,
        send_output(stdout, out, Output::Stdout, &exited),
        send_output(stderr, out, Output::Stderr, &exited),
    );
    let outcome = tokio::select! {
        (outcome, (), ()) = ended => outcome,
        never = write_input(stdin, screen, input_stream) => match never {},
    };
    let last = match outcome {
        Ok(RunOutcome::Ended(how)) => Ok(status_of(how)),
        Ok(RunOutcome::Failed { reason, status }) => {
            let reason = format!("muster: {reason}\n").into_bytes().into();
            let _gone = out.send(Ok(output(Output::Stderr(reason)))).await;
            Ok(status)
        }
        Err(_) => {
            Err(ApiError::NotCalled(format!("{task_label} has stopped, which also stopped the command"))
                .into())
        }
    };
    let _gone = out.send(last.map(|status| output(Output::End(v1::ExecEnd { status })))).await;
}

/// The exit status as a shell reports it.
fn status_of(how: ExitHow) -> i32 {
    match how {
        ExitHow::Code(status) => status,
        ExitHow::Signal(signal) => BY_SIGNAL + signal,
    }
}

fn output(output: Output) -> v1::ExecOutput {
    v1::ExecOutput { output: Some(output) }
}

/// Writes the input to the command for as long as it reads. Never returns, because the command's exit is handled separately.
async fn write_input(
    mut stdin: pipe::Sender,
    screen: Option<Screen>,
    mut input_stream: InputStream,
) -> std::convert::Infallible {
    while let Some(input) = input_stream.next().await {
        let taken = match (input, &screen) {
            (Input::Stdin(bytes), _) => stdin.write_all(&bytes).await,
            (Input::Size(new), Some(screen)) => screen.resize(size(new)),
            (Input::Size(_) | Input::Order(_), _) => Ok(()),
        };
        if taken.is_err() {
            break;
        }
    }
    drop(stdin);
    std::future::pending().await
}

/// Relays the command's output until end of file, or until the rest has been read after its exit. A slow caller loses nothing.
async fn send_output(
    mut from: impl AsyncRead + Unpin,
    out: &OutputSender,
    kind: fn(Bytes) -> Output,
    exited: &CancellationToken,
) {
    let send = |bytes: &[u8]| out.send(Ok(output(kind(Bytes::copy_from_slice(bytes)))));
    let mut chunk = vec![0; CHUNK_BYTES];
    while let Some(read) = exited.run_until_cancelled(from.read(&mut chunk)).await {
        let Ok(count @ 1..) = read else { return };
        if send(chunk.get(..count).unwrap_or_default()).await.is_err() {
            return;
        }
    }
    let mut rest = Vec::new();
    let _held_by_another =
        tokio::time::timeout(LAST_OUTPUT, from.take(LAST_OUTPUT_BYTES).read_to_end(&mut rest)).await;
    for bytes in rest.chunks(CHUNK_BYTES) {
        if send(bytes).await.is_err() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_ended_by_a_signal_has_its_status_as_in_a_shell() {
        assert_eq!([ExitHow::Code(3), ExitHow::Signal(9)].map(status_of), [3, 137]);
    }

    /// Returns the number of bytes that a slow caller receives. The command exits when its first output has arrived.
    async fn received_slowly(from: impl AsyncRead + Unpin) -> usize {
        let ((out, mut messages), exited) = (mpsc::channel(1), &CancellationToken::new());
        let sent = async move { send_output(from, &out, Output::Stdout, exited).await };
        let received = async {
            let mut count = 0;
            while let Some(Ok(v1::ExecOutput { output: Some(Output::Stdout(bytes)) })) = messages.recv().await
            {
                count += bytes.len();
                exited.cancel();
                tokio::time::sleep(2 * LAST_OUTPUT).await;
            }
            count
        };
        futures::future::join(sent, received).await.1
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_caller_gets_all_output_although_the_pipe_stays_open() {
        let (mut inherited, pipe) = tokio::io::duplex(8 * CHUNK_BYTES);
        inherited.write_all(&vec![0; 8 * CHUNK_BYTES]).await.unwrap();
        assert_eq!(received_slowly(pipe).await, 8 * CHUNK_BYTES);
    }

    #[tokio::test(start_paused = true)]
    async fn the_output_ends_although_another_process_keeps_writing() {
        assert!(received_slowly(tokio::io::repeat(0)).await < 2 << 20);
    }

    #[test]
    fn a_terminal_has_a_plain_short_name() {
        let named = |name: &str| terminal(&v1::Terminal { name: name.to_owned(), size: None }).is_ok();
        assert!(named("xterm-256color") && named(&"x".repeat(MAX_TERM_BYTES)));
        assert!(!named("xterm\u{1b}[2J") && !named(&"x".repeat(MAX_TERM_BYTES + 1)));
    }

    #[test]
    fn a_command_may_have_64_kib() {
        assert_eq!([65_536, 65_537].map(|bytes| check_command(&["a".repeat(bytes)]).is_ok()), [true, false]);
    }
}
