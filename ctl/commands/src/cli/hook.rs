//! Arguments of `hook`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{ArgGroup, Args, Subcommand};

use crate::time_format::parse_duration;

/// Subcommands of `hook`.
#[derive(Debug, Subcommand)]
pub enum HookVerb {
    /// Add a webhook or a command that receives events, or replace its settings
    #[command(
        after_help = "The leader delivers each new event at least once and in order. A webhook receives the event as JSON in a
signed POST request. A command receives it on standard input, and must be installed on every voter.

Examples:
  echo \"whsec_$(openssl rand -base64 32)\" | tee ops.key | musterctl secret create ops-key
  musterctl hook add ops --url https://ops.example.com/muster --secret ops-key
  musterctl hook add pager --event NodeLost:unplanned --event PrimaryLost:failover -- /usr/local/bin/page-on-call
  musterctl hook add db-log --service db -- logger --tag muster-db"
    )]
    Add(AddHookArgs),
    /// List hooks and the state of their deliveries
    #[command(after_help = "Examples:
  musterctl hook list
  musterctl hook list -o wide    include time limits, secrets and cursors")]
    List,
    /// Show a hook and the state of its deliveries
    #[command(after_help = "Example:\n  musterctl hook show ops -o json")]
    Show {
        /// Hook name
        name: String,
    },
    /// Remove a hook; events that it has not received yet are discarded
    #[command(after_help = "Example:\n  musterctl hook remove ops")]
    Remove {
        /// Hook name
        name: String,
    },
    /// Deliver a test event from the leader, and show the result
    #[command(after_help = "The event has the kind HookTest. It passes all filters and is not retried.

Example:\n  musterctl hook test ops")]
    Test {
        /// Hook name
        name: String,
    },
}

/// Arguments of `hook add`.
#[derive(Debug, Args)]
#[command(group(ArgGroup::new("receiver").required(true).args(["url", "command"])))]
#[command(override_usage = "musterctl hook add [OPTIONS] <NAME> --url <URL> --secret <SECRET>
       musterctl hook add [OPTIONS] <NAME> -- <COMMAND>...")]
pub struct AddHookArgs {
    /// Hook name
    pub name: String,
    /// URL of the webhook; only its scheme, host and port are ever shown
    #[arg(long, requires = "secret")]
    pub url: Option<String>,
    /// Name of the secret that holds the webhook's signing key
    #[arg(long, conflicts_with = "command")]
    pub secret: Option<String>,
    /// PEM file with CA certificates to trust in addition to the system's; - reads stdin
    #[arg(long, value_name = "FILE", conflicts_with = "command")]
    pub ca_file: Option<PathBuf>,
    /// Deliver only events of this kind, or of this kind and cause, such as NodeLost:host-lost; may be repeated
    #[arg(long = "event", value_name = "KIND[:CAUSE]")]
    pub events: Vec<String>,
    /// Deliver only events about this service; may be repeated
    #[arg(long = "service", value_name = "SERVICE")]
    pub services: Vec<String>,
    /// Time limit for each attempt, at most 5m
    #[arg(long, default_value = "10s", value_name = "DURATION", value_parser = parse_duration)]
    pub delivery_timeout: Duration,
    /// How long an event is retried before it is abandoned, at most 7d
    #[arg(long, default_value = "1h", value_name = "DURATION", value_parser = parse_duration)]
    pub retry_for: Duration,
    /// Program and arguments to run on the leader, without a shell
    #[arg(last = true, value_name = "COMMAND")]
    pub command: Vec<String>,
}
