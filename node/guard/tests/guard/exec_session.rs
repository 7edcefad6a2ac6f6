//! Exec sessions: commands that operators run inside tasks. The test acts as the agent.

use std::fs::File;
use std::io::{IoSlice, Read, Write};
use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;

use libtest_mimic::{Failed, Trial};
use muster_guard::protocol::codec::{FrameDecoder, encode_frame};
use muster_guard::protocol::{
    Binding, Call, ExitHow, LeasePhase, Request, RunOrder, RunOutcome, TaskCall, TaskSpec,
};
use muster_test_support::{PATIENCE, safety_violation};
use nix::sys::signal::Signal;
use nix::sys::socket::{ControlMessage, MsgFlags, sendmsg};
use rustix::pty::{OpenptFlags, grantpt, ioctl_tiocgptpeer, openpt, unlockpt};

use crate::ending::MS;
use crate::harness::{
    Host, TTL_MS, TestResult, boottime_ns, descendants, eventually, last_stamp_ns, shell, signal, slot,
    task_name, trial,
};

pub fn trials() -> Vec<Trial> {
    vec![
        trial("a_command_has_the_tasks_environment", false, a_command_has_the_tasks_environment),
        trial("a_command_runs_as_the_tasks_user", true, a_command_runs_as_the_tasks_user),
        trial(
            "a_terminal_belongs_to_the_command_and_its_user",
            true,
            a_terminal_belongs_to_the_command_and_its_user,
        ),
        trial("missing_command_is_reported", false, missing_command_is_reported),
        trial("a_command_ends_with_all_that_it_started", false, a_command_ends_with_all_that_it_started),
        trial("a_command_ends_when_its_caller_leaves", false, a_command_ends_when_its_caller_leaves),
        trial("sixteen_commands_run_beside_a_task", false, sixteen_commands_run_beside_a_task),
        trial("a_command_ends_with_the_lease", false, || ends_with_the_lease(Host::start()?, false)),
        trial("a_frozen_guard_does_not_save_a_command", false, || ends_with_the_lease(Host::start()?, true)),
        trial("without_namespaces_a_command_ends_with_the_lease_too", true, || {
            Host::start_without_namespaces()?.map_or(Ok(()), |host| ends_with_the_lease(host, false))
        }),
    ]
}

/// A running command.
struct ExecSession {
    stdin: Option<File>,
    stdout: File,
    stderr: File,
    socket: UnixStream,
}

impl ExecSession {
    fn run(host: &mut Host, argv: &[&str]) -> Result<Self, Failed> {
        let mut socket = call(host)?;
        let [stdin, stdout, stderr] = [nix::unistd::pipe()?, nix::unistd::pipe()?, nix::unistd::pipe()?];
        let theirs: [&OwnedFd; 3] = [&stdin.0, &stdout.1, &stderr.1];
        send(&socket, &theirs.map(AsRawFd::as_raw_fd))?;
        socket.write_all(&order(argv, None)?)?;
        let (stdin, stdout, stderr) = (Some(stdin.1.into()), stdout.0.into(), stderr.0.into());
        Ok(Self { stdin, stdout, stderr, socket })
    }

    fn shell(host: &mut Host, script: &str) -> Result<Self, Failed> {
        Self::run(host, &["/bin/sh", "-c", script])
    }

    /// Returns the command's complete stdout and stderr, and its outcome.
    fn finish(mut self) -> Result<(String, String, RunOutcome), Failed> {
        let (mut stdout, mut stderr) = (String::new(), String::new());
        self.stdin = None;
        self.stdout.read_to_string(&mut stdout)?;
        self.stderr.read_to_string(&mut stderr)?;
        Ok((stdout, stderr, outcome(&mut self.socket)?))
    }
}

/// The watcher's end of a call.
fn call(host: &mut Host) -> Result<UnixStream, Failed> {
    let path = host.path("beside.sock");
    std::fs::remove_file(&path).ok();
    let listener = UnixListener::bind(&path)?;
    let call = Call::Run { socket: path.display().to_string() };
    host.call(Request::Call(TaskCall { slot: slot("db"), task: task_name(), call }))?;
    let (socket, _) = listener.accept()?;
    socket.set_read_timeout(Some(PATIENCE))?;
    Ok(socket)
}

