//! Runs commands for HTTP clients. All of them share one thread, so that no number of clients takes more than one CPU core
//! from an agent. Only service files, whose parsing can take seconds, get threads of their own (`console::offload`).

use std::cell::Cell;
use std::sync::LazyLock;

use bytes::Bytes;
use clap::Parser;
use muster_commands::cli::Cli;
use muster_commands::client::{Client, Idempotency};
use muster_commands::exit::Exit;
use muster_commands::failure::Failure;
use muster_commands::output::{Format, Printer};
use muster_commands::run::{Run, TIMEOUT};
use muster_commands::{command, console};
use tokio_util::task::{AbortOnDropHandle, LocalPoolHandle};

use super::Session;

static THREAD: LazyLock<LocalPoolHandle> = LazyLock::new(|| LocalPoolHandle::new(1));

thread_local! {
    static IS_SHARED_THREAD: Cell<bool> = const { Cell::new(false) };
}

/// Whether the caller runs on the shared thread. That thread holds no state of an agent, so a panic on it needs to fail only
/// its request.
#[must_use]
pub fn is_shared_thread() -> bool {
    IS_SHARED_THREAD.get()
}

/// A command line and its input.
#[derive(Clone, Debug, Default)]
pub struct Invocation {
    /// The arguments, without the program name. The output format is always JSON.
    pub arguments: Vec<String>,
    /// The standard input.
    pub input: Bytes,
    /// Makes the cluster recognize the writes of a repetition.
    pub idempotency: Option<Idempotency>,
    /// A lower limit than the default for the size of the output, in bytes.
    pub output_limit: Option<usize>,
}

/// The result of a command.
#[derive(Debug)]
pub struct Output {
    /// The standard output, which a failed command may have written too.
    pub stdout: Vec<u8>,
    /// The exit status or the error.
    pub result: Result<Exit, Failure>,
}

/// Runs a future that is not `Send` on the shared thread. Dropping the handle cancels it.
pub fn spawn<F>(create: impl FnOnce() -> F + Send + 'static) -> AbortOnDropHandle<F::Output>
where
    F: Future + 'static,
    F::Output: Send + 'static,
{
    AbortOnDropHandle::new(THREAD.spawn_pinned(|| {
        IS_SHARED_THREAD.set(true);
        create()
    }))
}

/// Runs a command with the identity of a session, until it ends or the session does.
pub async fn command(session: &Session, invocation: Invocation) -> Output {
    let failed = |failure| Output { stdout: Vec::new(), result: Err(failure) };
    let own = session.clone();
    let Invocation { arguments, input, idempotency, output_limit } = invocation;
    let limit = output_limit.unwrap_or(console::MAX_CAPTURED_BYTES);
    let running = spawn(move || async move {
        let (result, stdout) =
            console::capture(input, limit, Box::pin(run(&own, arguments, idempotency))).await;
        Output { stdout, result }
    });
    match session.ended.run_until_cancelled(running).await {
        Some(Ok(output)) => output,
        Some(Err(error)) => failed(Failure::Io { doing: "running the command", source: error.into() }),
        None => failed(interrupted(session.stopping.is_cancelled())),
    }
}

/// The error of a command whose session has ended. Clients retry status 503, which is useless with a revoked credential.
fn interrupted(is_stopping: bool) -> Failure {
    let (code, exit, cause, hint) = if is_stopping {
        ("MU9006", Exit::TryAgain, "the server is stopping", "check the status before you repeat a write")
    } else {
        let hint = "use a valid token or certificate, and check the status before you repeat a write";
        ("MU2042", Exit::Denied, "its credential was revoked or has expired", hint)
    };
    let message = format!("the request was interrupted: {cause}; if it is a write, it may have been applied");
    Failure::Remote { code: code.to_owned(), message, hint: Some(hint.to_owned()), exit, reason: None }
}

/// Parses a command line without the program name.
///
/// # Errors
/// [`Failure::Usage`] with the first paragraph of the parser's message.
pub fn parse(arguments: Vec<String>) -> Result<Cli, Failure> {
    Cli::try_parse_from(std::iter::once("musterctl".to_owned()).chain(arguments)).map_err(|error| {
        let text = error.render().to_string();
        let words = text.split("\n\n").next().unwrap_or_default().trim_start_matches("error: ");
        Failure::Usage(words.split_whitespace().collect::<Vec<_>>().join(" "))
    })
}

async fn run(
    session: &Session,
    arguments: Vec<String>,
    idempotency: Option<Idempotency>,
) -> Result<Exit, Failure> {
    let Cli { global, verb } = parse(arguments)?;
    let mut client = Client::with_connection(&session.connection, global.timeout.unwrap_or(TIMEOUT));
    client.set_idempotency(idempotency);
    let out = Printer::new(Format::Json, true, true);
    let stale = global.stale;
    let timeout = global.timeout;
    let yes = global.yes;
    command::with_cluster(&mut Run { client, out, own: None, stale, timeout, yes }, verb).await
}
