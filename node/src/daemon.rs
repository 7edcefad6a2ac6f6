//! The commands that start Muster's own programs under the guard: the load balancer, the ingress and the voter process.

use std::path::PathBuf;

use muster_config::Config;
use muster_core::id::{BootId, TaskName};
use muster_host::agent::daemons::{Daemon, DaemonCommand};

/// Builds the commands of one daemon.
pub(crate) struct Starter {
    daemon: Daemon,
    program: PathBuf,
    journal: bool,
}

impl Starter {
    pub fn new(daemon: Daemon, program: PathBuf, config: &Config) -> Self {
        Self { daemon, program, journal: config.log.tasks_in_journal }
    }

    /// Uses this agent's executable. Call it at the start of the agent, because the path is lost once an upgrade has replaced
    /// the file.
    pub fn of_own_program(daemon: Daemon, config: &Config) -> Self {
        // Without a path the guard refuses the start, which is reported.
        Self::new(daemon, std::env::current_exe().unwrap_or_default(), config)
    }

    /// A command without an environment, a configured user or a grace period. `arguments` follow the subcommand.
    pub fn command(&self, task: TaskName, arguments: impl IntoIterator<Item = String>) -> DaemonCommand {
        let subcommand = match self.daemon {
            Daemon::Balancer => "balance",
            Daemon::Ingress => "run-ingress",
            Daemon::Voter => "run-voter",
        };
        let start = [self.program.display().to_string(), subcommand.to_owned()];
        DaemonCommand {
            daemon: self.daemon,
            task,
            argv: start.into_iter().chain(arguments).collect(),
            env: Default::default(),
            user: None,
            stop_grace_ms: 0,
            journal: self.journal,
        }
    }
}

/// A daemon that the agent controls through an abstract socket, and that runs as another user.
pub(crate) struct Proxy {
    /// The environment variable that has the name of the socket.
    pub socket_variable: &'static str,
    /// The start of that name.
    pub socket_prefix: &'static str,
    /// The start of the text whose hash completes the name.
    pub hash_prefix: &'static str,
    /// The time between SIGTERM and SIGKILL.
    pub stop_grace_ms: u64,
}

impl Proxy {
    /// A restarted agent can derive the name again, but another user cannot predict it from the names that are in use. A process
    /// outlives an upgrade, so the derivation must not change.
    pub fn socket_name(&self, guard: BootId, task: &TaskName) -> String {
        let hash = blake3::hash(format!("{}{guard} {task}", self.hash_prefix).as_bytes());
        format!("{}{}", self.socket_prefix, &hash.to_hex()[..32])
    }

    /// The command of a process that accepts only this agent's user on its socket.
    pub fn command(
        &self,
        starter: &Starter,
        guard: BootId,
        task: TaskName,
        arguments: impl IntoIterator<Item = String>,
        user: Option<String>,
    ) -> DaemonCommand {
        let env = [(self.socket_variable.to_owned(), self.socket_name(guard, &task))].into();
        let agent_user = format!("--agent-user={}", nix::unistd::geteuid());
        let command = starter.command(task, std::iter::once(agent_user).chain(arguments));
        DaemonCommand { env, user, stop_grace_ms: self.stop_grace_ms, ..command }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_proxy_is_given_the_socket_that_the_agent_derives() {
        let starter = Starter { daemon: Daemon::Ingress, program: "/bin/muster".into(), journal: false };
        let proxy =
            Proxy { socket_variable: "SOCKET", socket_prefix: "a-", hash_prefix: "b ", stop_grace_ms: 7 };
        let (guard, task) = (BootId(1), TaskName::new("process-1").unwrap());
        let command = proxy.command(&starter, guard, task.clone(), ["--id=1".to_owned()], None);
        let agent_user = format!("--agent-user={}", nix::unistd::geteuid());
        assert_eq!(command.argv, ["/bin/muster", "run-ingress", agent_user.as_str(), "--id=1"]);
        assert_eq!(command.stop_grace_ms, 7);
        let hash = blake3::hash(format!("b {guard} process-1").as_bytes()).to_hex();
        assert_eq!(command.env["SOCKET"], format!("a-{}", &hash[..32]));
        assert_ne!(command.env["SOCKET"], proxy.socket_name(BootId(2), &task));
    }
}