fn send(socket: &UnixStream, fds: &[RawFd]) -> TestResult {
    let control = [ControlMessage::ScmRights(fds)];
    sendmsg::<()>(socket.as_raw_fd(), &[IoSlice::new(&[0])], &control, MsgFlags::empty(), None)?;
    Ok(())
}

fn order(argv: &[&str], term: Option<&str>) -> Result<Vec<u8>, Failed> {
    let argv = argv.iter().map(|word| (*word).to_owned()).collect();
    Ok(encode_frame(&RunOrder { argv, term: term.map(str::to_owned) })?)
}

fn outcome(socket: &mut UnixStream) -> Result<RunOutcome, Failed> {
    let mut decoder = FrameDecoder::new();
    let mut bytes = [0; 4096];
    loop {
        if let Some(outcome) = decoder.next()? {
            return Ok(outcome);
        }
        match socket.read(&mut bytes)? {
            0 => return Err("it hung up without a word".into()),
            count => decoder.push(&bytes[..count]),
        }
    }
}

/// A host on which the task `db` runs.
fn with_task(spec: TaskSpec) -> Result<Host, Failed> {
    let mut host = Host::start()?;
    let order = host.order("db", 5, Binding::Free, spec);
    host.start_task(order)?;
    Ok(host)
}

fn a_command_has_the_tasks_environment() -> TestResult {
    let spec = TaskSpec {
        env: [("A".to_owned(), "b c".into())].into(),
        directory: Some("/usr".to_owned()),
        ..shell("exec sleep 1000")
    };
    let mut host = with_task(spec)?;
    let script = "echo $A; pwd; cat /proc/1/comm; read line; echo \"$line\" >&2; exit 7";
    let mut session = ExecSession::shell(&mut host, script)?;
    session.stdin.as_mut().ok_or("no input")?.write_all(b"a line\n")?;
    let (stdout, stderr, outcome) = session.finish()?;
    assert_eq!((stdout.as_str(), stderr.as_str()), ("b c\n/usr\nmuster-init\n", "a line\n"));
    assert_eq!(outcome, RunOutcome::Ended(ExitHow::Code(7)));
    Ok(())
}

fn a_command_runs_as_the_tasks_user() -> TestResult {
    let spec = TaskSpec { user: Some("nobody".to_owned()), ..shell("exec sleep 1000") };
    let mut host = with_task(spec)?;
    let (stdout, _, outcome) = ExecSession::shell(&mut host, "id -un")?.finish()?;
    assert_eq!((stdout.as_str(), outcome), ("nobody\n", RunOutcome::Ended(ExitHow::Code(0))));
    Ok(())
}

/// The terminal has a name inside the task, and its keys send signals.
fn a_terminal_belongs_to_the_command_and_its_user() -> TestResult {
    let spec = TaskSpec { user: Some("nobody".to_owned()), ..shell("exec sleep 1000") };
    let mut host = with_task(spec)?;
    let flags = OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC;
    let screen = openpt(flags)?;
    grantpt(&screen)?;
    unlockpt(&screen)?;
    let its_end = ioctl_tiocgptpeer(&screen, flags)?;
    let mut socket = call(&mut host)?;
    send(&socket, &[its_end.as_raw_fd()])?;
    drop(its_end);
    socket.read_exact(&mut [0])?;
    let script = "stty -echo; stat -c %U \"$(tty)\"; echo $TERM > /dev/tty; exec sleep 1000";
    socket.write_all(&order(&["/bin/sh", "-c", script], Some("screen"))?)?;
    let (mut screen, mut shown, mut bytes) = (File::from(screen), String::new(), [0; 100]);
    while !shown.ends_with("screen\r\n") {
        let count = screen.read(&mut bytes)?;
        shown.push_str(std::str::from_utf8(&bytes[..count])?);
    }
    assert_eq!(shown, "nobody\r\nscreen\r\n");
    screen.write_all(&[3])?;
    assert_eq!(outcome(&mut socket)?, RunOutcome::Ended(ExitHow::Signal(Signal::SIGINT as i32)));
    Ok(())
}

