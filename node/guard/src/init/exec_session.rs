//! Runs an operator's command inside a task ([`crate::protocol::Call::Run`]), under a watcher process.
//!
//! The watcher kills the command and all its descendants when the command exits or its caller disconnects. All of them are in
//! the task's namespaces, and the command is in its cgroup, so they are killed with the task.

use std::io::{self, IoSliceMut, Read, Write};
use std::os::fd::{AsFd, AsRawFd, OwnedFd, RawFd};
use std::os::unix::net::UnixStream;
use std::time::Duration;

use nix::errno::Errno;
use nix::fcntl::OFlag;
use nix::sys::signal::{SigSet, Signal, kill};
use nix::sys::signalfd::{SfdFlags, SignalFd};
use nix::sys::socket::{ControlMessageOwned, MsgFlags, recvmsg};
use nix::unistd::{Pid, getpid, pipe2};

use super::child::{self, Command};
use super::{KILL_AGAIN_AFTER, terminal};
use crate::kernel::{self, Fork};
use crate::launch::Launch;
use crate::protocol::codec::{FrameDecoder, encode_frame};
use crate::protocol::{ExitHow, RunOrder, RunOutcome};
use crate::{stray, title};

/// The maximum number of concurrent exec sessions per task.
const EXEC_SESSIONS_MAX: usize = 16;
/// The lowest inherited descriptor that the watcher does not need.
const INHERITED_FD: RawFd = 3;
/// How long to wait for the agent to send the command.
const ORDER_TIME: Duration = Duration::from_secs(5);
const READ_BYTES: usize = 4096;
/// A shell's exit statuses for a command that is not found, and for one that cannot be executed.
const NOT_FOUND: i32 = 127;
const NOT_EXECUTABLE: i32 = 126;
/// The number of attempts, [`KILL_AGAIN_AFTER`] apart, to kill a command's remaining processes. They take a second in total,
/// because a process may be blocked on disk I/O.
const TRIES: usize = 200;

/// Forks a watcher. `others` is the number of watchers already running.
pub(super) fn start(launch: &Launch, socket: &str, others: usize) -> Option<Pid> {
    match kernel::fork(0).ok()? {
        Fork::Parent(pid) => Some(pid),
        Fork::Child => kernel::exit_now(i32::from(watch(launch, socket, others).is_err())),
    }
}

/// The main function of the watcher.
fn watch(launch: &Launch, socket: &str, others: usize) -> io::Result<()> {
    kernel::die_with_parent(None)?;
    // In particular, close the socket to the init: its hang-up tells the init that the health check process has exited.
    kernel::close_from(INHERITED_FD, false);
    nix::sys::prctl::set_name(c"muster-exec")?;
    title::show(&format!("exec {}", launch.name));
    // Processes that daemonize remain descendants of the watcher.
    nix::sys::prctl::set_child_subreaper(true)?;
    let mut caller = UnixStream::connect(socket)?;
    caller.set_read_timeout(Some(ORDER_TIME))?;
    let stdio = match <[OwnedFd; 1]>::try_from(receive_descriptors(&caller)?) {
        Ok([only]) => terminal::take(only, launch, &mut caller)?,
        Err(all) => all.try_into().map_err(|_| io::ErrorKind::InvalidData)?,
    };
    let order = receive_order(&mut caller)?;
    let outcome = if others < EXEC_SESSIONS_MAX {
        run(launch, &order, stdio, &caller)?
    } else {
        let reason = format!("{EXEC_SESSIONS_MAX} exec sessions are already running in this task");
        Some(RunOutcome::Failed { reason, status: NOT_EXECUTABLE })
    };
    match outcome {
        Some(outcome) => caller.write_all(&encode_frame(&outcome).map_err(io::Error::other)?),
        None => Ok(()),
    }
}

/// Runs the command until it exits. Returns `None` if the caller disconnects first.
fn run(
    launch: &Launch,
    order: &RunOrder,
    stdio: [OwnedFd; 3],
    caller: &UnixStream,
) -> io::Result<Option<RunOutcome>> {
    let mut mask = SigSet::empty();
    mask.add(Signal::SIGCHLD);
    let signals = SignalFd::with_flags(&mask, SfdFlags::SFD_CLOEXEC | SfdFlags::SFD_NONBLOCK)?;
    let (failure, failing) = pipe2(OFlag::O_CLOEXEC)?;
    let mut launch = launch.clone();
    if let Some(term) = &order.term {
        launch.spec.env.insert("TERM".to_owned(), term.as_str().into());
    }
    let command = Command {
        launch: &launch,
        argv: &order.argv,
        program: None,
        input: None,
        output: None,
        wire: None,
        stdio: Some(stdio.each_ref().map(AsFd::as_fd)),
    };
    let main = match command.fork(failing.as_fd()) {
        Ok(main) => main,
        Err(failed) => return Ok(Some(not_executed(order, &failed.step, failed.errno))),
    };
    // Leave the command as the only holder, so that the peers see EOF when it closes them.
    drop((stdio, failing));
    let ended = wait(main, &signals, caller)?;
    end_rest(main);
    Ok(ended.map(|how| why_not_executed(order, &failure).unwrap_or(RunOutcome::Ended(how))))
}

