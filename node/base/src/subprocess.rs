//! Runs a program and collects its output. The caller chooses the limits and the clock.

use std::io;
use std::pin::pin;
use std::process::ExitStatus;
use std::time::Duration;

use futures::future::{FusedFuture, FutureExt, join};
use nix::errno::Errno;
use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::process::{Child, Command};

/// How long output is still read after the program has exited. Another process may keep the pipes open.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(200);

/// The bytes of each output stream that are kept. The rest is read and discarded.
#[derive(Clone, Copy, Debug)]
pub enum Keep {
    /// At most this many at the start.
    First(usize),
    /// At most this many at the end.
    Last(usize),
}

/// The treatment of processes that outlive the program.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Leftovers {
    /// Those in its process group are killed.
    Kill,
    /// They keep running.
    Ignore,
    /// The program has not finished until they have closed its output streams.
    Await,
}

/// The result of a program.
#[derive(Debug)]
pub struct Output {
    /// The exit status; `None` if the time limit has expired.
    pub status: Option<ExitStatus>,
    /// The standard output, if it was a pipe.
    pub stdout: Vec<u8>,
    /// The error output, if it was a pipe.
    pub stderr: Vec<u8>,
}

/// A program in its own process group. Dropping it kills the group, unless the program has been waited for.
#[derive(Debug)]
pub struct Process(pub Child);

impl Process {
    /// Starts a program with the standard streams that `command` specifies.
    ///
    /// # Errors
    /// If the program cannot be executed.
    pub fn spawn(command: &mut Command) -> io::Result<Self> {
        command.process_group(0).kill_on_drop(true).spawn().map(Self)
    }

    /// Writes the parts of `input` to the standard input, if that is a pipe, and waits until the program has finished or `expiry`
    /// completes. `expiry` is a sleep on the caller's clock.
    ///
    /// # Errors
    /// If waiting fails.
    pub async fn finish(
        mut self,
        input: &[&str],
        keep: Keep,
        leftovers: Leftovers,
        expiry: impl Future<Output = ()>,
    ) -> io::Result<Output> {
        let stdin = self.0.stdin.take();
        let writing = async move {
            let Some(mut stdin) = stdin else { return };
            for part in input {
                // A program may exit without reading its input, so only its exit status counts.
                if stdin.write_all(part.as_bytes()).await.is_err() {
                    break;
                }
            }
        };
        self.finish_with(writing, keep, leftovers, expiry).await
    }

    /// Like [`Self::finish`], but `writing` supplies the input. It is cancelled when the program has finished.
    ///
    /// # Errors
    /// If waiting fails.
    pub async fn finish_with(
        mut self,
        writing: impl Future<Output = ()>,
        keep: Keep,
        leftovers: Leftovers,
        expiry: impl Future<Output = ()>,
    ) -> io::Result<Output> {
        let mut stdout = Vec::new();
        let mut stderr = Vec::new();
        let status = {
            let group = pid_of(&self.0);
            let out = self.0.stdout.take();
            let err = self.0.stderr.take();
            let mut reading =
                pin!(join(collect(out, keep, &mut stdout), collect(err, keep, &mut stderr)).fuse());
            let mut writing = pin!(writing.fuse());
            let mut expiry = pin!(expiry);
            let status = loop {
                let may_finish = leftovers != Leftovers::Await || reading.is_terminated();
                tokio::select! {
                    // The streams come last, so that endless output cannot delay the expiry.
                    biased;
                    status = self.0.wait(), if may_finish => break Some(status),
                    () = &mut expiry => break None,
                    () = &mut writing => {}
                    _ = &mut reading => {}
                }
            };
            if status.is_none() || leftovers == Leftovers::Kill {
                kill_group(group);
            }
            if leftovers != Leftovers::Await && !reading.is_terminated() {
                let _drained = tokio::time::timeout(DRAIN_TIMEOUT, reading).await;
            }
            status
        };
        Ok(Output { status: status.transpose()?, stdout, stderr })
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        kill_group(pid_of(&self.0));
    }
}

