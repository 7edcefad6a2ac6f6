//! `muster dev --netns`: its nodes can be cut off, and it leaves nothing behind, regardless of how it exits.

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Child;
use std::sync::{PoisonError, RwLock};
use std::time::Duration;

use libtest_mimic::Trial;
use muster_harness::binaries::Binaries;
use muster_harness::stamps::Stamps;
use muster_harness::tool::{self, Finished};
use muster_harness::{Ctl, HarnessError, Metronome, processes, wait};
use muster_test_support::PATIENCE;
use nix::sys::signal::Signal;
use nix::unistd::Pid;

use crate::expect::{check_captured, check_output};
use crate::postgres;
use crate::scene::failed_over_in_time;
use crate::stage::{Stage, TestResult};

/// The time limit for a cluster to start, including the failover of an example.
const UP_LIMIT: Duration = Duration::from_secs(120);
/// The time limit for a write to fail at an agent without a quorum. It is far below `musterctl`'s own 30 s.
const WRITE_LIMIT: Duration = Duration::from_secs(10);
/// The service that `muster dev` writes as an example.
const SERVICE: &str = "hello";
/// Phrases that the PostgreSQL example prints.
const EXAMPLE_OUTPUT: [&str; 5] = [
    "client:",
    "is the new primary",
    "has rejoined as a standby",
    ", 0 acknowledged rows lost",
    "target_session_attrs=read-write",
];

/// The next `muster dev` removes the leftovers of a killed one. A case that kills one takes this lock for writing, and the others
/// take it for reading.
static KILLED: RwLock<()> = RwLock::new(());

pub fn trials(stage: &Stage) -> Vec<Trial> {
    vec![
        stage.alone_serial("dev::a_node_is_cut_off_and_comes_back", cut_and_heal),
        stage.alone("dev::cut_is_rejected_in_loopback_mode", loopback),
        stage.alone("dev::next_run_cleans_up_after_a_killed_one", killed),
        stage.alone("dev::an_existing_cluster_is_resumed", earlier),
        postgres::support::stage(stage)
            .alone("dev::the_postgres_example_fails_over_and_stays_up", postgres_example),
        postgres::support::stage(stage)
            .alone("dev::the_postgres_example_runs_as_an_ordinary_user", unprivileged_example),
    ]
}

fn cut_and_heal() -> TestResult {
    let _no_kills = KILLED.read().unwrap_or_else(PoisonError::into_inner);
    let mut dev = Dev::start(&["--netns"])?;
    // The bridge and the links must not be in the host's network namespace.
    for name in ["sw0", "n1"] {
        if Path::new("/sys/class/net").join(name).exists() {
            return Err(HarnessError::broken(format!("the host has an interface {name}")));
        }
    }
    let example = dev.dir().join("hello.toml").display().to_string();
    dev.ctl(&["service", "apply", "-f", &example]).succeeds()?;
    let stamps = Stamps::new(dev.dir().join("stamps"));
    let old = stamps.running(SERVICE, PATIENCE)?;
    // Make the node the leader, which could otherwise wait indefinitely to commit a write once it is cut off.
    wait::try_until_with_backoff(PATIENCE, "the leadership transfer to be accepted", || {
        let finished = dev.ctl(&["raft", "transfer-leader", "--to", &old.node]).response()?;
        Ok(if finished.status == 0 { Ok(()) } else { Err(finished.text()) })
    })?;

    check_output(&dev.cable("cut", "n9")?, 105, &["n9", "n1, n2, n3"])?;
    check_output(&dev.cable("cut", &old.node)?, 0, &["is cut off", "musterctl", "events", "dev heal"])?;
    let (metronome, fault) = (Metronome::start(), wait::Moment::now());
    check_output(&dev.cable("cut", &old.node)?, 0, &["already"])?;
    let (new, _gap) = stamps.next_run(SERVICE, &old, PATIENCE)?;
    let label = format!("{} cut off: {SERVICE} runs on {}", old.node, new.node);
    failed_over_in_time(&metronome, &label, &new, fault)?;
    // The request may use any agent, because the first one in the context may be cut off.
    dev.until_node(&old.node, "lost")?;
    let asked = wait::Moment::now();
    dev.ctl_at(&old.node, &["node", "cordon", "n2"]).once().exits(106, &["no quorum"])?;
    if asked.elapsed() > WRITE_LIMIT {
        return Err(HarnessError::broken("a leader that was cut off let its caller wait"));
    }
    check_output(&dev.cable("heal", &old.node)?, 0, &["connected again"])?;
    check_output(&dev.cable("heal", &old.node)?, 0, &["nothing was changed"])?;
    dev.until_node(&old.node, "alive")?;
    stamps.check_no_overlap(SERVICE)?;
    stamps.untouched(SERVICE, &new)?;

    dev.end(Signal::SIGINT)?;
    dev.nothing_is_left()?;
    check_output(&dev.cable("cut", "n1")?, 105, &["no development cluster", "muster dev --netns"])
}

