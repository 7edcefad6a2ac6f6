//! Power failure tests. A complete Raft node writes to ext4 on a loop device. It is repeatedly stopped mid-write and
//! the device's backing file is copied; the copy must contain every acknowledged write.
//!
//! A volatile cache in the disk itself is not modelled. The test needs root, and runs in its own mount namespace so
//! that it leaves nothing behind.

#![allow(
    clippy::unwrap_used,
    clippy::cast_possible_truncation,
    clippy::disallowed_methods,
    clippy::explicit_write,
    reason = "a test that fails should panic where it fails"
)]

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitCode, Stdio, Termination};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use muster_cluster::raft::{
    FatalApply, Frozen, Group, MembershipView, Options, Peer, Position, RaftHandle, RecordReader,
    RecordWriter, Replica, Reply, SnapshotError, VoterGate,
};
use muster_core::time::Timing;
use muster_test_support::wait::wait_for;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

const DIRECTORY: &str = "MUSTER_TEST_POWER_CUT";
const CUTS: u64 = 12;
const WRITERS: u64 = 16;
/// Enough to begin new log files and to purge old ones within the test.
const COMMAND_BYTES: usize = 3_000;
const SNAPSHOT_EVERY: u64 = 1_500;
/// Sparse; larger than the headroom below which no snapshots are written.
const IMAGE_BYTES: u64 = 800 << 20;
/// The driver's exit status if the machine cannot run the test.
const CANNOT: u8 = 77;

/// Counts the commands of each writer, which must come without a gap.
#[derive(Default)]
struct Counters {
    counts: BTreeMap<u64, u64>,
    published: Arc<Mutex<BTreeMap<u64, u64>>>,
}

impl Replica for Counters {
    fn apply(&mut self, _: Position, payload: Bytes) -> Result<Option<Reply>, FatalApply> {
        let number = |at: usize| u64::from_be_bytes(payload[at..at + 8].try_into().unwrap());
        let (writer, count) = (number(0), number(8));
        let last = self.counts.insert(writer, count).unwrap_or(0);
        assert_eq!(last + 1, count, "a command of writer {writer} is missing or applied twice");
        Ok(None)
    }
    fn apply_membership(&mut self, _: &MembershipView) {}
    fn apply_blank(&mut self, _: Position) {}
    fn publish(&mut self) {
        self.counts.clone_into(&mut self.published.lock().unwrap());
    }
    fn freeze(&self) -> Box<dyn Frozen> {
        Box::new(FrozenCounters(self.counts.clone()))
    }
    fn install(
        &mut self,
        _: Position,
        _: &MembershipView,
        records: &mut RecordReader,
    ) -> Result<(), SnapshotError> {
        self.counts.clear();
        while let Some(record) = records.next()? {
            let number = |at: usize| u64::from_be_bytes(record[at..at + 8].try_into().unwrap());
            self.counts.insert(number(0), number(8));
        }
        self.publish();
        Ok(())
    }
}

struct FrozenCounters(BTreeMap<u64, u64>);

impl Frozen for FrozenCounters {
    fn write(self: Box<Self>, records: &mut RecordWriter) -> Result<(), SnapshotError> {
        self.0.iter().try_for_each(|(writer, count)| records.record(&pair(*writer, *count)))
    }
}

struct NoGate;

impl VoterGate for NoGate {
    fn appended_membership(&self, _: u64) {}
    fn truncated(&self, _: Option<u64>) {}
}

fn pair(writer: u64, count: u64) -> Vec<u8> {
    [writer.to_be_bytes(), count.to_be_bytes()].concat()
}

/// Reaches peers without encryption. Exists in tests alone.
struct PlainDial;

impl muster_auth::dial::Dial for PlainDial {
    fn dial(
        &self,
        settings: &tonic::transport::Endpoint,
        _address: &str,
        _expected: muster_tls::Expected,
    ) -> tonic::transport::Channel {
        settings.connect_lazy()
    }
}