/// The process ID of a child that has not been waited for.
#[must_use]
pub fn pid_of(child: &Child) -> Option<Pid> {
    child.id().and_then(|id| i32::try_from(id).ok()).map(Pid::from_raw)
}

/// Runs a program to its end in this thread and process group, without limits on its time and output. This is only for tools that
/// must not be interrupted, such as `mkfs`, and for callers that an operator or the guard can stop.
///
/// # Errors
/// If the program cannot be executed.
pub fn run_unlimited(command: &mut std::process::Command) -> io::Result<std::process::Output> {
    command.output()
}

fn kill_group(group: Option<Pid>) {
    match group.map(|group| killpg(group, Signal::SIGKILL)) {
        None | Some(Ok(()) | Err(Errno::ESRCH)) => {}
        Some(Err(error)) => tracing::warn!(%error, "cannot kill a command"),
    }
}

async fn collect(stream: Option<impl AsyncRead + Unpin>, keep: Keep, kept: &mut Vec<u8>) {
    let Some(mut stream) = stream else { return };
    while stream.read_buf(kept).await.is_ok_and(|count| count > 0) {
        match keep {
            Keep::First(bytes) => kept.truncate(bytes),
            Keep::Last(bytes) => {
                kept.drain(..kept.len().saturating_sub(bytes));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;
    use std::process::Stdio;

    use super::*;

    const ALL: Keep = Keep::First(usize::MAX);

    #[expect(clippy::disallowed_methods, reason = "the test needs a child process")]
    fn shell(script: &str) -> Process {
        let mut command = Command::new("/bin/sh");
        command.args(["-c", script]).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        Process::spawn(&mut command).unwrap()
    }

    #[tokio::test]
    async fn the_input_is_written_and_both_streams_are_collected() {
        let process = shell("cat; echo failed >&2; exit 3");
        let output = process.finish(&["a", "b"], ALL, Leftovers::Kill, pending()).await.unwrap();
        assert_eq!(output.status.unwrap().code(), Some(3));
        assert_eq!(output.stdout, b"ab");
        assert_eq!(output.stderr, b"failed\n");
    }

    #[tokio::test]
    async fn long_output_is_read_to_its_end_and_cut() {
        for (keep, expected) in [(Keep::First(4), b"1\n2\n"), (Keep::Last(4), b"000\n")] {
            let output = shell("seq 100000").finish(&[], keep, Leftovers::Await, pending()).await.unwrap();
            assert!(output.status.unwrap().success());
            assert_eq!(output.stdout, expected);
        }
    }

    #[tokio::test]
    async fn endless_output_does_not_prevent_the_expiry() {
        let expiry = tokio::time::sleep(Duration::from_millis(20));
        let output = shell("yes").finish(&[], Keep::Last(8), Leftovers::Await, expiry).await.unwrap();
        assert_eq!(output.status, None);
    }

    #[tokio::test]
    async fn leftovers_are_awaited_killed_or_ignored() {
        let process = shell("(sleep 0.05; echo late) &");
        assert_eq!(process.finish(&[], ALL, Leftovers::Await, pending()).await.unwrap().stdout, b"late\n");
        // The leftover copies its input, which is closed only after the program has finished.
        for (leftovers, expected) in [(Leftovers::Kill, ""), (Leftovers::Ignore, "alive\n")] {
            let mut process = shell("exec 3<&0; (cat <&3; echo alive) 2>/dev/null &");
            let (stdin, mut stdout) = (process.0.stdin.take(), process.0.stdout.take().unwrap());
            assert!(process.finish(&[], ALL, leftovers, pending()).await.unwrap().status.unwrap().success());
            drop(stdin);
            let mut text = String::new();
            stdout.read_to_string(&mut text).await.unwrap();
            assert_eq!(text, expected);
        }
    }

    #[tokio::test]
    async fn dropping_a_process_kills_its_group() {
        let mut process = shell("sleep 600 & echo; wait");
        let mut stdout = process.0.stdout.take().unwrap();
        stdout.read_u8().await.unwrap();
        drop(process);
        assert_eq!(stdout.read_to_end(&mut Vec::new()).await.unwrap(), 0);
    }
}
