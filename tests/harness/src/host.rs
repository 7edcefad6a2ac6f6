//! One test host: its files, its agent and guard, and the faults that can be injected into them.

mod cgroups;
mod lookup;

use std::path::{Path, PathBuf};
use std::time::Duration;

use muster_test_support::PATIENCE;
use nix::sys::signal::Signal;
use nix::unistd::Pid;

use super::binaries::Binaries;
use super::freezer::Freezer;
use super::machine::{Machine, Started};
use super::tool::{self, Finished};
use super::{Ctl, HarnessError, client, network, processes, wait};

/// How long an agent or a guard may take to exit after SIGTERM. It is below `TimeoutStopSec` of their units.
const STOP_LIMIT: Duration = Duration::from_secs(10);
/// The port of agents.
pub const PORT: u16 = 7420;
/// The log file of the machine's own processes.
const MACHINE_LOG: &str = "machine.log";
pub const HTTP_PORT: u16 = 7421;

#[derive(Debug)]
pub struct Host {
    name: String,
    namespace: String,
    address: String,
    dir: PathBuf,
    binaries: Binaries,
    machine: Machine,
    agent: Option<Started>,
    /// The mount points of [`Host::mount_volatile`].
    volatile: Vec<String>,
    /// `None` if the host has no cgroups.
    freezer: Option<Freezer>,
}

impl Host {
    /// Boots a host without an agent, and writes its configuration. It has cgroups unless there is a [`Freezer::skip_reason`].
    ///
    /// # Errors
    /// If its files cannot be written.
    pub fn new(
        name: &str,
        namespace: String,
        address: String,
        dir: PathBuf,
        binaries: Binaries,
    ) -> Result<Self, HarnessError> {
        std::fs::create_dir_all(&dir).map_err(HarnessError::io(format!("{}", dir.display())))?;
        let machine = Machine::boot(&namespace, 0, &dir.join(MACHINE_LOG))?;
        let (name, volatile) = (name.to_owned(), Vec::new());
        let freezer = Freezer::skip_reason().is_none().then(|| Freezer::new(&namespace)).transpose()?;
        let host = Self { name, namespace, address, dir, binaries, machine, agent: None, volatile, freezer };
        host.attach_freezer()?;
        host.configure("auto")?;
        Ok(host)
    }

    /// Uses these binaries for every program that is started from now on. Running processes are not affected.
    pub fn install(&mut self, binaries: Binaries) {
        self.binaries = binaries;
    }

    /// Binds every program that is started from now on to this CPU, also after a reboot.
    pub fn bind_to_cpu(&mut self, cpu: usize) {
        self.machine.cpu = Some(cpu);
    }

    /// Whether the host runs these binaries.
    #[must_use]
    pub fn has_installed(&self, binaries: &Binaries) -> bool {
        self.binaries.muster == binaries.muster
    }

    /// The namespaces in which the host runs.
    #[must_use]
    pub fn machine(&self) -> &Machine {
        &self.machine
    }

    /// A directory of the host that survives its crashes.
    #[must_use]
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Writes the configuration with a role.
    ///
    /// # Errors
    /// If it cannot be written.
    pub fn configure(&self, role: &str) -> Result<(), HarnessError> {
        let Self { name, address, .. } = self;
        let text = format!(
            "[node]\nname = {name:?}\ndata_dir = {:?}\nrun_dir = {:?}\nlisten = [\"{address}:{PORT}\"]\n\
             role = {role:?}\n\n[node.labels]\nzone = {name:?}\n\n[http]\nlisten = [\"{address}:{HTTP_PORT}\"]\n",
            self.data_dir().display().to_string(),
            self.run_dir().display().to_string(),
        );
        self.write("agent.toml", &text).map(|_| ())
    }

    /// Writes a file into the host's directory, and returns its path.
    ///
    /// # Errors
    /// If it cannot be written.
    pub fn write(&self, name: &str, text: &str) -> Result<PathBuf, HarnessError> {
        let path = self.dir.join(name);
        std::fs::write(&path, text).map_err(HarnessError::io(format!("{}", path.display())))?;
        Ok(path)
    }

