//! Runs system tools and Muster's commands. This is the only part of the harness that starts processes.

use std::fs::File;
use std::io::Read;
use std::os::fd::{AsFd, OwnedFd};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::OnceLock;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::time::Duration;

use muster_test_support::PATIENCE;
use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, poll};
use nix::sys::signal::Signal;
use nix::unistd::Pid;

use super::wait::{self, Moment};
use super::{HarnessError, processes};

/// The time limit of [`run`].
const RUN_LIMIT: Duration = Duration::from_secs(300);
/// The longest wait for output before the time limit is checked again.
const POLL_MS: u8 = 100;
/// The polling interval for the exit of a process that has closed its output. Benchmarks time such processes.
const EXIT_POLL: Duration = Duration::from_micros(100);

/// The exit statuses with which Muster's commands report a transient failure.
const TRANSIENT_STATUSES: [i32; 4] = [69, 75, 106, 124];

/// The result of a finished process.
#[derive(Clone, Debug)]
pub struct Finished {
    /// The command line, for messages.
    pub command: String,
    /// Its exit status, or -1 if a signal killed it.
    pub status: i32,
    pub stdout: String,
    pub stderr: String,
}

impl Finished {
    /// Checks that the exit status was 0.
    ///
    /// # Errors
    /// [`HarnessError::Tool`] with the process's output.
    pub fn success(self) -> Result<Self, HarnessError> {
        if self.status == 0 {
            return Ok(self);
        }
        let detail = format!("{}{}", self.stdout, self.stderr).trim().to_owned();
        Err(HarnessError::Tool { command: self.command, status: self.status, detail })
    }

    /// Whether one of Muster's commands failed transiently: no agent, no leader, no quorum, or a timeout. Only then may it be
    /// retried.
    #[must_use]
    pub fn is_transient_failure(&self) -> bool {
        TRANSIENT_STATUSES.contains(&self.status)
    }

    /// Standard output and error together.
    #[must_use]
    pub fn text(&self) -> String {
        format!("{}{}", self.stdout, self.stderr)
    }

    /// Whether the output contains `phrase`, ignoring case and line breaks.
    #[must_use]
    pub fn contains(&self, phrase: &str) -> bool {
        normalized(&self.text()).contains(&normalized(phrase))
    }

    /// Checks that the process exited with `status`, and that its output [contains](Self::contains) all of `words`.
    ///
    /// # Errors
    /// The differences, and the output.
    pub fn check(&self, status: i32, words: &[&str]) -> Result<(), HarnessError> {
        let missing: Vec<_> = words.iter().filter(|word| !self.contains(word)).collect();
        if self.status == status && missing.is_empty() {
            return Ok(());
        }
        Err(HarnessError::broken(format!(
            "{}\n  exited with {} (expected {status}), and did not print {missing:?}:\n{}",
            self.command,
            self.status,
            self.text().trim()
        )))
    }
}

/// Lower case, with each line break and the indentation after it replaced by a space: tables wrap their cells at positions that
/// depend on names such as that of a loop device.
fn normalized(text: &str) -> String {
    let mut lines = text.split('\n');
    let first = lines.next().unwrap_or_default().to_owned();
    lines.fold(first, |all, line| all + " " + line.trim_start()).to_lowercase()
}

#[allow(
    clippy::disallowed_methods,
    reason = "the harness starts tools, agents and commands here and nowhere else"
)]
fn command(program: &str, args: &[&str]) -> Command {
    let mut command = Command::new(program);
    command.args(args).stdin(Stdio::null()).env_remove("MUSTER_CONTEXT").env("NO_COLOR", "1");
    command
}

/// Runs a program and waits for it.
///
/// # Errors
/// If it cannot be started, or has not exited and closed its output after five minutes. It is then killed with its descendants.
/// Its exit status is not checked.
pub fn run(program: &str, args: &[&str]) -> Result<Finished, HarnessError> {
    run_within(RUN_LIMIT, program, args)
}

