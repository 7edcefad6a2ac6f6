//! `service exec`.

use std::io::{self, Read, Write};

use muster_proto::v1 as pb;
use muster_proto::v1::exec_input::Input;
use muster_proto::v1::exec_output::Output;
use tokio::sync::mpsc;

use super::Run;
use crate::cli::calls::ExecArgs;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::wait::service::Instance;
use screen::{Change, Screen};

mod choice;
mod screen;

/// The maximum amount of input in one message, in bytes.
const CHUNK_BYTES: usize = 16 * 1024;

/// Runs a command in a task's environment with this process's input and output, and exits with its status.
///
/// # Errors
/// As for any call, or if a terminal is requested and there is none.
pub async fn exec(run: &mut Run, args: ExecArgs) -> Result<Exit, Failure> {
    let Instance { service, index } = Instance::parse(&args.instance)?;
    let task = args.task.unwrap_or_default();
    let terminal = args.tty.then(screen::describe).transpose()?;
    let in_terminal = terminal.is_some();
    let command = args.command;
    let on_host = args.on_host;
    let order = pb::ExecOrder { service, index, task, command, local_only: false, terminal, on_host };

    let mut session = match run.client.exec(order.clone()).await {
        Err(refusal) if matches!(&refusal, Failure::Remote { code, .. } if code == choice::WHICH_INSTANCE) => {
            let index = Some(choice::choose(run, &order.service, refusal).await?);
            run.client.exec(pb::ExecOrder { index, ..order }).await?
        }
        session => session?,
    };

    // Up to here, Ctrl-C interrupts this process.
    let screen = in_terminal.then(Screen::take).transpose();
    let mut screen = screen.map_err(|source| Failure::Io { doing: "configuring the terminal", source })?;

    let input = session.input.take();
    // Size changes are sent for as long as the command runs, even after the input has ended.
    let mut sizes = Sizes { inputs: if in_terminal { input.clone() } else { None }, unsent: None };
    if let Some(input) = input {
        // The thread is not joined, because its read may block forever.
        std::thread::spawn(move || send_input(&input));
    }

    loop {
        let output = tokio::select! {
            output = session.next() => output.inspect_err(|_| if in_terminal { start_new_line() })?,
            change = next_change(&mut screen) => match change {
                Change::End => return Err(Failure::Interrupted("the remote command was terminated")),
                Change::Size(size) => {
                    sizes.unsent = Some(size);
                    continue;
                }
            },
            () = sizes.send_latest() => continue,
        };
        let goes_on = match output {
            Output::Stdout(bytes) => write(io::stdout().lock(), &bytes, "writing to stdout")?,
            Output::Stderr(bytes) => write(io::stderr().lock(), &bytes, "writing to stderr")?,
            Output::End(pb::ExecEnd { status }) => {
                return Ok(Exit::OfCommand(u8::try_from(status).unwrap_or(u8::MAX)));
            }
        };
        if !goes_on {
            return Ok(Exit::Done);
        }
    }
}

async fn next_change(screen: &mut Option<Screen>) -> Change {
    match screen {
        Some(screen) => screen.change().await,
        None => std::future::pending().await,
    }
}

/// A change of the terminal size that has yet to be sent to the command.
struct Sizes {
    inputs: Option<mpsc::Sender<pb::ExecInput>>,
    unsent: Option<pb::TerminalSize>,
}

impl Sizes {
    /// Completes once the latest size has been sent. A command that reads no input leaves the queue full, and its output must
    /// still be shown.
    async fn send_latest(&mut self) {
        if let Some(inputs) = &self.inputs
            && let Some(size) = self.unsent
            && let Ok(room) = inputs.reserve().await
        {
            room.send(pb::ExecInput { input: Some(Input::Size(size)) });
            self.unsent = None;
            return;
        }
        std::future::pending().await
    }
}

/// Starts a new line, to separate the next message from the command's output.
fn start_new_line() {
    if let Err(error) = io::stderr().write_all(b"\r\n") {
        // There is nowhere to report the error.
        drop(error);
    }
}

/// Returns false if the reader has closed the pipe (`| head`), which is not a failure.
fn write(mut out: impl Write, bytes: &[u8], doing: &'static str) -> Result<bool, Failure> {
    match out.write_all(bytes).and_then(|()| out.flush()) {
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(false),
        written => written.map(|()| true).map_err(|source| Failure::Io { doing, source }),
    }
}

/// Forwards stdin until it ends or the command exits.
fn send_input(input: &mpsc::Sender<pb::ExecInput>) {
    let mut chunk = vec![0; CHUNK_BYTES];
    while let Ok(count @ 1..) = io::stdin().lock().read(&mut chunk) {
        let bytes = chunk.get(..count).unwrap_or_default().to_vec().into();
        if input.blocking_send(pb::ExecInput { input: Some(Input::Stdin(bytes)) }).is_err() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[tokio::test]
    async fn resize_waits_for_queue_space_and_sends_the_latest_size() {
        let (inputs, mut typed) = mpsc::channel(1);
        inputs.try_send(pb::ExecInput::default()).unwrap();
        let mut sizes = Sizes { inputs: Some(inputs), unsent: None };
        for rows in [10, 20] {
            sizes.unsent = Some(pb::TerminalSize { rows, columns: 80 });
            assert!(sizes.send_latest().now_or_never().is_none());
        }
        typed.recv().await.unwrap();
        sizes.send_latest().await;
        let sent = typed.recv().await.unwrap().input;
        assert_eq!(sent, Some(Input::Size(pb::TerminalSize { rows: 20, columns: 80 })));
        assert!(sizes.send_latest().now_or_never().is_none(), "there is nothing more to tell");
    }
}
