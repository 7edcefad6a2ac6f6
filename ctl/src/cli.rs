//! The command line.

use std::time::Duration;

use clap::{Args, Parser, Subcommand};
use clap_complete::ArgValueCandidates;

use crate::complete;
use crate::context::Endpoint;
use crate::output::Format;
use crate::when::parse_duration;

pub mod calls;
pub mod node;
pub mod secret;
pub mod service;

use node::{DrainArgs, NodeVerb, Nodes};
use secret::SecretVerb;
use service::{FailoverArgs, MoveArgs, ServiceVerb};

/// Manage a Muster cluster.
#[derive(Debug, Parser)]
#[command(
    name = "musterctl",
    version = crate::VERSION,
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
    /// What to do.
    #[command(subcommand)]
    pub verb: Verb,
}

/// Options that apply to every subcommand.
#[derive(Debug, Args)]
#[command(next_help_heading = "Global options")]
pub struct Global {
    /// Agent to contact: HOST:PORT or unix:PATH; may be repeated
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
    /// Show or change cluster settings
    Cluster {
        /// What to do.
        #[command(subcommand)]
        verb: ClusterVerb,
    },
    /// Manage nodes: inspect, label, cordon, remove
    Node {
        /// What to do.
        #[command(subcommand)]
        verb: NodeVerb,
    },
    /// Move all instances off a node and wait until it is empty
    Drain(DrainArgs),
    /// End a drain and make the node schedulable again
    #[command(after_help = "Example:\n  musterctl undrain n1")]
    Undrain(Nodes),
    /// Manage services: apply, inspect, start, stop
    Service {
        /// What to do.
        #[command(subcommand)]
        verb: ServiceVerb,
    },
    /// Move an instance gracefully to another node
    Move(MoveArgs),
    /// Fail over an instance to another node, even if its host is down
    Failover(FailoverArgs),
    /// Simulate the loss of hosts
    Simulate(SimulateArgs),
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
    /// Show past events or follow new ones
    Events(EventsArgs),
    /// Show the audit log: every change and refusal, with its caller, origin and outcome
    Audit(AuditArgs),
    /// Wait until a service, a node or the cluster reaches a state
    Wait(WaitArgs),
    /// Manage secrets for services, such as passwords and keys
    Secret {
        /// What to do.
        #[command(subcommand)]
        verb: SecretVerb,
    },
    /// Manage join tokens for new hosts
    Token {
        /// What to do.
        #[command(subcommand)]
        verb: TokenVerb,
    },
    /// Manage certificates and the cluster's CA
    Cert {
        /// What to do.
        #[command(subcommand)]
        verb: CertVerb,
    },
    /// Manage users: people and programs with remote access to the cluster
    User {
        /// What to do.
        #[command(subcommand)]
        verb: UserVerb,
    },
    /// Inspect the Raft control plane or transfer its leadership
    Raft {
        /// What to do.
        #[command(subcommand)]
        verb: RaftVerb,
    },
    /// Check the cluster for problems: quorum, leases, certificates, services, invariants, failover capacity
    #[command(after_help = "Exit status: 0 no problems, 2 attention needed, 106 no quorum.

Examples:
  musterctl check
  musterctl check -o json")]
    Check,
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

/// `cluster …`
#[derive(Debug, Subcommand)]
pub enum ClusterVerb {
    /// Show the cluster's name, quorum and timing
    #[command(after_help = "Example:\n  musterctl cluster show -o json")]
    Show,
    /// Change the timing settings; they take effect on each node at its next session
    #[command(after_help = "Keys: timing.profile (fastest, fast, lan, cloud, wan), \
timing.heartbeat_ms, timing.lease_ttl_ms,
timing.kill_budget_ms, timing.raft_heartbeat_ms, timing.raft_election_ms (MIN-MAX).

Examples:
  musterctl cluster set timing.profile=cloud
  musterctl cluster set timing.lease_ttl_ms=2000 timing.raft_election_ms=300-600")]
    Set {
        /// Settings to change
        #[arg(required = true, value_name = "KEY=VALUE")]
        assignments: Vec<String>,
    },
}

/// `simulate …`
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  musterctl simulate --lose n1
  musterctl simulate --lose n1 n2
  musterctl simulate --lose-zone a
  musterctl simulate --survive 1      show the worst case of losing any one host")]
#[group(required = true, multiple = true)]
pub struct SimulateArgs {
    /// Simulate the loss of these nodes
    #[arg(long, value_name = "NODE", num_args = 1.., add = ArgValueCandidates::new(complete::nodes))]
    pub lose: Vec<String>,
    /// Simulate the loss of all nodes whose 'zone' label has one of these values
    #[arg(long, value_name = "ZONE", num_args = 1..)]
    pub lose_zone: Vec<String>,
    /// Simulate the loss of any N nodes and show the worst case
    #[arg(long, value_name = "N", conflicts_with_all = ["lose", "lose_zone"],
          value_parser = clap::value_parser!(u32).range(1..))]
    pub survive: Option<u32>,
}

