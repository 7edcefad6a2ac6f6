//! Which tests get to a change, and whether one of them notices it. Most tests never enter the function that was changed, so each
//! is run once by itself, without a change, to see where it gets.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::fs::{self, Permissions};
use std::io::{Error, Result};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use tempfile::TempDir;

/// Tests by chance would find a change in one run and miss it in the next; they take most of the time besides.
const BY_CHANCE: [&str; 7] = [
    "invariants_hold",
    "it_always_comes",
    "every_forged",
    "a_voter_that_restarted",
    "a_late_voter_up",
    "every_step_keeps",
    "every_promise_is_kept",
];
/// A loop without an end may fill the memory, and a guard's, which has a real-time priority, takes the whole machine.
const LIMITS: [&str; 2] = ["--data=4294967296", "--rttime=2000000"];
/// So many tests run at a time for each processor: they mostly wait.
const AT_ONCE: usize = 4;
/// Changes are numbered in the order of the source; those that are no further apart are about the same matter.
const NEARBY: u32 = 30;
/// A test that has noticed a change nearby is taken to be so many times as likely to notice the next.
const MORE_LIKELY: u32 = 10;
/// Such tests load the machine and disturb all others: they are asked last.
const ALONE: &str = "[alone]";
/// What a test may take without a change.
const LONGEST: Duration = Duration::from_secs(120);
/// What it may take with one, on top of three times its time.
const SLACK: Duration = Duration::from_secs(3);

/// What became of a change.
pub enum Verdict {
    /// By this test.
    Noticed(String),
    /// So many got to it.
    Missed { tests: usize },
}

/// The tests of a package that pass without a change.
pub struct Judges(Vec<Judge>);

struct Judge {
    test: Test,
    takes: Duration,
    /// The changes in the functions that it enters.
    reached: BTreeSet<u32>,
    last_noticed: AtomicU32,
}

struct Test {
    folder: PathBuf,
    program: PathBuf,
    name: String,
}

impl Judges {
    /// Runs each test of these programs.
    pub fn find(folder: &Path, programs: &[&Path]) -> Result<Self> {
        let mut tests = Vec::new();
        for program in programs {
            let list = Command::new(program).args(["--list", "--format=terse"]).output()?.stdout;
            for name in String::from_utf8_lossy(&list).lines().filter_map(|line| line.strip_suffix(": test"))
            {
                tests.push(Test { folder: folder.into(), program: program.into(), name: name.into() });
            }
        }
        tests.retain(|test| !BY_CHANCE.iter().any(|part| test.name.contains(part)));
        let judges: Vec<Judge> = side_by_side(tests.into_iter(), Judge::of)?.into_iter().flatten().collect();
        if judges.is_empty() {
            return Err(Error::other(format!("no test of {} passes without a change", folder.display())));
        }
        Ok(Self(judges))
    }

    /// Runs the tests that get to a change, until one fails.
    pub fn judge(&self, change: u32) -> Result<Verdict> {
        let mut judges: Vec<&Judge> = self.0.iter().filter(|judge| judge.reached.contains(&change)).collect();
        judges.sort_by_cached_key(|judge| {
            let is_near = judge.last_noticed.load(Ordering::Relaxed).abs_diff(change) <= NEARBY;
            (judge.test.name.starts_with(ALONE), judge.takes / if is_near { MORE_LIKELY } else { 1 })
        });
        for judge in &judges {
            let passes = |change: u32| {
                judge.test.passes(("MUT", change.to_string().as_ref()), judge.takes * 3 + SLACK)
            };
            // On a busy machine a test may fail by itself.
            if !passes(change)? && passes(0)? && !passes(change)? {
                judge.last_noticed.store(change, Ordering::Relaxed);
                return Ok(Verdict::Noticed(judge.test.name.clone()));
            }
        }
        Ok(Verdict::Missed { tests: judges.len() })
    }
}

impl Judge {
    fn of(test: Test) -> Result<Option<Self>> {
        let (marks, begun) = (open_folder()?, Instant::now());
        if !test.passes(("MUT_REACHED", marks.path().as_os_str()), LONGEST)? {
            println!("left out, because it fails without a change: {}", test.name);
            return Ok(None);
        }
        let reached =
            fs::read_dir(&marks)?.filter_map(|mark| mark.ok()?.file_name().to_str()?.parse().ok()).collect();
        Ok(Some(Self { test, takes: begun.elapsed(), reached, last_noticed: u32::MAX.into() }))
    }
}

impl Test {
    /// Each run has processes, a network and a directory of its own: what was changed may take every process that it sees for its
    /// own to kill, and leaves behind what it likes.
    fn passes(&self, (variable, value): (&str, &OsStr), limit: Duration) -> Result<bool> {
        let place = open_folder()?;
        let status = Command::new("prlimit")
            .args(LIMITS)
            // Outside, where no change can stop it.
            .args(["timeout", "--signal=KILL", &limit.as_secs_f32().to_string()])
            .args(["unshare", "--pid", "--net", "--fork", "--kill-child", "--mount-proc"])
            .args(["sh", "-c", "ip link set lo up && \"$@\"; exit", "sh"])
            .arg(&self.program)
            .args(["--exact", &self.name])
            .current_dir(&self.folder)
            .env("CARGO_MANIFEST_DIR", &self.folder)
            .env("TMPDIR", place.path())
            .env("RUST_BACKTRACE", "0")
            .env(variable, value)
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .status()?;
        Ok(status.success())
    }
}

/// Some tests are somebody else than root.
fn open_folder() -> Result<TempDir> {
    let folder = tempfile::tempdir()?;
    fs::set_permissions(&folder, Permissions::from_mode(0o1777))?;
    Ok(folder)
}

/// The results of all jobs, in any order.
pub fn side_by_side<J, R: Send>(
    jobs: impl Iterator<Item = J> + Send,
    work: impl Fn(J) -> Result<R> + Sync,
) -> Result<Vec<R>> {
    let jobs = Mutex::new(jobs);
    let worker =
        || std::iter::from_fn(|| jobs.lock().expect("no panic").next()).map(&work).collect::<Vec<_>>();
    let workers = AT_ONCE * std::thread::available_parallelism()?.get();
    std::thread::scope(|scope| {
        let workers: Vec<_> = (0..workers).map(|_| scope.spawn(worker)).collect();
        workers.into_iter().flat_map(|worker| worker.join().expect("no panic")).collect()
    })
}
