//! The command line: global options and top-level subcommands. Each command group has its own module.

use std::time::Duration;

use clap::{Args, Parser, Subcommand};

use crate::context::Endpoint;
use crate::output::Format;
use crate::time_format::parse_duration;

pub mod backup;
pub mod calls;
pub mod cert;
pub mod cluster;
pub mod compose;
pub mod conditions;
pub mod context;
pub mod crontab;
pub mod drill;
pub mod fence;
pub mod hook;
pub mod image;
pub mod job;
pub mod monitor;
pub mod node;
pub mod placement;
pub mod promotion;
pub mod raft;
pub mod recover;
pub mod recoveries;
pub mod route;
pub mod secret;
pub mod service;
pub mod setup;
pub mod snapshot;
pub mod token;
pub mod ui;
pub mod user;
pub mod volume;
pub mod wait;

use cert::CertVerb;
use cluster::ClusterVerb;
use monitor::{AuditArgs, EventsArgs, TopArgs};
use node::{DrainArgs, NodeVerb, Nodes};
use placement::{FailoverArgs, MoveArgs, SimulateArgs};
use raft::RaftVerb;
use secret::SecretVerb;
use service::ServiceVerb;
use token::TokenVerb;
use user::UserVerb;
use wait::WaitArgs;

/// Manage a Muster cluster.
#[derive(Debug, Parser)]
#[command(
    name = "musterctl",
    version,
    about = "Manage a Muster cluster",
    subcommand_required = true,
    arg_required_else_help = true,
    after_help = "Examples:
  musterctl status                              show a summary of the cluster and its problems
  musterctl service init exec > orders.toml     generate a starter service file
  musterctl service apply -f orders.toml        apply the file and wait until the service runs
  musterctl drain n1                            move all instances off a host before maintenance
  musterctl simulate --survive 1                simulate the loss of any one host

Exit status: 0 success, 1 failure, 2 changes pending or attention needed, 64 usage error, 69 no agent reachable,
75 temporary failure (try again), 77 permission denied, 78 invalid file, 105 not found, 106 no quorum, 107 refused,
108 already exists, 124 timed out, 130 interrupted (Ctrl-C)."
)]
pub struct Cli {
    /// Options that apply to every subcommand.
    #[command(flatten)]
    pub global: Global,
    #[command(subcommand)]
    pub verb: Verb,
}

/// Options that apply to every subcommand.
#[derive(Debug, Args)]
#[command(next_help_heading = "Global options")]
pub struct Global {
    /// Agent to contact: HOST:PORT, ssh://HOST, ssh+tls://HOST or unix:PATH; may be repeated
    #[arg(long, global = true, value_name = "HOST:PORT", value_parser = Endpoint::parse)]
    pub endpoint: Vec<Endpoint>,
    /// Context name in ~/.config/muster/config.toml, or a file with endpoints (or set MUSTER_CONTEXT)
    #[arg(long, global = true, value_name = "NAME|FILE")]
    pub context: Option<String>,
    /// Output format
    #[arg(short, long, global = true, value_enum, default_value = "table", value_name = "FORMAT")]
    pub output: Format,
    /// Time limit for retries and waiting [default: 30s]
    #[arg(long, global = true, value_name = "DURATION", value_parser = parse_duration)]
    pub timeout: Option<Duration>,
    /// Read the contacted agent's local state without consulting the leader
    #[arg(long, global = true)]
    pub stale: bool,
    /// Print only data and errors
    #[arg(short, long, global = true)]
    pub quiet: bool,
    /// Disable colors (or set NO_COLOR)
    #[arg(long, global = true)]
    pub no_color: bool,
    /// Skip the confirmation prompt for dangerous operations
    #[arg(short, long, global = true)]
    pub yes: bool,
}

