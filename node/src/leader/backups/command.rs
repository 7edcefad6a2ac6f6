//! Passes a backup to the operator's command on its standard input.

use std::io::{self, PipeReader, Read};
use std::process::Stdio;
use std::time::Duration;

use muster_api::subprocess::{Threads, credentials_in_arguments, quote};
use muster_base::subprocess::{Keep, Leftovers, Process};
use muster_core::scheduler::span;
use tokio::io::AsyncWriteExt;
use tokio::net::unix::pipe;
use tokio::process::Command;
use tokio::time::sleep;

/// How long the command may run.
pub(super) const TIME_LIMIT: Duration = Duration::from_secs(600);
/// How long starting it may take. The program may be on a dead mount.
const START_LIMIT: Duration = Duration::from_secs(30);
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
    command.args(arguments).envs(environment.iter().cloned()).current_dir("/");
    command.env_remove("NOTIFY_SOCKET").env_remove("WATCHDOG_USEC").env_remove("WATCHDOG_PID");

    let runtime = tokio::runtime::Handle::current();
    let started = threads.run(program, START_LIMIT, move || {
        let _runtime = runtime.enter();
        start(command)
    });
    let (process, input, mut unread) = started.await?.map_err(|error| {
        format!("cannot start the backup command {program}: {error}; install it on every voter")
    })?;

    let mut written = None;
    let writing = async {
        // The end of this block closes the pipe.
        let mut sender = input;
        written = Some(sender.write_all(file).await);
    };
    let ended = process.finish_with(writing, Keep::Last(OUTPUT_BYTES), Leftovers::Ignore, sleep(limit)).await;
    let (status, mut output) = match ended {
        Ok(ended) => (Ok(ended.status), ended.stderr),
        Err(error) => (Err(error), Vec::new()),
    };

    let cause = match (status, written) {
        (Err(error), _) | (_, Some(Err(error))) => format!("could not be supervised ({error})"),
        (Ok(None), _) => format!("was killed after its time limit of {}", span(limit)),
        (Ok(Some(status)), _) if !status.success() => format!("failed ({status})"),
        // The writing end is closed, so this read does not block.
        (_, Some(Ok(()))) if unread.read(&mut [0]).is_ok_and(|count| count == 0) => return Ok(()),
        _ => "exited without reading the whole backup from its standard input".to_owned(),
    };

    if output.len() == OUTPUT_BYTES {
        // The first line is incomplete, and could begin with a part of an argument.
        let line_end = output.iter().position(|byte| *byte == b'\n').unwrap_or(OUTPUT_BYTES);
        output.drain(..line_end);
    }
    let quoted = quote(&output, &credentials_in_arguments(arguments));
    let detail = if quoted.is_empty() { String::new() } else { format!(": {quoted}") };
    Err(format!("the backup command {program} {cause}{detail}"))
}

/// Also returns the reading end of the input, because a small backup fits into a pipe even if it is never read.
fn start(mut command: Command) -> io::Result<(Process, pipe::Sender, PipeReader)> {
    let (reader, writer) = io::pipe()?;
    let input = pipe::Sender::from_owned_fd(writer.into())?;
    command.stdin(reader.try_clone()?).stdout(Stdio::null()).stderr(Stdio::piped());
    Ok((Process::spawn(&mut command)?, input, reader))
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
