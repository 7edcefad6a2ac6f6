//! Finds the processes of a host: its agent, guard, shims, voter process and tasks.

use nix::unistd::Pid;

use super::Host;
use crate::{HarnessError, processes};

impl Host {
    /// The agent's process.
    #[must_use]
    pub fn agent_pid(&self) -> Option<Pid> {
        self.agent.as_ref()?.pid()
    }

    /// The guard's process, according to its PID file.
    #[must_use]
    pub fn guard_pid(&self) -> Option<Pid> {
        let text = std::fs::read_to_string(self.run_dir().join("guard.pid")).ok()?;
        let pid = self.machine.process(text.trim().parse().ok()?)?;
        // The PID may have been reused.
        processes::is_alive(pid)
            .then_some(pid)
            .filter(|pid| processes::arguments(*pid).any(|word| word == "guard"))
    }

    /// The shims of its guard: the parents of all its tasks, including the voter process.
    #[must_use]
    pub fn shims(&self) -> Vec<Pid> {
        let children = self.guard_pid().map(processes::children).unwrap_or_default();
        let is_shim = |pid: &Pid| {
            std::fs::read_to_string(format!("/proc/{pid}/comm")).is_ok_and(|name| name == "muster-shim\n")
        };
        children.into_iter().filter(|pid| processes::is_alive(*pid) && is_shim(pid)).collect()
    }

    /// The voter process, `muster run-voter`.
    #[must_use]
    pub fn voter_pid(&self) -> Option<Pid> {
        let all = processes::inside(&self.namespace).unwrap_or_default();
        all.into_iter().find(|pid| processes::arguments(*pid).nth(1).is_some_and(|word| word == "run-voter"))
    }

    /// The living processes of a service, including its health checks.
    ///
    /// # Errors
    /// If the host's processes cannot be listed.
    pub fn processes_of(&self, service: &str) -> Result<Vec<Pid>, HarnessError> {
        let mut all = processes::inside(&self.namespace)?;
        all.retain(|pid| {
            processes::environment(*pid, "MUSTER_SERVICE").as_deref() == Some(service)
                && processes::is_alive(*pid)
        });
        Ok(all)
    }
}