/// The top-level subcommands.
#[derive(Debug, Subcommand)]
pub enum Verb {
    /// Show a cluster summary: quorum, leader, nodes, and services not in their desired state
    #[command(after_help = "Examples:
  musterctl status
  musterctl status --check -q      exit status: 0 healthy, 2 attention needed, 106 no quorum
  musterctl status --stale         show the contacted agent's local state, even without a quorum
  musterctl status -o json")]
    Status {
        /// Report cluster health in the exit status: 0, 2 or 106
        #[arg(long)]
        check: bool,
    },
    /// Install Muster on hosts over SSH and form a cluster, or add or remove a host
    Setup(setup::SetupArgs),
    /// Show or change cluster settings, or pause the cluster for maintenance
    Cluster {
        #[command(subcommand)]
        verb: ClusterVerb,
    },
    /// Manage nodes: inspect, label, cordon, promote, fence, remove
    Node {
        #[command(subcommand)]
        verb: NodeVerb,
    },
    /// Move all instances off a node and wait until it is empty
    Drain(DrainArgs),
    /// End a drain and make the node schedulable again
    #[command(after_help = "Example:\n  musterctl undrain n1")]
    Undrain(conditions::Conditional<Nodes>),
    /// Stop scheduling new instances on a node; same as 'node cordon'
    #[command(after_help = "Example:\n  musterctl cordon n1 n2")]
    Cordon(conditions::Conditional<Nodes>),
    /// Allow new instances on a node again; same as 'node uncordon'
    #[command(after_help = "Example:\n  musterctl uncordon n1")]
    Uncordon(conditions::Conditional<Nodes>),
    /// Manage services: apply, inspect, start, stop
    Service {
        #[command(subcommand)]
        verb: ServiceVerb,
    },
    /// Run batch and scheduled jobs, and show their history and output
    Job {
        /// The subcommand.
        #[command(subcommand)]
        verb: job::JobVerb,
    },
    /// Copy container images to the hosts
    Image {
        /// The subcommand.
        #[command(subcommand)]
        verb: image::ImageVerb,
    },
    /// Inspect, move, verify and remove replicated volumes
    Volume {
        /// The subcommand.
        #[command(subcommand)]
        verb: volume::VolumeVerb,
    },
    /// List the HTTP routes of services, or renew and revoke their certificates
    Route {
        /// The subcommand.
        #[command(subcommand)]
        verb: route::RouteVerb,
    },
    /// Move an instance gracefully to another node
    Move(MoveArgs),
    /// Fail over an instance to another node, even if its host is down
    Failover(FailoverArgs),
    /// Hand a database's primary role to a standby; same as 'service switchover'
    Switchover(promotion::SwitchoverArgs),
    /// Simulate the loss of hosts
    Simulate(SimulateArgs),
    /// Cause a real failover of a service or a node, and report the recovery time
    Drill(drill::DrillArgs),
    /// List failovers with their phases, compared with each service's recovery time objective
    Recoveries(recoveries::RecoveriesArgs),
    /// Rebalance instances across nodes and wait until they run
    #[command(after_help = "Examples:\n  musterctl rebalance --dry-run\n  musterctl rebalance")]
    Rebalance {
        /// Show the planned moves without making them
        #[arg(long)]
        dry_run: bool,
        /// Do not wait for the moves to finish
        #[arg(long)]
        detach: bool,
    },
    /// Show a continuously refreshed view of the status and recent events
    #[command(after_help = "Examples:
  musterctl top
  musterctl top --interval 5s
  musterctl top -o json                   print one JSON object per line, for scripts")]
    Top(TopArgs),
    /// Open the web dashboard
    Ui(ui::UiArgs),
    /// Show past events or follow new ones
    Events(EventsArgs),
    /// Show the audit log: every change and refusal, with its caller, origin and outcome
    Audit(AuditArgs),
    /// Wait until a service, a node or the cluster reaches a state
    Wait(WaitArgs),
    /// Manage secrets for services, such as passwords and keys
    Secret {
        #[command(subcommand)]
        verb: SecretVerb,
    },
    /// Manage join tokens for new hosts; for API tokens, see 'user token'
    Token {
        #[command(subcommand)]
        verb: TokenVerb,
    },
    /// Manage the certificates of nodes and users, and the cluster's CA
    Cert {
        #[command(subcommand)]
        verb: CertVerb,
    },
    /// Manage users: people and programs with remote access to the cluster
    User {
        #[command(subcommand)]
        verb: UserVerb,
    },
    /// Back up databases, volumes and the cluster state, with tested restores
    #[command(
        after_help = "keygen, save, inspect and schedule are those of 'snapshot', and cover only the cluster state.

Examples:
  musterctl backup enable https://s3.example.com/bucket --kit site.kit
  musterctl backup status
  musterctl service restore db --to '2026-03-01 12:00+01'"
    )]
    Backup {
        /// The subcommand.
        #[command(subcommand)]
        verb: backup::BackupVerb,
    },
    /// Save, schedule and inspect encrypted files with only the cluster state
    Snapshot {
        /// The subcommand.
        #[command(subcommand)]
        verb: snapshot::SnapshotVerb,
    },
    /// Show or finish a disaster recovery that 'muster recover' started
    Recover {
        /// The subcommand.
        #[command(subcommand)]
        verb: recover::RecoverVerb,
    },
    /// Manage fence devices and show the fence history
    Fence {
        /// The subcommand.
        #[command(subcommand)]
        verb: fence::FenceVerb,
    },
    /// Deliver events to webhooks and commands
    Hook {
        /// The subcommand.
        #[command(subcommand)]
        verb: hook::HookVerb,
    },
    /// Inspect the Raft control plane or transfer its leadership
    Raft {
        #[command(subcommand)]
        verb: RaftVerb,
    },
    /// Check the cluster for problems: quorum, leases, certificates, services, invariants, failover capacity
    #[command(after_help = "Exit status: 0 no problems, 2 attention needed, 106 no quorum.