/// Starts the node on that disk; it is the only voter.
async fn node(disk: &Path) -> (RaftHandle, Arc<Mutex<BTreeMap<u64, u64>>>) {
    let published = Arc::new(Mutex::new(BTreeMap::new()));
    let (raft, _service) = muster_cluster::raft::start(Options {
        id: 1,
        group: Group { cluster_id: 1, incarnation: 1 },
        timing: Timing::LAN,
        directory: disk.join("raft"),
        storage_key: Arc::new(muster_storage::keys::storage_key(disk).unwrap()),
        dialer: Arc::new(PlainDial),
        locate: Arc::new(|_| Vec::new()),
        gate: Arc::new(NoGate),
        replica: Box::new(Counters { published: Arc::clone(&published), ..Counters::default() }),
        snapshot_every: SNAPSHOT_EVERY,
        snapshot_bytes: muster_cluster::raft::SNAPSHOT_BYTES,
    })
    .await
    .unwrap();
    (raft, published)
}

/// Not a test: the process whose power is cut. It writes a line for each acknowledged command.
#[test]
#[ignore = "run by the driver as a process of its own"]
fn writer() {
    let Some(directory) = std::env::var_os(DIRECTORY) else { return };
    let runtime = tokio::runtime::Runtime::new().unwrap();
    runtime.block_on(async {
        let (raft, _) = node(Path::new(&directory)).await;
        raft.initialize_single(Peer { name: "n1".into(), addresses: vec![] }).await.unwrap();
        let writers = (0..WRITERS).map(|writer| {
            let raft = raft.clone();
            tokio::spawn(async move {
                for count in 1.. {
                    let mut command = pair(writer, count);
                    command.resize(COMMAND_BYTES, 0);
                    raft.propose(command.into()).await.unwrap();
                    println!("acknowledged {writer} {count}");
                }
            })
        });
        futures::future::join_all(writers).await;
    });
}

/// The number of acknowledged commands of each writer.
fn acknowledged(lines: &Path) -> BTreeMap<u64, u64> {
    let mut counts = BTreeMap::new();
    let text = fs::read_to_string(lines).unwrap();
    // The last line may be half-written.
    let complete = text.rsplit_once('\n').map_or("", |(complete, _)| complete);
    for line in complete.lines().filter_map(|line| line.split_once("acknowledged ")) {
        let (writer, count) = line.1.split_once(' ').unwrap();
        counts.insert(writer.parse().unwrap(), count.parse().unwrap());
    }
    counts
}

fn command(program: impl AsRef<std::ffi::OsStr>) -> Command {
    Command::new(program)
}

fn run(line: &str, paths: &[&Path]) -> bool {
    let mut words = line.split(' ');
    let mut command = command(words.next().unwrap());
    command.args(words).args(paths).stdout(Stdio::null()).stderr(Stdio::null());
    command.status().is_ok_and(|status| status.success())
}

/// The writer's process, which is killed when the driver exits, even if that fails.
struct Writer(Child);

impl Drop for Writer {
    fn drop(&mut self) {
        self.0.kill().unwrap();
        self.0.wait().unwrap();
    }
}

struct Outcome(u8);

impl Termination for Outcome {
    fn report(self) -> ExitCode {
        std::process::exit(self.0.into())
    }
}

