//! The test harness: runs a guard in a separate process.

mod cgroups;
mod processes;

use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitCode, Stdio};
use std::sync::{PoisonError, RwLock};
use std::time::{Duration, Instant};

use libtest_mimic::{Completion, Failed, Trial};
use muster_core::id::{ClusterId, Generation, Incarnation, NodeId};
use muster_core::id::{ServiceName, SessionId, SlotId, TaskName};
use muster_core::lease::{Grant, SessionIdentity};
use muster_guard::client::{Client, ClientError};
use muster_guard::key::SessionKey;
use muster_guard::protocol::{
    Binding, ClientRole, Event, LeasePhase, Prepared, Refusal, Reply, Request, SessionGrant, StartTask,
    TaskSpec,
};
use muster_test_support::{PATIENCE, repeat_after_stall, safety_violation};

pub use self::cgroups::{Cgroup, cgroup_of, is_frozen};
pub use self::processes::{
    descendants, faults_of_reaped, init_of, parent_of, processor_time, runs, scheduling, signal,
};
use crate::voter::Voter;

pub const TTL_MS: u32 = 1000;
pub const HEARTBEAT_MS: u32 = 50;
pub const KILL_BUDGET_MS: u32 = 50;

/// The kind of the tests that run alone.
pub const ALONE: &str = "alone";

/// The user `nobody`.
pub const NOBODY: u32 = 65_534;

pub type TestResult = Result<(), Failed>;

/// Most tests mainly wait, and run concurrently. A test that loads the machine, or whose measurement others would disturb, takes
/// this lock for writing; the others take it for reading.
static MACHINE: RwLock<()> = RwLock::new(());

/// Defines a test. Without root, a `needs_root` test is skipped, or fails if all tests are required.
pub fn trial(name: &'static str, needs_root: bool, test: fn() -> TestResult) -> Trial {
    Trial::ignorable_test(name, move || {
        let _others = MACHINE.read().unwrap_or_else(PoisonError::into_inner);
        let once = || test().map_err(|failed| failed.message().unwrap_or_default().to_owned());
        run(needs_root, || Ok(repeat_after_stall(name, once)?))
    })
}

/// Defines a test that runs alone on the machine. It is never repeated, because it may stall the machine on purpose.
pub fn alone(name: &'static str, needs_root: bool, test: fn() -> TestResult) -> Trial {
    Trial::ignorable_test(name, move || {
        let _exclusive = MACHINE.write().unwrap_or_else(PoisonError::into_inner);
        run(needs_root, test)
    })
    .with_kind(ALONE)
}

fn run(needs_root: bool, test: impl FnOnce() -> TestResult) -> Result<Completion, Failed> {
    let can_run = !needs_root || nix::unistd::geteuid().is_root();
    let skip = muster_test_support::noting_skip(|| if can_run { test() } else { skipped("needs root") })?;
    Ok(skip.map_or(Completion::Completed, Completion::ignored_with))
}

/// Reports that the rest of a test cannot run here. Fails if all tests are required.
pub fn skipped(why: &str) -> TestResult {
    Ok(muster_test_support::skip(why)?)
}

/// Runs this binary as a guard's task: it writes the monotonic time to a file every millisecond, which shows when it last ran.
pub fn task_role(arguments: &[String]) -> Option<ExitCode> {
    match arguments {
        [role, path] if role == "stamp" => {
            let file = std::fs::File::create(path).expect("the stamp file can be made");
            loop {
                let now = boottime_ns().to_be_bytes();
                std::os::unix::fs::FileExt::write_all_at(&file, &now, 0).expect("the stamp can be written");
                std::thread::sleep(Duration::from_millis(1));
            }
        }
        [role, path] if role == "daemon" => {
            // The usual double fork. The stamping process has no environment, like a program that overwrites it with a title. The
            // first process waits forever.
            let exe = std::env::current_exe().expect("the binary has a path");
            let script = format!("setsid sh -c 'env -i {} stamp {path}; :' & exec sleep 1000", exe.display());
            let status = Command::new("/bin/sh").args(["-c", &script]).status();
            Some(ExitCode::from(u8::from(status.is_err())))
        }
        [role] if role == "threads" => Some(crate::one_cpu::run_threads()),
        [role, path] if role == "hold" => Some(crate::crowd::hold(Path::new(path))),
        [role, path] if role.starts_with("withdraw-") => {
            Some(crate::suspension::withdraw(role, Path::new(path)))
        }
        _ => None,
    }
}