    /// Its name, which is also its zone.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    #[must_use]
    pub fn namespace(&self) -> &str {
        &self.namespace
    }

    /// Its address without a port.
    #[must_use]
    pub fn address(&self) -> &str {
        &self.address
    }

    /// The agent's listen address.
    #[must_use]
    pub fn endpoint(&self) -> String {
        format!("{}:{PORT}", self.address)
    }

    #[must_use]
    pub fn data_dir(&self) -> PathBuf {
        self.dir.join("data")
    }

    #[must_use]
    pub fn run_dir(&self) -> PathBuf {
        self.dir.join("run")
    }

    fn config(&self) -> String {
        self.dir.join("agent.toml").display().to_string()
    }

    /// Gives the host another name in its configuration, as when a machine is renamed.
    ///
    /// # Errors
    /// If the configuration cannot be read or written.
    pub fn rename(&self, name: &str) -> Result<(), HarnessError> {
        self.reconfigure(&format!("name = {:?}\n", self.name), &format!("name = {name:?}\n"))
    }

    /// Replaces the first occurrence of `old` in the configuration with `new`.
    ///
    /// # Errors
    /// If the configuration cannot be read or written, or does not contain `old`.
    pub fn reconfigure(&self, old: &str, new: &str) -> Result<(), HarnessError> {
        let text = std::fs::read_to_string(self.config()).map_err(HarnessError::io("reading agent.toml"))?;
        if !text.contains(old) {
            return Err(HarnessError::broken(format!("agent.toml of {} has no {old:?}:\n{text}", self.name)));
        }
        self.write("agent.toml", &text.replacen(old, new, 1)).map(|_| ())
    }

    /// Changes the host's address, including in its configuration. A running agent is not notified.
    ///
    /// # Errors
    /// If a system operation fails.
    pub fn readdress(&mut self, address: &str) -> Result<(), HarnessError> {
        let Self { address: old, namespace, .. } = &*self;
        // Delete first, because the kernel removes a network's secondary addresses together with its primary one.
        tool::ip(&format!("-n {namespace} addr del {old}/24 dev eth0"))?;
        tool::ip(&format!("-n {namespace} addr add {address}/24 dev eth0"))?;
        for port in [PORT, HTTP_PORT] {
            self.reconfigure(&format!("{old}:{port}"), &format!("{address}:{port}"))?;
        }
        address.clone_into(&mut self.address);
        Ok(())
    }

    /// Runs `muster SUBCOMMAND --config … ARGS` on the host.
    ///
    /// # Errors
    /// If it cannot be started. Its exit status is not checked.
    pub fn muster(&self, subcommand: &str, args: &[&str]) -> Result<Finished, HarnessError> {
        let config = self.config();
        let mut line = vec![subcommand, "--config", &config];
        line.extend_from_slice(args);
        self.machine.run(&self.binaries.muster, &line)
    }

    /// Like [`Host::muster`], with one line on standard input.
    ///
    /// # Errors
    /// If it cannot be started. Its exit status is not checked.
    pub fn muster_with_stdin(
        &self,
        subcommand: &str,
        args: &[&str],
        line: &str,
    ) -> Result<Finished, HarnessError> {
        let (muster, config) = (self.binaries.muster.display().to_string(), self.config());
        let script = r#"line=$1; shift; printf '%s\n' "$line" | "$@""#;
        let mut all = vec!["-c", script, "sh", line, &muster, subcommand, "--config", &config];
        all.extend_from_slice(args);
        self.machine.run(Path::new("/bin/sh"), &all)
    }

    /// Runs `muster ARGS` on the host.
    ///
    /// # Errors
    /// If it cannot be started. Its exit status is not checked.
    pub fn muster_plain(&self, args: &[&str]) -> Result<Finished, HarnessError> {
        self.machine.run(&self.binaries.muster, args)
    }