/// `top …`
#[derive(Debug, Args)]
pub struct TopArgs {
    /// Refresh interval
    #[arg(long, default_value = "1s", value_name = "DURATION", value_parser = parse_duration)]
    pub interval: Duration,
}

/// `events …`
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  musterctl events                         show the last 100 events
  musterctl events --since 1h
  musterctl events --since 2026-01-01T12:00:00Z --service orders-db
  musterctl events --service orders-db web --follow
  musterctl events --since 4711            show events after revision 4711
  musterctl events --follow -o json        print one JSON object per line")]
pub struct EventsArgs {
    /// Stream new events as they occur
    #[arg(short, long)]
    pub follow: bool,
    /// Start point: a duration before now, a time (ISO 8601, UTC), or a revision (exclusive)
    #[arg(long, value_name = "SINCE")]
    pub since: Option<String>,
    /// Show only events for these services
    #[arg(long, value_name = "SERVICE", num_args = 1.., add = ArgValueCandidates::new(complete::services))]
    pub service: Vec<String>,
    /// Show only events for these nodes
    #[arg(long, value_name = "NODE", num_args = 1.., add = ArgValueCandidates::new(complete::nodes))]
    pub node: Vec<String>,
    /// Maximum number of past events [default: 100; 10 with --follow; 10000 with --since]
    #[arg(long, value_name = "N")]
    pub limit: Option<u32>,
}

/// `audit …`
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  musterctl audit                          show the last 100 records
  musterctl audit --since 24h -o json      print one JSON object per line
  musterctl audit --since 4711             show records after revision 4711
  musterctl audit --follow")]
pub struct AuditArgs {
    /// Stream new records as they are written
    #[arg(short, long)]
    pub follow: bool,
    /// Start point: a duration before now, a time (ISO 8601, UTC), or a revision (exclusive)
    #[arg(long, value_name = "SINCE")]
    pub since: Option<String>,
    /// Maximum number of records, up to 1000 without --since [default: 100; 10 with --follow; all with --since]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    pub limit: Option<u32>,
}

/// `wait …`
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  musterctl wait service/orders-db service/web --for running
  musterctl wait node/n1 --for drained --timeout 10m
  musterctl wait cluster --for quorum")]
pub struct WaitArgs {
    /// Objects to wait for: service/NAME, node/NAME or cluster
    #[arg(required = true, value_name = "WHAT", add = ArgValueCandidates::new(complete::awaited))]
    pub what: Vec<String>,
    /// State to wait for
    #[arg(long = "for", value_enum, value_name = "STATE")]
    pub state: WaitState,
}

/// What can be waited for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum WaitState {
    /// Service: all instances are running
    Running,
    /// Service: no instance is running
    Stopped,
    /// Service: all instances are running and healthy
    Healthy,
    /// Node: alive and holding a lease
    Alive,
    /// Node: no instances remain on it
    Drained,
    /// Cluster: has a leader and a majority of voters
    Quorum,
}

/// `token …`
#[derive(Debug, Subcommand)]
pub enum TokenVerb {
    /// Create a join token; it is shown only once
    #[command(after_help = "Examples:
  musterctl token create
  musterctl token create --role worker --uses 10 --ttl 2h
  TOKEN=$(musterctl -q token create)")]
    Create {
        /// Role of the joining host
        #[arg(long, value_enum, default_value = "auto")]
        role: TokenRole,
        /// Validity period of the token
        #[arg(long, default_value = "1h", value_name = "DURATION", value_parser = parse_duration)]
        ttl: Duration,
        /// Number of hosts that can use the token
        #[arg(long, default_value_t = 1, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
        uses: u32,
    },
    /// List join tokens without their secrets
    List,
    /// Revoke join tokens
    #[command(after_help = "Example:\n  musterctl token revoke ID")]
    Revoke {
        /// Token IDs, as shown by 'token list'
        #[arg(required = true, value_name = "ID")]
        ids: Vec<String>,
    },
}