pub fn boottime_ns() -> u64 {
    let now = nix::time::clock_gettime(nix::time::ClockId::CLOCK_BOOTTIME).expect("there is such a clock");
    u64::try_from(Duration::from(now).as_nanos()).expect("it fits")
}

/// The last time that a stamping task wrote; `None` before its first.
pub fn last_stamp_ns(path: &Path) -> Option<u64> {
    let bytes: [u8; 8] = std::fs::read(path).ok()?.try_into().ok()?;
    Some(u64::from_be_bytes(bytes))
}

/// Waits until `reached` returns a value; fails with `description` on timeout.
pub fn eventually<T>(description: &str, reached: impl FnMut() -> Option<T>) -> Result<T, Failed> {
    muster_test_support::wait::poll(reached)
        .ok_or_else(|| format!("waited in vain until {description}").into())
}

/// Asserts that a process that must no longer run has exited. A failure is never repeated.
#[track_caller]
pub fn assert_dead(pid: i32, why: &str) {
    assert!(!runs(pid), "{}", safety_violation(format!("process {pid} still runs, although {why}")));
}

/// Waits for the death of a task whose lease is not renewed. A failure is never repeated.
pub fn dies(pid: i32) -> TestResult {
    eventually("the task is dead", || (!runs(pid)).then_some(()))
        .map_err(|_| safety_violation("the task outlives its lease").into())
}

/// A guard, its directories and the connection of an agent.
pub struct Host {
    directory: tempfile::TempDir,
    guard: Option<Child>,
    pub agent: Option<Client>,
    pub voter: Voter,
    sessions: u64,
    incarnation: Incarnation,
    user: Option<u32>,
    /// Run the guard through this command.
    wrapper: Vec<String>,
}

/// A user namespace in which no PID namespace can be created.
const WITHOUT_NAMESPACES: [&str; 6] =
    ["unshare", "-Ur", "/bin/sh", "-c", "echo 0 > /proc/sys/user/max_pid_namespaces && exec \"$@\"", "sh"];

/// The same with many users and without cgroups. Its ID maps are written from outside.
const WITH_USERS: &str = "umount -l -a -t cgroup2; here=$(readlink /proc/$$/ns/user); \
    (while [ $(readlink /proc/$$/ns/user) = $here ]; do :; done; \
        for map in uid_map gid_map; do echo 0 0 65536 > /proc/$$/$map; done) & \
    exec unshare -U /bin/sh -c 'until grep -q 65536 /proc/self/gid_map; do sleep 0.01; done; exec \"$@\"' sh \
        /bin/sh -c 'echo 0 > /proc/sys/user/max_pid_namespaces && exec \"$@\"' sh \"$@\"";

/// A user namespace without PID namespaces that several guards share, as they share a container. They can't use cgroups.
pub struct Container {
    process: Child,
    /// The user of the guards that run in it.
    user: Option<u32>,
}

impl Container {
    /// With guards that run as `nobody`; `None` if it cannot be created.
    pub fn start() -> Result<Option<Self>, Failed> {
        let mut command = Command::new(WITHOUT_NAMESPACES[0]);
        command.args(&WITHOUT_NAMESPACES[1..]);
        std::os::unix::process::CommandExt::uid(&mut command, NOBODY);
        std::os::unix::process::CommandExt::gid(&mut command, NOBODY);
        Self::start_by(command, Some(NOBODY))
    }

