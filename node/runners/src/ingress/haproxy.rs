//! One HAProxy process: its check, start, statistics and stop.

use std::collections::BTreeMap;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use muster_base::subprocess::{self, Keep, Leftovers};
use nix::sys::signal::{Signal, kill, killpg};
use nix::unistd::Pid;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::UnixStream;
use tokio::process::{Child, ChildStderr, Command};
use tokio::time::{sleep, timeout};

use super::directory::Directory;
use super::log;
use super::protocol::{MAIN_FILE, STATS_SOCKET};

/// The free memory that glibc keeps in each heap. HAProxy frees its large buffers after most requests, and returning them to the
/// kernel each time would take almost half of its CPU time.
const KEPT_HEAP_BYTES: u32 = 16 << 20;
/// The time limit of a check or a start. Loading the largest number of certificates takes about a tenth of it.
const LOAD_TIME: Duration = Duration::from_secs(120);
/// The interval at which a starting process is asked whether it serves.
const START_POLL_INTERVAL: Duration = Duration::from_millis(10);
const STATS_TIMEOUT: Duration = Duration::from_secs(2);
/// Holds the statistics of the largest number of backends several times.
const MAX_STATS_BYTES: u64 = 8 << 20;
/// The oldest branch with which Muster is tested. An older one is used if it accepts the configuration.
const OLDEST_BRANCH: (u32, u32) = (2, 6);
/// Parts of the messages of a normal reload or drain. Some are repeated for each backend.
const ROUTINE_MESSAGES: [&str; 7] = [
    "[NOTICE]",
    " stopped (cumulated",
    "Exiting Master",
    "with code 0",
    "All workers exited",
    "is going DOWN for maintenance",
    "(leaving forced maintenance)",
];
const RESPONSE_COLUMNS: [&str; 5] = ["hrsp_1xx", "hrsp_2xx", "hrsp_3xx", "hrsp_4xx", "hrsp_5xx"];

/// The installed executable. It compares unequal after a package upgrade.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Program {
    path: PathBuf,
    file: (u64, i64),
}

impl Program {
    pub fn find(name: &str) -> Option<Self> {
        // Joining an absolute path replaces the directory.
        std::env::split_paths(&std::env::var_os("PATH")?).find_map(|directory| {
            let path = directory.join(name);
            let found = path.metadata().ok().filter(std::fs::Metadata::is_file)?;
            Some(Self { path, file: (found.ino(), found.mtime()) })
        })
    }

    #[expect(clippy::disallowed_methods, reason = "HAProxy runs inside this task of the guard")]
    fn command(&self, directory: &Directory, environment: &BTreeMap<String, String>) -> Command {
        let mut command = Command::new(&self.path);
        command.args(["-f", MAIN_FILE]).current_dir(directory.path()).env_clear().envs(environment);
        command.env("MALLOC_TRIM_THRESHOLD_", KEPT_HEAP_BYTES.to_string());
        command.stdin(Stdio::null()).kill_on_drop(true);
        command
    }

    /// Runs `haproxy -c`. Returns its output if it rejects the files.
    pub async fn check(
        &self,
        directory: &Directory,
        environment: &BTreeMap<String, String>,
    ) -> io::Result<Option<String>> {
        let mut command = self.command(directory, environment);
        let check =
            subprocess::Process::spawn(command.arg("-c").stdout(Stdio::null()).stderr(Stdio::piped()))?;
        let output = check.finish(&[], Keep::First(usize::MAX), Leftovers::Await, sleep(LOAD_TIME)).await?;
        let status = output.status.ok_or(io::ErrorKind::TimedOut)?;
        Ok((!status.success()).then(|| String::from_utf8_lossy(&output.stderr).into_owned()))
    }

    /// Starts a process, and returns once it accepts connections.
    pub async fn start(
        &self,
        directory: Directory,
        environment: &BTreeMap<String, String>,
    ) -> io::Result<Process> {
        // Only a forked worker stops polling the inherited sockets when it retires, so a master is needed.
        let mut command = self.command(&directory, environment);
        let mut child = command.args(["-W", "-db"]).process_group(0).stderr(Stdio::piped()).spawn()?;
        if let Some(stderr) = child.stderr.take() {
            tokio::spawn(log_messages(stderr));
        }
        let mut process = Process { master: Master(child), directory };
        let starting = async {
            while process.responses().await.is_err() {
                if let Some(status) = process.master.0.try_wait()? {
                    return Err(io::Error::other(format!("it has exited ({status})")));
                }
                sleep(START_POLL_INTERVAL).await;
            }
            Ok(())
        };
        timeout(LOAD_TIME, starting).await??;
        process.directory.remove_keys();
        Ok(process)
    }
}

/// Returns the first error in the output of a check, without the process ID that precedes it.
pub(super) fn first_alert(output: &str) -> &str {
    let line = output.lines().find(|line| line.starts_with("[ALERT]")).or(output.lines().next());
    line.map_or("no message", |line| line.split_once(") : ").map_or(line, |(_, message)| message))
}