fn missing_command_is_reported() -> TestResult {
    let mut host = with_task(shell("exec sleep 1000"))?;
    for (command, expected) in [("no-such-command", 127), ("/etc/passwd", 126)] {
        let (_, _, outcome) = ExecSession::run(&mut host, &[command])?.finish()?;
        let RunOutcome::Failed { reason, status } = outcome else { return Err("it was executed".into()) };
        assert!(status == expected && reason.starts_with(command), "{status} {reason}");
    }
    Ok(())
}

/// Stamps in the background, outside the command's session.
fn daemon(host: &Host, file: &str) -> String {
    let exe = std::env::current_exe().expect("the binary has a path");
    format!("setsid {} stamp {} &", exe.display(), host.path(file).display())
}

/// Waits until no process stamps any more, and returns the last stamp.
fn last_of_all_ns(path: &Path) -> Result<u64, Failed> {
    eventually("there are no stamps any more", || {
        last_stamp_ns(path).filter(|last_ns| boottime_ns().saturating_sub(*last_ns) > 200 * MS)
    })
    .map_err(|_| safety_violation("a process of the command is still running").into())
}

fn a_command_ends_with_all_that_it_started() -> TestResult {
    let mut host = with_task(shell("exec sleep 1000"))?;
    let file = host.path("stamps");
    let script =
        format!("{} while ! test -s {}; do sleep 0.01; done", daemon(&host, "stamps"), file.display());
    let (_, _, outcome) = ExecSession::shell(&mut host, &script)?.finish()?;
    let requested_ns = boottime_ns();
    assert_eq!(outcome, RunOutcome::Ended(ExitHow::Code(0)));
    let violation = safety_violation("a process of the command ran after its exit was reported");
    assert!(last_of_all_ns(&file)? <= requested_ns, "{violation}");
    Ok(())
}

fn a_command_ends_when_its_caller_leaves() -> TestResult {
    let mut host = with_task(shell("exec sleep 1000"))?;
    let script = format!("{} exec sleep 1000", daemon(&host, "stamps"));
    let session = ExecSession::shell(&mut host, &script)?;
    let file = host.path("stamps");
    eventually("it stamps", || last_stamp_ns(&file))?;
    drop(session);
    last_of_all_ns(&file)?;
    eventually("nobody watches over it", || descendants(host.pid(), "muster-exec").is_empty().then_some(()))
}

/// The command is killed like the task (LEASES.md R4), including processes that have left its session.
fn ends_with_the_lease(mut host: Host, frozen: bool) -> TestResult {
    host.open_session()?;
    host.start_stamping("db", "stamp")?;
    let script = format!("{} exec sleep 1000", daemon(&host, "beside"));
    let _beside = ExecSession::shell(&mut host, &script)?;
    let file = host.path("beside");
    eventually("it stamps", || last_stamp_ns(&file))?;
    if frozen {
        signal(host.pid(), Signal::SIGSTOP);
    } else {
        host.voter.acks.store(false, std::sync::atomic::Ordering::Relaxed);
    }
    let deadline_ns = boottime_ns() + u64::from(TTL_MS) * MS;
    let late_ns = last_of_all_ns(&file)?.saturating_sub(deadline_ns);
    if frozen {
        signal(host.pid(), Signal::SIGCONT);
    }
    if late_ns > 0 {
        return Err(safety_violation(format!("it ran {late_ns} ns longer than the lease")).into());
    }
    host.wait_for_phase(LeasePhase::Lapsed)
}

fn sixteen_commands_run_beside_a_task() -> TestResult {
    let mut host = with_task(shell("exec sleep 1000"))?;
    let mut all = (0..17).map(|_| ExecSession::run(&mut host, &["cat"])).collect::<Result<Vec<_>, _>>()?;
    assert!(matches!(outcome(&mut all[16].socket)?, RunOutcome::Failed { status: 126, .. }));
    assert_eq!(all.remove(15).finish()?.2, RunOutcome::Ended(ExitHow::Code(0)));
    Ok(())
}