fn killed() -> TestResult {
    let _alone = KILLED.write().unwrap_or_else(PoisonError::into_inner);
    let mut first = Dev::start(&["--netns", "--nodes", "1"])?;
    let example = first.dir().join("hello.toml").display().to_string();
    first.ctl(&["service", "apply", "-f", &example]).succeeds()?;
    Stamps::new(first.dir().join("stamps")).running(SERVICE, PATIENCE)?;
    processes::signal(first.pid, Signal::SIGKILL);
    first.ended()?;
    if first.processes()?.is_empty() || first.namespaces().is_empty() {
        return Err(HarnessError::broken(
            "a killed 'muster dev' left nothing behind: the case shows nothing",
        ));
    }
    let mut second = Dev::start(&["--netns", "--nodes", "1"])?;
    first.nothing_is_left()?;
    second.end(Signal::SIGTERM)?;
    second.nothing_is_left()
}

fn loopback() -> TestResult {
    let _no_kills = KILLED.read().unwrap_or_else(PoisonError::into_inner);
    let mut dev = Dev::start(&["--nodes", "1"])?;
    check_output(&dev.cable("cut", "n1")?, 107, &["loopback", "muster dev --netns"])?;
    dev.end(Signal::SIGINT)?;
    dev.nothing_is_left()
}

/// An earlier cluster is resumed, even if its `muster dev` was killed, its agents are still running, and more nodes are
/// requested.
fn earlier() -> TestResult {
    let _alone = KILLED.write().unwrap_or_else(PoisonError::into_inner);
    let mut dev = Dev::start(&["--nodes", "1"])?;
    let example = dev.dir().join("hello.toml").display().to_string();
    dev.ctl(&["service", "apply", "-f", &example]).succeeds()?;
    processes::signal(dev.pid, Signal::SIGKILL);
    dev.ended()?;
    dev.launch(&["--nodes", "2"])?;
    dev.ctl(&["service", "show", SERVICE]).prints(&[SERVICE])?;
    dev.until_node("n2", "alive")?;
    let muster = dev.binaries.muster.display().to_string();
    let dir = dev.dir().display().to_string();
    check_output(&tool::run(&muster, &["dev", "--dir", &dir])?, 107, &["another 'muster dev' is running"])?;
    dev.end(Signal::SIGINT)?;
    dev.nothing_is_left()?;
    check_output(&tool::run(&muster, &["dev", "--dir", &dir, "--tour"])?, 107, &["cluster of an earlier run"])
}

