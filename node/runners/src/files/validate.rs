//! Runs the validation commands of a job.

use std::io::{self, PipeReader, Read};
use std::os::fd::AsFd;
use std::time::Duration;

use muster_guard::protocol::ExitHow;
use muster_guard::within::{self, Step};
use nix::unistd::Pid;
use rustix::fs::{Mode, OFlags, fchmod, fcntl_setfl};

use super::{Failure, Job, VALIDATION_TIME};
use crate::task_clock::{self, Instant};

/// The beginning of a command's output that is kept. The rest is discarded.
const MAX_OUTPUT_BYTES: usize = 64 << 10;
/// The interval at which the output and the exit of a command are polled.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Runs the commands in order, until one fails.
pub(super) fn run(job: &Job) -> Result<(), Failure> {
    let deadline = task_clock::now() + VALIDATION_TIME;
    for validation in &job.validations {
        let mut spec = validation.command.clone();
        if job.account.unit.is_some() {
            spec.user = job.account.user.clone();
            spec.group = job.account.group.clone();
        }
        let step = Step { program: spec.argv.first().cloned().unwrap_or_default(), spec, ..Step::default() };
        let mut output = Vec::new();
        let ended = execute(&step, deadline, &mut output);
        within::kill_all();
        let reason = match ended {
            Ok(Some(ExitHow::Code(0))) => continue,
            Ok(Some(ExitHow::Code(status))) => format!("validation failed with status {status}"),
            Ok(Some(ExitHow::Signal(signal))) => format!("validation was killed by signal {signal}"),
            Ok(None) => format!("validation did not finish within {} s", VALIDATION_TIME.as_secs()),
            Err(error) => format!("cannot run the validation command: {error}"),
        };
        let output = String::from_utf8_lossy(&output).into_owned();
        return Err(Failure { output, ..Failure::new(Some(&validation.path), reason) });
    }
    Ok(())
}

/// Returns `None` if the deadline passes.
fn execute(step: &Step, deadline: Instant, output: &mut Vec<u8>) -> io::Result<Option<ExitHow>> {
    let (mut reader, writer) = io::pipe()?;
    fcntl_setfl(&reader, OFlags::NONBLOCK)?;
    // A command that runs as another user may open /dev/stderr.
    fchmod(&writer, Mode::from(0o622))?;
    let pid = step.start_into(writer.as_fd()).map_err(io::Error::other)?;
    loop {
        let ended = exit_of(pid)?;
        read_available(&mut reader, output);
        if ended.is_some() || task_clock::now() >= deadline {
            return Ok(ended);
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

fn exit_of(pid: Pid) -> io::Result<Option<ExitHow>> {
    while let Some((child, how)) = within::ended_child()? {
        if child == pid {
            return Ok(Some(how));
        }
    }
    Ok(None)
}

/// One read empties a pipe of the default size.
fn read_available(reader: &mut PipeReader, output: &mut Vec<u8>) {
    let mut chunk = vec![0; MAX_OUTPUT_BYTES];
    let count = reader.read(&mut chunk).unwrap_or_default();
    output.extend(chunk.iter().take(count.min(MAX_OUTPUT_BYTES - output.len())));
}
