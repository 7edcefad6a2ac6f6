//! Arguments of `cluster …`.

use std::time::Duration;

use clap::Subcommand;

use crate::time_format::parse_duration;

/// `cluster …`
#[derive(Debug, Subcommand)]
pub enum ClusterVerb {
    /// Show the cluster's name, quorum and settings
    #[command(after_help = "Example:\n  musterctl cluster show -o json")]
    Show,
    /// Change the number of voters, the timing or the ingress, while services keep running
    #[command(
        after_help = "Keys: voters (auto, 1, 3, 5, 7), timing.profile (fastest, fast, lan, cloud, sites, wan),
timing.heartbeat_ms, timing.lease_ttl_ms, timing.kill_budget_ms, timing.raft_heartbeat_ms,
timing.raft_election_ms (MIN-MAX).

Keys for routes: acme.accept_terms (true, false), acme.email, acme.directory (URL), acme.ca (PEM or @FILE),
acme.dns_provider, acme.dns_secret, acme.dns_domains (separated by ','), acme.eab_key_id, acme.eab_secret,
ingress.require (conditions, separated by ';'), ingress.trusted_proxies (networks, separated by ',', or @FILE).
An empty value restores the default of these keys.

The command waits for the change, and warns about any part that is still pending.

Examples:
  musterctl cluster set voters=5
  musterctl cluster set timing.profile=cloud
  musterctl cluster set timing.lease_ttl_ms=2000 timing.raft_election_ms=300-600
  musterctl cluster set acme.email=ops@example.com acme.accept_terms=true
  musterctl cluster set 'ingress.require=role == edge'"
    )]
    Set {
        /// Settings to change
        #[arg(required = true, value_name = "KEY=VALUE")]
        assignments: Vec<String>,
        /// Do not wait until the change has taken effect
        #[arg(long)]
        detach: bool,
    },
    /// Extend all leases for planned maintenance, so that no service stops even if the whole network is down
    #[command(
        after_help = "The command succeeds only when every host holds the long lease. The exclusive services of a host that
fails during the pause stay down until the pause would have ended, even after 'cluster resume', unless the host is fenced.

Examples:
  musterctl cluster pause --for 15m --reason 'core switch upgrade'
  musterctl cluster pause --for 30m            replace the pause in effect"
    )]
    Pause {
        /// Length of the pause, at most 1h; it ends by itself
        #[arg(long = "for", value_name = "DURATION", value_parser = parse_duration)]
        length: Duration,
        /// Reason, shown in the status and the events
        #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true)]
        reason: String,
    },
    /// End a pause and return to the normal leases
    #[command(after_help = "Example:\n  musterctl cluster resume")]
    Resume,
}