/// Returns the version in the output of a failed check, if it is older than [`OLDEST_BRANCH`].
pub(super) fn outdated_version(output: &str) -> Option<&str> {
    let version = output.split_once("haproxy version is ")?.1.split_whitespace().next()?;
    let mut numbers = version.split(['.', '-']).map(|number| number.parse::<u32>().ok());
    let branch = (numbers.next()??, numbers.next()??);
    (branch < OLDEST_BRANCH).then_some(version)
}

/// Sends a line to the runtime API on this socket, and returns the reply.
pub(super) async fn ask(socket: &Path, line: &str) -> io::Result<String> {
    let exchange = async {
        let mut stream = UnixStream::connect(socket).await?;
        stream.write_all(format!("{line}\n").as_bytes()).await?;
        let mut text = String::new();
        stream.take(MAX_STATS_BYTES).read_to_string(&mut text).await?;
        Ok::<_, io::Error>(text)
    };
    timeout(STATS_TIMEOUT, exchange).await?
}

/// A process that accepts connections. Dropping it kills it.
pub(super) struct Process {
    pub master: Master,
    directory: Directory,
}

impl Process {
    /// Reads the response counters of the backends. A reply also shows that the process works.
    pub async fn responses(&self) -> io::Result<BTreeMap<String, [u64; 5]>> {
        // The type 2 selects backends.
        let text = ask(&self.socket(), "show stat -1 2 -1").await?;
        parse_responses(&text).ok_or_else(|| io::Error::other("its statistics have an unknown format"))
    }

    /// Returns the socket of its runtime API. No other process has the same path.
    pub fn socket(&self) -> PathBuf {
        self.directory.path().join(STATS_SOCKET)
    }

    /// Makes the process stop accepting, and removes its files.
    pub fn retire(self) -> Master {
        self.master.stop_softly();
        self.master
    }
}

/// HAProxy's master, which exits with its one worker. Dropping it kills both.
pub(super) struct Master(pub Child);

impl Master {
    fn pid(&self) -> Option<Pid> {
        subprocess::pid_of(&self.0)
    }

    /// Makes the worker exit after its last connection. It can be repeated.
    pub fn stop_softly(&self) {
        if let Some(pid) = self.pid() {
            kill(pid, Signal::SIGUSR1).ok();
        }
    }
}

impl Drop for Master {
    fn drop(&mut self) {
        if let Some(pid) = self.pid() {
            killpg(pid, Signal::SIGKILL).ok();
        }
    }
}

/// Copies HAProxy's messages to the log, except those of every start and stop.
async fn log_messages(stderr: ChildStderr) {
    let mut lines = BufReader::new(stderr).split(b'\n');
    while let Ok(Some(line)) = lines.next_segment().await {
        let line = String::from_utf8_lossy(&line);
        if !ROUTINE_MESSAGES.iter().any(|routine| line.contains(routine)) {
            log(format_args!("{line}"));
        }
    }
}

fn parse_responses(csv: &str) -> Option<BTreeMap<String, [u64; 5]>> {
    let mut lines = csv.lines();
    let header: Vec<&str> = lines.next()?.strip_prefix("# ")?.split(',').collect();
    let columns = RESPONSE_COLUMNS.map(|name| header.iter().position(|column| *column == name));
    let row = |line: &str| {
        let fields: Vec<&str> = line.split(',').collect();
        let counts = columns.map(|column| column.and_then(|at| fields.get(at)?.parse().ok()).unwrap_or(0));
        (fields[0].to_owned(), counts)
    };
    Some(lines.filter(|line| !line.is_empty()).map(row).collect())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::ingress::directory::certificate_in;

    #[test]
    fn counters_are_found_by_the_names_of_their_columns() {
        let csv = "# pxname,svname,hrsp_5xx,hrsp_2xx,\nweb:http,BACKEND,1,20,\n\n";
        assert_eq!(parse_responses(csv), Some([("web:http".to_owned(), [0, 20, 0, 0, 1])].into()));
        assert_eq!(parse_responses(""), None);
    }

    #[test]
    fn an_alert_loses_its_process_id_and_names_its_certificate() {
        let output = "[NOTICE]   (71) : haproxy version is 2.6\n[ALERT]    (71) : config : cannot load 'keys/12.pem'.\n";
        assert_eq!(first_alert(output), "config : cannot load 'keys/12.pem'.");
        assert_eq!([certificate_in(output), certificate_in("keys/x.pem")], [Some(12), None]);
    }

    #[test]
    fn only_an_old_branch_is_blamed_for_a_rejection() {
        let output =
            |version: &str| format!("[NOTICE] 364/022051 (13) : haproxy version is {version}\n[ALERT]");
        assert_eq!(outdated_version(&output("2.2.9-2+deb11u6")), Some("2.2.9-2+deb11u6"));
        for version in ["2.6.12-1+deb12u4", "2.10.1", "3.0-dev1", "x"] {
            assert_eq!(outdated_version(&output(version)), None);
        }
    }

    proptest! {
        #[test]
        fn any_output_is_parsed(text in "(# |hrsp_2xx|keys/|\\.pem|\\[ALERT\\]|\\) : |[,\n9é]){0,40}") {
            prop_assert_eq!(parse_responses(&text).is_some(), text.starts_with("# "));
            prop_assert!(!first_alert(&text).contains('\n'));
            prop_assert!(certificate_in(&text).is_none() || text.contains("9.pem"));
        }
    }
}
