//! The command line of `muster`, and its one-shot commands.

pub mod dev_enrollment;
pub mod init;
pub mod join;
pub mod leave;
mod listen;
mod local;
pub mod manual;
pub mod recover;
mod systemd;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use crate::node::NodeError;
use clap::{Args, Parser, Subcommand, ValueEnum};
pub(crate) use muster_base::console::print_line;
use muster_base::console::{note, shown};
use muster_config::address::Address;
use muster_dev::{Dev, DevError};
use muster_runners::container;
use muster_runners::foreground::ForegroundError;
use muster_runners::mount::{self, MountError};
use muster_runners::vip::HoldError;

/// The exit status of an agent whose cluster was replaced by a disaster recovery. The systemd units do not restart it.
pub const EXIT_SUPERSEDED: u8 = 109;

/// The agent and its one-shot commands.
#[derive(Debug, Parser)]
#[command(
    name = "muster",
    version = muster_guard::version::get(),
    about = "Keep services running on a cluster of hosts: they fail over about one second after a host fails, \
             and an exclusive service never runs twice at the same time",
    after_help = "Try it:\n  muster dev --tour          demonstrate a failover on this machine\n  \
                  muster dev                 run a test cluster of three agents\n\nCreate a real cluster:\n  \
                  muster init                on the first host\n  \
                  muster join HOST:PORT      on the other hosts; prompts for the token\n  \
                  muster agent               on every host"
)]
pub struct Cli {
    #[command(subcommand)]
    pub command: Command,
}