fn run_within(limit: Duration, program: &str, args: &[&str]) -> Result<Finished, HarnessError> {
    let line = format!("{program} {}", args.join(" "));
    let child = command(program, args).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn();
    let mut child = child.map_err(HarnessError::io(line.clone()))?;
    let pipes = [child.stdout.take().map(OwnedFd::from), child.stderr.take().map(OwnedFd::from)];
    let mut outputs = pipes.map(|pipe| Output { pipe: pipe.map(File::from), bytes: Vec::new() });
    let start = Moment::now();
    while start.elapsed() < limit {
        if outputs.iter().any(|output| output.pipe.is_some()) {
            read_some(&mut outputs).map_err(HarnessError::io(line.as_str()))?;
        } else if let Some(status) = child.try_wait().map_err(HarnessError::io(line.as_str()))? {
            let [stdout, stderr] = outputs.map(Output::into_text);
            return Ok(Finished { command: line, status: status.code().unwrap_or(-1), stdout, stderr });
        } else {
            wait::pass(EXIT_POLL);
        }
    }
    let pid = Pid::from_raw(child.id().cast_signed());
    let tree = processes::describe_tree(pid);
    for (_depth, member) in processes::tree(pid) {
        processes::signal(member, Signal::SIGKILL);
    }
    let remains = end(&mut child).err().map(|error| error.to_string()).unwrap_or_default();
    Err(HarnessError::TimedOut {
        condition: format!("'{line}' to exit and close its output"),
        waited_ms: u64::try_from(limit.as_millis()).unwrap_or(u64::MAX),
        last: format!("{}\nits processes:\n{tree}\n{remains}", outputs.map(Output::into_text).concat()),
    })
}

/// The standard output or error of a process.
struct Output {
    /// `None` once it is closed.
    pipe: Option<File>,
    bytes: Vec<u8>,
}

impl Output {
    fn into_text(self) -> String {
        String::from_utf8_lossy(&self.bytes).into_owned()
    }
}

/// Waits briefly for the open pipes, and reads once from each one that is ready.
fn read_some(outputs: &mut [Output]) -> std::io::Result<()> {
    let ready: Vec<bool> = {
        let pipes = outputs.iter().filter_map(|output| output.pipe.as_ref());
        let mut fds: Vec<_> = pipes.map(|pipe| PollFd::new(pipe.as_fd(), PollFlags::POLLIN)).collect();
        match poll(&mut fds, POLL_MS) {
            Ok(_) | Err(Errno::EINTR) => fds.iter().map(|fd| fd.any() != Some(false)).collect(),
            Err(errno) => return Err(errno.into()),
        }
    };
    let mut buffer = [0; 16 << 10];
    for (output, is_ready) in outputs.iter_mut().filter(|output| output.pipe.is_some()).zip(ready) {
        let Some(pipe) = output.pipe.as_mut().filter(|_| is_ready) else { continue };
        match pipe.read(&mut buffer)? {
            0 => output.pipe = None,
            length => output.bytes.extend_from_slice(&buffer[..length]),
        }
    }
    Ok(())
}

/// Kills a process and reaps it.
///
/// # Errors
/// If it does not exit, for example because it waits for a frozen file system.
pub fn end(child: &mut Child) -> Result<(), HarnessError> {
    child.kill().map_err(HarnessError::io("killing a process"))?;
    let pid = Pid::from_raw(child.id().cast_signed());
    wait::try_until(PATIENCE, "a killed process to exit", || {
        let status = child.try_wait().map_err(HarnessError::io("reaping a process"))?;
        Ok(status.map(drop).ok_or_else(|| processes::describe(pid)))
    })
}