    /// With guards that may become any user, but may not inspect other users' processes, as is usual in containers.
    pub fn start_with_users() -> Result<Option<Self>, Failed> {
        let mut command = Command::new("unshare");
        command.args(["-m", "/bin/sh", "-c", WITH_USERS, "sh"]);
        Self::start_by(command, None)
    }

    fn start_by(mut command: Command, user: Option<u32>) -> Result<Option<Self>, Failed> {
        command.args(["/bin/sh", "-c", "echo up; exec sleep 100000"]);
        let process = command.stdin(Stdio::null()).stdout(Stdio::piped()).spawn()?;
        let mut container = Self { process, user };
        let mut up = [0; 3];
        let stdout = container.process.stdout.as_mut().expect("it is a pipe");
        if std::io::Read::read_exact(stdout, &mut up).is_err() {
            return skipped("user namespaces can't be limited here").map(|()| None);
        }
        Ok(Some(container))
    }

    pub fn start_host(&self) -> Result<Host, Failed> {
        let pid = self.process.id().to_string();
        let enter = ["nsenter", "--target", &pid, "--user"];
        let wrapper = match self.user {
            Some(_) => [&enter[..], &["--preserve-credentials"]].concat(),
            None => [&enter[..], &["--mount", "setpriv", "--bounding-set=-sys_ptrace"]].concat(),
        };
        Host::start_with(self.user, wrapper.into_iter().map(str::to_owned).collect())
    }
}

impl Drop for Container {
    fn drop(&mut self) {
        self.process.kill().ok();
        self.process.wait().ok();
    }
}

impl Host {
    pub fn start() -> Result<Self, Failed> {
        Self::start_as(None)
    }

    /// With another user for the guard.
    pub fn start_as(user: Option<u32>) -> Result<Self, Failed> {
        Self::start_with(user, Vec::new())
    }

    /// With a guard that cannot create PID namespaces; `None` if that cannot be arranged.
    pub fn start_without_namespaces() -> Result<Option<Self>, Failed> {
        let mut trial = Command::new(WITHOUT_NAMESPACES[0]);
        if !trial.args(&WITHOUT_NAMESPACES[1..]).arg("true").status().is_ok_and(|status| status.success()) {
            return skipped("user namespaces can't be limited here").map(|()| None);
        }
        Self::start_through(WITHOUT_NAMESPACES.iter().map(ToString::to_string).collect()).map(Some)
    }

    /// With the guard as the last argument of a command.
    pub fn start_through(wrapper: Vec<String>) -> Result<Self, Failed> {
        Self::start_with(None, wrapper)
    }