/// The subcommands of `muster`.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Create a cluster with this host as its first node
    #[command(
        after_help = "Examples:\n  muster init --now --listen 10.0.0.1      # with systemd\n  muster init && muster agent              # without systemd"
    )]
    Init(Init),
    /// Join this host to a cluster
    #[command(
        after_help = "Examples:\n  muster join --now 10.0.0.1:7420                # with systemd; prompts for the token\n  muster join --listen 10.0.0.2 10.0.0.1:7420 && muster agent\n  muster join \
                                  10.0.0.1:7420 < token-file\n\nTo add a witness, use a token from 'musterctl token create --role witness'."
    )]
    Join(Join),
    /// Rebuild a cluster that has permanently lost a majority of its voters
    ///
    /// Run it on one host, with --now or with its agent stopped. That host becomes the only voter, with the state from its own log or from
    /// a backup. Then run it with --follow on every other host, and end with 'musterctl recover finish'.
    #[command(
        after_help = "Examples:\n  muster recover --dry-run                         show the plan for this member's log\n  \
        muster recover --now\n  \
        muster recover --now --from FILE --key KEY       restore a backup\n  \
        muster recover --now --follow 10.0.0.1:7420      on the other hosts; prompts for the token\n  \
        muster recover --from FILE --key KEY --as-copy   rehearse on a spare host"
    )]
    Recover(recover::Recover),
    /// Run the agent until it is stopped
    Agent(Agent),
    /// Leave the cluster permanently: drain this host, stop its guard and remove the node
    Leave(Leave),
    /// Run a test cluster of real agents on this machine
    #[command(
        after_help = "Examples:\n  muster dev --tour                          demonstrate a failover and exit\n  \
                      muster dev --nodes 5 --dir /tmp/play --keep\n  \
                      muster dev --example web                   serve an HTTPS route with a local certificate\n  \
                      muster dev --example postgres              fail over a replicated PostgreSQL database\n  \
                      sudo muster dev --netns --example shop     kill hosts and a zone of a three-tier shop\n  \
                      sudo muster dev --netns                    give each node its own network namespace\n  \
                      sudo muster dev cut n1                     disconnect n1 from the network\n  \
                      sudo muster dev heal n1\n  \
                      sudo muster dev --tour --netns"
    )]
    Dev(Dev),
    /// Run the guard (internal; started by systemd or by the agent)
    #[command(hide = true, disable_help_flag = true)]
    Guard {
        /// Arguments for the guard
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        rest: Vec<String>,
    },
    /// Print a shell completion script
    #[command(after_help = "Example:\n  muster completion bash > /etc/bash_completion.d/muster")]
    Completion {
        /// Target shell
        #[arg(value_enum)]
        shell: clap_complete::Shell,
    },
    /// Write the man pages into a directory (for packages)
    #[command(hide = true)]
    Man {
        /// Output directory
        directory: PathBuf,
    },
    /// Hold a virtual IP and answer ARP and NDP requests for it (internal; used by the vip driver)
    #[command(hide = true)]
    HoldAddress(muster_runners::vip::VipArgs),
    /// Point an address at this host through a provider (internal; used by the claim driver)
    #[command(hide = true)]
    RunClaim(muster_runners::claim::ClaimArgs),
    /// Balance the connections of published ports (internal; started by the agent)
    #[command(hide = true)]
    Balance(muster_balancer::program::Arguments),
    /// Acknowledge heartbeats (internal; started by the agent)
    #[command(hide = true)]
    RunVoter {
        /// Path of the Unix socket on which the agent connects
        socket: PathBuf,
    },
    /// Run HAProxy for the routes (internal; started by the agent)
    #[command(hide = true)]
    RunIngress(muster_runners::ingress::Arguments),
    /// Run one instance of a database (internal; used by promotable services)
    #[command(hide = true)]
    RunReplica,
    /// Take, test or restore a backup (internal; used by the jobs of 'musterctl backup')
    #[command(hide = true)]
    RunBackup(muster_runners::backup::job::Arguments),
    /// Send a request to the store of the backup repository (internal; used by 'musterctl backup')
    #[command(hide = true)]
    UseStore {
        /// Socket on which the agent provides the request
        socket: PathBuf,
    },
    /// Start, monitor and stop an OCF resource agent (internal; used by the ocf driver)
    #[command(hide = true)]
    RunResourceAgent {
        /// PROVIDER:AGENT
        agent: String,
        /// Monitor interval in milliseconds [default: the resource agent's recommendation]
        #[arg(long)]
        interval_ms: Option<u64>,
        /// Stop timeout in milliseconds, if longer than the resource agent's recommendation
        #[arg(long, default_value_t = 0)]
        stop_ms: u64,
    },
    /// Run a systemd unit without systemd (internal; used by the unit driver)
    #[command(hide = true)]
    RunUnit {
        /// Unit name, or path of the unit file
        unit: String,
    },
    /// Run a container in the namespace of its task (internal; used by the container driver)
    #[command(hide = true)]
    HoldContainer,
    /// Run a command in the container of a task
    #[command(hide = true)]
    InContainer {
        /// Timeout in milliseconds
        limit_ms: u64,
        /// The command and its arguments
        #[arg(last = true, required = true)]
        command: Vec<String>,
    },
    /// Run an operator's command in the container of a task (internal; used by 'musterctl service exec')
    #[command(hide = true, name = container::session::SUBCOMMAND)]
    ExecInContainer {
        /// Socket of the agent
        socket: PathBuf,
        /// The command and its arguments
        #[arg(last = true, required = true)]
        command: Vec<String>,
    },
    /// Print the addresses on which a task listens (internal; used by the agent's health checks)
    #[command(hide = true, name = muster_host::connections::listening::SUBCOMMAND)]
    ListListeners,
    /// Find the processes that use replaced libraries (internal; used by the agent's monitor)
    #[command(hide = true, name = muster_runners::replaced_files::SUBCOMMAND)]
    FindReplacedFiles {
        /// Socket of the agent
        socket: PathBuf,
    },
    /// Pass connection attempts to the next host of a virtual IP (internal; used by the vip driver)
    #[command(hide = true, name = muster_runners::vip::relay::SUBCOMMAND)]
    RelayConnections {
        /// Socket of the agent
        socket: PathBuf,
    },
    /// Test a container engine with a container (internal; used by the container probe)
    #[command(hide = true, name = container::probe::SUBCOMMAND)]
    ProbeContainer {
        /// Socket of the agent
        socket: PathBuf,
    },
    /// Read Docker's credentials for a registry (internal; used for image pulls)
    #[command(hide = true, name = muster_runners::registry::SUBCOMMAND)]
    RegistryLogin {
        /// Socket of the agent
        socket: PathBuf,
    },
    /// Start a Docker container in the namespace of its task (internal; the Docker runtime 'muster')
    #[command(hide = true, disable_help_flag = true)]
    ContainerRuntime {
        /// Arguments for runc
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        arguments: Vec<String>,
    },
    /// Mount a file system for the other tasks of an instance (internal; used for 'mounts')
    #[command(hide = true)]
    HoldMount(mount::Order),
    /// Manage the DRBD devices of replicated volumes (internal; see 'musterctl volume')
    #[command(hide = true, subcommand)]
    Volume(muster_runners::volume::Command),
    /// Delete this host's data of a removed service (internal; see 'musterctl service delete-data')
    #[command(hide = true)]
    DeleteData {
        /// Socket on which the agent provides the request
        socket: PathBuf,
    },
    /// Wait until a block device is no longer in use on this host (internal; cleanup after hold-mount)
    #[command(hide = true)]
    AwaitDevice {
        /// Block device
        device: PathBuf,
    },
    /// Remove a container task's temporary bind mounts and networks from the host (internal; cleanup after hold-container)
    #[command(hide = true)]
    TakeBackMounts {
        /// Host directory that contains the bind mounts
        folder: PathBuf,
    },
    /// Render, validate and write the files of a task (internal; used for 'files')
    #[command(hide = true)]
    WriteFiles {
        /// Socket on which the agent provides the files
        socket: PathBuf,
    },
    /// Write a timestamp to a file every millisecond (the example service of `dev`)
    #[command(hide = true)]
    Stamp {
        /// Output directory
        directory: PathBuf,
    },
}