/// Waits for the command to exit. Returns `None` if the caller disconnects first.
fn wait(main: Pid, signals: &SignalFd, caller: &UnixStream) -> io::Result<Option<ExitHow>> {
    loop {
        let fds = [signals.as_fd().as_raw_fd(), caller.as_raw_fd()];
        let mut entries = fds.map(|fd| libc::pollfd { fd, events: libc::POLLIN, revents: 0 });
        kernel::poll_for(&mut entries, None)?;
        let [signalled, hung_up] = entries.map(|entry| entry.revents != 0);
        if signalled {
            while signals.read_signal()?.is_some() {}
            while let Some((pid, how)) = kernel::ended_child()? {
                if pid == main {
                    return Ok(Some(how));
                }
            }
        }
        if hung_up {
            // The caller sends nothing after the order, so a readable socket means a disconnect.
            return Ok(None);
        }
    }
}

/// Kills the processes that the command left behind.
fn end_rest(main: Pid) {
    let own = getpid().to_string();
    // Without a private `/proc`, the PIDs listed there are the host's, so only the process group can be killed.
    if std::fs::read_link("/proc/self").is_ok_and(|link| link.as_os_str() == own.as_str()) {
        for _ in 0..TRIES {
            if stray::kill_descendants(&[]) {
                break;
            }
            std::thread::sleep(KILL_AGAIN_AFTER);
        }
    } else {
        let _none_left = kill(Pid::from_raw(-main.as_raw()), Signal::SIGKILL);
    }
}

/// Returns the error that the command's process reported, if it failed before or at the exec.
fn why_not_executed(order: &RunOrder, failure: &OwnedFd) -> Option<RunOutcome> {
    let mut message = [0; READ_BYTES];
    let count = nix::unistd::read(failure, &mut message).ok()?;
    let (errno, step) = message[..count].split_first_chunk::<4>()?;
    let errno = Errno::from_raw(i32::from_be_bytes(*errno));
    Some(not_executed(order, &String::from_utf8_lossy(step), errno))
}

fn not_executed(order: &RunOrder, step: &str, errno: Errno) -> RunOutcome {
    let program = order.argv.first().map_or("", String::as_str);
    let reason = match child::faulty_key(step) {
        Some(("command", fault)) => format!("{program}: {fault}"),
        Some((key, fault)) => format!("{key}: {fault}"),
        None if step == child::EXECUTE => format!("{program}: {}", errno.desc()),
        None => format!("{step}: {}", errno.desc()),
    };
    let status = if errno == Errno::ENOENT { NOT_FOUND } else { NOT_EXECUTABLE };
    RunOutcome::Failed { reason, status }
}

/// Receives the descriptors that are attached to the first byte.
fn receive_descriptors(caller: &UnixStream) -> io::Result<Vec<OwnedFd>> {
    let mut byte = [0];
    let mut space = [IoSliceMut::new(&mut byte)];
    let mut control = nix::cmsg_space!([RawFd; 3]);
    let flags = MsgFlags::MSG_CMSG_CLOEXEC;
    let message = recvmsg::<()>(caller.as_raw_fd(), &mut space, Some(&mut control), flags)?;
    let mut received = Vec::new();
    for part in message.cmsgs()? {
        if let ControlMessageOwned::ScmRights(fds) = part {
            received.extend(fds.into_iter().map(kernel::inherited));
        }
    }
    Ok(received)
}

fn receive_order(caller: &mut UnixStream) -> io::Result<RunOrder> {
    let mut decoder = FrameDecoder::new();
    let mut bytes = [0; READ_BYTES];
    loop {
        if let Some(order) = decoder.next().map_err(io::Error::other)? {
            return Ok(order);
        }
        match caller.read(&mut bytes)? {
            0 => return Err(io::ErrorKind::UnexpectedEof.into()),
            count => decoder.push(&bytes[..count]),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::{SOON_MS, as_init, as_root, ends_within, idle};

    #[test]
    fn process_group_of_a_command_is_killed_without_a_private_proc() {
        as_root(|| {
            as_init(|| {
                let main = idle(0);
                let other = idle(main.as_raw());
                end_rest(main);
                assert!(ends_within(other, SOON_MS));
            })
        });
    }

    #[test]
    fn the_program_is_not_blamed_for_another_step() {
        let order = RunOrder { argv: vec!["psql".into()], term: None };
        let reason = "enter the directory: Permission denied".to_owned();
        assert_eq!(
            not_executed(&order, child::ENTER_DIRECTORY, Errno::EACCES),
            RunOutcome::Failed { reason, status: 126 }
        );
    }
}