/// Not a test: does the work, in a separate mount namespace.
#[test]
#[ignore = "run by `nothing_acknowledged_is_lost_when_the_power_is_cut`"]
fn driver() -> Outcome {
    let Some(directory) = std::env::var_os(DIRECTORY).map(PathBuf::from) else { return Outcome(0) };
    let (image, disk, copy, copied) =
        (directory.join("image"), directory.join("disk"), directory.join("copy"), directory.join("copied"));
    File::create(&image).unwrap().set_len(IMAGE_BYTES).unwrap();
    fs::create_dir(&disk).unwrap();
    fs::create_dir(&copied).unwrap();
    // Flush other processes' writes first: a kernel that is short of clean pages would write this journal too.
    nix::unistd::sync();
    // With this commit interval, the kernel writes the journal only on a sync, and not in the middle of a copy.
    if !run("mkfs.ext4 -q -F", &[&image]) || !run("mount -o loop,commit=300", &[&image, &disk]) {
        return Outcome(CANNOT);
    }
    let lines = directory.join("lines");
    let writer = command(std::env::current_exe().unwrap())
        .args(["--exact", "writer", "--ignored", "--nocapture"])
        .env(DIRECTORY, &disk)
        .stdout(File::create(&lines).unwrap())
        .stderr(Stdio::null())
        .spawn();
    let writer = Writer(writer.unwrap());
    let pid = Pid::from_raw(writer.0.id().try_into().unwrap());
    wait_for("the first acknowledged commands", || !acknowledged(&lines).is_empty());

    let (mut snapshots, mut purges, mut total) = (0, 0, 0);
    for cut in 0..CUTS {
        std::thread::sleep(Duration::from_millis(200 + cut * 389 % 500));
        kill(pid, Signal::SIGSTOP).unwrap();
        wait_for("the writer is stopped", || is_stopped(pid));
        assert!(run("cp --sparse=always", &[&image, &copy]));
        let safe = acknowledged(&lines);
        kill(pid, Signal::SIGCONT).unwrap();

        assert!(run("mount -o loop", &[&copy, &copied]), "cut {cut}: the copy cannot be mounted");
        let status = tokio::runtime::Runtime::new().unwrap().block_on(async {
            let (raft, published) = node(&copied).await;
            raft.recovered().await;
            let found = published.lock().unwrap().clone();
            for (writer, count) in &safe {
                assert!(found.get(writer) >= Some(count), "cut {cut}: {writer}: {found:?} lacks {safe:?}");
            }
            let status = raft.status();
            raft.shutdown().await;
            status
        });
        snapshots += u64::from(status.snapshot.is_some());
        purges += u64::from(status.purged.is_some());
        total = safe.values().sum::<u64>();
        assert!(run("umount", &[&copied]));
    }
    drop(writer);
    assert!(snapshots > 0 && purges > 0, "the log was never shortened: {snapshots} {purges}");
    println!(
        "{CUTS} cuts, {total} acknowledged commands, none lost ({snapshots} with a snapshot, {purges} purged)"
    );
    Outcome(0)
}

/// Whether all its threads are stopped. One that is still syncing would change the disk during the copy, which gives a state that
/// no power cut leaves.
fn is_stopped(pid: Pid) -> bool {
    fs::read_dir(format!("/proc/{pid}/task")).unwrap().flatten().all(|thread| {
        let stat = fs::read_to_string(thread.path().join("stat")).unwrap_or_default();
        // The state follows the program's name, which may itself contain anything.
        stat.rsplit_once(") ").is_some_and(|(_, rest)| rest.starts_with('T'))
    })
}

fn skip(reason: &str) {
    muster_test_support::skip_or_panic(&format!("power_cut: {reason}"));
}

#[test]
fn nothing_acknowledged_is_lost_when_the_power_is_cut() {
    if !nix::unistd::geteuid().is_root() {
        return skip("needs root, to mount a loop device");
    }
    let directory = tempfile::tempdir().unwrap();
    let outcome = command("unshare")
        .args(["--mount", "--propagation", "private"])
        .arg(std::env::current_exe().unwrap())
        .args(["--exact", "driver", "--ignored", "--nocapture"])
        .env(DIRECTORY, directory.path())
        .output();
    let Ok(output) = outcome else { return skip("there is no unshare") };
    let text = String::from_utf8_lossy(&output.stdout);
    match output.status.code() {
        Some(0) if text.contains("none lost") => {
            writeln!(std::io::stderr(), "{}", text.lines().find(|line| line.contains("none lost")).unwrap())
                .unwrap();
        }
        Some(code) if code == i32::from(CANNOT) => {
            skip("a loop device cannot be made or mounted (mkfs.ext4, mount, /dev/loop*)");
        }
        _ => panic!("{:?}\n{text}\n{}", output.status, String::from_utf8_lossy(&output.stderr)),
    }
}