/// The printed connection string must reach the primary, also after a switchover.
fn postgres_example() -> TestResult {
    let _no_kills = KILLED.read().unwrap_or_else(PoisonError::into_inner);
    let mut dev = Dev::start(&["--example", "postgres", "--netns"])?;
    let log =
        std::fs::read_to_string(dev.parent.path().join("log")).map_err(HarnessError::io("the output"))?;
    check_captured("muster dev --example postgres", 0, &log, 0, &EXAMPLE_OUTPUT)?;
    let connection = log.lines().map(str::trim).find(|line| line.starts_with("host=")).unwrap_or_default();
    dev.ctl(&["--yes", "service", "switchover", "db"]).succeeds()?;
    let (clients, psql) = (format!("muster-dev-{}-net", dev.pid), postgres::support::bin().join("psql"));
    let inserted =
        tool::run_inside(&clients, &psql, &["-Xw", connection, "-c", "INSERT INTO demo VALUES (0)"])?;
    check_output(&inserted, 0, &["INSERT 0 1"])?;
    dev.end(Signal::SIGINT)?;
    dev.nothing_is_left()
}

/// On loopback, with `--tour`.
fn unprivileged_example() -> TestResult {
    let parent = tempfile::Builder::new().prefix("muster-test-dev-").tempdir();
    let parent = parent.map_err(HarnessError::io("a directory"))?;
    postgres::support::create_owned(parent.path())?;
    let dir = parent.path().join("dev");
    let (muster, path) = (Binaries::find()?.muster.display().to_string(), dir.display().to_string());
    let run = |args: &[&str]| {
        // Other cases start clusters on the host's loopback interface at the same moment, and choose the same ports.
        let own_network = ["--net", "sh", "-c", "ip link set lo up && exec \"$@\"", "sh"];
        let user = ["setpriv", "--reuid", "postgres", "--regid", "postgres", "--clear-groups"];
        let dev = [muster.as_str(), "dev", "--example", "postgres", "--dir", &path];
        tool::run("unshare", &[&own_network[..], &user, &dev, args].concat())
    };
    check_output(&run(&["--nodes", "2"])?, 107, &["needs 3 nodes", "--nodes"])?;
    check_output(&run(&["--tour"])?, 0, &EXAMPLE_OUTPUT)?;
    let left: Vec<_> =
        std::fs::read_dir(&dir).map_err(HarnessError::io("the directory"))?.flatten().collect();
    postgres::support::ensure(left.is_empty(), format!("left behind: {left:?}"))
}

/// A running `muster dev`.
struct Dev {
    child: Child,
    pid: Pid,
    binaries: Binaries,
    /// The parent of its `--dir`.
    parent: tempfile::TempDir,
}

impl Dev {
    /// Starts it, and waits until it prints its usage hints.
    fn start(args: &[&str]) -> Result<Self, HarnessError> {
        let binaries = Binaries::find()?;
        let parent = tempfile::Builder::new().prefix("muster-test-dev-").tempdir();
        let parent = parent.map_err(HarnessError::io("a directory"))?;
        std::fs::set_permissions(parent.path(), std::fs::Permissions::from_mode(0o755))
            .map_err(HarnessError::io("opening the directory to the users of tasks"))?;
        let (child, pid) = spawn(&binaries, parent.path(), args)?;
        let mut dev = Self { child, pid, binaries, parent };
        dev.until_up()?;
        Ok(dev)
    }

    /// Starts another one with the same directory.
    fn launch(&mut self, args: &[&str]) -> Result<(), HarnessError> {
        let log = self.parent.path().join("log");
        std::fs::remove_file(log).map_err(HarnessError::io("what the one before said"))?;
        (self.child, self.pid) = spawn(&self.binaries, self.parent.path(), args)?;
        self.until_up()
    }

    fn until_up(&mut self) -> Result<(), HarnessError> {
        wait::try_until(UP_LIMIT, "'muster dev' to be up", || {
            let log = std::fs::read_to_string(self.parent.path().join("log")).unwrap_or_default();
            match self.child.try_wait() {
                Ok(None) if log.contains("Press Ctrl-C to stop the cluster") => Ok(Ok(())),
                Ok(None) => Ok(Err(log)),
                _ => Err(HarnessError::broken(format!("'muster dev' has exited:\n{log}"))),
            }
        })
    }

    fn dir(&self) -> PathBuf {
        self.parent.path().join("dev")
    }