    /// A `musterctl` command on the host, against the host's own agent.
    pub fn ctl(&self, args: &[&str]) -> Ctl<'_> {
        Ctl::new(args, move |args| self.musterctl(args))
    }

    /// Makes one attempt of [`Host::ctl`], for a caller that polls or expects a timeout.
    ///
    /// # Errors
    /// If it cannot be started. Its exit status is not checked.
    pub fn musterctl(&self, args: &[&str]) -> Result<Finished, HarnessError> {
        let socket = format!("unix:{}", self.run_dir().join("api.sock").display());
        let mut line = vec!["--endpoint", &socket];
        line.extend_from_slice(args);
        self.machine.run(&self.binaries.musterctl, &line)
    }

    /// Empties the data directory.
    ///
    /// # Errors
    /// If it cannot be removed.
    pub fn forget(&self) -> Result<(), HarnessError> {
        std::fs::remove_dir_all(self.data_dir()).map_err(HarnessError::io("emptying the data directory"))
    }

    /// Initialises the cluster, and returns the printed join token.
    ///
    /// # Errors
    /// If `muster init` fails.
    pub fn init(&self) -> Result<String, HarnessError> {
        let output = self.muster("init", &["--name", "test"])?.success()?.text();
        let token = output.split_whitespace().find(|word| word.starts_with("muster1."));
        token
            .map(str::to_owned)
            .ok_or_else(|| HarnessError::broken(format!("init printed no token: {output}")))
    }

    /// Joins a cluster.
    ///
    /// # Errors
    /// If `muster join` fails.
    pub fn join(&self, token: &str, endpoint: &str) -> Result<(), HarnessError> {
        wait::try_until(PATIENCE, &format!("{} to join", self.name), || {
            let joined = self.muster("join", &["--token", token, endpoint])?;
            if joined.is_transient_failure() {
                Ok(Err(joined.text()))
            } else {
                joined.success().map(|_| Ok(()))
            }
        })
    }

    /// Starts the agent, which starts a guard if none responds.
    ///
    /// # Errors
    /// If it cannot be started.
    pub fn start(&mut self) -> Result<(), HarnessError> {
        self.start_under(&[])
    }

    /// Starts the agent unless it is running.
    ///
    /// # Errors
    /// If it cannot be started.
    pub fn ensure_started(&mut self) -> Result<(), HarnessError> {
        let runs = self.agent.as_mut().map(Started::ended).transpose()?.is_some_and(|ended| ended.is_none());
        if runs { Ok(()) } else { self.start() }
    }

    /// Resumes a stopped process of the host, if it still exists.
    ///
    /// # Errors
    /// If the host's processes cannot be listed.
    pub fn resume(&self, pid: Pid) -> Result<(), HarnessError> {
        if processes::inside(&self.namespace)?.contains(&pid) {
            processes::signal(pid, Signal::SIGCONT);
        }
        Ok(())
    }

    /// Starts the agent through a wrapper that sets limits or an environment, and then executes the agent.
    ///
    /// # Errors
    /// If it cannot be started.
    pub fn start_under(&mut self, wrapper: &[&str]) -> Result<(), HarnessError> {
        let (config, muster) = (self.config(), self.binaries.muster.display().to_string());
        let in_group: Vec<String> = self.freezer.iter().flat_map(Freezer::wrapper).collect();
        let mut line: Vec<&str> = in_group.iter().map(String::as_str).collect();
        line.extend_from_slice(wrapper);
        line.extend([&muster, "agent", "--config", &config, "--start-guard", "always"]);
        let log = self.dir.join("agent.log");
        self.agent = Some(self.machine.spawn(Path::new(line[0]), &line[1..], &log)?);
        Ok(())
    }

    /// The time since the guard was started, according to its PID file.
    #[must_use]
    pub fn guard_age(&self) -> Option<Duration> {
        let written = std::fs::metadata(self.run_dir().join("guard.pid")).and_then(|file| file.modified());
        written.ok()?.elapsed().ok()
    }

    /// Whether the harness has started an agent and not stopped it since.
    #[must_use]
    pub fn has_agent(&self) -> bool {
        self.agent.is_some()
    }

    /// Checks that the agent reports itself as ready.
    ///
    /// # Errors
    /// Its response, or the reason why there is none.
    pub fn ready(&self) -> Result<(), String> {
        let answer = self.get("/readyz")?;
        if answer.starts_with("HTTP/1.1 200") { Ok(()) } else { Err(answer) }
    }

    /// The agent's response to an HTTP request from the host itself.
    ///
    /// # Errors
    /// The reason why there is no response.
    pub fn get(&self, path: &str) -> Result<String, String> {
        let (namespace, to) = (self.namespace.clone(), format!("{}:{HTTP_PORT}", self.address));
        let path = path.to_owned();
        let asking = std::thread::spawn(move || {
            network::enter(&namespace).map_err(|e| e.to_string())?;
            client::get(&to, &path).map_err(|e| e.to_string())
        });
        asking.join().map_err(|_| "the thread panicked".to_owned())?
    }

    /// Kills only the agent. The voter process continues to acknowledge heartbeats.
    ///
    /// # Errors
    /// If it does not exit.
    pub fn kill_agent(&mut self) -> Result<(), HarnessError> {
        self.agent.take().map_or(Ok(()), |mut agent| agent.kill())
    }

    /// Sends SIGTERM to the agent, waits for it, and returns its exit status.
    ///
    /// # Errors
    /// If it does not exit in time.
    pub fn stop_agent(&mut self) -> Result<i32, HarnessError> {
        // An agent that has just been started has no process yet.
        wait::until(PATIENCE, &format!("the agent of {}", self.name), || {
            if let Some(pid) = self.agent_pid() {
                processes::signal(pid, Signal::SIGTERM);
                return Ok(());
            }
            let ended = self.agent.as_mut().map(Started::ended);
            if matches!(ended, Some(Ok(None))) { Err("it has no process".to_owned()) } else { Ok(()) }
        })?;
        self.agent_ends(STOP_LIMIT).map(|(status, _)| status)
    }

    /// Waits until the agent exits on its own. Returns its exit status and the end of its log.
    ///
    /// # Errors
    /// If it keeps running.
    pub fn agent_ends(&mut self, limit: Duration) -> Result<(i32, String), HarnessError> {
        let Some(agent) = self.agent.as_mut() else {
            return Err(HarnessError::broken(format!("{} has no agent", self.name)));
        };
        let status =
            wait::until(limit, &format!("the agent of {} to end", self.name), || match agent.ended() {
                Ok(Some(status)) => Ok(status.code().unwrap_or(-1)),
                Ok(None) => Err("it runs".to_owned()),
                Err(error) => Err(error.to_string()),
            })?;
        self.agent = None;
        Ok((status, self.log_tail(10)))
    }

    /// Checks that the agent has not exited unexpectedly.
    ///
    /// # Errors
    /// [`HarnessError::AgentEnded`].
    pub fn check(&mut self) -> Result<(), HarnessError> {
        let Some(agent) = self.agent.as_mut() else { return Ok(()) };
        match agent.ended()? {
            None => Ok(()),
            Some(status) => {
                Err(HarnessError::AgentEnded { node: self.name.clone(), status: status.to_string() })
            }
        }
    }

    /// Kills only the voter process, and waits for it. The next voter has a new boot.
    ///
    /// # Errors
    /// If there is none, or it does not exit.
    pub fn kill_voter(&self) -> Result<(), HarnessError> {
        let voter = self.voter_pid();
        let voter =
            voter.ok_or_else(|| HarnessError::broken(format!("{} has no voter process", self.name)))?;
        processes::signal(voter, Signal::SIGKILL);
        wait::until(PATIENCE, &format!("the voter process of {} to end", self.name), || {
            if processes::is_alive(voter) { Err("it runs".to_owned()) } else { Ok(()) }
        })
    }

    /// Kills only the guard. Its tasks, including the voter process, must die with it.
    ///
    /// # Errors
    /// If there is no guard.
    pub fn kill_guard(&self) -> Result<(), HarnessError> {
        let guard = self.guard_pid().ok_or_else(|| self.no_guard())?;
        processes::signal(guard, Signal::SIGKILL);
        Ok(())
    }

    /// Sends SIGTERM to the guard, which stops its tasks gracefully, and waits for it.
    ///
    /// # Errors
    /// If there is no guard, or it does not exit in time.
    pub fn stop_guard(&self) -> Result<(), HarnessError> {
        let guard = self.guard_pid().ok_or_else(|| self.no_guard())?;
        processes::signal(guard, Signal::SIGTERM);
        wait::until(STOP_LIMIT, &format!("the guard of {} to end", self.name), || {
            if processes::is_alive(guard) { Err("it runs".to_owned()) } else { Ok(()) }
        })
    }

    /// Makes the guard re-execute its binary in place.
    ///
    /// # Errors
    /// If there is no guard.
    pub fn reload_guard(&self) -> Result<(), HarnessError> {
        let guard = self.guard_pid().ok_or_else(|| self.no_guard())?;
        processes::signal(guard, Signal::SIGHUP);
        Ok(())
    }

    fn no_guard(&self) -> HarnessError {
        HarnessError::broken(format!("{} has no guard", self.name))
    }

    /// Cuts the host's power: all its processes die at once, and its in-memory state is lost. The host boots again, and
    /// [`Host::start`] starts its agent.
    ///
    /// # Errors
    /// If a process of the host survives.
    pub fn crash(&mut self) -> Result<(), HarnessError> {
        self.crash_to(0)
    }

    /// Like [`Host::crash`], but the host returns with `uptime_s` seconds added to its uptime.
    ///
    /// # Errors
    /// As [`Host::crash`].
    pub fn crash_to(&mut self, uptime_s: i64) -> Result<(), HarnessError> {
        self.end()?;
        match std::fs::remove_dir_all(self.run_dir()) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                return Err(HarnessError::io("emptying the run directory")(error));
            }
            _ => {}
        }
        let cpu = self.machine.cpu;
        self.machine = Machine::boot(&self.namespace, uptime_s, &self.dir.join(MACHINE_LOG))?;
        self.machine.cpu = cpu;
        self.attach_freezer()?;
        self.volatile.iter().try_for_each(|directory| self.mount_tmpfs(directory))
    }

    /// Gives the host a private tmpfs on `directory`, which is empty again after each crash.
    ///
    /// # Errors
    /// If it cannot be mounted.
    pub fn mount_volatile(&mut self, directory: &str) -> Result<(), HarnessError> {
        if !self.volatile.iter().any(|mounted| mounted == directory) {
            self.mount_tmpfs(directory)?;
            self.volatile.push(directory.to_owned());
        }
        Ok(())
    }

    fn mount_tmpfs(&self, directory: &str) -> Result<(), HarnessError> {
        self.machine.run(Path::new("mount"), &["-t", "tmpfs", "tmpfs", directory])?.success().map(drop)
    }

    /// Stops every process of the host with SIGSTOP.
    ///
    /// # Errors
    /// If they cannot be listed.
    pub fn freeze(&self) -> Result<(), HarnessError> {
        // The second pass catches processes that were forked during the first.
        for _look in 0..2 {
            self.signal_all(Signal::SIGSTOP)?;
        }
        Ok(())
    }

    /// Resumes every process of the host.
    ///
    /// # Errors
    /// If they cannot be listed.
    pub fn thaw(&self) -> Result<(), HarnessError> {
        self.signal_all(Signal::SIGCONT)
    }

    fn signal_all(&self, signal: Signal) -> Result<(), HarnessError> {
        for pid in processes::inside(&self.namespace)? {
            processes::signal(pid, signal);
        }
        Ok(())
    }

    /// Kills every process of the host.
    ///
    /// # Errors
    /// If a process survives.
    pub fn end(&mut self) -> Result<(), HarnessError> {
        self.machine.cut_power()?;
        self.kill_agent()?;
        self.machine.until_empty()?;
        self.freezer.as_ref().map_or(Ok(()), Freezer::remove)
    }

    /// The last lines of the agent's log.
    #[must_use]
    pub fn log_tail(&self, lines: usize) -> String {
        tail(&self.dir.join("agent.log"), lines)
    }

    /// The last lines of the guard's log.
    #[must_use]
    pub fn guard_log_tail(&self, lines: usize) -> String {
        tail(&self.machine.path(&self.data_dir().join("logs/guard.log")), lines)
    }
}

fn tail(path: &Path, lines: usize) -> String {
    let text = std::fs::read_to_string(path).unwrap_or_default();
    let all: Vec<&str> = text.lines().collect();
    all[all.len().saturating_sub(lines)..].join("\n")
}