/// Where the configuration is.
#[derive(Clone, Debug, Args)]
pub struct ConfigPath {
    /// Configuration file [default: /etc/muster/agent.toml, if it exists]
    #[arg(long, value_name = "FILE")]
    pub config: Option<PathBuf>,
}

fn agent_address(text: &str) -> Result<String, String> {
    Address::parse(text).map(|address| address.to_string())
}

/// The command that starts the agent with this configuration.
fn agent_command(config: &ConfigPath) -> String {
    let file = config.config.as_ref().map(|path| format!(" --config {}", path.display()));
    format!("muster agent{}", file.unwrap_or_default())
}

/// `muster init`.
#[derive(Debug, Args)]
pub struct Init {
    /// Configuration.
    #[command(flatten)]
    pub config: ConfigPath,
    /// Cluster name
    #[arg(long, default_value = "muster")]
    pub name: String,
    /// IP address at which the other hosts reach this one; it is written to the configuration file
    #[arg(long, value_name = "IP[:PORT]", value_parser = listen::parse)]
    pub listen: Option<SocketAddr>,
    /// Write the configuration if it is missing, enable and start the systemd units, and wait until the node
    /// has joined
    #[arg(long)]
    pub now: bool,
}

/// `muster join`.
#[derive(Debug, Args)]
pub struct Join {
    /// Configuration.
    #[command(flatten)]
    pub config: ConfigPath,
    /// Join token from 'musterctl token create' or 'muster init'; note that arguments are visible in 'ps'
    /// [default: prompt for it, or read it from stdin]
    #[arg(long, env = "MUSTER_TOKEN", hide_env_values = true)]
    pub token: Option<String>,
    /// Addresses of agents in the cluster; the first that responds is used
    #[arg(required = true, value_name = "HOST:PORT", value_parser = agent_address)]
    pub agents: Vec<String>,
    /// IP address at which the other hosts reach this one; it is written to the configuration file
    #[arg(long, value_name = "IP[:PORT]", value_parser = listen::parse)]
    pub listen: Option<SocketAddr>,
    /// Write the configuration if it is missing, enable and start the systemd units, and wait until the node
    /// has joined
    #[arg(long)]
    pub now: bool,
}