Examples:
  musterctl check
  musterctl check -o json")]
    Check,
    /// List the configured clusters, or select the default one
    Context {
        /// The subcommand.
        #[command(subcommand)]
        verb: context::ContextVerb,
    },
    /// Print a shell completion script, which also completes node and service names
    #[command(after_help = "Regenerate the script after an upgrade.

Example:\n  musterctl completion bash > /etc/bash_completion.d/musterctl")]
    Completion {
        /// Target shell
        #[arg(value_enum)]
        shell: Shell,
    },
    /// Print the version
    Version,
    /// Connect stdin and stdout to this host's agent (for ssh:// and ssh+tls:// endpoints)
    #[command(hide = true, after_help = "Example:\n  musterctl relay --tls")]
    Relay {
        /// Connect to the agent's TLS port instead of its socket, which needs no privileges
        #[arg(long)]
        tls: bool,
    },
    /// Write the man pages to a directory (for packaging)
    #[command(hide = true, after_help = "Example:\n  musterctl man /usr/share/man/man1")]
    Man {
        /// Output directory
        directory: std::path::PathBuf,
    },
}

/// The shells that completion is made for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Shell {
    /// GNU Bash
    Bash,
    /// Z shell
    Zsh,
    /// fish
    Fish,
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    #[test]
    fn the_command_line_is_consistent() {
        Cli::command().debug_assert();
    }

    #[test]
    fn every_subcommand_with_arguments_shows_an_example() {
        fn visit(command: &clap::Command, path: &str, missing: &mut Vec<String>) {
            let path = format!("{path} {}", command.get_name());
            let takes = command.get_arguments().any(|a| !a.is_global_set() && a.get_id() != "help");
            if !command.has_subcommands() && takes && command.get_after_help().is_none() {
                missing.push(path.clone());
            }
            command.get_subcommands().for_each(|sub| visit(sub, &path, missing));
        }
        let mut missing = Vec::new();
        visit(&Cli::command(), "", &mut missing);
        assert!(missing.is_empty(), "{missing:?}");
    }
}