    /// A `musterctl` command on the host itself, with the generated context.
    fn ctl(&self, args: &[&str]) -> Ctl<'_> {
        self.ctl_with("--context", &self.dir().join("context.toml"), args)
    }

    /// A `musterctl` command through the socket of one agent.
    fn ctl_at(&self, node: &str, args: &[&str]) -> Ctl<'_> {
        self.ctl_with("--endpoint", &self.dir().join(node).join("run/api.sock"), args)
    }

    fn ctl_with(&self, option: &str, path: &Path, args: &[&str]) -> Ctl<'_> {
        let (program, path) = (self.binaries.musterctl.display().to_string(), path.display().to_string());
        Ctl::new(&[&[option, path.as_str()], args].concat(), move |line| tool::run(&program, line))
    }

    fn cable(&self, act: &str, node: &str) -> Result<Finished, HarnessError> {
        let dir = self.dir().display().to_string();
        tool::run(&self.binaries.muster.display().to_string(), &["dev", act, node, "--dir", &dir])
    }

    fn until_node(&self, node: &str, state: &str) -> Result<(), HarnessError> {
        let state = format!("\"state\": \"{state}\"");
        self.ctl(&["node", "show", node, "-o", "json"]).eventually_prints(&[&state])
    }

    fn end(&mut self, how: Signal) -> Result<(), HarnessError> {
        processes::signal(self.pid, how);
        let status = self.ended()?;
        if status == 0 { Ok(()) } else { Err(HarnessError::broken(format!("it ended with {status}"))) }
    }

    fn ended(&mut self) -> Result<i32, HarnessError> {
        wait::until(PATIENCE, "'muster dev' to end", || match self.child.try_wait() {
            Ok(Some(status)) => Ok(status.code().unwrap_or(-1)),
            other => Err(format!("{other:?}")),
        })
    }

    /// Its agents, guards and tasks, identified by the directory in their command lines.
    fn processes(&self) -> Result<Vec<String>, HarnessError> {
        let dir = self.dir().display().to_string();
        let entries = std::fs::read_dir("/proc").map_err(HarnessError::io("/proc"))?;
        let pids = entries.flatten().filter_map(|entry| entry.file_name().to_str()?.parse().ok());
        let own = pids.map(Pid::from_raw).filter(|pid| {
            processes::is_alive(*pid) && processes::arguments(*pid).any(|word| word.contains(&dir))
        });
        Ok(own.map(processes::describe).collect())
    }

    fn namespaces(&self) -> Vec<String> {
        let entries = std::fs::read_dir("/run/netns").into_iter().flatten().flatten();
        let names = entries.filter_map(|entry| entry.file_name().into_string().ok());
        names.filter(|name| name.starts_with(&format!("muster-dev-{}-", self.pid))).collect()
    }

    fn nothing_is_left(&self) -> TestResult {
        let entry = PathBuf::from(format!("/run/muster-dev/{}.json", self.pid));
        let mut left = self.processes()?;
        left.extend(self.namespaces());
        left.extend(entry.exists().then(|| entry.display().to_string()));
        if left.is_empty() { Ok(()) } else { Err(HarnessError::broken(format!("left behind: {left:?}"))) }
    }
}

fn spawn(binaries: &Binaries, parent: &Path, args: &[&str]) -> Result<(Child, Pid), HarnessError> {
    let dir = parent.join("dev").display().to_string();
    let mut line = vec!["dev", "--dir", &dir];
    line.extend_from_slice(args);
    let child = tool::spawn(&binaries.muster, &line, &parent.join("log"))?;
    let pid = Pid::from_raw(i32::try_from(child.id()).unwrap_or_default());
    Ok((child, pid))
}

impl Drop for Dev {
    fn drop(&mut self) {
        if matches!(self.child.try_wait(), Ok(None)) {
            // The case has failed. If this one does not exit cleanly, the next 'muster dev' removes its leftovers.
            processes::signal(self.pid, Signal::SIGTERM);
            if let Err(error) = self.ended() {
                eprintln!("cleaning up: {error}");
            }
        }
    }
}