/// `muster agent`.
#[derive(Debug, Args)]
pub struct Agent {
    /// Configuration.
    #[command(flatten)]
    pub config: ConfigPath,
    /// Whether to start a guard if none responds
    #[arg(long, value_enum, default_value_t = StartGuard::Auto)]
    pub start_guard: StartGuard,
}

/// Whether the agent starts the guard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum StartGuard {
    /// Start a guard unless systemd started the agent
    Auto,
    /// Always start a guard
    Always,
    /// Never start a guard; it must be started separately
    Never,
}

/// `muster leave`.
#[derive(Debug, Args)]
pub struct Leave {
    /// Configuration.
    #[command(flatten)]
    pub config: ConfigPath,
    /// Time limit, such as 90s or 10m; a number without a unit means seconds
    #[arg(long, default_value = "2m", value_name = "DURATION", value_parser = leave::parse_timeout)]
    pub timeout: Duration,
    /// Also stop and disable the systemd units
    #[arg(long)]
    pub now: bool,
}

/// Why a one-shot command failed.
#[derive(Debug, thiserror::Error)]
pub enum CommandError {
    /// An error in the configuration, the data directory or the sockets.
    #[error(transparent)]
    Node(#[from] NodeError),
    /// A disaster recovery was refused or failed.
    #[error(transparent)]
    Recover(#[from] recover::RecoverError),
    /// No agent could be reached.
    #[error(
        "no agent responded ({tried}); check the addresses, and that the agents are running and listening on them"
    )]
    NoAgent {
        /// The agents that were tried, and their errors.
        tried: String,
    },
    /// The cluster refused the request.
    #[error("{message}")]
    Refused {
        /// The stable code.
        code: String,
        message: String,
        /// The suggested remedy.
        hint: String,
        /// The exit status.
        exit: u8,
    },
    /// No token was given.
    #[error("no token was given: enter it at the prompt, or pass it on standard input or in MUSTER_TOKEN")]
    NoToken,
    /// The token is malformed.
    #[error(
        "this is not a join token: expected muster1.ID.SECRET.PIN, as printed by 'musterctl token create'"
    )]
    MalformedToken,
    /// A response could not be decoded.
    #[error("cannot decode the agent's response: {0}")]
    Answer(#[from] muster_wire::DecodeError),
    /// `--now` without systemd.
    #[error(
        "--now requires systemd, which is not running on this host; omit it and start or stop 'muster agent' yourself"
    )]
    NoSystemd,
    /// The configuration cannot be written.
    #[error("cannot write {}: {source}", path.display())]
    WriteConfig { path: PathBuf, source: std::io::Error },
    /// systemctl failed.
    #[error("systemctl could not {action} the units: {detail}")]
    Systemctl {
        /// `start` or `stop`.
        action: &'static str,
        /// Its error output.
        detail: String,
    },
    /// An operation timed out.
    #[error("timed out: {0}")]
    TimedOut(String),
    /// A virtual IP cannot be held.
    #[error(transparent)]
    Hold(#[from] HoldError),
    /// The runner of a database cannot continue.
    #[error(transparent)]
    Replica(#[from] muster_runners::replica::backend::Error),
    /// A systemd unit or resource agent cannot be run.
    #[error(transparent)]
    Foreground(#[from] ForegroundError),
    /// A container cannot be run.
    #[error(transparent)]
    Container(#[from] container::HoldError),
    /// A file system cannot be held.
    #[error(transparent)]
    HoldMount(#[from] MountError),
    /// A program for replicated volumes failed.
    #[error(transparent)]
    Volume(#[from] muster_runners::volume::VolumeError),
    /// `dev` failed.
    #[error("{0}")]
    Dev(#[from] DevError),
    /// A file operation failed.
    #[error("{operation}: {source}")]
    Io {
        /// The operation.
        operation: String,
        source: std::io::Error,
    },
}

impl CommandError {
    /// Converts an error from the API.
    #[must_use]
    pub fn from_status(status: &tonic::Status) -> Self {
        let text = |key: &str| status.metadata().get(key).and_then(|v| v.to_str().ok()).unwrap_or_default();
        let hint = text("muster-hint");
        Self::Refused {
            code: text("muster-code").to_owned(),
            message: status.message().to_owned(),
            hint: hint.to_owned(),
            exit: text("muster-exit").parse().unwrap_or(1),
        }
    }

    /// The stable exit status.
    #[must_use]
    pub fn exit_status(&self) -> u8 {
        match self {
            Self::Node(error) => node_exit_status(error),
            Self::Recover(error) => error.exit_status(),
            Self::NoAgent { .. } => 69,
            Self::Refused { exit, .. } => *exit,
            Self::MalformedToken => 78,
            Self::NoToken => 64,
            Self::TimedOut(_) => 124,
            Self::Dev(error) => error.exit_status(),
            Self::Hold(error) => error.exit_status(),
            Self::Foreground(error) => error.exit_status(),
            Self::Container(error) => u8::try_from(error.exit_status()).unwrap_or(1),
            Self::HoldMount(error) => error.exit_status(),
            Self::Answer(_)
            | Self::Replica(_)
            | Self::Volume(_)
            | Self::NoSystemd
            | Self::WriteConfig { .. }
            | Self::Systemctl { .. }
            | Self::Io { .. } => 1,
        }
    }
}

fn node_exit_status(error: &NodeError) -> u8 {
    use muster_storage::directory::DirectoryError;
    match error {
        NodeError::Config(_)
        | NodeError::NoCluster(_)
        | NodeError::FollowUnfinished(_)
        | NodeError::Credentials(_) => 78,
        NodeError::Directory(DirectoryError::Taken { .. }) => 108,
        NodeError::Directory(DirectoryError::InUse { .. } | DirectoryError::ForeignHost { .. }) => 107,
        NodeError::Directory(DirectoryError::NewerFormat { .. } | DirectoryError::Damaged { .. }) => 78,
        NodeError::Superseded(_) => EXIT_SUPERSEDED,
        _ => 1,
    }
}

/// Prints on stderr why a command failed, with the causes that the message does not repeat.
pub fn print_error(error: &CommandError) {
    use std::io::Write;
    // If stderr is closed, the error cannot be reported.
    let _written = writeln!(std::io::stderr(), "{}", shown(&format_error(error)));
}

/// Formats an error like `musterctl`: the message, its stable code if it has one, and the remedy.
fn format_error(error: &CommandError) -> String {
    let mut text = format!("error: {error}");
    let mut cause = std::error::Error::source(error);
    while let Some(inner) = cause {
        let message = inner.to_string();
        if !text.contains(&message) {
            text.push_str(&format!(": {message}"));
        }
        cause = inner.source();
    }
    if let CommandError::Refused { code, hint, .. } = error {
        if !code.is_empty() {
            text.push_str(&format!(" [{code}]"));
        }
        if !hint.is_empty() {
            text.push_str(&format!("\nhint: {hint}"));
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use muster_auth::api_error::ApiError;
    use muster_core::refusal::Refusal;

    #[test]
    fn cluster_refusal_is_printed_with_code_and_hint() {
        let refused = CommandError::from_status(&ApiError::from(Refusal::TokenUnknown).into());
        let text = format_error(&refused);
        assert!(text.starts_with("error: ") && text.contains(" [MU1008]\nhint: "), "{text}");
        let plain = format_error(&CommandError::TimedOut("the guard".to_owned()));
        assert_eq!(plain, "error: timed out: the guard");
    }
}