/// Runs a program inside a network namespace.
///
/// # Errors
/// As [`run`].
pub fn run_inside(namespace: &str, program: &Path, args: &[&str]) -> Result<Finished, HarnessError> {
    let program = program.to_string_lossy();
    let mut line = vec!["netns", "exec", namespace, program.as_ref()];
    line.extend_from_slice(args);
    run("ip", &line)
}

/// Starts a program inside a network namespace, and appends its standard output and error to `log`.
///
/// # Errors
/// If it cannot be started.
pub fn spawn_inside(
    namespace: &str,
    program: &Path,
    args: &[&str],
    log: &Path,
) -> Result<Child, HarnessError> {
    let program = program.to_string_lossy();
    let mut line = vec!["netns", "exec", namespace, program.as_ref()];
    line.extend_from_slice(args);
    // 'ip netns exec' executes the program in place, so the child's process id is the program's.
    spawn(Path::new("ip"), &line, log)
}

/// Starts a program, and appends its standard output and error to `log`.
///
/// # Errors
/// If it cannot be started.
pub fn spawn(program: &Path, args: &[&str], log: &Path) -> Result<Child, HarnessError> {
    let out = File::options().create(true).append(true).open(log);
    let out = out.map_err(HarnessError::io(format!("{}", log.display())))?;
    let errors = out.try_clone().map_err(HarnessError::io("duplicating a descriptor"))?;
    let program = program.to_string_lossy();
    let child = command(&program, args).stdout(out).stderr(errors).spawn();
    child.map_err(HarnessError::io(format!("starting {program} {}", args.join(" "))))
}

type Job = Box<dyn FnOnce() + Send>;
/// More than the number of threads that start processes at once.
const WAITING_JOBS: usize = 64;

/// Like [`spawn`], but from a thread that lives as long as this process, because the parent-death signal is sent when the
/// spawning thread exits.
///
/// # Errors
/// As [`spawn`].
pub fn spawn_lasting(program: &str, args: &[&str], log: &Path) -> Result<Child, HarnessError> {
    static STARTER: OnceLock<SyncSender<Job>> = OnceLock::new();
    let starter = STARTER.get_or_init(|| {
        let (sender, jobs) = sync_channel::<Job>(WAITING_JOBS);
        std::thread::spawn(move || jobs.into_iter().for_each(|job| job()));
        sender
    });
    let (answer, answered) = sync_channel(1);
    let (program, log) = (program.to_owned(), log.to_owned());
    let args: Vec<String> = args.iter().map(|&arg| arg.to_owned()).collect();
    let job = move || {
        let args: Vec<&str> = args.iter().map(String::as_str).collect();
        // The caller may have given up.
        let _unheard = answer.send(spawn(Path::new(&program), &args, &log));
    };
    let is_stuck = || HarnessError::broken("the thread that starts processes does not respond");
    starter.try_send(Box::new(job)).map_err(|_| is_stuck())?;
    answered.recv_timeout(PATIENCE).map_err(|_| is_stuck())?
}

/// Runs `ip` with space-separated arguments.
///
/// # Errors
/// If it cannot be started, or exits with an error.
pub fn ip(line: &str) -> Result<(), HarnessError> {
    let args: Vec<&str> = line.split_whitespace().collect();
    run("ip", &args)?.success().map(|_| ())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_outputs_are_read_beyond_the_capacity_of_a_pipe() {
        let finished = run("sh", &["-c", "head -c 200000 /dev/zero >&2; echo done; exit 3"]).unwrap();
        assert_eq!(
            (finished.status, finished.stdout.as_str(), finished.stderr.len()),
            (3, "done\n", 200_000)
        );
    }

    #[test]
    fn a_program_that_exceeds_its_limit_is_reported_with_its_descendants() {
        let error = run_within(Duration::from_secs(1), "sh", &["-c", "echo $((6 * 7))th; sleep 600; true"]);
        let text = error.unwrap_err().to_string();
        assert!(text.contains("42th") && text.contains(" sleep ("), "{text}");
    }
}
