//! Passes a backup to the operator's command on its standard input.

use std::io::{self, PipeReader, Read};
use std::pin::pin;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use muster_api::subprocess::{Threads, credentials_in_arguments, quote};
use muster_core::scheduler::span;
use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::unix::pipe;
use tokio::process::{Child, ChildStderr, Command};
use tokio::time::timeout;

/// How long the command may run.
pub(super) const TIME_LIMIT: Duration = Duration::from_secs(600);
/// How long starting it may take. The program may be on a dead mount.
const START_LIMIT: Duration = Duration::from_secs(30);
/// How long its error output is read after it has exited. A background process may keep the pipe open.
const OUTPUT_GRACE: Duration = Duration::from_millis(200);
/// How much of the end of its error output is kept. A failure quotes less, after the arguments have been removed.
const OUTPUT_BYTES: usize = 64 << 10;

/// Succeeds if the command reads all of `file` and exits with status 0 within `limit`.
pub(super) async fn run(
    threads: &mut Threads,
    line: &[String],
    environment: &[(&str, String)],
    file: &[u8],
    limit: Duration,
) -> Result<(), String> {
    let (program, arguments) = line.split_first().ok_or("the backup command is empty")?;
    #[expect(
        clippy::disallowed_methods,
        reason = "the backup command is no task: it ends with the agent's attempt"
    )]
    let mut command = Command::new(program);
    command.args(arguments).envs(environment.iter().cloned()).current_dir("/").process_group(0);
    command.env_remove("NOTIFY_SOCKET").env_remove("WATCHDOG_USEC").env_remove("WATCHDOG_PID");
    let runtime = tokio::runtime::Handle::current();
    let started = threads.run(program, START_LIMIT, move || {
        let _runtime = runtime.enter();
        start(command)
    });
    let (mut group, input, mut unread) = started.await?.map_err(|error| {
        format!("cannot start the backup command {program}: {error}; install it on every voter")
    })?;

    let mut output = Vec::new();
    let ended = timeout(limit, supervise(&mut group.0, input, file, &mut output)).await;
    let cause = match ended {
        Err(_) => format!("was killed after its time limit of {}", span(limit)),
        Ok(Err(error)) => format!("could not be supervised ({error})"),
        Ok(Ok((status, _))) if !status.success() => format!("failed ({status})"),
        // The writing end is closed, so this read does not block.
        Ok(Ok((_, true))) if unread.read(&mut [0]).is_ok_and(|count| count == 0) => return Ok(()),
        Ok(Ok(_)) => "exited without reading the whole backup from its standard input".to_owned(),
    };
    if output.len() == OUTPUT_BYTES {
        // The first line is incomplete, and could begin with a part of an argument.
        output.drain(..output.iter().position(|byte| *byte == b'\n').unwrap_or(OUTPUT_BYTES));
    }
    let quoted = quote(&output, &credentials_in_arguments(arguments));
    let said = if quoted.is_empty() { String::new() } else { format!(": {quoted}") };
    Err(format!("the backup command {program} {cause}{said}"))
}

/// A process that leads its process group. The group is killed if the process is dropped before it has exited.
struct Group(Child);

impl Drop for Group {
    fn drop(&mut self) {
        if let Some(leader) = self.0.id()
            && let Err(error) = killpg(Pid::from_raw(leader.cast_signed()), Signal::SIGKILL)
        {
            tracing::warn!(%error, "cannot kill the backup command");
        }
    }
}

/// Also returns the reading end of the input, because a small backup fits into a pipe even if it is never read.
fn start(mut command: Command) -> io::Result<(Group, pipe::Sender, PipeReader)> {
    let (reader, writer) = io::pipe()?;
    let input = pipe::Sender::from_owned_fd(writer.into())?;
    let child = command.stdin(reader.try_clone()?).stdout(Stdio::null()).stderr(Stdio::piped()).spawn()?;
    Ok((Group(child), input, reader))
}

/// Returns the exit status, and whether all of `file` was written to the pipe.
async fn supervise(
    child: &mut Child,
    mut input: pipe::Sender,
    file: &[u8],
    output: &mut Vec<u8>,
) -> io::Result<(ExitStatus, bool)> {
    let mut reading = pin!(keep_tail(child.stderr.take(), output));
    let mut writing = pin!(async move { input.write_all(file).await });
    let (mut is_written, mut is_read) = (false, false);
    let status = loop {
        tokio::select! {
            written = &mut writing, if !is_written => is_written = written.map(|()| true)?,
            () = &mut reading, if !is_read => is_read = true,
            status = child.wait() => break status?,
        }
    };
    if !is_read && timeout(OUTPUT_GRACE, reading).await.is_err() {
        tracing::debug!("the backup command has left a process behind");
    }
    Ok((status, is_written))
}

async fn keep_tail(stream: Option<ChildStderr>, tail: &mut Vec<u8>) {
    let Some(mut stream) = stream else { return };
    let mut buffer = [0; 4096];
    while let Ok(count @ 1..) = stream.read(&mut buffer).await {
        tail.extend_from_slice(&buffer[..count]);
        tail.drain(..tail.len().saturating_sub(OUTPUT_BYTES));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn shell(script: &str, bytes: usize, limit: Duration) -> Result<(), String> {
        let line = ["/bin/sh", "-c", script].map(str::to_owned);
        run(&mut Threads::default(), &line, &[("SIZE", bytes.to_string())], &vec![7; bytes], limit).await
    }

    #[tokio::test]
    async fn a_command_must_read_everything_and_succeed() {
        for bytes in [100, 1_000_000] {
            assert_eq!(shell("[ $(wc -c) -eq $SIZE ]", bytes, TIME_LIMIT).await, Ok(()));
            let unread = shell("true", bytes, TIME_LIMIT).await.unwrap_err();
            assert!(unread.contains("without reading the whole backup"), "{unread}");
            let failed =
                shell("seq 100000 >&2; echo no space >&2; exit 3", bytes, TIME_LIMIT).await.unwrap_err();
            assert!(failed.contains("exit status: 3") && failed.ends_with("100000 no space"), "{failed}");
            assert!(failed.len() < 1024, "{failed}");
        }
    }

    #[tokio::test]
    async fn a_command_has_a_time_limit() {
        let error = shell("sleep 600", 1_000_000, Duration::from_millis(50)).await.unwrap_err();
        assert!(error.contains("time limit of 50 ms"), "{error}");
    }

    #[tokio::test]
    async fn the_quoted_output_has_no_arguments() {
        let script = r#"echo "cannot log in to $1 with ${2#*=}" >&2; exit 1"#;
        let line =
            ["/bin/sh", "-c", script, "sh", "s3://key@vault", "--password=hunter2hunter2"].map(str::to_owned);
        let error = run(&mut Threads::default(), &line, &[], &[], TIME_LIMIT).await.unwrap_err();
        assert!(error.ends_with(": cannot log in to [secret] with [secret]"), "{error}");
    }
}