/// What a host that joins with a token may become.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum TokenRole {
    /// Any role that the control plane needs
    Auto,
    /// A node that never becomes a voter
    Worker,
    /// A voter that runs no services
    Witness,
}

/// `cert …`
#[derive(Debug, Subcommand)]
pub enum CertVerb {
    /// Show the CAs and the node and user certificates, with their expiration times
    #[command(after_help = "Example:\n  musterctl cert show -o json")]
    Show,
    /// Renew your own certificate; nodes renew theirs automatically
    #[command(after_help = "Examples:
  musterctl cert renew                    rewrite the context file named by MUSTER_CONTEXT
  musterctl cert renew --out me.toml")]
    Renew {
        /// Output file for the new context [default: the current context's file]
        #[arg(long, value_name = "FILE")]
        out: Option<std::path::PathBuf>,
    },
    /// Revoke all certificates of the given nodes and users immediately
    #[command(after_help = "Examples:
  musterctl cert revoke user/alice
  musterctl cert revoke node/n4          n4 can rejoin only as a new node")]
    Revoke {
        /// Certificate holders: node/NAME or user/NAME
        #[arg(required = true, value_name = "HOLDER")]
        holders: Vec<String>,
    },
    /// Rotate the cluster's CA; both CAs are trusted until every node and user has a new certificate
    #[command(after_help = "Examples:
  musterctl cert rotate-ca                start, wait until all nodes have renewed, then retire the old CA
  musterctl cert rotate-ca --detach       only start the rotation
  musterctl cert rotate-ca --finish       retire the old CA
  musterctl cert rotate-ca --finish --force --yes   retire it even if its certificates are still in use")]
    RotateCa {
        /// Only start the rotation
        #[arg(long, conflicts_with = "finish")]
        detach: bool,
        /// Stop trusting the old CA
        #[arg(long)]
        finish: bool,
        /// Finish even if certificates from the old CA are still in use; their holders lose access
        #[arg(long, requires = "finish")]
        force: bool,
    },
}

/// `user …`
#[derive(Debug, Subcommand)]
pub enum UserVerb {
    /// Create a user or issue another certificate to one, and write a context file with the private key
    #[command(after_help = "Examples:
  musterctl user create alice --role operator
  musterctl user create prometheus --role viewer --ttl 365d --out /etc/muster/viewer.toml
  musterctl --context alice.toml status")]
    Create {
        /// User name
        name: String,
        /// Role of the user; changing the role revokes the user's older certificates
        #[arg(long, value_enum)]
        role: Role,
        /// Validity period of the certificate, at most one year
        #[arg(long, default_value = "90d", value_name = "DURATION", value_parser = parse_duration)]
        ttl: Duration,
        /// Output file for the context, or '-' for stdout [default: NAME.toml]
        #[arg(long, value_name = "FILE")]
        out: Option<std::path::PathBuf>,
    },
    /// List users
    List,
    /// Remove users and revoke their certificates immediately
    #[command(after_help = "Example:\n  musterctl user remove alice")]
    Remove {
        /// User names
        #[arg(required = true, value_name = "NAME")]
        names: Vec<String>,
    },
}

/// What a user may do.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Role {
    /// Read everything that is not secret
    Viewer,
    /// Also manage services and nodes
    Operator,
    /// Also manage membership and access: tokens, users, certificates
    Admin,
}

/// `raft …`
#[derive(Debug, Subcommand)]
pub enum RaftVerb {
    /// Show the Raft members, the leader and replication progress
    #[command(after_help = "Examples:
  musterctl raft status
  musterctl raft status --stale --endpoint n2:7420    show n2's local view")]
    Status,
    /// Transfer leadership to another node
    #[command(after_help = "Example:\n  musterctl raft transfer-leader --to n2")]
    TransferLeader {
        /// Target node [default: the best follower]
        #[arg(long, value_name = "NODE", add = ArgValueCandidates::new(complete::nodes))]
        to: Option<String>,
    },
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
    fn every_verb_that_takes_arguments_shows_an_example() {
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
