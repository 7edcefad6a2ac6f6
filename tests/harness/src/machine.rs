//! The network, PID, mount and IPC namespaces of a test host. They are removed when the test exits, even if it is killed.
//!
//! ```text
//!   test (a thread that lasts) ── PDEATHSIG ──▶ unshare ── --kill-child ──▶ init ── the kernel ──▶ everything else
//! ```
//! The init is the first process of a PID namespace: when it dies, the kernel kills all others in that namespace. A power cut
//! therefore takes one signal, and no process outlives the test, even if the test is killed.

use std::path::{Path, PathBuf};
use std::process::Child;

use muster_test_support::PATIENCE;
use nix::sys::signal::Signal;
use nix::unistd::Pid;

use super::tool::Finished;
use super::{HarnessError, processes, tool, wait};

/// An uptime that no real machine has, so that the stamps of such a host can be distinguished from others.
pub const STRANGE_UPTIME_S: i64 = 1_000_000_000;
/// The init process, which adopts and reaps orphans indefinitely.
const INIT: &str = "sleep infinity & wait";

/// A running host.
#[derive(Debug)]
pub struct Machine {
    namespace: String,
    keeper: Child,
    init: Pid,
    is_on: bool,
    /// The only CPU that the programs of this host may use.
    pub(crate) cpu: Option<usize>,
}

impl Machine {
    /// Boots the host. A time namespace adds `uptime_s` to its clocks since boot, to simulate reboots and different uptimes.
    ///
    /// # Errors
    /// If a system operation fails.
    pub fn boot(namespace: &str, uptime_s: i64, log: &Path) -> Result<Self, HarnessError> {
        let uptime = uptime_s.to_string();
        let mut line = vec!["--pdeathsig", "KILL", "ip", "netns", "exec", namespace, "unshare", "--pid"];
        line.extend(["--fork", "--kill-child=SIGKILL", "--mount-proc", "--ipc"]);
        if uptime_s != 0 {
            line.extend(["--time", "--boottime", &uptime, "--monotonic", &uptime]);
        }
        line.extend(["sh", "-c", INIT]);
        let mut keeper = tool::spawn_lasting("setpriv", &line, log)?;
        let parent = Pid::from_raw(keeper.id().cast_signed());
        let found = wait::until(PATIENCE, "a host's init", || {
            let child = processes::children(parent).first().copied();
            child.filter(|init| is_ready(*init)).ok_or_else(|| "it is not there".to_owned())
        });
        match found {
            Ok(init) => Ok(Self { namespace: namespace.to_owned(), keeper, init, is_on: true, cpu: None }),
            Err(error) => {
                tool::end(&mut keeper)?;
                Err(error)
            }
        }
    }

    /// The `nsenter` arguments that run a program. Only children enter a PID namespace, so a shell forks the program. If
    /// `nsenter` forked it, `nsenter` would stop and resume together with the program.
    fn enter(&self, program: &Path, args: &[&str]) -> Vec<String> {
        let init = self.init.to_string();
        let cpu = self.cpu.map(|cpu| cpu.to_string());
        let program = program.display().to_string();

        let mut line =
            vec!["--target", &init, "--net", "--pid", "--mount", "--ipc", "--time", "--no-fork", "--"];
        if let Some(cpu) = &cpu {
            line.extend(["taskset", "-c", cpu]);
        }
        line.extend(["sh", "-c", "\"$@\"; exit $?", "sh", &program]);
        line.extend_from_slice(args);
        line.into_iter().map(str::to_owned).collect()
    }

    /// Runs a program on this host and waits for it.
    ///
    /// # Errors
    /// If it cannot be started. Its exit status is not checked.
    pub fn run(&self, program: &Path, args: &[&str]) -> Result<Finished, HarnessError> {
        let line = self.enter(program, args);
        tool::run("nsenter", &Vec::from_iter(line.iter().map(String::as_str)))
    }

    /// Starts a program on this host, and appends its standard output and error to `log`.
    ///
    /// # Errors
    /// If it cannot be started.
    pub fn spawn(&self, program: &Path, args: &[&str], log: &Path) -> Result<Started, HarnessError> {
        let line = self.enter(program, args);
        let waiter =
            tool::spawn(Path::new("nsenter"), &Vec::from_iter(line.iter().map(String::as_str)), log)?;
        Ok(Started { waiter })
    }

    /// Translates a path of the host for this process, so that the host's private mounts are visible.
    #[must_use]
    pub fn path(&self, path: &Path) -> PathBuf {
        let root = PathBuf::from(format!("/proc/{}/root", self.init));
        root.join(path.strip_prefix("/").unwrap_or(path))
    }

    /// The process that has this PID in the host's PID namespace.
    #[must_use]
    pub fn process(&self, number: i32) -> Option<Pid> {
        let all = processes::inside(&self.namespace).unwrap_or_default();
        all.into_iter().find(|pid| processes::number_below(*pid, 1) == Some(number))
    }

    /// Cuts the power: all processes of the host die at once.
    ///
    /// # Errors
    /// If a system operation fails.
    pub fn cut_power(&mut self) -> Result<(), HarnessError> {
        // Signal the init only once, because its PID may be reused after it has been reaped.
        if std::mem::take(&mut self.is_on) {
            processes::signal(self.init, Signal::SIGKILL);
            tool::end(&mut self.keeper)?;
        }
        Ok(())
    }

    /// Waits until no process is left on this host.
    ///
    /// # Errors
    /// If a process remains.
    pub fn until_empty(&self) -> Result<(), HarnessError> {
        wait::until(PATIENCE, &format!("all processes of {} to be gone", self.namespace), || {
            let left = processes::inside(&self.namespace).map_err(|e| e.to_string())?;
            let alive = left.into_iter().filter(|pid| processes::is_alive(*pid));
            let alive: Vec<_> = alive.map(processes::describe).collect();
            if alive.is_empty() { Ok(()) } else { Err(alive.join(", ")) }
        })
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        if let Err(error) = self.cut_power() {
            eprintln!("cleaning up {}: {error}", self.namespace);
        }
    }
}

/// The namespaces are complete once the init has become the shell.
fn is_ready(init: Pid) -> bool {
    std::fs::read_to_string(format!("/proc/{init}/comm")).is_ok_and(|name| name.trim() == "sh")
}

/// A program on a host. The child of this process is only a shell that waits for it.
#[derive(Debug)]
pub struct Started {
    waiter: Child,
}

impl Started {
    /// The PID of the program itself, once it has started.
    #[must_use]
    pub fn pid(&self) -> Option<Pid> {
        processes::children(Pid::from_raw(self.waiter.id().cast_signed())).first().copied()
    }

    /// Its exit status, if it has exited.
    ///
    /// # Errors
    /// If the status cannot be read.
    pub fn ended(&mut self) -> Result<Option<std::process::ExitStatus>, HarnessError> {
        self.waiter.try_wait().map_err(HarnessError::io("looking at a program"))
    }

    /// Kills the program and waits for it.
    ///
    /// # Errors
    /// If it does not exit.
    pub fn kill(&mut self) -> Result<(), HarnessError> {
        wait::until(PATIENCE, "a killed program to end", || {
            if let Some(pid) = self.pid() {
                processes::signal(pid, Signal::SIGKILL);
            }
            // The host may be frozen, so resume the waiting shell to let it reap the program.
            processes::signal(Pid::from_raw(self.waiter.id().cast_signed()), Signal::SIGCONT);
            match self.ended().map_err(|e| e.to_string())? {
                Some(_) => Ok(()),
                None => Err("it runs".to_owned()),
            }
        })
    }
}