    fn start_with(user: Option<u32>, wrapper: Vec<String>) -> Result<Self, Failed> {
        let directory = tempfile::tempdir()?;
        let open = std::os::unix::fs::PermissionsExt::from_mode(0o777);
        std::fs::set_permissions(directory.path(), open)?;
        let voter = Voter::start();
        let mut host = Self {
            directory,
            guard: None,
            agent: None,
            voter,
            sessions: 0,
            incarnation: Incarnation(1),
            user,
            wrapper,
        };
        host.start_guard()?;
        host.connect()?;
        Ok(host)
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    pub fn start_guard(&mut self) -> TestResult {
        self.agent = None;
        let exe = std::env::current_exe()?.display().to_string();
        let words: Vec<&str> = self.wrapper.iter().map(String::as_str).chain([exe.as_str()]).collect();
        let mut command = Command::new(words[0]);
        command.args(&words[1..]).arg("guard").arg("--foreground");
        command.arg("--run-dir").arg(self.path("run")).arg("--data-dir").arg(self.path("data"));
        command.stdin(Stdio::null()).stdout(Stdio::null());
        if std::env::var_os("GUARD_LOG").is_none() {
            command.stderr(Stdio::null());
        }
        if let Some(user) = self.user {
            std::os::unix::process::CommandExt::uid(&mut command, user);
            std::os::unix::process::CommandExt::gid(&mut command, user);
        }
        self.guard = Some(command.spawn()?);
        Ok(())
    }

    pub fn connect(&mut self) -> TestResult {
        self.agent = Some(self.client(ClientRole::Agent)?);
        Ok(())
    }

    pub fn client(&self, role: ClientRole) -> Result<Client, Failed> {
        let socket = self.path("run/guard.sock");
        let (client, _) = eventually("the guard listens", || Client::connect(&socket, role).ok())?;
        client.set_timeout(Some(PATIENCE))?;
        Ok(client)
    }

    pub fn pid(&self) -> i32 {
        i32::try_from(self.guard.as_ref().expect("a guard runs").id()).expect("a process id")
    }

    /// Takes the guard's process, so that a second guard can be started while it runs.
    pub fn take_guard(&mut self) -> Option<Child> {
        self.guard.take()
    }

    pub fn put_guard(&mut self, guard: Option<Child>) {
        self.guard = guard;
    }

    /// The guard's name in `/proc`.
    pub fn own_name(&self) -> String {
        std::fs::read_to_string(format!("/proc/{}/comm", self.pid())).unwrap_or_default().trim().to_owned()
    }

    /// Kills the guard and waits until it is reaped.
    pub fn kill_guard(&mut self) -> TestResult {
        let mut guard = self.guard.take().expect("a guard runs");
        // It may have exited already.
        guard.kill().ok();
        guard.wait()?;
        Ok(())
    }

    /// Waits until the guard exits on its own.
    pub fn wait_for_guard(&mut self) -> Result<bool, Failed> {
        let guard = self.guard.as_mut().expect("a guard runs");
        let status = eventually("the guard ended", || guard.try_wait().ok().flatten())?;
        self.guard = None;
        Ok(status.success())
    }

    pub fn call(&mut self, request: Request) -> Result<Reply, ClientError> {
        self.agent.as_mut().expect("an agent is connected").call(request)
    }

    /// Opens the next session and waits until its lease is valid.
    pub fn open_session(&mut self) -> Result<SessionId, Failed> {
        let request = self.grant_next_session()?;
        // The protocol requires a retry until the processes of the previous session have exited.
        eventually("the previous session has closed", || match self.call(request.clone()) {
            Err(ClientError::Refused(Refusal::SessionEnding { .. })) => None,
            outcome => Some(outcome),
        })??;
        self.wait_for_phase(LeasePhase::Valid)?;
        Ok(self.session())
    }

    pub fn prepare(&mut self) -> Result<Prepared, Failed> {
        match self.call(Request::PrepareSession)? {
            Reply::Prepared(prepared) => Ok(prepared),
            other => Err(format!("{other:?}").into()),
        }
    }

    /// Makes one attempt to open the next session.
    pub fn open_session_without_lease(&mut self) -> Result<SessionId, Failed> {
        let request = self.grant_next_session()?;
        self.call(request)?;
        Ok(self.session())
    }

    fn grant_next_session(&mut self) -> Result<Request, Failed> {
        self.sessions += 10;
        let session = SessionId(self.sessions);
        let prepared = self.prepare()?;
        let key = SessionKey::from_hex(&prepared.key).expect("a key");
        self.voter.keys.lock().expect("not poisoned").insert(session, key);
        let tenure = SessionIdentity {
            cluster: ClusterId(u128::MAX - 5),
            incarnation: self.incarnation,
            node: NodeId(7),
            session,
        };
        let grant = Grant {
            tenure,
            ttl_ms: TTL_MS,
            heartbeat_ms: HEARTBEAT_MS,
            kill_budget_ms: KILL_BUDGET_MS,
            list: self.voter.list(),
        };
        Ok(Request::OpenSession(SessionGrant { guard_boot: prepared.guard_boot, grant }))
    }

    /// Further sessions belong to a recovered cluster, whose log continues at `base`.
    pub fn follow_recovery(&mut self, base: u64) {
        (self.sessions, self.incarnation) = (base, Incarnation(base));
    }

    pub fn session(&self) -> SessionId {
        SessionId(self.sessions)
    }

    pub fn phase(&mut self) -> Result<LeasePhase, Failed> {
        match self.call(Request::LeaseStatus)? {
            Reply::Lease(status) => Ok(status.phase),
            other => Err(format!("{other:?}").into()),
        }
    }

    pub fn wait_for_phase(&mut self, wanted: LeasePhase) -> TestResult {
        let start = Instant::now();
        loop {
            let phase = self.phase()?;
            if phase == wanted {
                return Ok(());
            }
            if start.elapsed() > PATIENCE {
                return Err(format!("waited in vain for {wanted:?}, it is {phase:?}").into());
            }
            std::thread::sleep(Duration::from_millis(5));
        }
    }

    /// A task that stamps the time into the file of that name.
    pub fn stamping(&self, role: &str, file: &str) -> TaskSpec {
        let exe = std::env::current_exe().expect("the binary has a path");
        let argv = vec![exe.display().to_string(), role.to_owned(), self.path(file).display().to_string()];
        TaskSpec { argv, ..TaskSpec::default() }
    }

    pub fn order(&self, name: &str, generation: u64, binding: Binding, spec: TaskSpec) -> StartTask {
        StartTask {
            slot: slot(name),
            task: TaskName::new("main").expect("a name"),
            generation: Generation(generation),
            session: self.session(),
            binding,
            stop_on_quorum_loss: false,
            spec,
        }
    }

    /// Starts a task and returns its process id.
    pub fn start_task(&mut self, order: StartTask) -> Result<i32, Failed> {
        match self.call(Request::StartTask(Box::new(order)))? {
            Reply::Started { pid, .. } => Ok(pid),
            other => Err(format!("{other:?}").into()),
        }
    }

    /// Starts an exclusive task that stamps into `file`, and waits for its first stamp.
    pub fn start_stamping(&mut self, name: &str, role: &str) -> Result<i32, Failed> {
        let order = self.order(name, 5, Binding::Exclusive, self.stamping(role, name));
        let pid = self.start_task(order)?;
        let file = self.path(name);
        eventually("the task stamps", || last_stamp_ns(&file))?;
        Ok(pid)
    }

    pub fn refusal(&mut self, order: StartTask) -> Result<Refusal, Failed> {
        match self.call(Request::StartTask(Box::new(order))) {
            Err(ClientError::Refused(refusal)) => Ok(refusal),
            other => Err(format!("not refused: {other:?}").into()),
        }
    }

    pub fn wait_for_event(&mut self, is_wanted: impl Fn(&Event) -> bool) -> Result<Event, Failed> {
        let agent = self.agent.as_mut().expect("an agent is connected");
        loop {
            let event = agent.next_event()?;
            if is_wanted(&event) {
                return Ok(event);
            }
        }
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        if let Some(mut guard) = self.guard.take() {
            // This also kills a stopped guard.
            guard.kill().ok();
            guard.wait().ok();
        }
        // The cgroups of a killed guard are removed by its successor, and here there is none.
        let name = blake3::hash(self.path("data").as_os_str().as_encoded_bytes()).to_hex();
        for root in ["/sys/fs/cgroup", "/sys/fs/cgroup/unified"] {
            let base = Path::new(root).join(format!("muster-{}", &name[..16]));
            for entry in std::fs::read_dir(&base).into_iter().flatten().flatten() {
                let empty = || std::fs::remove_dir(entry.path()).ok();
                eventually("the task's processes are gone", || {
                    if entry.path().is_dir() && entry.file_name().as_encoded_bytes().starts_with(b"task-") {
                        empty()
                    } else {
                        Some(())
                    }
                })
                .ok();
            }
            std::fs::remove_dir(&base).ok();
        }
    }
}

pub fn slot(name: &str) -> SlotId {
    SlotId { service: ServiceName::new(name).expect("a name"), index: 0 }
}

pub fn task_name() -> TaskName {
    TaskName::new("main").expect("a name")
}

pub fn shell(script: &str) -> TaskSpec {
    let argv = ["/bin/sh", "-c", script].map(str::to_owned).to_vec();
    TaskSpec { argv, ..TaskSpec::default() }
}
